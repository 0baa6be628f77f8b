"""Middleware between the request sender and the connection pool: interceptors, limits, and recording.

`MiddlewarePool` replaces the pool. Its channels have the two methods of a normal channel, and pass each request on:

    interceptors (the first one outermost)
      -> guard: may the request be sent? It may wait in a queue, or be `Refused`
        -> a connection from the pool -> the RPC -> the response or the failure
      <- guard: notes the result and the time
      <- the current call's record: a step "rpc"

Requests that end a transaction (commit, rollback) are not refused for lack of a slot. They wait until their deadline,
because the locks that they would leave behind cost more. So do the further parts of a call that was admitted
(`resilience.admission`). Heartbeats need no slot.

A connection is requested only after the guard has admitted a request. So waiting requests hold no connections, and a
failed connection counts against the address.

Without interceptors, limits and sinks, the plain pool is used and nothing here runs. `Cluster.observe` adds the
middleware with the first sink, and removes it with the last sink if nothing else needs the middleware. Running requests
finish with the channel that they have.

A forwarded request (`wire.ways`) counts for the store that it is meant for, not for the forwarder.

RPCs to PD are limited and recorded, but not intercepted. Streams (timestamps) use the guard themselves.
"""

from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final, Protocol

from pytikv._support.interrupts import pass_interrupt
from pytikv.calls.interceptors import Interceptor, Proceed, RpcInfo
from pytikv.client.connections.pool import ConnectionPool
from pytikv.client.connections.rpcs import (
    KV_BATCH_ROLLBACK,
    KV_CHECK_TXN_STATUS,
    KV_COMMIT,
    KV_FLUSH,
    KV_PESSIMISTIC_LOCK,
    KV_PESSIMISTIC_ROLLBACK,
    KV_PREWRITE,
    KV_RESOLVE_LOCK,
    KV_TXN_HEART_BEAT,
    NAME_OF_SLOT,
    REGION_ERROR,
    is_write_name,
)
from pytikv.client.connections.side_channels import SideChannel
from pytikv.client.connections.slots import Owner
from pytikv.client.resilience.admission import Leftover, LockRequest, PrimaryPrewrite, SideRequest, admitted_at
from pytikv.client.resilience.guard import Guard, Guards
from pytikv.errors import ConnectionFailed, Outcome, TikvError, WrongType
from pytikv.observe.telemetry import CallRecord, current_record, status_of
from pytikv.wire.batch_commands import Tell
from pytikv.wire.channel import ClientChannel, Metadata
from pytikv.wire.errors import ConnectionLost, MessageTooLarge, RpcError, Status
from pytikv.wire.progress import Leeway
from pytikv.wire.shared_commands import Partners
from pytikv.wire.ways import split_way

_STORE_SERVICE: Final = b"/tikvpb.Tikv/"
_OLD_S: Final = 1.0
_ENDING: Final = frozenset(rpc.slot for rpc in (KV_COMMIT, KV_BATCH_ROLLBACK, KV_PESSIMISTIC_ROLLBACK))
# A call starts these in the background when the cached members, stores or safe point are old.
_REFRESHES: Final = (
    b"/pdpb.PD/GetMembers",
    b"/pdpb.PD/GetStore",
    b"/pdpb.PD/GetGCState",
    b"/pdpb.PD/GetGCSafePoint",
    b"/etcdserverpb.KV/Range",
)
_LEFTOVERS: Final = (*_ENDING, KV_FLUSH.slot, KV_RESOLVE_LOCK.slot, *_REFRESHES)
_HOLDERS: Final[dict[object, type]] = {
    **dict.fromkeys(_LEFTOVERS, Leftover),
    **dict.fromkeys((KV_PESSIMISTIC_LOCK.slot, KV_PESSIMISTIC_LOCK.path), LockRequest),
    **dict.fromkeys((KV_CHECK_TXN_STATUS.slot, KV_CHECK_TXN_STATUS.path), LockRequest),
}
_SIDE_HOLDERS: Final[dict[object, type]] = {
    **dict.fromkeys((KV_PESSIMISTIC_LOCK.slot, KV_PESSIMISTIC_LOCK.path), SideRequest),
    **dict.fromkeys((KV_TXN_HEART_BEAT.slot, KV_TXN_HEART_BEAT.path), SideRequest),
    **dict.fromkeys((KV_PREWRITE.slot, KV_PREWRITE.path), PrimaryPrewrite),
}


class _SendCommand(Protocol):
    def __call__(
        self, slot: int, request: bytes, deadline: float, leeway: Leeway = None, partners: Partners | None = None
    ) -> Coroutine[Any, Any, bytes]: ...


class MiddlewareChannel:
    """A channel that passes each request through the middleware. It has `batch` and `unary` like a `ClientChannel`.

    Raises the errors of channel and pool (RpcError, ConnectionFailed, Overloaded, ClientClosed), `Refused` (an
    RpcError; nothing was sent), and those of interceptors.
    """

    __slots__ = ("_channel", "_forwarder", "_guard", "_holders", "_now", "_outer", "_way", "address", "batch")

    def __init__(self, pool: ConnectionPool, way: str, guard: Guard | None, outer: tuple[Interceptor, ...]) -> None:
        self.address, self._forwarder = split_way(way)
        self._way = way
        self._channel: Callable[[str, float], Awaitable[ClientChannel | SideChannel]] = pool.channel
        self._holders = _HOLDERS
        self._now = pool.now
        self._guard = guard
        self._outer = outer
        self.batch: _SendCommand = self._intercept if outer else self._send
        """Sends one command over the BatchCommands stream, and returns the serialized response."""

    def post(self, slot: int, request: bytes, deadline: float, tell: Tell) -> bool:
        """Return False: with middleware, somebody must wait for each response."""
        return False

    def unary(
        self,
        path: bytes,
        request: bytes,
        *,
        deadline: float,
        metadata: Metadata = (),
        max_bytes: int | None = None,
        leeway: Leeway = None,
    ) -> Coroutine[Any, Any, bytes]:
        """Call a unary method, and return the serialized response."""
        if self._outer and path.startswith(_STORE_SERVICE):
            return self._intercept(0, request, deadline, leeway, None, path, metadata, max_bytes)
        return self._send(0, request, deadline, leeway, None, path, metadata, max_bytes)

    async def _send(
        self,
        slot: int,
        request: bytes,
        deadline: float,
        leeway: Leeway = None,
        partners: Partners | None = None,
        path: bytes = b"",
        metadata: Metadata = (),
        max_bytes: int | None = None,
    ) -> bytes:
        """Send and record a request, within the limits."""
        now, guard = self._now, self._guard
        began = now()
        ticket, holder, is_further_part = 0, None, False
        channel: ClientChannel | SideChannel | None = None
        try:
            if guard is not None:
                holder = self._holders.get(slot or path, object)()
                ticket = guard.admit(holder, began)
                if ticket < 0:
                    began, ticket = await self._queue(guard, holder, slot, began, deadline)
                if (addresses := admitted_at()) is not None:
                    is_further_part = self.address in addresses
                    if type(holder) is not PrimaryPrewrite or guard.is_probing:
                        addresses.add(self.address)
            try:
                channel = await self._channel(self._way, deadline)
                if slot:
                    data = await channel.batch(slot, request, deadline, leeway, partners)
                else:
                    data = await channel.unary(
                        path, request, deadline=deadline, metadata=metadata, max_bytes=max_bytes, leeway=leeway
                    )
            except BaseException as error:
                ended = now()
                if guard is not None:
                    guard.leave(holder)
                    if channel is not None and _is_only_broken(error, began - channel.opened_at, ended - began):
                        guard.broke(ticket)
                    else:
                        guard.failed(ticket, ended, ended - began, deadline - began, error)
                record = current_record()
                if record is not None:
                    # A scan limits the response to find out whether its page may grow. The store did nothing wrong.
                    is_declined = max_bytes is not None and isinstance(error, MessageTooLarge)
                    self._record(record, slot, path, began, ended, request, b"" if is_declined else error)
                raise
            ended = now()
            if guard is not None:
                guard.leave(holder)
                if isinstance(holder, LockRequest):
                    guard.done_untimed(ticket, ended, data)
                else:
                    answer = data if slot or path.startswith(_STORE_SERVICE) else b""
                    guard.done(ticket, ended, ended - began, answer, is_further_part)
        except BaseException:
            # Ctrl-C may have come at any point since `admit`.
            if guard is not None:
                guard.leave(holder)
            raise
        record = current_record()
        if record is not None:
            self._record(record, slot, path, began, ended, request, data)
        return data

    async def _queue(self, guard: Guard, holder: object, slot: int, began: float, deadline: float) -> tuple[float, int]:
        """Wait for a slot. Return the time and the ticket."""
        status = "ok"
        try:
            ticket = await guard.queue(holder, deadline, is_patient=slot in _ENDING)
        except BaseException as error:
            status = _status_of(error)
            raise
        finally:
            ended = self._now()
            record = current_record()
            if record is not None:
                record.step("queue", "bulkhead", began, ended, status, self.address)
        return ended, ticket

    def _record(
        self,
        record: CallRecord,
        slot: int,
        path: bytes,
        began: float,
        ended: float,
        request: bytes,
        met: bytes | BaseException,
    ) -> None:
        name = _name_of(slot, path)
        if self._forwarder:
            record.step("forward", self._forwarder, began, ended, "ok", self.address)
        if isinstance(met, BaseException):
            record.step("rpc", name, began, ended, _status_of(met), self.address, (request, None))
            return
        is_for_store = slot or path.startswith(_STORE_SERVICE)
        status = "region_error" if met and met[0] == REGION_ERROR and is_for_store else "ok"
        record.step("rpc", name, began, ended, status, self.address, (request, met))

    async def _intercept(
        self,
        slot: int,
        request: bytes,
        deadline: float,
        leeway: Leeway = None,
        partners: Partners | None = None,
        path: bytes = b"",
        metadata: Metadata = (),
        max_bytes: int | None = None,
    ) -> bytes:
        """Send a request through the interceptors. They may change it, so it is never sent with `partners`."""
        met: list[BaseException | None] = []  # the result of each attempt: an error, or None for a response

        async def send(rpc: RpcInfo) -> bytes:
            try:
                data = await self._send(slot, rpc.request, deadline, leeway, None, path, metadata, max_bytes)
            except BaseException as error:
                met.append(error)
                raise
            met.append(None)
            return data

        proceed: Proceed = send
        for interceptor in reversed(self._outer):
            proceed = _around(interceptor, proceed)
        name = _name_of(slot, path)
        rpc = RpcInfo(name, self.address, is_write=is_write_name(name), deadline=deadline, request=request)
        try:
            data = await proceed(rpc)
            if not isinstance(data, bytes):
                raise WrongType(
                    f"an interceptor of {name} must return the serialized answer as bytes, not {_kind(data)}"
                )
            return data
        except Exception as error:
            pass_interrupt()
            raise _account_for(error, rpc, met) from error.__cause__
        finally:
            # The errors reference this frame, so they would form a reference cycle.
            met.clear()


def _around(interceptor: Interceptor, proceed: Proceed) -> Proceed:
    def enter(rpc: RpcInfo) -> Coroutine[Any, Any, bytes]:
        answer = interceptor(rpc, proceed)
        if not hasattr(answer, "__await__"):
            raise WrongType(
                f"an interceptor must be `async def (rpc, proceed)`, but {interceptor!r} returned {_kind(answer)}"
            )
        return answer

    return enter


def _kind(value: object) -> str:
    return "nothing" if value is None else f"a {type(value).__name__}"


def _account_for(error: Exception, rpc: RpcInfo, met: list[BaseException | None]) -> Exception:
    """Return the error to raise.

    If a write was sent, an interceptor's error must not claim that the write was not applied.
    """
    may_be_applied = any(one is None or not _was_refused(one) for one in met)
    if not rpc.is_write or not may_be_applied or (len(met) == 1 and met[0] is error):
        return error
    if isinstance(error, (ConnectionFailed, RpcError)):
        return RpcError(Status.UNAVAILABLE, f"{rpc.address}: {error} (after the request was sent)")
    if isinstance(error, TikvError) and error.outcome is Outcome.NOT_APPLIED:
        error.outcome = Outcome.UNDETERMINED
    return error


def _is_only_broken(error: BaseException, age_s: float, took_s: float) -> bool:
    """Return whether the connection is to blame for a failed request, and not the server.

    `age_s`: how old the connection was. A server that breaks new connections, or was silent before, may be in trouble.
    """
    return isinstance(error, ConnectionLost) and age_s >= _OLD_S and took_s < _OLD_S


def _was_refused(error: BaseException) -> bool:
    """Return whether the error proves that the request was not processed."""
    if isinstance(error, RpcError):
        return error.not_processed
    return isinstance(error, TikvError) and error.outcome is Outcome.NOT_APPLIED


def _name_of(slot: int, path: bytes) -> str:
    return NAME_OF_SLOT.get(slot) or path.rpartition(b"/")[2].decode()


def _status_of(error: BaseException) -> str:
    return Status.name_of(error.status) if isinstance(error, RpcError) else status_of(error)


class DedicatedChannel(MiddlewareChannel):
    """A channel with a dedicated connection, which is opened on first use."""

    __slots__ = ("_opened", "_owner", "_plain")

    def __init__(
        self, plain: ConnectionPool, address: str, guard: Guard | None, outer: tuple[Interceptor, ...], owner: Owner
    ) -> None:
        super().__init__(plain, address, guard, outer)
        self._owner = owner
        self._plain = plain
        self._opened: list[ClientChannel] = []
        self._channel = self._open

    async def _open(self, address: str, deadline: float) -> ClientChannel:
        channel = await self._plain.open_dedicated(address, deadline, self._owner)
        self._opened.append(channel)
        return channel

    def close(self) -> None:
        """Close the connection."""
        while self._opened:
            self._plain.close_dedicated(self._opened.pop())


class MiddlewareSideChannel(MiddlewareChannel):
    """A channel over a `SideChannel`, whose requests take no slot. The breaker still applies."""

    __slots__ = ()

    def __init__(self, plain: ConnectionPool, way: str, guard: Guard | None, outer: tuple[Interceptor, ...]) -> None:
        super().__init__(plain, way, guard, outer)
        self._channel = plain.side_channel
        self._holders = _SIDE_HOLDERS


class MiddlewarePool:
    """A pool whose channels have middleware. `plain` is the connection pool below the middleware."""

    def __init__(
        self, plain: ConnectionPool, *, guards: Guards | None = None, interceptors: tuple[Interceptor, ...] = ()
    ) -> None:
        self.plain = plain
        self.uses_tls = plain.uses_tls
        self.forget = plain.forget
        self.is_alive = plain.is_alive
        self.shows_life = plain.shows_life
        self.close = plain.close
        self.abandon = plain.abandon
        self._guards = guards
        self._interceptors = interceptors
        self._channels: dict[str, MiddlewareChannel] = {}
        self._side_channels: dict[str, MiddlewareChannel] = {}

    async def channel(self, address: str, deadline: float) -> MiddlewareChannel:
        """Return the channel to `address` (`host:port`), which may be kept. Connections are opened on use."""
        channel = self._channels.get(address)
        if channel is None:
            channel = MiddlewareChannel(self.plain, address, self._guard(address), self._interceptors)
            channel = self._channels.setdefault(address, channel)
        return channel

    async def side_channel(self, address: str, deadline: float) -> MiddlewareChannel:
        # A channel references its own method, so a new one for each request would be left to the cycle collector.
        channel = self._side_channels.get(address)
        if channel is None:
            channel = MiddlewareSideChannel(self.plain, address, self._guard(address), self._interceptors)
            channel = self._side_channels.setdefault(address, channel)
        return channel

    async def open_dedicated(self, address: str, deadline: float, owner: Owner) -> DedicatedChannel:
        """Return a channel with a dedicated connection. Close it with `close_dedicated`."""
        return DedicatedChannel(self.plain, address, self._guard(address), self._interceptors, owner)

    def close_dedicated(self, channel: DedicatedChannel) -> None:
        """Close a channel from `open_dedicated`."""
        channel.close()

    def _guard(self, address: str) -> Guard | None:
        return self._guards.of(split_way(address)[0]) if self._guards is not None else None


AnyPool = ConnectionPool | MiddlewarePool
AnyChannel = ClientChannel | MiddlewareChannel
