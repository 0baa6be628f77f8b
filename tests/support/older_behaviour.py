"""What older releases of TiKV and PD do differently with the requests that they know. `older_tikv` applies it.

Sources: TiKV 7.5.7 src/storage/txn/scheduler.rs, src/storage/mod.rs (scan_lock) and components/cdc/src/delegate.rs;
PD 6.5.12 and 7.3.0 server/api/router.go; PD 7.5.7 pkg/schedule/scatter/region_scatterer.go; PD release-8.5
pkg/gc/safepoint.go and pkg/storage/endpoint/gc_safe_point.go.
"""

import dataclasses
import posixpath
import weakref
from collections.abc import Callable
from typing import Any

from pytikv.proto import etcdserverpb_pb2 as etcd
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.engine.interface import CF_LOCK
from pytikv.server.feed.hub import Queue
from pytikv.server.feed.rows import CHANGING_LOCKS
from pytikv.server.feed.subscription import Subscription
from pytikv.server.mvcc.records import decode_lock
from pytikv.server.pd.http import api
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.server import Unary

Release = tuple[int, ...]


def crash_by(request: Any, release: Release) -> str | None:
    """Return why a request ends the process of this release, or None. Our server itself refuses what ends all."""
    if isinstance(request, kvrpcpb.PessimisticRollbackRequest) and not request.keys and release < (7, 6):
        return "a PessimisticRollback without keys: write lock is expected"
    return None


def change_response(response: Any, release: Release) -> None:
    """Make a response of our store that of the release."""
    # From 6.0 to 7.5, pessimistic locks are in memory, where ScanLock does not look.
    if isinstance(response, kvrpcpb.ScanLockResponse) and (6, 0) <= release < (7, 6):
        for place in reversed(range(len(response.locks))):
            if response.locks[place].lock_type == kvrpcpb.PessimisticLock:
                del response.locks[place]


def scatter_route(route: Unary, pd: Any) -> Unary:
    """Return ScatterRegion as PD has it up to 7.5: it drops unknown regions, and then finds its list empty."""

    def handle(data: bytes, info: Any) -> Any:
        region_ids = pdpb.ScatterRegionRequest.FromString(data).regions_id
        if region_ids and all(pd.regions.get(region_id) is None for region_id in region_ids):
            raise RpcError(Status.UNKNOWN, "empty region")
        return route.handler(data, info)

    return Unary(handle)


def remove_http_paths(monkeypatch: Any, prefix: bytes) -> None:
    """Let PD respond with 404 to the paths that begin with `prefix`."""
    segments = tuple(prefix.split(b"/"))
    kept = {path: methods for path, methods in api._ROUTES.items() if path[: len(segments)] != segments}
    monkeypatch.setattr(api, "_ROUTES", kept)


def count_locks_of_whole_regions(monkeypatch: Any) -> None:
    """Let the locks outside a subscription's range hold its resolved timestamp back too, as they do before 8.5."""
    begin, add = Subscription.begin, Queue.add
    engines = weakref.WeakKeyDictionary()

    def begin_with_all_locks(subscription: Subscription, engine: Any, *more: Any) -> None:
        engines[subscription.queue] = engine
        begin(subscription, engine, *more)

    def add_below_all_locks(queue: Queue, item: Any) -> None:
        if isinstance(item, int) and queue.error is None and queue in engines:
            locks = [data for _, data in engines[queue].scan(CF_LOCK, *queue.region_bounds)]
            present = [decode_lock(data).start_ts for data in locks if data[:1] in CHANGING_LOCKS]
            lost = [tap.lost_locks.oldest(queue.region_bounds) for tap in queue._taps]
            item = min([item, *present, *lost])
        add(queue, item)

    monkeypatch.setattr(Subscription, "begin", begin_with_all_locks)
    monkeypatch.setattr(Queue, "add", add_below_all_locks)


class OldSafePoints:
    """Garbage collection in PD before 9.0. `gc_worker` is an ordinary service, and only clients write to etcd."""

    def __init__(self) -> None:
        self.services = {"gc_worker": (0, float("inf"))}
        """The safe point and the time of expiry, by name."""
        self.etcd: dict[bytes, tuple[bytes, int]] = {}
        """The values, each with the revision of its last change."""

    def routes(self, rt: Any, pd: Any) -> dict[bytes, Any]:
        def route(kind: Any, serve: Callable[[Any], Any]) -> Unary:
            def handle(data: bytes, info: Any) -> bytes:
                response = serve(kind.FromString(data))
                response.header.cluster_id = pd.cluster_id
                return response.SerializeToString()

            return Unary(handle)

        def update_gc(request: Any) -> Any:
            pd.advance_txn_safe_point(max(request.safe_point, pd.gc_safe_point))
            return pdpb.UpdateGCSafePointResponse(new_safe_point=pd.update_gc_safe_point(request.safe_point))

        return {
            b"/pdpb.PD/UpdateGCSafePoint": route(pdpb.UpdateGCSafePointRequest, update_gc),
            b"/pdpb.PD/UpdateServiceGCSafePoint": route(
                pdpb.UpdateServiceGCSafePointRequest, lambda request: self._update_service(request, rt.time())
            ),
            b"/etcdserverpb.KV/Range": route(etcd.RangeRequest, self._range),
            b"/etcdserverpb.KV/Txn": route(etcd.TxnRequest, self._txn),
        }

    def show_in_http_api(self, monkeypatch: Any) -> None:
        """Let the page of the safe points list these services, also those that have expired."""

        def page(call: Any) -> Any:
            services = [
                {"service_id": name, "safe_point": safe_point, "expired_at": int(min(expiry, (1 << 63) - 1))}
                for name, (safe_point, expiry) in sorted(self.services.items())
            ]
            return {"service_gc_safe_points": services, "gc_safe_point": call.pd.gc_safe_point}

        path = tuple(b"pd/api/v1/gc/safepoint".split(b"/"))
        route = api._ROUTES[path]["GET"]
        monkeypatch.setitem(api._ROUTES[path], "GET", dataclasses.replace(route, page=page))

    def _update_service(self, request: Any, now: float) -> Any:
        # PD joins the name into a path, and finds only what is inside the folder of services.
        folder, _, name = posixpath.normpath(f"service/{request.service_id.decode()}").partition("/")
        if request.TTL <= 0:
            self.services.pop(name, None)
        elif folder == "service" and name and request.safe_point >= self._lowest(now)[0]:
            self.services[name] = request.safe_point, now + request.TTL
        safe_point, holder = self._lowest(now)
        return pdpb.UpdateServiceGCSafePointResponse(service_id=holder.encode(), min_safe_point=safe_point)

    def _lowest(self, now: float) -> tuple[int, str]:
        return min((safe_point, name) for name, (safe_point, end) in self.services.items() if end >= now)

    def _range(self, request: Any) -> Any:
        end = request.range_end or request.key + b"\0"
        found = [(key, *self.etcd[key]) for key in sorted(self.etcd) if request.key <= key < end]
        return etcd.RangeResponse(kvs=[{"key": key, "value": value, "mod_revision": at} for key, value, at in found])

    def _txn(self, request: Any) -> Any:
        put, revision = request.success[0].request_put, request.compare[0].mod_revision
        succeeded = revision == self.etcd.get(put.key, (b"", 0))[1]
        if succeeded:
            self.etcd[put.key] = put.value, revision + 1
        return etcd.TxnResponse(succeeded=succeeded)
