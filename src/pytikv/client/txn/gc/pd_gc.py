"""PD's part in garbage collection, and the scattering of regions.

No transaction begins, reads or writes below `txn_safe_point`; data below `gc_safe_point` may be gone. A collection
first raises `txn_safe_point` as far as barriers allow, then resolves the locks below that point, then raises
`gc_safe_point`.

PD 9 has calls for both. An older PD refuses them as unimplemented and gets the older calls instead: its
transaction safe point is what UpdateServiceGCSafePoint grants the service `gc_worker`, and a barrier is another
service's safe point. Such a PD does not publish the transaction safe point, so the client writes it to etcd for the
readers.

PD 9 keeps separate safe points and barriers for a keyspace with `gc_management_type=keyspace_level`, but stores obey
only the cluster's GC safe point. So the cluster's safe points never pass what such a keyspace needs (`_prepare`). Other
collectors, such as TiDB, do not take this care. Therefore the keyspace's readers also check the cluster's safe point,
and its barriers are also set for the cluster.

If TiDB uses the cluster, TiDB collects the garbage by its own settings, and the transaction safe point is left to TiDB.
A TiDB inside a keyspace does not collect, so the safe point stays below its running transactions.

Sources: pd server/gc_service.go, pkg/gc/gc_state_manager.go, pkg/gc/safepoint.go and server/api (8.5); client-go
tikv/gc.go, tikv/split_region.go.
"""

import contextlib
import dataclasses
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from pytikv.calls.outcome import count_writes
from pytikv.client.pd.client import PdClient
from pytikv.client.pd.etcd import call_etcd, read_range
from pytikv.client.pd.status import check_header
from pytikv.client.txn.backend.interface import GcBarrier, GcState
from pytikv.codec.api import NULL_KEYSPACE_ID
from pytikv.errors import InvalidArgument, ServerError, UnsupportedByServer
from pytikv.proto import etcdserverpb_pb2 as etcd
from pytikv.proto import pdpb_pb2 as pdpb

_PD: Final = "/pdpb.PD/"
_SERVICES_PAGE: Final = "/pd/api/v1/gc/safepoint"
_GC_WORKER: Final = "gc_worker"
_FOREVER_S: Final = (1 << 63) - 1
_SCATTER: Final = b"scatter-region"
_TIDB: Final = "TiDB, which collects the garbage of this data itself (tidb_gc_life_time)"
_CLUSTER: Final = NULL_KEYSPACE_ID


class _Limit(NamedTuple):
    """The timestamp that a safe point may reach, and the `blocker` that holds it there ("" if nothing does)."""

    ts: int
    blocker: str = ""


class PdGc:
    """The safe points as a client of one keyspace sees them. Safe for threads and tasks. Raises like `PdClient`."""

    def __init__(self, pd: PdClient, keyspace_id: int) -> None:
        self._pd = pd
        self._keyspace_id = keyspace_id
        self._is_old = False

    async def _call(self, method: str, request: Any, deadline: float, scope: int = _CLUSTER) -> Any:
        if scope != _CLUSTER:
            request.keyspace_scope.keyspace_id = scope
        response = getattr(pdpb, f"{method}Response")
        return await self._pd.call(_PD + method, request, response.FromString, deadline)

    async def state(self, deadline: float) -> GcState:
        """Return the safe points that apply to the keyspace's data."""
        own = await self._state_of(self._keyspace_id, deadline)
        if not own.is_keyspace_level:
            return own
        cluster = await self._state_of(_CLUSTER, deadline)
        return GcState(max(own.txn_safe_point, cluster.txn_safe_point), cluster.gc_safe_point, is_keyspace_level=True)

    async def _state_of(self, scope: int, deadline: float, *, may_be_upgraded: bool = False) -> GcState:
        """Return the safe points of `scope`, a keyspace or the cluster. Also detect a PD before version 9."""
        if may_be_upgraded or not self._is_old:
            request = pdpb.GetGCStateRequest(exclude_gc_barriers=True)
            try:
                state = (await self._call("GetGCState", request, deadline, scope)).gc_state
            except UnsupportedByServer:
                self._is_old = True
            else:
                self._is_old = False
                return GcState(state.txn_safe_point, state.gc_safe_point, is_keyspace_level=state.is_keyspace_level_gc)
        gc_safe_point = (await self._call("GetGCSafePoint", pdpb.GetGCSafePointRequest(), deadline)).safe_point
        return GcState(max(gc_safe_point, await txn_safe_point(self._pd, deadline)), gc_safe_point)

    async def has_tidb(self, deadline: float) -> bool:
        """Return whether TiDB collects the garbage of the cluster."""
        return await has_tidb(self._pd, None, deadline)

    # --- collecting ---------------------------------------------------------------------------------------------------

    async def advance_txn_safe_point(self, target: int, deadline: float) -> GcState:
        """Raise the cluster's transaction safe point as far as barriers allow. The safe point never goes back."""
        state = await self._state_of(_CLUSTER, deadline, may_be_upgraded=True)
        if target <= state.txn_safe_point:
            return state
        if await self.has_tidb(deadline):
            return dataclasses.replace(state, blocker=_TIDB)
        wanted = min([_Limit(target), *await _tidb_transactions(self._pd, deadline)])
        limit = await self._prepare(wanted.ts, deadline)
        limit = _Limit(limit.ts, limit.blocker or wanted.blocker)
        if limit.ts <= state.txn_safe_point:
            return dataclasses.replace(state, blocker=limit.blocker)
        granted = await self._advance_txn(_CLUSTER, limit.ts, deadline)
        return dataclasses.replace(state, txn_safe_point=granted.ts, blocker=granted.blocker or limit.blocker)

    async def advance_gc_safe_point(self, target: int, deadline: float) -> GcState:
        """Raise the cluster's GC safe point, at most to the transaction safe point."""
        state = await self._state_of(_CLUSTER, deadline)
        # Another collector may have set the transaction safe point.
        limit = await self._prepare(target, deadline)
        if limit.ts > state.gc_safe_point:
            try:
                if self._is_old:
                    await self._call("UpdateGCSafePoint", pdpb.UpdateGCSafePointRequest(safe_point=limit.ts), deadline)
                else:
                    await self._call("AdvanceGCSafePoint", pdpb.AdvanceGCSafePointRequest(target=limit.ts), deadline)
            except ServerError:
                if (await self._state_of(_CLUSTER, deadline)).gc_safe_point < limit.ts:
                    raise
        return dataclasses.replace(await self._state_of(_CLUSTER, deadline), blocker=limit.blocker)

    async def _prepare(self, target: int, deadline: float) -> _Limit:
        """Raise the safe points of keyspaces that have their own, and return how far the cluster's may follow.

        From then on, PD refuses earlier barriers in those keyspaces, and their readers learn that the data is gone.
        """
        states = await self._all_states(deadline)
        separate = {state.keyspace_scope.keyspace_id: state for state in states if state.is_keyspace_level_gc}
        if not separate:
            return _Limit(target)
        limit = min([_Limit(target), *map(_limit_of, _barriers_of(states))])
        for scope, state in separate.items():
            if state.gc_safe_point < limit.ts and await has_tidb(self._pd, scope, deadline):
                limit = _Limit(state.gc_safe_point, _in_keyspace(_TIDB, scope))
        for scope, state in separate.items():
            if state.txn_safe_point < limit.ts:
                granted = await self._advance_txn(scope, limit.ts, deadline)
                if granted.ts < limit.ts:
                    limit = _Limit(granted.ts, _in_keyspace(granted.blocker, scope))
        return limit

    async def _all_states(self, deadline: float) -> Sequence[pdpb.GCState]:
        """Return the states of the cluster and of all enabled keyspaces. An old PD has none."""
        if not self._is_old:
            request = pdpb.GetAllKeyspacesGCStatesRequest(exclude_global_gc_barriers=True)
            with contextlib.suppress(UnsupportedByServer):
                return list((await self._call("GetAllKeyspacesGCStates", request, deadline)).gc_states)
        return []

    async def _advance_txn(self, scope: int, target: int, deadline: float) -> _Limit:
        """Raise a transaction safe point and return it."""
        if self._is_old:
            return await self._advance_gc_worker(target, deadline)
        request = pdpb.AdvanceTxnSafePointRequest(target=target)
        try:
            response = await self._call("AdvanceTxnSafePoint", request, deadline, scope)
        except ServerError:
            safe_point = (await self._state_of(scope, deadline)).txn_safe_point
            if safe_point < target:
                raise
            # Another collector was faster.
            return _Limit(safe_point)
        return _Limit(response.new_txn_safe_point, response.blocker_description)

    async def _advance_gc_worker(self, target: int, deadline: float) -> _Limit:
        """Like `_advance_txn`, with an old PD."""
        lowest, holder = await self._update_service(_GC_WORKER, target, _FOREVER_S, deadline)
        if lowest < target:
            # PD has stored the target. Once the barrier has ended, it would refuse barriers for data that still exists.
            await self._update_service(_GC_WORKER, lowest, _FOREVER_S, deadline)
        safe_point = await raise_txn_safe_point(self._pd, min(target, lowest), deadline)
        return _Limit(safe_point, _barrier_text(holder, lowest) if lowest < target else "")

    # --- barriers -----------------------------------------------------------------------------------------------------

    async def set_barrier(self, barrier_id: str, barrier_ts: int, ttl_s: int, deadline: float) -> None:
        """Hold the transaction safe point at `barrier_ts`.

        Raises InvalidArgument if the safe point is already later.
        """
        state = await self.state(deadline)
        _check_in_time(barrier_ts, state.txn_safe_point)
        if self._is_old:
            lowest, _ = await self._update_service(barrier_id, barrier_ts, ttl_s, deadline)
            if lowest > barrier_ts:
                # PD has stored nothing.
                count_writes(-1)
            _check_in_time(barrier_ts, lowest)
            return
        for scope, name in self._places(barrier_id, state):
            request = pdpb.SetGCBarrierRequest(barrier_id=name, barrier_ts=barrier_ts, ttl_seconds=ttl_s)
            try:
                await self._call("SetGCBarrier", request, deadline, scope)
            except ServerError:
                _check_in_time(barrier_ts, (await self.state(deadline)).txn_safe_point)
                raise

    async def delete_barrier(self, barrier_id: str, deadline: float) -> None:
        """Remove a barrier. The barrier need not exist."""
        state = await self.state(deadline)
        if self._is_old:
            # A TTL of 0 removes the barrier.
            await self._update_service(barrier_id, 0, 0, deadline)
            return
        for scope, name in self._places(barrier_id, state):
            await self._call("DeleteGCBarrier", pdpb.DeleteGCBarrierRequest(barrier_id=name), deadline, scope)

    async def barriers(self, read_page: Callable[[str], Awaitable[Any]], deadline: float) -> list[GcBarrier]:
        """Return the barriers of all keyspaces. An old PD lists them only in its HTTP API, which `read_page` reads."""
        await self._state_of(_CLUSTER, deadline, may_be_upgraded=True)
        if self._is_old:
            services = (await read_page(_SERVICES_PAGE)).get("service_gc_safe_points") or ()
            now_s = (await self._pd.tso.get(deadline)).physical_ms // 1000
            listed = [GcBarrier(one["service_id"], one["safe_point"], one["expired_at"] - now_s) for one in services]
            return list(filter(_is_barrier, listed))
        found = list(_barriers_of(await self._all_states(deadline)))
        copies = {_name_in_cluster(one.name, one.keyspace_id) for one in found if one.keyspace_id is not None}
        return [one for one in found if one.name not in copies]

    def _places(self, barrier_id: str, state: GcState) -> list[tuple[int, str]]:
        """Return the scopes in which a barrier of this keyspace is set, each with its name there."""
        if not state.is_keyspace_level:
            return [(_CLUSTER, barrier_id)]
        return [(self._keyspace_id, barrier_id), (_CLUSTER, _name_in_cluster(barrier_id, self._keyspace_id))]

    async def _update_service(self, service_id: str, safe_point: int, ttl_s: int, deadline: float) -> tuple[int, str]:
        """Set a service's safe point. Return the lowest of all services, and the name of that service."""
        request = pdpb.UpdateServiceGCSafePointRequest(service_id=service_id.encode(), TTL=ttl_s, safe_point=safe_point)
        response = await self._call("UpdateServiceGCSafePoint", request, deadline)
        return response.min_safe_point, response.service_id.decode(errors="replace")

    # --- scattering ---------------------------------------------------------------------------------------------------

    async def scatter_region(self, region_id: int, deadline: float) -> bool:
        # The request has both the new and the old field for the region.
        request = pdpb.ScatterRegionRequest(regions_id=[region_id], region_id=region_id)
        answer = await self._call("ScatterRegion", request, deadline)
        check_header(answer.header, "ScatterRegion")
        return bool(answer.finished_percentage == 100)

    async def is_scattered(self, region_id: int, deadline: float) -> bool:
        """Return whether PD is done with scattering a region."""
        answer = await self._call("GetOperator", pdpb.GetOperatorRequest(region_id=region_id), deadline)
        return bool(answer.desc != _SCATTER or answer.status != pdpb.RUNNING)


def _barriers_of(states: Iterable[pdpb.GCState]) -> Iterator[GcBarrier]:
    for state in states:
        scope = state.keyspace_scope.keyspace_id
        for one in state.gc_barriers:
            barrier = GcBarrier(one.barrier_id, one.barrier_ts, one.ttl_seconds, None if scope == _CLUSTER else scope)
            if _is_barrier(barrier):
                yield barrier


def _is_barrier(listed: GcBarrier) -> bool:
    """Return True if a listed entry is a live barrier. PD also lists expired barriers, and GC's own safe point."""
    return listed.ttl_s > 0 and listed.name != _GC_WORKER


def _limit_of(barrier: GcBarrier) -> _Limit:
    scope = _CLUSTER if barrier.keyspace_id is None else barrier.keyspace_id
    return _Limit(barrier.ts, _in_keyspace(_barrier_text(barrier.name, barrier.ts), scope))


def _name_in_cluster(name: str, keyspace_id: int) -> str:
    """Return the name under which a barrier of a keyspace with separate safe points is also set for the cluster."""
    return f"keyspace-{keyspace_id}-{name}"


def _barrier_text(name: str, ts: int) -> str:
    return f"the barrier {name!r} at {ts}"


def _in_keyspace(blocker: str, scope: int) -> str:
    return blocker if scope == _CLUSTER else f"{blocker} in keyspace {scope}"


def _check_in_time(barrier_ts: int, safe_point: int) -> None:
    if barrier_ts < safe_point:
        raise InvalidArgument(
            f"the GC barrier at {barrier_ts} is too late: the transaction safe point is already {safe_point}"
        )


# --- pd etcd ----------------------------------------------------------------------------------------------------------
# Garbage collection data in PD's etcd, which TiDB and older PDs use. etcd listens on PD's port.
#
# * The transaction safe point, a decimal number. Newer PDs write this key themselves (`pd_gc`). With older PDs, the
#   client that collects garbage writes the key for all readers.
# * The signs of TiDB, which collects the garbage of its cluster or keyspace itself. The list of its servers is empty
#   while they restart, but its schema version stays for good.
# * The oldest start_ts of each TiDB server's running transactions, a decimal number. The key ends with its server. A
#   server of a keyspace without its own safe points writes it without a prefix.
#
# A keyspace with its own safe points has these under a prefix. The functions raise like `PdClient`. Sources: client-go
# tikv/compatible_txn_safe_point_loader.go, PD pkg/utils/keypath; TiDB pkg/ddl/util; etcd api/etcdserverpb.

_SAFE_POINT: Final = "/tidb/store/gcworker/saved_safe_point"
_TIDB_SERVERS: Final = "/tidb/server/info/"
_TIDB_MIN_START_TS: Final = "/tidb/server/minstartts/"
_TIDB_SCHEMA: Final = "/tidb/ddl/global_schema_version"


async def txn_safe_point(pd: PdClient, deadline: float) -> int:
    """Return the cluster's transaction safe point, or 0 if there is none yet."""
    return (await _saved(pd, deadline))[0]


async def raise_txn_safe_point(pd: PdClient, target: int, deadline: float) -> int:
    """Raise the safe point to at least `target` and return the resulting safe point."""
    while True:
        safe_point, revision = await _saved(pd, deadline)
        if safe_point >= target:
            return safe_point
        key = _SAFE_POINT.encode()
        put = etcd.PutRequest(key=key, value=str(target).encode())
        unchanged = etcd.Compare(target=etcd.Compare.MOD, key=key, mod_revision=revision)
        request = etcd.TxnRequest(compare=[unchanged], success=[etcd.RequestOp(request_put=put)])
        await call_etcd(pd, "Txn", request, etcd.TxnResponse.FromString, deadline)


async def has_tidb(pd: PdClient, keyspace_id: int | None, deadline: float) -> bool:
    """Return whether TiDB uses the keyspace (None: the cluster without keyspaces), even if TiDB is not running."""
    prefix = "" if keyspace_id is None else f"/keyspaces/tidb/{keyspace_id}"
    servers = prefix + _TIDB_SERVERS
    try:
        if await read_range(pd, prefix + _TIDB_SCHEMA, deadline):
            return True
        # The range covers the prefix, because "0" comes directly after "/".
        return bool(await read_range(pd, servers, deadline, end=servers[:-1] + "0"))
    except UnsupportedByServer:
        return False


async def _tidb_transactions(pd: PdClient, deadline: float) -> list[_Limit]:
    """Return a limit just below the oldest running transaction of each TiDB server."""
    try:
        pairs = await read_range(pd, _TIDB_MIN_START_TS, deadline, end=_TIDB_MIN_START_TS[:-1] + "0", limit=0)
    except UnsupportedByServer:
        return []
    return [
        _Limit(int(pair.value) - 1, f"a transaction of TiDB at {int(pair.value)} ({pair.key.decode(errors='replace')})")
        for pair in pairs
        if pair.value.isdigit()
    ]


async def _saved(pd: PdClient, deadline: float) -> tuple[int, int]:
    """Return the safe point and the revision of its last change."""
    for pair in await read_range(pd, _SAFE_POINT, deadline):
        return int(pair.value or b"0"), pair.mod_revision
    return 0, 0
