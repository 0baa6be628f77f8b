"""The routes of garbage collection: the old interface (service safe points) and the new one (GC states and barriers).

Both use the cluster's state (`pd.gc`). By default keyspaces share the cluster's state: requests for their state or
barriers use the cluster's, and their safe points cannot be advanced. A keyspace with
`gc_management_type=keyspace_level` has its own state, which stores ignore, as TiKV's do. The new calls report errors in
the header, the old calls as failed calls, as PD does. Global barriers and watching are UNIMPLEMENTED.

Source: PD server/gc_service.go.
"""

from collections.abc import Callable, Iterator
from datetime import UTC, datetime

from pytikv.codec.api import NULL_KEYSPACE_ID
from pytikv.proto import keyspacepb_pb2 as keyspacepb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.route_maker import RouteMaker
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.state.gc import FOREVER_S, Barrier
from pytikv.server.pd.state.keyspaces import has_own_gc

_Scoped = (
    pdpb.GetGCStateRequest
    | pdpb.AdvanceTxnSafePointRequest
    | pdpb.AdvanceGCSafePointRequest
    | pdpb.SetGCBarrierRequest
    | pdpb.DeleteGCBarrierRequest
)


def add_old_gc_routes(maker: RouteMaker, pd: PdServer) -> None:
    """Add the calls of the old interface."""

    @maker.unary("pdpb.PD/GetGCSafePoint")
    def get_gc_safe_point(request: pdpb.GetGCSafePointRequest) -> pdpb.GetGCSafePointResponse:
        return pdpb.GetGCSafePointResponse(safe_point=pd.gc_states.gc_safe_point)

    @maker.unary("pdpb.PD/UpdateGCSafePoint", writes=True)
    def update_gc_safe_point(request: pdpb.UpdateGCSafePointRequest) -> pdpb.UpdateGCSafePointResponse:
        return pdpb.UpdateGCSafePointResponse(new_safe_point=pd.update_gc_safe_point(request.safe_point))

    @maker.unary("pdpb.PD/UpdateServiceGCSafePoint", writes=True)
    def update_service(request: pdpb.UpdateServiceGCSafePointRequest) -> pdpb.UpdateServiceGCSafePointResponse:
        service_id = request.service_id.decode("utf-8", "surrogateescape")
        lowest = pd.update_service_gc_safe_point(service_id, request.TTL, request.safe_point)
        return pdpb.UpdateServiceGCSafePointResponse(
            service_id=lowest.service_id.encode("utf-8", "surrogateescape"),
            TTL=lowest.ttl_s,
            min_safe_point=lowest.safe_point,
        )


def add_gc_routes(maker: RouteMaker, pd: PdServer) -> None:
    """Add the calls of the new interface."""

    @maker.unary("pdpb.PD/GetGCState")
    def get_gc_state(request: pdpb.GetGCStateRequest) -> pdpb.GetGCStateResponse:
        response = pdpb.GetGCStateResponse(gc_state=_gc_state(pd, _scope(pd, request), request.exclude_gc_barriers))
        if request.include_global_gc_barriers:
            response.global_gc_barriers.SetInParent()
        return response

    @maker.unary("pdpb.PD/GetAllKeyspacesGCStates")
    def get_all(request: pdpb.GetAllKeyspacesGCStatesRequest) -> pdpb.GetAllKeyspacesGCStatesResponse:
        return pdpb.GetAllKeyspacesGCStatesResponse(gc_states=_all_gc_states(pd, request.exclude_gc_barriers))

    @maker.unary("pdpb.PD/AdvanceTxnSafePoint", writes=True)
    def advance_txn(request: pdpb.AdvanceTxnSafePointRequest) -> pdpb.AdvanceTxnSafePointResponse:
        moved = _in_header(lambda: pd.advance_txn_safe_point(request.target, _scope(pd, request, advances=True)))
        return pdpb.AdvanceTxnSafePointResponse(
            old_txn_safe_point=moved.old,
            new_txn_safe_point=moved.new,
            blocker_description="" if moved.blocker is None else _describe(moved.blocker),
        )

    @maker.unary("pdpb.PD/AdvanceGCSafePoint", writes=True)
    def advance_gc(request: pdpb.AdvanceGCSafePointRequest) -> pdpb.AdvanceGCSafePointResponse:
        moved = _in_header(lambda: pd.advance_gc_safe_point(request.target, _scope(pd, request, advances=True)))
        return pdpb.AdvanceGCSafePointResponse(old_gc_safe_point=moved.old, new_gc_safe_point=moved.new)

    @maker.unary("pdpb.PD/SetGCBarrier", writes=True)
    def set_barrier(request: pdpb.SetGCBarrierRequest) -> pdpb.SetGCBarrierResponse:
        fields = request.barrier_id, request.barrier_ts, request.ttl_seconds
        barrier = _in_header(lambda: pd.set_gc_barrier(*fields, _scope(pd, request)))
        return pdpb.SetGCBarrierResponse(new_barrier_info=_info(barrier, int(pd.now_s())))

    @maker.unary("pdpb.PD/DeleteGCBarrier", writes=True)
    def delete_barrier(request: pdpb.DeleteGCBarrierRequest) -> pdpb.DeleteGCBarrierResponse:
        barrier = _in_header(lambda: pd.delete_gc_barrier(request.barrier_id, _scope(pd, request)))
        return pdpb.DeleteGCBarrierResponse(
            deleted_barrier_info=None if barrier is None else _info(barrier, int(pd.now_s()))
        )


def _in_header[T](change: Callable[[], T]) -> T:
    """Report a PdError in the header."""
    try:
        return change()
    except PdError as error:
        raise PdError(error.message, type=pdpb.UNKNOWN) from None


def _scope(pd: PdServer, request: _Scoped, *, advances: bool = False) -> int:
    """Return the id of the keyspace whose GC state a request uses. The null keyspace stands for the cluster.

    Raises PdError if the keyspace does not exist, or if the request `advances` safe points that the keyspace only
    shares.
    """
    keyspace_id = request.keyspace_scope.keyspace_id
    if not request.HasField("keyspace_scope") or keyspace_id == NULL_KEYSPACE_ID:
        return NULL_KEYSPACE_ID
    meta = _in_header(lambda: pd.keyspaces.by_id(keyspace_id))
    if has_own_gc(meta.config):
        return keyspace_id
    if advances:
        text = f"trying to manage GC in keyspace {meta.name} (id: {keyspace_id}) where keyspace level GC is not enabled"
        raise PdError(f"[PD:gc:ErrGCOnInvalidKeyspace]{text}", type=pdpb.UNKNOWN)
    return NULL_KEYSPACE_ID


def _gc_state(pd: PdServer, scope: int, without_barriers: bool) -> pdpb.GCState:
    states, now_s = pd.gc_states_of(scope), int(pd.now_s())
    return pdpb.GCState(
        keyspace_scope=pdpb.KeyspaceScope(keyspace_id=scope),
        is_keyspace_level_gc=scope != NULL_KEYSPACE_ID,
        txn_safe_point=states.txn_safe_point,
        gc_safe_point=states.gc_safe_point,
        gc_barriers=[] if without_barriers else [_info(barrier, now_s) for barrier in states.barriers(now_s)],
    )


def _all_gc_states(pd: PdServer, without_barriers: bool) -> Iterator[pdpb.GCState]:
    """Yield the cluster's state and that of each enabled keyspace.

    The state of a keyspace is empty if the keyspace shares the cluster's state.
    """
    yield _gc_state(pd, NULL_KEYSPACE_ID, without_barriers)
    for meta in pd.keyspaces.all():
        if meta.state == keyspacepb.ENABLED:
            shared = pdpb.GCState(keyspace_scope=pdpb.KeyspaceScope(keyspace_id=meta.id))
            yield _gc_state(pd, meta.id, without_barriers) if has_own_gc(meta.config) else shared


def _info(barrier: Barrier, now_s: int) -> pdpb.GCBarrierInfo:
    ttl_s = FOREVER_S if barrier.expires_at_s == FOREVER_S else barrier.expires_at_s - now_s
    return pdpb.GCBarrierInfo(barrier_id=barrier.service_id, barrier_ts=barrier.ts, ttl_seconds=ttl_s)


def _describe(barrier: Barrier) -> str:
    end = "<nil>"
    # A later end has no date, and counts as never.
    if barrier.expires_at_s < datetime.max.replace(tzinfo=UTC).timestamp():
        end = f"{datetime.fromtimestamp(barrier.expires_at_s, UTC):%Y-%m-%d %H:%M:%S %z} UTC"
    return f'GCBarrier {{ BarrierID: "{barrier.service_id}", BarrierTS: {barrier.ts}, ExpirationTime: "{end}" }}'
