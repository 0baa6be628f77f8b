"""Connections that all calls of an event loop use at once, in turn.

The first connection to an address is opened for all waiting calls together. More are opened in the background when the
present channels are busy (`busy_in_flight` calls each), up to `grpc_concurrency`. Connections that were idle for
`idle_timeout_s` are closed, by a timer or when a call finds them.

At `max_connections`, a call to another address needs an idle connection. If that call has waited a while, new calls are
held back until the running calls have left a connection idle. A connection with a long-lived stream never becomes idle,
so it counts as dedicated (`slots`).
"""

from typing import Final

from pytikv.client.connections.connector import Address, Connector, PoolSettings
from pytikv.client.connections.shared_loads import SharedLoads
from pytikv.client.connections.slots import Owner
from pytikv.errors import ClientClosed, ConnectionFailed, DeadlineExceeded, Overloaded
from pytikv.rt.interface import RECHECK_AFTER_S, Runtime
from pytikv.rt.timers import LazyTimer
from pytikv.rt.tls import TlsContext
from pytikv.wire.channel import ClientChannel

_DRAIN_S: Final = 5.0
_QUIET_TURNS: Final = 10
_NEW_S: Final = 0.01
_HELD_BACK_S: Final = 0.01


class SharedChannels:
    """The connections that concurrent calls share. Belongs to one event loop."""

    def __init__(self, rt: Runtime, settings: PoolSettings, tls: TlsContext | None) -> None:
        self._rt = rt
        self._settings = settings
        self._idle_timeout_s = settings.idle_timeout_s
        self._recent_s = min(settings.idle_timeout_s, RECHECK_AFTER_S)
        self.connector = Connector(rt, settings, tls, self._pop_idle)
        self._addresses = self.connector.addresses
        self._slots = self.connector.slots
        self._loads = SharedLoads(rt, "connecting to a server")
        self._timer = LazyTimer(rt, self._close_idle)
        self._streams: dict[ClientChannel, int] = {}
        self._unchecked_below = settings.busy_in_flight
        """A channel with fewer calls is used without further checks. 0 while new calls may have to make way."""

    async def channel(self, address: str, deadline: float) -> ClientChannel:
        """Return the next channel to `address`."""
        state = self._addresses.get(address) or self.connector.address(address)
        channels = state.channels
        if channels:
            state.cursor = cursor = (state.cursor + 1) % len(channels)
            channel = channels[cursor]
            is_recent = self._rt.now() - channel.used_at < self._recent_s
            if is_recent and channel.usable and channel.in_flight < self._unchecked_below:
                return channel
        return await self._share(state, deadline)

    def is_ready(self, address: str) -> bool:
        """See `ConnectionPool.is_ready`."""
        state = self._addresses.get(address)
        if state is None or not self._unchecked_below or any(channel.is_behind() for channel in state.channels):
            return False
        return any(map(self.connector.is_fresh, state.channels))

    async def _share(self, state: Address, deadline: float) -> ClientChannel:
        """Return a usable channel, which opens one first if there is none."""
        if not self._unchecked_below:
            await self._make_way(state, deadline)
        for channel in state.channels:
            if channel.usable and not self.connector.is_fresh(channel):
                channel.abort("closed because it was idle")
            await channel.catch_up()
        while True:
            self._drop_unusable(state)
            if state.channels:
                break
            try:
                await self._loads.run(state, lambda: self._open_shared(state, deadline), deadline)
            except DeadlineExceeded:
                # The call that opens the channel has more time than this call, and may still be in the queue.
                if any(waiter.address == state.name for waiter in self._slots.waiters):
                    raise self.connector.none_free(state.name) from None
                # Only this attempt is over, so its call may still ask another replica.
                raise ConnectionFailed(f"{state.name}: could not connect in time") from None
        least = min(state.channels, key=lambda channel: channel.in_flight)
        if least.in_flight >= self._settings.busy_in_flight:
            self._grow(state)
        return least

    async def _make_way(self, state: Address, deadline: float) -> None:
        """Let the channels to an address become idle while another call is overdue. Raises NoFreeConnection."""
        while self._slots.is_overdue():
            if all(channel in self._streams for channel in state.channels):
                return
            if self._rt.now() >= deadline:
                raise self.connector.none_free(state.name)
            await self._rt.sleep(min(_HELD_BACK_S, deadline - self._rt.now()))
        self._unchecked_below = self._settings.busy_in_flight

    def attach(self, channel: ClientChannel) -> bool:
        """See `ConnectionPool.attach`. The caller's next call of `channel` waits until the input has been read."""
        return not channel.is_behind()

    def count_streams(self, channel: ClientChannel, change: int) -> None:
        """Note that a long-lived stream on a channel has begun (1) or ended (-1)."""
        if count := self._streams.pop(channel, 0) + change:
            self._streams[channel] = count
        self._slots.set_dedicated(channel, count > 0)

    def _drop_unusable(self, state: Address) -> None:
        channels, state.channels = state.channels, [channel for channel in state.channels if channel.usable]
        state.cursor = 0
        for channel in channels:
            # An unusable channel closes itself after its last call.
            if not channel.usable:
                self.connector.note_end(channel)
                self._slots.give_back(channel)

    async def _open_shared(self, state: Address, deadline: float) -> None:
        if state.channels and state.channels[0].usable:
            return
        channel = await self.connector.connect(state, deadline)
        state.channels = [*state.channels, channel]
        self._timer.want(self._rt.now() + self._idle_timeout_s / 2)

    def _grow(self, state: Address) -> None:
        settings = self._settings
        has_enough = len(state.channels) >= settings.grpc_concurrency or self._slots.taken >= settings.max_connections
        if state.growing or has_enough:
            return
        state.growing = True
        self._rt.spawn(self._add_channel(state), name=f"connect {state.name}")

    async def _add_channel(self, state: Address) -> None:
        try:
            channel = await self.connector.connect(state, self._rt.now() + self._settings.connect_timeout_s)
            state.channels = [*state.channels, channel]
        except ConnectionFailed, Overloaded, ClientClosed:
            # The present channels suffice. The next attempt comes when they are busy again.
            pass
        finally:
            state.growing = False

    def _close_idle(self, now: float) -> float | None:
        """Close channels that were idle for too long. Return when to look again, as long as there are channels."""
        before = now - self._idle_timeout_s
        for state in self._addresses.values():
            for channel in [c for c in state.channels if not c.in_flight and c.idle_since <= before]:
                state.channels = [c for c in state.channels if c is not channel]
                self._rt.spawn(self._close(channel), name="close an idle connection")
        if self._slots.is_closed or not any(state.channels for state in self._addresses.values()):
            return None
        return now + self._idle_timeout_s / 2

    def _pop_idle(self, owner: Owner) -> ClientChannel | None:
        # A channel that was just opened has no calls yet, because those that waited for it run in a later turn.
        before = self._rt.now() - _NEW_S
        states = self._addresses.values()
        idle = [(state, one) for state in states for one in self.idle(state) if one.opened_at <= before]
        if not idle:
            if self._slots.is_overdue():
                self._unchecked_below = 0
            return None
        state, channel = min(idle, key=lambda entry: entry[1].idle_since)
        state.channels = [other for other in state.channels if other is not channel]
        self._slots.set_owner(channel, owner)
        return channel

    def forget(self, state: Address, *, is_gone: bool) -> None:
        """Close the channels to an address after their running calls, or at once if `is_gone`."""
        channels, state.channels = state.channels, []
        for channel in channels:
            if is_gone:
                self.connector.discard(channel, "the store has moved to another address")
            else:
                self._rt.spawn(self._close(channel), name="close a forgotten connection")

    def idle(self, state: Address) -> list[ClientChannel]:
        """Return the channels to an address that no call uses."""
        return [channel for channel in state.channels if not channel.in_flight]

    async def close(self) -> None:
        """Close all channels when their calls have ended, or after `_DRAIN_S`."""
        try:
            if not self._slots.is_closed:
                await self._drain()
        finally:
            self._slots.close()
            self._timer.cancel()
            for channel in self._pop_all():
                await channel.close()
                self._slots.give_back(channel)

    def abandon(self, *, forked: bool) -> None:
        """Like `close`, without waiting. `forked`: leave the sockets alone."""
        self._slots.is_closed = True
        for channel in self._pop_all():
            if not forked:
                self.connector.discard(channel, "closed")

    def _pop_all(self) -> list[ClientChannel]:
        channels: list[ClientChannel] = []
        for state in self.connector.states():
            channels += state.channels
            state.channels = []
        return channels

    async def _drain(self) -> None:
        """Wait until the running calls have ended, or for `_DRAIN_S`.

        Between two requests of a call, such as those of a commit, nothing is in flight for a few turns of the loop.
        """
        until = self._rt.now() + _DRAIN_S
        quiet = 0
        while quiet < _QUIET_TURNS and self._rt.now() < until:
            # This includes the side channels, where a commit may have its last running request.
            channels = [one for state in self.connector.states() for one in self.connector.channels_of(state)]
            is_busy = any(channel.usable and channel.in_flight for channel in channels)
            quiet = 0 if is_busy else quiet + 1
            await self._rt.sleep(0.01 if is_busy else 0)

    async def _close(self, channel: ClientChannel) -> None:
        """Close a channel after its running calls, or as soon as one has timed out."""
        until = self._rt.now() + _DRAIN_S
        # A write that has timed out is repeated elsewhere, so its first copy must not wait here.
        while channel.in_flight and channel.usable and not channel.has_timed_out and self._rt.now() < until:
            await self._rt.sleep(0.05)
        await channel.close()
        self._slots.give_back(channel)
