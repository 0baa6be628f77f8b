"""The pool of connections to stores and PD.

Blocking calls lease a connection each (`leases`). The calls of an event loop share connections (`shared_channels`).
`connector` opens and closes them within the limits.

A channel after a GOAWAY or a fault is never used again. `ConnectionFailed` names the address and the reason, and
`ClientClosed` is raised after `close`. In both cases nothing was sent.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

from google.protobuf.message import DecodeError

from pytikv.client.connections.connector import Address, PoolSettings
from pytikv.client.connections.leases import LeasedChannels
from pytikv.client.connections.shared_channels import SharedChannels
from pytikv.client.connections.side_channels import SideChannel
from pytikv.client.connections.slots import Owner
from pytikv.client.connections.tokens import TokenSource
from pytikv.errors import ConnectionFailed, DeadlineExceeded, Overloaded
from pytikv.observe.state import AddressStats, ClusterStats
from pytikv.proto import health_pb2 as health
from pytikv.rt.interface import Runtime
from pytikv.rt.tls import TlsContext
from pytikv.wire.channel import ClientChannel
from pytikv.wire.errors import RpcError, Status

_HEALTH_CHECK: Final = b"/grpc.health.v1.Health/Check"


GetChannel = Callable[[str, float], Coroutine[Any, Any, ClientChannel]]


async def _with_token(tokens: TokenSource, get_channel: GetChannel, address: str, deadline: float) -> ClientChannel:
    """Return a channel that sends the current token."""
    await tokens.ready(deadline)
    channel = await get_channel(address, deadline)
    channel.authorize(tokens.metadata)
    return channel


class LastTokenPool:
    """The channels of a pool with the last token, even an expired one. They never call the user's provider."""

    def __init__(self, tokens: TokenSource, get_channel: GetChannel, uses_tls: bool) -> None:
        self._tokens = tokens
        self._get_channel = get_channel
        self.uses_tls = uses_tls

    async def channel(self, address: str, deadline: float) -> ClientChannel:
        """See `ConnectionPool.channel`."""
        channel = await self._get_channel(address, deadline)
        channel.authorize(self._tokens.metadata)
        return channel


class ConnectionPool:
    """The pool of one client. Thread-safe for blocking calls; otherwise the pool belongs to one event loop."""

    def __init__(self, rt: Runtime, settings: PoolSettings | None = None, tls: TlsContext | None = None) -> None:
        self._rt = rt
        self._side_channels: dict[str, SideChannel] = {}
        self._settings = settings or PoolSettings()
        self.uses_tls = tls is not None
        """Whether connections are encrypted."""
        self.idle_timeout_s = self._settings.idle_timeout_s
        """Seconds after which an unused connection is closed."""
        self.tokens = self._settings.tokens
        """Owners of streams check here whether to reopen them."""
        self._channels = (LeasedChannels if rt.exclusive_connections else SharedChannels)(rt, self._settings, tls)
        self._connector = self._channels.connector
        self._addresses = self._connector.addresses
        self.attach = self._connector.attach
        self.limit_pings = self._connector.limit_pings
        self.now: Callable[[], float] = rt.now
        self.channel: GetChannel = self._channels.channel
        """Returns a channel to an address (`host:port`) for the current call, which must end by the deadline.

        Start the request before you wait for anything else: a blocking call loses its unused channels when it waits.
        Raises ConnectionFailed, Overloaded, ClientClosed, or ConfigError for an invalid address.
        """
        self.with_last_token: LastTokenPool | None = None
        """For requests that no call has caused. None if the client has no tokens."""
        if self.tokens is not None:
            self.with_last_token = LastTokenPool(self.tokens, self.channel, self.uses_tls)
            self.channel = partial(_with_token, self.tokens, self.channel)

    @property
    def open_connections(self) -> int:
        """Number of connections that are open or being opened, except for exempt ones."""
        return self._connector.slots.taken

    @property
    def is_closed(self) -> bool:
        """Whether the pool was closed or abandoned."""
        return self._connector.slots.is_closed

    def count_streams(self, channel: ClientChannel, change: int) -> None:
        """Note that a stream that outlives calls has begun (1) or ended (-1) on a shared channel."""
        assert isinstance(self._channels, SharedChannels)
        self._channels.count_streams(channel, change)

    async def side_channel(self, address: str, deadline: float) -> SideChannel:
        """Return the side channel to `address`. Its connection is opened on use."""
        channel = self._side_channels.get(address)
        if channel is None:
            channel = SideChannel(self._rt, self._connector, address, self.tokens, self._settings.connect_timeout_s)
            channel = self._side_channels.setdefault(address, channel)
        return channel

    async def open_dedicated(self, address: str, deadline: float, owner: Owner | None = None) -> ClientChannel:
        """Open a dedicated channel, for a stream that outlives calls. Close it with `close_dedicated`.

        For a blocking call, the channel starts attached to the current call. The caller detaches and attaches it.
        If you pass an `owner`, keep a reference to it. The pool may close the channel once the owner is gone.
        """
        if self.tokens is None:
            return await self._open_dedicated(owner, address, deadline)
        return await _with_token(self.tokens, partial(self._open_dedicated, owner), address, deadline)

    async def _open_dedicated(self, owner: Owner | None, address: str, deadline: float) -> ClientChannel:
        channel = await self._connector.connect(self._connector.address(address), deadline, owner)
        self._connector.slots.set_dedicated(channel, True)
        return channel

    def exempt(self, channel: ClientChannel) -> None:
        """Stop counting a dedicated channel toward `max_connections`. It still needs `close_dedicated`."""
        self._connector.slots.give_back(channel)

    def close_dedicated(self, channel: ClientChannel) -> None:
        """Close a channel from `open_dedicated`."""
        self._connector.discard(channel, "closed")

    def forget(self, address: str, *, is_gone: bool = False) -> None:
        """Use no present connection to `address` for new calls, because another process may be there (StoreNotMatch).

        `is_gone`: the old process has ended. Running calls on shared connections fail at once.
        """
        state = self._addresses.get(address)
        if state is None:
            return
        state.generation += 1
        state.retry_at = float("-inf")
        self._channels.forget(state, is_gone=is_gone)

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

    async def shows_life(self, address: str, deadline: float) -> bool:
        """Like `is_alive`, but any data from `address` counts, because the response may be behind a large message."""
        began = self.now()
        if await self.is_alive(address, deadline):
            return True
        channels = self._connector.channels_of(self._connector.address(address))
        return any(channel.in_flight and channel.heard_at > max(began, channel.opened_at) for channel in channels)

    def stats(self, target: str = "") -> ClusterStats:
        """Return the pool's part of a client's state: open connections and waiting calls."""
        connector = self._connector
        channels = [(state, connector.channels_of(state)) for state in connector.states()]
        addresses = tuple(self._stats_of(state, every) for state, every in channels if every)
        return ClusterStats(target, addresses, self._settings.max_connections, len(connector.slots.waiters))

    def _stats_of(self, state: Address, every: list[ClientChannel]) -> AddressStats:
        usable = [channel for channel in every if channel.usable]
        idle = set(self._channels.idle(state))
        unused = sum(channel in idle for channel in usable)
        in_flight = sum(channel.in_flight for channel in usable)
        return AddressStats(state.name, len(usable) - unused, unused, in_flight)

    async def close(self) -> None:
        """Close all connections when their calls have ended. May be called again.

        Shared connections are closed after a few seconds at the latest.
        """
        await self._channels.close()

    def abandon(self, *, forked: bool = False) -> None:
        """Like `close`, without waiting. `forked`: in a child process, where the sockets belong to the parent."""
        self._channels.abandon(forked=forked)
