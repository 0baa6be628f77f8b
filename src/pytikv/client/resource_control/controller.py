"""Limits requests to the request units of their resource group, with an interceptor around every RPC, and reports to
PD.

Before a request is sent, its known cost is taken from the group's bucket. If there are too few tokens, the request
waits, at most three quarters of its time and `_MAX_WAIT_S`, and then fails with Overloaded; nothing was sent. Further
cost that only the response shows is taken afterwards without waiting, so later requests wait longer. So is the
whole cost of a request on which the waiters for a lock depend (`owners`).

Requests also tell their store the group's priority, and what the group consumed at other stores since the last request
to this store (`penalty`).

One background task asks PD for all groups (`group.Group` decides when). The task ends when all groups were idle for
`_IDLE_S`, and starts again with the next request. If PD cannot be reached, nothing stops: known groups continue at
their own rate, and requests of an unknown group are not limited until PD responds. A group that does not exist raises
ConfigError.

Thread-safe: one lock protects the groups, and is never held while waiting. At most `_MAX_GROUPS` are kept.

Source: pd client/resource_group/controller/global_controller.go.
"""

import logging
from collections.abc import Callable
from typing import Final

from google.protobuf.message import DecodeError

from pytikv._support.interrupts import ignore_timeout, pass_interrupt
from pytikv.calls.interceptors import Proceed, RpcInfo
from pytikv.client.connections.pool import ConnectionPool
from pytikv.client.pd.client import PdClient
from pytikv.client.pd.stream import PdStream
from pytikv.client.resource_control.costs import Consumption, cost_after, cost_before, read_of_answer, write_bytes
from pytikv.client.resource_control.group import Group
from pytikv.client.resource_control.owners import LockOwners
from pytikv.codec.api import NULL_KEYSPACE_ID
from pytikv.codec.envelope import varint
from pytikv.codec.hot_raw import context_field, read_length
from pytikv.errors import ConfigError, ConnectionFailed, Overloaded, TikvError
from pytikv.observe.telemetry import current_record
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import resource_manager_pb2 as rmpb
from pytikv.rt.interface import Runtime
from pytikv.rt.locks import mutex
from pytikv.rt.shared import SharedFuture
from pytikv.wire.errors import RpcError, Status

_SERVICE: Final = b"/resource_manager.ResourceManager/"
_MAX_WAIT_S: Final = 30.0
_WAITING_SHARE: Final = 0.75
_PATIENCE_S: Final = 1.0
_CLOCK_S: Final = 1.0
_IDLE_S: Final = 20.0
_PD_TIMEOUT_S: Final = 3.0
_UNKNOWN_S: Final = 1.0
_MAX_GROUPS: Final = 1024
_CONTROL: Final = b"\xe2\x01"  # Context.resource_control_context, field 28

logger: Final = logging.getLogger("pytikv")


class ResourceControl:
    """An `Interceptor` that limits requests to their group's request units. `close` ends the reports to PD."""

    def __init__(self, rt: Runtime, pool: ConnectionPool, source: PdClient, replicas_of: Callable[[int], int]) -> None:
        self._rt = rt
        self._pool = pool
        self._source = source
        self._replicas_of = replicas_of
        self._stream = PdStream(rt, pool, source, _SERVICE + b"AcquireTokenBuckets", is_forwarded=False)
        self._lock = mutex()
        self._groups: dict[str, Group] = {}
        self._owners = LockOwners()
        self._unknown_until: dict[str, float] = {}
        self._granted: SharedFuture[None] = SharedFuture()
        self._wake_up: SharedFuture[None] = SharedFuture()
        self._used_at = 0.0
        self._is_reporting = False
        self._is_closed = False

    def close(self) -> None:
        """End the reports to PD. Requests are not limited any more."""
        self._is_closed = True
        self._wake_up.set_result(None)
        self._stream.close()

    async def __call__(self, rpc: RpcInfo, proceed: Proceed) -> bytes:
        """Send a request within the limits of its resource group."""
        context, body = _split(rpc.request)
        said = kvrpcpb.Context.FromString(context)
        name = said.resource_control_context.resource_group_name
        group = await self._group(name, said.keyspace_id, rpc.deadline) if name and not self._is_closed else None
        if group is None:
            return await proceed(rpc)
        written = write_bytes(rpc.name, rpc.request) if rpc.is_write else None
        cost = cost_before(written, self._replicas_of(rpc.region_id))
        with self._owners.running(rpc) as ticket:
            await self._admit(name, group, cost, rpc)
            answer = await proceed(rpc.with_request(self._add_control(group, rpc.address, context, body)))
            self._owners.note_answer(ticket, answer)
        read, cpu_ms = read_of_answer(rpc.name, answer)
        beyond = cost_after(read, cpu_ms, is_write=rpc.is_write)
        with self._lock:
            group.bucket.spend(self._rt.now(), beyond.total)
            group.consumed.add(beyond)
            cost.add(beyond)
            group.note_at_store(rpc.address, cost)
        return answer

    async def _admit(self, name: str, group: Group, cost: Consumption, rpc: RpcInfo) -> None:
        """Take a request's cost, and wait if needed. Raises Overloaded."""
        rt = self._rt
        began = rt.now()
        # A request that is sent at its deadline wastes its units, and makes a healthy store look silent.
        latest = began + (rpc.deadline - began) * _WAITING_SHARE
        patience = min(began + _PATIENCE_S, latest)
        while True:
            now = rt.now()
            with self._lock:
                wait_s = self._reserve(group, cost.total, rpc, now, min(_MAX_WAIT_S, latest - now))
                if wait_s is not None:
                    group.consumed.add(cost)
                granted = self._granted
                wants_to_ask = group.wants_to_ask(now)
            self._used_at = now
            if wants_to_ask or not self._is_reporting:
                self._report_soon()
            if wait_s is not None:
                break
            try:
                await rt.wait(granted, patience)
            except TimeoutError:
                pass_interrupt()
                raise Overloaded(
                    f"{rpc.name} was not sent, because resource group {name!r} has no request units left: raise the "
                    "group's fill rate, or send fewer requests"
                ) from None
        if wait_s:
            await rt.sleep(wait_s)
        record = current_record()
        if record is not None and rt.now() > began:
            record.step("queue", "resource_group", began, rt.now(), detail=name)

    def _reserve(self, group: Group, units: float, rpc: RpcInfo, now: float, wait_at_most_s: float) -> float | None:
        """Like `Bucket.reserve`, but a request that goes first takes its units on credit."""
        is_short = not group.is_unlimited and group.bucket.tokens(now) < units
        if is_short and self._owners.goes_first(rpc):
            group.bucket.spend(now, units)
            return 0.0
        return group.bucket.reserve(now, units, wait_at_most_s)

    def _add_control(self, group: Group, address: str, context: bytes, body: bytes) -> bytes:
        """Add the group's priority and the penalty for the store to the request's context."""
        with self._lock:
            elsewhere = group.penalties.pop(address, None)
        control = kvrpcpb.ResourceControlContext(override_priority=group.meta.priority)
        if elsewhere is not None:
            control.penalty.CopyFrom(elsewhere.message())
        data = control.SerializeToString()
        if data:
            context += _CONTROL + varint(len(data)) + data
        return context_field(context) + body

    async def _group(self, name: str, keyspace_id: int, deadline: float) -> Group | None:
        """Return a group, from PD if it is new, or None while PD cannot be reached."""
        group = self._groups.get(name)
        if group is not None:
            return group
        now = self._rt.now()
        if now < self._unknown_until.get(name, 0.0):
            return None
        try:
            meta = await self._load(name, keyspace_id, min(deadline, now + _PD_TIMEOUT_S))
        except (RpcError, ConnectionFailed, Overloaded) as error:
            if isinstance(error, RpcError) and error.status in (Status.UNKNOWN, Status.UNIMPLEMENTED):
                raise _unusable(name, error.details) from error
            logger.warning("could not load resource group %r, its requests are not limited: %s", name, error)
            if len(self._unknown_until) >= _MAX_GROUPS:
                self._unknown_until.clear()
            self._unknown_until[name] = now + _UNKNOWN_S
            return None
        with self._lock:
            if len(self._groups) >= _MAX_GROUPS:
                del self._groups[next(iter(self._groups))]
            return self._groups.setdefault(name, Group(meta, self._rt.now()))

    async def _load(self, name: str, keyspace_id: int, deadline: float) -> rmpb.ResourceGroup:
        """Load a group of the keyspace from PD, or else a group without a keyspace.

        PD before 9 knows only the latter.
        """
        request = rmpb.GetResourceGroupRequest(resource_group_name=name)
        if keyspace_id != NULL_KEYSPACE_ID:
            request.keyspace_id.value = keyspace_id
        leader = await self._source.leader(deadline)
        try:
            channel = await self._pool.channel(leader, deadline)
            data = await channel.unary(_SERVICE + b"GetResourceGroup", request.SerializeToString(), deadline=deadline)
        except (RpcError, ConnectionFailed) as error:
            status = error.status if isinstance(error, RpcError) else Status.UNAVAILABLE
            if status == Status.UNKNOWN and request.HasField("keyspace_id"):
                return await self._load(name, NULL_KEYSPACE_ID, deadline)
            if status in (Status.UNAVAILABLE, Status.DEADLINE_EXCEEDED):
                self._source.leader_failed(leader)
            raise
        try:
            answer = rmpb.GetResourceGroupResponse.FromString(data)
        except DecodeError:
            raise RpcError(Status.INTERNAL, "PD's answer is not a valid GetResourceGroupResponse") from None
        if answer.HasField("error") or not answer.HasField("group"):
            raise _unusable(name, answer.error.message or "PD does not know it")
        if answer.group.mode != rmpb.RUMode:
            raise ConfigError(f"resource group {name!r} does not use request units, the only mode that clients support")
        return answer.group

    def _report_soon(self) -> None:
        """Report to PD now."""
        self._wake_up.set_result(None)
        with self._lock:
            if self._is_reporting or self._is_closed:
                return
            self._is_reporting = True
        self._rt.spawn(self._report_loop(), name="resource groups")

    async def _report_loop(self) -> None:
        rt = self._rt
        try:
            while not self._is_closed and rt.now() < self._used_at + _IDLE_S:
                wake_up = self._wake_up = SharedFuture()
                await self._report()
                with ignore_timeout():
                    await rt.wait(wake_up, rt.now() + _CLOCK_S)
        finally:
            self._is_reporting = False

    async def _report(self) -> None:
        """Report all groups that are due, in one request."""
        now = self._rt.now()
        with self._lock:
            asked = {name: group for name, group in self._groups.items() if group.wants_to_ask(now)}
            request = rmpb.TokenBucketsRequest(
                requests=[group.ask(now) for group in asked.values()],
                target_request_period_ms=5000,
                client_unique_id=id(self) & 0xFFFFFFFF,
            )
        if not asked:
            return
        answers: dict[str, rmpb.TokenBucketResponse] = {}
        try:
            data = await self._stream.exchange(request.SerializeToString(), now + _PD_TIMEOUT_S)
            answers = {one.resource_group_name: one for one in rmpb.TokenBucketsResponse.FromString(data).responses}
        except (RpcError, TikvError, DecodeError) as error:
            logger.warning(
                "could not get request units from PD, so the resource groups continue at their own rate: %s", error
            )
        finally:
            self._take(asked, answers)

    def _take(self, asked: dict[str, Group], answers: dict[str, rmpb.TokenBucketResponse]) -> None:
        now = self._rt.now()
        with self._lock:
            for name, group in asked.items():
                if name in answers:
                    group.grant(answers[name], now)
                else:
                    group.unanswered(now)
            granted, self._granted = self._granted, SharedFuture()
        granted.set_result(None)


def _unusable(name: str, why: str) -> ConfigError:
    return ConfigError(f"resource group {name!r}: {why}; create it, or change the option resource_group")


def _split(request: bytes) -> tuple[bytes, bytes]:
    """Split a request into its context, which comes first, and the rest. A missing context is empty."""
    if not request or request[0] != 0x0A:
        return b"", request
    size, at = read_length(request, 1)
    return request[at : at + size], request[at + size :]
