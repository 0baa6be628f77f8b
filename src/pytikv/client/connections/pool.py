"""The pool of connections to stores and PD.

Blocking calls lease a connection each (`leases`). The calls of an event loop share connections (`shared_channels`).
`connector` opens and closes them within the limits.

A channel after a GOAWAY or a fault is never used again. `ConnectionFailed` names the address and the reason, and
`ClientClosed` is raised after `close`. In both cases nothing was sent.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any, Final, NamedTuple, Protocol

from google.protobuf.message import DecodeError

from pytikv.client.connections.connector import Address, PoolSettings
from pytikv.client.connections.leases import LeasedChannels
from pytikv.client.connections.shared_channels import SharedChannels
from pytikv.errors import ConnectionFailed, DeadlineExceeded, Overloaded
from pytikv.observe.state import AddressStats
from pytikv.proto import health_pb2 as health
from pytikv.rt.interface import Runtime
from pytikv.rt.tls import TlsContext
from pytikv.wire.channel import ClientChannel, Metadata
from pytikv.wire.errors import RpcError, Status

__all__ = ["ConnectionPool", "PoolSettings", "PoolStats", "Tokens"]

_HEALTH_CHECK: Final = b"/grpc.health.v1.Health/Check"


GetChannel = Callable[[str, float], Coroutine[Any, Any, ClientChannel]]


class PoolStats(NamedTuple):
    """State of a pool."""

    addresses: tuple[AddressStats, ...]
    max_connections: int
    waiting: int
    """Calls that wait for a connection."""


class Tokens(Protocol):
    """The part of `client.connections.tokens.TokenSource` that is used here."""

    @property
    def metadata(self) -> Metadata:
        """See `TokenSource`."""
        ...

    async def ready(self, deadline: float) -> None:
        """See `TokenSource`."""


class ConnectionPool(LeasedChannels, SharedChannels):
    """The pool of one client. Thread-safe for blocking calls; otherwise it belongs to one event loop."""

    tokens: Tokens | None = None
    """The source of user tokens, if there is one. Owners of streams check here whether to reopen them."""

    def __init__(self, rt: Runtime, settings: PoolSettings | None = None, tls: TlsContext | None = None) -> None:
        super().__init__(rt, settings, tls)
        self.now: Callable[[], float] = rt.now
        self._exclusive = rt.exclusive_connections
        self.channel: GetChannel = self._leased if self._exclusive else self._shared
        """Returns a channel to an address (`host:port`) for the current call, which must end by the deadline.

        Raises ConnectionFailed, Overloaded, ClientClosed, or ConfigError for an invalid address.
        """

    @property
    def uses_tls(self) -> bool:
        """Whether connections are encrypted."""
        return self._tls is not None

    @property
    def idle_timeout_s(self) -> float:
        """Seconds after which an unused connection is closed."""
        return self._settings.idle_timeout_s

    @property
    def open_connections(self) -> int:
        """Number of connections that are open or being opened."""
        return self._open

    async def open_dedicated(self, address: str, deadline: float) -> ClientChannel:
        """Open a dedicated channel, for a stream that outlives calls. Close it with `close_dedicated`.

        For a blocking call, it is attached to the current call; its owner detaches and attaches it.
        """
        return await self._connect(self._address(address), deadline)

    def close_dedicated(self, channel: ClientChannel) -> None:
        """Close a channel from `open_dedicated`."""
        self._discard(channel, "closed")

    def _pop_victim(self) -> ClientChannel | None:
        return self._pop_idle_lease() if self._exclusive else self._pop_idle_channel()

    def forget(self, address: str, *, is_gone: bool = False) -> None:
        """Use no present connection to `address` for new calls, because another process may be there (StoreNotMatch).

        `is_gone`: the old process has ended. Running calls on shared connections fail at once.
        """
        state = self._addresses.get(address)
        if state is None:
            return
        state.generation += 1
        state.retry_at = float("-inf")
        channels, state.channels = state.channels, []
        for channel in channels:
            if is_gone:
                self._discard(channel, "the store has moved to another address")
            else:
                self._rt.spawn(self._close(channel), name="close a forgotten connection")
        if self._exclusive:
            scope = self._rt.call_scope()
            if scope is not None:
                scope.pop(state, None)  # it is closed when the call ends
            self._close_idle(state)

    async def is_alive(self, address: str, deadline: float) -> bool:
        """Ask the gRPC health service at `address`. A server without that service counts as alive."""
        try:
            channel = await self.channel(address, deadline)
            data = await channel.unary(_HEALTH_CHECK, b"", deadline=deadline)
            answer = health.HealthCheckResponse.FromString(data)
        except RpcError as error:
            return error.status == Status.UNIMPLEMENTED
        except (ConnectionFailed, DeadlineExceeded, Overloaded, DecodeError):
            return False
        return answer.status == health.HealthCheckResponse.SERVING

    def stats(self) -> PoolStats:
        """Return the number of open connections and of waiting calls."""
        with self._lock:
            channels = [(state, list(state.every)) for state in self._states()]
            waiting = len(self._waiters)
        addresses = tuple(self._stats_of(state, every) for state, every in channels if every)
        return PoolStats(addresses, self._settings.max_connections, waiting)

    def _stats_of(self, state: Address, every: list[ClientChannel]) -> AddressStats:
        usable = [channel for channel in every if channel.usable]
        idle = {id(lease.channel) for lease in tuple(state.idle)}
        if not self._exclusive:
            idle = {id(channel) for channel in usable if not channel.in_flight}
        unused = sum(id(channel) in idle for channel in usable)
        in_flight = sum(channel.in_flight for channel in usable)
        return AddressStats(state.name, len(usable) - unused, unused, in_flight)

    async def close(self) -> None:
        """Close all connections when their calls have ended. May be called again.

        Shared connections are closed after a few seconds at the latest.
        """
        try:
            if not self._closed and not self._exclusive:
                await self._drain()
        finally:
            await self._close_all()

    async def _close_all(self) -> None:
        self._closed = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        for state in self._states():
            channels, state.channels = state.channels, []
            for channel in channels:
                await channel.close()
                self._give_back()
            self._close_idle(state)
        while self._waiters:
            self._wake()

    def abandon(self, *, forked: bool = False) -> None:
        """Like `close`, without waiting. `forked`: in a child process, where the sockets belong to the parent."""
        self._closed = True
        for state in self._states():
            channels, state.channels = state.channels, []
            if forked:
                state.idle.clear()
                continue
            for channel in channels:
                self._discard(channel, "closed")
            self._close_idle(state)
