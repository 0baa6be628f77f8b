"""Opens and closes the connections of a pool, within its limits.

At `max_connections`, a caller takes the slot of an idle connection. If none is idle, the caller waits in a queue
(`slots`) until its deadline and then gets `Overloaded`.

After a failed connect, an address is not tried again for 100 ms, then 160 ms and so on up to 3 s. If the server refused
the connection, the limit is half a second, because the usual cause is a restart. Meanwhile callers get the last error
at once; they may use another replica or wait.

Silent connections with running calls are pinged (`ChannelConfig.keepalive`). If a server closes a connection because of
"too many pings", that server gets half as many pings. PD does this below 5 s, so PD is pinged at most every
`_PD_PING_S`.

Source of the reconnect times: client-go internal/client/conn_pool.go.
"""

import dataclasses
import weakref
from collections.abc import Callable, Iterable
from typing import Any, Final

from pytikv._support.interrupts import pass_interrupt
from pytikv.client.connections.slots import EmptySlot, NoFreeConnection, Owner, Slot, Slots, Waiter
from pytikv.client.connections.tokens import TokenSource
from pytikv.errors import ClientClosed, ConnectionFailed
from pytikv.observe.telemetry import as_step
from pytikv.rt.interface import Runtime
from pytikv.rt.locks import OuterMutex
from pytikv.rt.tls import TlsContext
from pytikv.settings.url import split_endpoint
from pytikv.wire.channel import ChannelConfig, ClientChannel
from pytikv.wire.errors import ConnectFailed
from pytikv.wire.request_headers import check_token_without_tls
from pytikv.wire.ways import split_way

_RECONNECT_BASE_S: Final = 0.1
_RECONNECT_FACTOR: Final = 1.6
_RECONNECT_CAP_S: Final = 3.0
_REFUSED_CAP_S: Final = 0.5
_SHARED_IDLE_CHECK_S: Final = 0.02
_LOST_CHECK_S: Final = 0.25
_EAGER_WAITERS: Final = 8
_JITTER: Final = 0.2
_PD_PING_S: Final = 10.0
_TOO_MANY_PINGS: Final = "too_many_pings"
_MIN_CONNECT_S: Final = 1.0  # a connect with a shorter deadline says nothing about the address


@dataclasses.dataclass(frozen=True, slots=True)
class PoolSettings:
    """Limits of a pool. `grpc_concurrency` limits the shared connections to one address, `max_connections` all."""

    grpc_concurrency: int = 8
    max_connections: int = 256
    idle_timeout_s: float = 60.0
    connect_timeout_s: float = 3.0
    busy_in_flight: int = 256
    channel: ChannelConfig = dataclasses.field(default_factory=ChannelConfig)
    advice: Callable[[str, int], str] | None = None
    """Returns what to add to the error for a host and port that were never reached, or ""."""
    tokens: TokenSource | None = None
    """The source of the user token that all channels send, if there is one."""


class Address:
    """The state of one address, or of one way to it (`wire.ways`).

    `channels`: those in shared use. `idle`: a `pool.Lease` for each that can be leased, the last returned one last.
    `every`: all channels, for `ConnectionPool.stats`.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        address, forwarder = split_way(name)
        self.host, self.port = split_endpoint(forwarder or address, default_port=None)
        self.channels: list[ClientChannel] = []
        self.cursor = 0
        self.growing = False
        self.idle: list[Any] = []
        self.generation = 0
        # A WeakSet would run callbacks, in which Python drops the exceptions of signal handlers.
        self.every: list[weakref.ref[ClientChannel]] = []
        self.keepalive_s = 0.0  # the minimum; the settings may have more
        self.was_reached = False
        self.failures = 0
        self.retry_at = float("-inf")
        self.last_error = ConnectFailed()


class Connector:
    """Opens and closes the connections of one pool, within the pool's limits. Thread-safe.

    `pop_idle` removes and returns the connection that was idle for longest, or None. That connection belongs to no
    call. Its slot goes to the given owner.
    """

    def __init__(
        self,
        rt: Runtime,
        settings: PoolSettings,
        tls: TlsContext | None,
        pop_idle: Callable[[Owner], ClientChannel | None],
    ) -> None:
        self._rt = rt
        self._settings = settings
        self._tls = tls
        self._pop_idle = pop_idle
        self._lock = OuterMutex()
        self._lasting_owner = Owner()
        self.addresses: dict[str, Address] = {}
        self.slots = Slots(rt, settings.max_connections)

    def address(self, address: str) -> Address:
        """Return the state of an address. Raises ConfigError if the address is invalid, and ClientClosed."""
        state = self.addresses.get(address)
        if state is not None:
            return state
        if self.slots.is_closed:
            raise ClientClosed("the client was closed")
        return self.addresses.setdefault(address, Address(address))

    def states(self) -> list[Address]:
        """Return the states of all addresses."""
        return list(self.addresses.values())

    def channels_of(self, state: Address) -> list[ClientChannel]:
        """Return all channels to an address that still exist, including closed channels."""
        with self._lock:
            return [channel for known in state.every if (channel := known()) is not None]

    # --- opening ------------------------------------------------------------------------------------------------------

    async def connect(self, state: Address, deadline: float, owner: Owner | None = None) -> ClientChannel:
        """Return a new connection, or at the limit a connection that another call has just left.

        `discard` ends the connection. If `owner` is dropped before that, a later `connect` ends it.
        """
        self._check_pause(state)
        generation = state.generation
        self._close_lost()
        waiter = self.slots.join(state.name, owner or self._lasting_owner)
        slot = waiter.slot or await self._queue(waiter, deadline)
        if not isinstance(slot, EmptySlot) and self.attach(slot):
            if self.is_fresh(slot) and slot.address == state.name and generation == state.generation:
                return slot
            self._abort(slot, "closed to allow another connection")
        try:
            channel = await self._open(state, deadline)
        except BaseException:
            self.slots.give_back(slot)
            raise
        self.slots.occupy(slot, channel)
        if self.slots.is_closed:
            self.discard(channel, "closed")
            raise ClientClosed("the client was closed")
        return channel

    async def connect_uncounted(self, state: Address, deadline: float) -> ClientChannel:
        """Return a new connection that takes no slot, and so waits for none. `discard` ends it."""
        self._check_pause(state)
        return await self._open(state, deadline)

    def _check_pause(self, state: Address) -> None:
        """Raise the last error during the pause after a failed connect."""
        if self._rt.now() < state.retry_at:
            raise ConnectionFailed(state.last_error.details) from state.last_error

    async def _open(self, state: Address, deadline: float) -> ClientChannel:
        if self.slots.is_closed:
            raise ClientClosed("the client was closed")
        if self._settings.tokens is not None and self._tls is None and not self._settings.channel.token_without_tls:
            check_token_without_tls(state.name, self._settings.channel.locate)
        start = self._rt.now()
        channel = ClientChannel(self._rt, address=state.name, config=self._channel_config(state))
        try:
            until = min(deadline, start + self._settings.connect_timeout_s)
            connect = channel.connect(state.host, state.port, until, self._tls)
            what = "tcp" if self._tls is None else "tls"
            await as_step(self._rt.now, "connect", what, connect, store=state.name)
        except ConnectFailed as error:
            self._add_advice(state, error)
            self._on_failure(state, error, self._rt.now() - start)
            raise ConnectionFailed(error.details) from error
        state.failures = 0
        state.was_reached = True
        with self._lock:
            state.every = [*(known for known in state.every if known() is not None), weakref.ref(channel)]
        return channel

    def _add_advice(self, state: Address, error: ConnectFailed) -> None:
        # An address that worked before is right, and its server is down.
        if state.was_reached or self._settings.advice is None:
            return
        if error.reason in ("refused", "timeout") and (advice := self._settings.advice(state.host, state.port)):
            error.details += f" ({advice})"

    def _on_failure(self, state: Address, error: ConnectFailed, took_s: float) -> None:
        # A new error is stored, so that the traceback is not kept.
        state.last_error = ConnectFailed(error.details, reason=error.reason)
        if error.reason == "timeout" and took_s < min(_MIN_CONNECT_S, self._settings.connect_timeout_s):
            return
        cap_s = _REFUSED_CAP_S if error.reason == "refused" else _RECONNECT_CAP_S
        pause_s = min(cap_s, _RECONNECT_BASE_S * _RECONNECT_FACTOR ** min(state.failures, 16))
        state.failures += 1
        state.retry_at = self._rt.now() + pause_s * (1 + _JITTER * (2 * self._rt.rng.random() - 1))

    def limit_pings(self, addresses: Iterable[str]) -> None:
        """Ping new connections to `addresses` no more often than PD allows."""
        for address in addresses:
            state = self.address(address)
            state.keepalive_s = max(state.keepalive_s, _PD_PING_S)

    def _channel_config(self, state: Address) -> ChannelConfig:
        config = self._settings.channel
        if not state.keepalive_s:
            return config
        # This server limits the rate of pings.
        http2 = dataclasses.replace(config.http2, sends_probes=False)
        return dataclasses.replace(config, keepalive=max(config.keepalive, state.keepalive_s), http2=http2)

    def is_fresh(self, channel: ClientChannel) -> bool:
        """Return whether a channel is usable, and was not idle for so long that a gateway may have forgotten it.

        Timers close idle connections too, but they are late in a process that was frozen.
        """
        limit_s, since = self._settings.idle_timeout_s, channel.used_at
        if channel.in_flight:
            # A running process pings a connection with calls, and drops it if nothing comes back.
            limit_s = max(limit_s, channel.config.keepalive + channel.config.keepalive_timeout)
            since = channel.idle_since
        return channel.usable and self._rt.now() - since <= limit_s

    def attach(self, channel: ClientChannel) -> bool:
        """Attach a channel's transport to the current call.

        False while the previous call is still releasing the channel.
        """
        try:
            if channel.transport is not None:
                self._rt.attach(channel.transport)
        except RuntimeError:
            pass_interrupt()
            return False
        return True

    # --- the queue ----------------------------------------------------------------------------------------------------

    async def _queue(self, waiter: Waiter, deadline: float) -> Slot:
        """Wait for a slot, which an idle connection may occupy. Raises NoFreeConnection."""
        try:
            self.serve_waiters()
            if waiter.slot is not None:
                return waiter.slot
            return await as_step(
                self._rt.now, "queue", "connection", self._turn(waiter, deadline), store=waiter.address
            )
        except BaseException:
            self.slots.leave(waiter)
            if waiter.slot is not None:
                self._pass_on(waiter.slot)
            raise

    async def _turn(self, waiter: Waiter, deadline: float) -> Slot:
        rt = self._rt
        # A lease reports its end, but nothing reports that a slot was lost or a shared connection has become idle.
        pause_s = _LOST_CHECK_S if rt.exclusive_connections else _SHARED_IDLE_CHECK_S
        # One check serves the whole queue. If thousands of threads checked as often, they would starve running calls.
        pause_s *= 1 + len(self.slots.waiters) // _EAGER_WAITERS
        while rt.now() < deadline:
            if waiter.slot is not None:
                return waiter.slot
            try:
                await rt.wait(waiter.turn, min(deadline, rt.now() + pause_s))
            except TimeoutError:
                pass_interrupt()
                self._close_lost()
                self.serve_waiters()
        raise self.none_free(waiter.address)

    def none_free(self, address: str) -> NoFreeConnection:
        """Return the error for a call whose deadline has passed while it waited for a connection."""
        limit = self._settings.max_connections
        return NoFreeConnection(f"{address}: all {limit} connections (max_connections) are in use")

    def serve_waiters(self) -> None:
        """Hand idle connections to the calls in the queue."""
        self.slots.serve_waiters(self._pop_idle)

    def _pass_on(self, slot: Slot) -> None:
        """Give a slot, and the idle connection that occupies it, to the next call. Free the slot if no call waits."""
        if not isinstance(slot, EmptySlot):
            if self.slots.hand_over(slot):
                return
            if self.attach(slot):
                self._abort(slot, "closed because it was idle")
        self.slots.give_back(slot)

    # --- closing ------------------------------------------------------------------------------------------------------

    def discard(self, channel: ClientChannel, reason: str) -> None:
        """Close a connection at once, and free its slot."""
        self._abort(channel, reason)
        self.slots.give_back(channel)

    def _close_lost(self) -> None:
        owner = Owner()
        for slot in self.slots.adopt_lost(owner):
            if not isinstance(slot, EmptySlot):
                # This fails if the interrupt came inside `attach`, but then no call has the connection either.
                self.attach(slot)
                self._abort(slot, "the call that used the connection was interrupted")
            self.slots.give_back(slot)

    def _abort(self, channel: ClientChannel, reason: str) -> None:
        self.note_end(channel)
        channel.abort(reason)

    def note_end(self, channel: ClientChannel) -> None:
        """Learn from the reason why a server closed a connection."""
        if channel.goaway is not None and _TOO_MANY_PINGS in channel.goaway[1]:
            state = self.addresses[channel.address]
            state.keepalive_s = max(state.keepalive_s, 2 * channel.config.keepalive)
