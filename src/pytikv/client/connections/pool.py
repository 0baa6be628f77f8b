"""The pool of connections to stores and PD.

Blocking calls lease a connection each. The calls of an event loop share connections (`shared_channels`).
`connector` opens and closes them within the limits.

A channel after a GOAWAY or a fault is never used again. `ConnectionFailed` names the address and the reason, and
`ClientClosed` is raised after `close`. In both cases nothing was sent.
"""

import contextlib
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final

from google.protobuf.message import DecodeError

from pytikv._support.interrupts import pass_interrupt
from pytikv.client.connections.connector import Address, Connector, PoolSettings
from pytikv.client.connections.shared_channels import SharedChannels
from pytikv.client.connections.side_channels import SideChannel
from pytikv.client.connections.slots import Owner
from pytikv.client.connections.tokens import TokenSource
from pytikv.errors import ConnectionFailed, DeadlineExceeded, Overloaded
from pytikv.observe.state import AddressStats, ClusterStats
from pytikv.proto import health_pb2 as health
from pytikv.rt.interface import Runtime
from pytikv.rt.locks import mutex
from pytikv.rt.shared import SharedFuture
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
        self.attach: Callable[[ClientChannel], bool] = self._channels.attach
        """Prepares a channel that was kept between calls. If it returns False, ask for another channel."""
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

    def is_ready(self, address: str) -> bool:
        """Return True if `channel` would return a shared channel without waiting."""
        assert isinstance(self._channels, SharedChannels)
        return self._channels.is_ready(address)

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
        except ConnectionFailed, DeadlineExceeded, Overloaded, DecodeError:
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


# --- leases -----------------------------------------------------------------------------------------------------------
# Connections that serve one blocking call at a time.
#
# A channel is leased to the current call for any number of requests. The last one returned is leased first. Parallel
# parts of a call share its channel.
#
# A call that waits keeps only the channels on which it expects a response. The call returns the other channels, because
# it may be waiting for a call that needs them: for a connection, a timestamp or a lock. For the same reason, a call
# that sends one request after another makes way when others have queued for a while. So calls at `max_connections`
# never deadlock.
#
# Meanwhile the runtime looks after idle connections: it responds to the store's keepalive PING (TiKV pings after 10 s
# of silence and waits 3 s). Before a lease the runtime reads what has arrived, and so notices a closed connection.
# Connections that were idle for `idle_timeout_s` are closed, by a timer or when a call finds them.


class Lease:
    """A channel that can be leased and returned. `since` is when the channel was last returned."""

    __slots__ = ("_generation", "_owner", "_pool", "_state", "channel", "since")

    def __init__(self, pool: LeasedChannels, state: Address, channel: ClientChannel, owner: Owner) -> None:
        self.channel = channel
        self.since = 0.0
        # Without this reference, the pool would close the channel as lost.
        self._owner = owner
        self._pool = pool
        self._state = state
        self._generation = state.generation

    def end(self) -> None:
        """Return the channel."""
        pool, state, channel = self._pool, self._state, self.channel
        slots = pool._slots
        # A cancelled call may have left requests without a response, so the channel is not reused.
        if slots.is_closed or self._generation != state.generation or not channel.usable or channel.in_flight:
            pool.connector.discard(channel, "the call that used the connection was cancelled")
            return
        if channel.transport is not None:
            pool._rt.detach(channel.transport)
        self.since = pool._rt.now()
        state.idle.append(self)
        if slots.waiters:
            pool.connector.serve_waiters()
        if not pool._tending:
            pool._start_tending()

    def end_if_unused(self) -> bool:
        """Return the channel before its call waits, unless a request is in flight. Return whether the lease ended."""
        if self.channel.in_flight:
            return False
        scope = self._pool._rt.call_scope()
        if scope is not None and scope.get(self._state) is self.channel:
            del scope[self._state]
        self.end()
        return True


class LeasedChannels:
    """Leases each connection to one blocking call at a time. Thread-safe."""

    def __init__(self, rt: Runtime, settings: PoolSettings, tls: TlsContext | None) -> None:
        self._rt = rt
        self._idle_timeout_s = settings.idle_timeout_s
        self.connector = Connector(rt, settings, tls, self._pop_idle)
        self.attach = self.connector.attach
        self._addresses = self.connector.addresses
        self._slots = self.connector.slots
        self._lock = mutex()
        self._tending = False

    async def channel(self, address: str, deadline: float) -> ClientChannel:
        """Return the current call's channel to `address`, and lease or open a channel if the call has none."""
        state = self._addresses.get(address) or self.connector.address(address)
        scope = self._rt.call_scope()
        if scope is None:
            raise RuntimeError("a connection can be leased only within a call")
        if self._slots.waiters and state in scope and self._slots.is_overdue():
            # Like every wait, this wait returns the call's unused channels.
            await self._rt.sleep(0)
        channel: ClientChannel | None = scope.get(state) or self._lease_idle(state, scope, deadline)
        if channel is not None and channel.usable:
            return channel
        return await self._lease_new(state, scope, deadline)

    def _lease_idle(self, state: Address, scope: dict[Any, Any], deadline: float) -> ClientChannel | None:
        while state.idle:
            try:
                lease: Lease = state.idle.pop()
            except IndexError:
                # Another thread took the channel.
                return None
            channel = lease.channel
            if not self.connector.attach(channel):
                state.idle.insert(0, lease)
                return None
            # The present is before the deadline, so the usual case needs no clock.
            is_recent = deadline - channel.used_at < self._idle_timeout_s
            if channel.usable and (is_recent or self.connector.is_fresh(channel)):
                scope[state] = channel
                self._rt.at_call_end(lease.end, lease.end_if_unused)
                return channel
            self.connector.discard(channel, "the connection was closed while idle, or idle for too long")
        return None

    async def _lease_new(self, state: Address, scope: dict[Any, Any], deadline: float) -> ClientChannel:
        """Open and lease a channel. Other parts of the same call wait for that channel."""
        opening = ("opening", state)
        if opening in scope:
            try:
                await self._rt.wait(scope[opening], deadline)
            except TimeoutError:
                pass_interrupt()
                raise ConnectionFailed(f"{state.name}: could not connect in time") from None
            return await self.channel(state.name, deadline)
        scope[opening] = SharedFuture()
        try:
            owner = Owner()
            channel = await self.connector.connect(state, deadline, owner)
            scope[state] = channel
            lease = Lease(self, state, channel, owner)
            self._rt.at_call_end(lease.end, lease.end_if_unused)
            return channel
        finally:
            scope.pop(opening).set_result(None)

    def forget(self, state: Address, *, is_gone: bool) -> None:
        """Close the idle channels to an address. The others are closed when their leases end."""
        scope = self._rt.call_scope()
        if scope is not None:
            scope.pop(state, None)
        self._close_idle(state)

    def idle(self, state: Address) -> list[ClientChannel]:
        """Return the channels to an address that no call uses."""
        return [lease.channel for lease in tuple(state.idle)]

    async def close(self) -> None:
        """Close the idle channels now, and the others when their leases end."""
        self.abandon(forked=False)

    def abandon(self, *, forked: bool) -> None:
        """Like `close`. `forked`: leave the sockets alone."""
        if forked:
            self._slots.is_closed = True
        else:
            self._slots.close()
        for state in self.connector.states():
            if forked:
                state.idle.clear()
            self._close_idle(state)

    def _start_tending(self) -> None:
        with self._lock:
            if self._tending or self._slots.is_closed:
                return
            self._tending = True
        self._rt.spawn(self._tend(), name="idle connections")

    async def _tend(self) -> None:
        """Close connections that were idle for too long. Runs only while there are idle channels."""
        timeout_s = self._idle_timeout_s
        try:
            while not self._slots.is_closed:
                oldest = [lease.since for state in self.connector.states() for lease in state.idle[:1]]
                if not oldest:
                    return
                await self._rt.sleep(max(min(oldest) + timeout_s - self._rt.now(), timeout_s / 10))
                for state in self.connector.states():
                    self._close_idle(state, self._rt.now() - timeout_s)
                # A call may have joined the queue while a channel was out of its list to be looked at.
                self.connector.serve_waiters()
        finally:
            self._tending = False

    def _close_idle(self, state: Address, before: float = float("inf")) -> None:
        """Close the channels that were returned before a time."""
        while (lease := _pop_oldest(state)) is not None:
            if lease.since > before or not self.connector.attach(lease.channel):
                state.idle.insert(0, lease)
                return
            self.connector.discard(lease.channel, "closed because it was idle")

    def _pop_idle(self, owner: Owner) -> ClientChannel | None:
        for state in sorted(self.connector.states(), key=_oldest):
            if (lease := _pop_oldest(state)) is not None:
                self._slots.set_owner(lease.channel, owner)
                return lease.channel
        return None


def _pop_oldest(state: Address) -> Lease | None:
    # A look at the list would not do, because another thread may take its last channel.
    with contextlib.suppress(IndexError):
        lease: Lease = state.idle.pop(0)
        return lease
    return None


def _oldest(state: Address) -> float:
    return min((lease.since for lease in state.idle[:1]), default=float("inf"))
