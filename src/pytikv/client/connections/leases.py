"""Connections that serve one blocking call at a time.

A channel is leased to the current call for any number of requests. The last one returned is leased first. Parallel
parts of a call share its channel.

A call that waits keeps only the channels on which it expects a response. The call returns the other channels, because
it may be waiting for a call that needs them: for a connection, a timestamp or a lock. For the same reason, a call that
sends one request after another makes way when others have queued for a while. So calls at `max_connections` never
deadlock.

Meanwhile the runtime looks after idle connections: it responds to the store's keepalive PING (TiKV pings after 10 s of
silence and waits 3 s). Before a lease the runtime reads what has arrived, and so notices a closed connection.
Connections that were idle for `idle_timeout_s` are closed, by a timer or when a call finds them.
"""

from __future__ import annotations

import contextlib
from typing import Any

from pytikv._interrupts import pass_interrupt
from pytikv.client.connections.connector import Address, Connector, PoolSettings
from pytikv.client.connections.slots import Owner
from pytikv.errors import ConnectionFailed
from pytikv.rt.interface import Runtime
from pytikv.rt.locks import mutex
from pytikv.rt.shared import SharedFuture
from pytikv.rt.tls import TlsContext
from pytikv.wire.channel import ClientChannel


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
