"""The endpoints of PD's HTTP API about regions: by key, by id, the largest regions, and regions with problems.

Like PD's, lists of regions are compact JSON with the content type of plain bytes, and keys are in upper-case hex.
Sources: PD server/api/region.go, server/api/stats.go, pkg/response/region.go, and responses of a real PD.
"""

import functools
import heapq
import json
from collections import Counter
from collections.abc import Callable, Container, Iterable, Sequence
from typing import Any, Final, NamedTuple
from urllib.parse import unquote_to_bytes

from pytikv.codec.api import keyspace_ranges
from pytikv.proto import metapb_pb2 as metapb
from pytikv.server.http import HttpResponse
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.http.call import Call, Page, PageError, bad_request, go_number, unhex
from pytikv.server.pd.server import PdServer
from pytikv.server.pd.state.regions import RegionInfo, gaps

_MIN_HISTOGRAM_KEYS: Final = 1000
# Defaults of TiKV's region-max-size and region-max-keys, and of PD's max-merge-region-size and max-merge-region-keys.
_MAX_SIZE_MIB, _MAX_KEYS = 384, 3_840_000
_MERGE_SIZE_MIB, _MERGE_KEYS = 54, 540_000


_encode: Final = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False).encode


def _compact(text: str) -> HttpResponse:
    return HttpResponse(200, text.encode(), "application/octet-stream")


def _peer(peer: metapb.Peer) -> dict[str, Any]:
    role = metapb.PeerRole.Name(peer.role)
    shown = {"role_name": role, "id": peer.id, "store_id": peer.store_id}
    return {"role": peer.role, **shown, "is_learner": True} if peer.role == metapb.Learner else shown


def _region(region: RegionInfo) -> dict[str, Any]:
    meta = region.meta
    epoch = meta.region_epoch
    shown: dict[str, Any] = {
        "id": meta.id,
        "start_key": meta.start_key.hex().upper(),
        "end_key": meta.end_key.hex().upper(),
        "epoch": {"conf_ver": epoch.conf_ver, "version": epoch.version},
        "peers": [_peer(peer) for peer in meta.peers],
        "leader": _peer(region.leader) if region.leader is not None else {"role_name": "Voter"},
    }
    if region.down_peers:
        shown["down_peers"] = [
            {"down_seconds": stats.down_seconds, "peer": _peer(stats.peer)} for stats in region.down_peers
        ]
    if region.pending_peers:
        shown["pending_peers"] = [_peer(peer) for peer in region.pending_peers]
    return {**shown, **_numbers(region)}


def _numbers(region: RegionInfo) -> dict[str, int]:
    return {
        "cpu_usage": 0,
        **region.traffic._asdict(),
        "approximate_size": region.approximate_size_mib,
        "approximate_keys": region.approximate_keys,
        "approximate_kv_size": 0,
        "approximate_columnar_kv_size": 0,
    }


def _regions(found: Iterable[RegionInfo]) -> HttpResponse:
    # One by one, because the encoder does not let other threads run.
    shown = [_encode(_region(region)) for region in found]
    return _compact(f'{{"count":{len(shown)},"regions":[{",".join(shown)}]}}')


# --- one region -------------------------------------------------------------------------------------------------------


def find_region(pd: PdServer, region_id: int, status: int = 404) -> RegionInfo:
    """Return a region. Raises PageError if it is unknown."""
    region = pd.regions.get(region_id)
    if region is None:
        raise PageError(status, f"[PD:region:ErrRegionNotFound]region {region_id} not found")
    return region


def _by_id(call: Call) -> HttpResponse:
    region_id = call.path_id(bad_request)
    if region_id == 0:
        raise PageError(400, "[PD:region:ErrRegionInvalidID]invalid region id")
    return _compact(_encode(_region(find_region(call.pd, region_id))))


def _by_key(call: Call) -> HttpResponse:
    # In this path, PD and its tools also write a space as "+".
    escaped = call.request.path.rstrip(b"/").rsplit(b"/", 1)[-1]
    key = call.as_key(unquote_to_bytes(escaped.replace(b"+", b" ")))
    region = call.pd.regions.search(key)
    if region is None:
        raise PageError(404, f"[PD:region:ErrRegionNotFound]no region contains the key {key.hex().upper()}")
    return _compact(_encode(_region(region)))


def _siblings(call: Call) -> HttpResponse:
    """Return the regions before and after a region. PD shows a missing one as a region without id."""
    regions, meta = call.pd.regions, find_region(call.pd, _signed_id(call)).meta
    after = regions.search(meta.end_key) if meta.end_key else None
    nobody = {"id": 0, "start_key": "", "end_key": "", "leader": {"role_name": ""}, **_numbers(RegionInfo(meta))}
    both = (regions.search_prev(meta.start_key), after)
    shown = [nobody if region is None else _region(region) for region in both]
    return _compact(_encode({"count": 2, "regions": shown}))


def _signed_id(call: Call) -> int:
    return go_number(call.parts[0].decode("latin-1"), "Atoi")


# --- lists ------------------------------------------------------------------------------------------------------------


def _all(call: Call) -> HttpResponse:
    return _regions(call.pd.regions)


def _scan(call: Call) -> HttpResponse:
    return _regions(call.pd.regions.scan(call.key("key"), call.key("end_key"), call.limit()))


def _count(call: Call) -> Any:
    return {"count": len(call.pd.regions), "regions": None}


def _of_store(call: Call) -> HttpResponse:
    store_id, kind = _signed_id(call), call.value("type") or "all"
    tests: dict[str, Callable[[RegionInfo], Iterable[metapb.Peer]]] = {
        "all": lambda region: region.meta.peers,
        "leader": lambda region: (region.leader,) if region.leader else (),
        "follower": lambda region: [p for p in region.meta.peers if p != region.leader and p.role != metapb.Learner],
        "learner": lambda region: [p for p in region.meta.peers if p.role == metapb.Learner],
        "pending": lambda region: region.pending_peers,
        "witness": lambda region: (),
    }
    if kind not in tests:
        raise PageError(400, f"unknown sub tree region type {kind}")
    return _regions(r for r in call.pd.regions if any(peer.store_id == store_id for peer in tests[kind](r)))


def _of_keyspace(call: Call) -> HttpResponse:
    keyspace_id, limit = call.path_id(bad_request), call.limit()
    try:
        call.pd.keyspaces.by_id(keyspace_id)
    except PdError as error:
        raise PageError(400, error.message) from None
    found = [region for part in keyspace_ranges(keyspace_id) for region in call.pd.regions.scan(*part, limit)]
    return _regions(found[:limit] if limit > 0 else found)


def _top(number: Callable[[RegionInfo], int]) -> Page:
    """Return an endpoint that lists the regions that have the highest numbers."""
    return lambda call: _regions(heapq.nlargest(call.limit(), call.pd.regions, key=number))


# --- checks -----------------------------------------------------------------------------------------------------------


PEER_CHECKS: Final[dict[str, Callable[[RegionInfo, PdServer], bool]]] = {
    "miss-peer": lambda region, pd: len(region.meta.peers) < pd.config.schedule.max_replicas,
    "extra-peer": lambda region, pd: len(region.meta.peers) > pd.config.schedule.max_replicas,
    "down-peer": lambda region, pd: bool(region.down_peers),
    "pending-peer": lambda region, pd: bool(region.pending_peers),
}
"""The problems with replicas, which the metrics count too."""


def _check(test: Callable[[RegionInfo, PdServer], bool]) -> Page:
    """Return an endpoint that lists the regions that fail a check."""
    return lambda call: _regions(region for region in call.pd.regions if test(region, call.pd))


def _is_oversized(region: RegionInfo, pd: PdServer) -> bool:
    return region.approximate_size_mib >= _MAX_SIZE_MIB or region.approximate_keys >= _MAX_KEYS


def _is_undersized(region: RegionInfo, pd: PdServer) -> bool:
    return region.approximate_size_mib <= _MERGE_SIZE_MIB and region.approximate_keys <= _MERGE_KEYS


def _on_leaving_stores(call: Call) -> HttpResponse:
    leaving = {store.meta.id for store in call.pd.stores.all() if store.meta.state == metapb.Offline}
    return _regions(r for r in call.pd.regions if any(peer.store_id in leaving for peer in r.meta.peers))


def _histogram(number: Callable[[RegionInfo], int], least: int) -> Page:
    def page(call: Call) -> Any:
        width = max(least, go_number(call.value("bound") or "0", "Atoi"))
        counts = Counter(number(region) // width for region in call.pd.regions)
        return [{"start": n * width, "end": (n + 1) * width - 1, "count": counts[n]} for n in sorted(counts)]

    return page


def _holes(call: Call) -> Any:
    """Return the ranges that no region contains."""
    return [[start.hex().upper(), end.hex().upper()] for start, end in gaps(call.pd.regions, b"", b"")]


def _replicated(call: Call) -> Any:
    if not (call.values("startKey") and call.values("endKey")):
        return HttpResponse(404, b"404 page not found\n")
    start, end = unhex(call.value("startKey")), unhex(call.value("endKey"))
    wanted = call.pd.config.schedule.max_replicas
    voters = (sum(p.role == metapb.Voter for p in r.meta.peers) for r in call.pd.regions.scan(start, end))
    return "REPLICATED" if all(count >= wanted for count in voters) else "INPROGRESS"


def store_totals(regions: Iterable[RegionInfo]) -> dict[str, Counter[int]]:
    """Return how many leaders and replicas each store has, with their sizes in MiB and their keys."""
    names = ("leader_count", "peer_count", "leader_size", "leader_keys", "peer_size", "peer_keys")
    totals = {name: Counter[int]() for name in names}
    for region in regions:
        for role, peers in (("leader", [region.leader] if region.leader else []), ("peer", region.meta.peers)):
            for peer in peers:
                totals[f"{role}_count"][peer.store_id] += 1
                totals[f"{role}_size"][peer.store_id] += region.approximate_size_mib
                totals[f"{role}_keys"][peer.store_id] += region.approximate_keys
    return totals


def _stats(call: Call) -> Any:
    """Return totals of a range of regions, and of the leaders and replicas by store."""
    found = call.pd.regions.scan(call.value("start_key").encode("latin-1"), call.value("end_key").encode("latin-1"))
    count_only = bool(call.values("count"))
    totals = store_totals(() if count_only else found)
    shown: dict[str, Any] = {
        "count": len(found),
        "empty_count": 0 if count_only else sum(region.approximate_size_mib <= 1 for region in found),
        "storage_size": 0 if count_only else sum(region.approximate_size_mib for region in found),
        "user_storage_size": 0,
        "user_columnar_storage_size": 0,
        "storage_keys": 0 if count_only else sum(region.approximate_keys for region in found),
    }
    shown |= {f"store_{name}": None if count_only else by_store for name, by_store in totals.items()}
    if not shown["store_peer_keys"]:
        del shown["store_peer_keys"]
    return shown


REGION_PAGES: Final[dict[str, Page]] = {
    "region/id/{}": _by_id,
    "region/key/{}": _by_key,
    "regions": _all,
    "regions/key": _scan,
    "regions/count": _count,
    "regions/store/{}": _of_store,
    "regions/keyspace/id/{}": _of_keyspace,
    "regions/sibling/{}": _siblings,
    "regions/writeflow": _top(lambda region: region.traffic.written_bytes),
    "regions/writequery": _top(lambda region: 0),
    "regions/readflow": _top(lambda region: region.traffic.read_bytes),
    "regions/readquery": _top(lambda region: 0),
    "regions/confver": _top(lambda region: region.meta.region_epoch.conf_ver),
    "regions/version": _top(lambda region: region.meta.region_epoch.version),
    "regions/size": _top(lambda region: region.approximate_size_mib),
    "regions/keys": _top(lambda region: region.approximate_keys),
    "regions/cpu": _top(lambda region: 0),
    **{f"regions/check/{name}": _check(test) for name, test in PEER_CHECKS.items()},
    "regions/check/learner-peer": _check(lambda region, pd: any(p.role == metapb.Learner for p in region.meta.peers)),
    "regions/check/empty-region": _check(lambda region, pd: region.approximate_size_mib <= 1),
    "regions/check/oversized-region": _check(_is_oversized),
    "regions/check/undersized-region": _check(_is_undersized),
    "regions/check/offline-peer": _on_leaving_stores,
    "regions/check/hist-size": _histogram(lambda region: region.approximate_size_mib, 1),
    "regions/check/hist-keys": _histogram(lambda region: region.approximate_keys, _MIN_HISTOGRAM_KEYS),
    "regions/range-holes": _holes,
    "regions/replicated": _replicated,
    "stats/region": _stats,
}


# --- hotspots ---------------------------------------------------------------------------------------------------------
# The endpoints ``hotspot/...`` of PD's HTTP API: the traffic of hot regions and of stores, per second.
#
# The rates are those of each region's last report, while the real PD takes a median of several. Requests and CPU time
# are not measured and always 0. There are no buckets and no history, and this PD does not move hot regions.
#
# Sources: PD server/api/hot_status.go, pkg/statistics/hot_regions_stat.go, pkg/statistics/utils/constant.go.

_HOT_FROM: Final = {"read": (8192, 128), "write": (1024, 32)}
"""The bytes or keys per second from which a region is hot."""
_HOT_DEGREE: Final = 3
"""The lowest degree that the real PD lists."""


class _Load(NamedTuple):
    """The reads or writes of one replica, per second."""

    region: RegionInfo
    store_id: int
    is_leader: bool
    bytes_rate: float
    keys_rate: float


def _loads(call: Call, kind: str) -> dict[str, list[_Load]]:
    """Return the replicas with traffic by store. All replicas have a region's writes, and the leader has its reads."""
    loads: dict[str, list[_Load]] = {str(store.meta.id): [] for store in call.pd.stores.all(exclude_tombstones=True)}
    for region in call.pd.regions:
        is_read = kind == "read"
        written_bytes, read_bytes, written_keys, read_keys = region.traffic
        size, keys = (read_bytes, read_keys) if is_read else (written_bytes, written_keys)
        if not size or not region.interval_s:
            continue
        for peer in region.meta.peers:
            is_leader = region.leader is not None and peer.id == region.leader.id
            if str(peer.store_id) in loads and (is_leader or not is_read):
                load = _Load(region, peer.store_id, is_leader, size / region.interval_s, keys / region.interval_s)
                loads[str(peer.store_id)].append(load)
    return loads


def _hot_regions(kind: str, call: Call) -> Any:
    loads = _loads(call, kind)
    stores = [_named_store(text, loads) for text in call.values("store_id")] or sorted(loads, key=int)
    return {
        "as_peer": {store: _store(kind, loads[store]) for store in stores},
        "as_leader": {store: _store(kind, [load for load in loads[store] if load.is_leader]) for store in stores},
    }


def _named_store(text: str, known: Container[str]) -> str:
    """Return the id of a store in the query. Raises PageError."""
    store_id = str(go_number(text, error=lambda why: PageError(400, f"invalid store id: {text}")))
    if store_id not in known:
        raise PageError(500, f"[PD:core:ErrStoreNotFound]store {store_id} not found")
    return store_id


def _store(kind: str, loads: Sequence[_Load]) -> dict[str, Any]:
    least_bytes, least_keys = _HOT_FROM[kind]
    hot = [load for load in loads if load.bytes_rate >= least_bytes or load.keys_rate >= least_keys]
    totals = {**_totals("store", loads), **_totals("total_flow", hot)}
    return {**totals, "regions_count": len(hot), "statistics": list(map(_replica, hot))}


def _totals(name: str, loads: Sequence[_Load]) -> dict[str, float]:
    size, keys = sum(load.bytes_rate for load in loads), sum(load.keys_rate for load in loads)
    return {f"{name}_bytes": size, f"{name}_keys": keys, f"{name}_query": 0, f"{name}_cpu": 0}


def _replica(load: _Load) -> dict[str, Any]:
    meta = load.region.meta
    return {
        "store_id": load.store_id,
        "stores": [peer.store_id for peer in meta.peers],
        "is_leader": load.is_leader,
        "is_learner": any(peer.role and peer.store_id == load.store_id for peer in meta.peers),
        "region_id": meta.id,
        "hot_degree": _HOT_DEGREE,
        "flow_bytes": load.bytes_rate,
        "flow_keys": load.keys_rate,
        "flow_query": 0,
        "flow_cpu": 0,
        "anti_count": 0,
    }


def _hot_stores(call: Call) -> Any:
    loads = {kind: _loads(call, kind) for kind in ("write", "read")}
    names = {"bytes": "store_bytes", "keys": "store_keys", "query": "store_query"}
    rates = {
        f"{what}-{kind}-rate": {store: _totals("store", some)[name] for store, some in by_store.items()}
        for what, name in names.items()
        for kind, by_store in loads.items()
    }
    return {**rates, "cpu-read-rate": dict.fromkeys(loads["read"], 0)}


HOTSPOT_PAGES: Final[dict[str, Page]] = {
    "hotspot/regions/read": functools.partial(_hot_regions, "read"),
    "hotspot/regions/write": functools.partial(_hot_regions, "write"),
    "hotspot/stores": _hot_stores,
    "hotspot/regions/history": lambda call: {"history_hot_region": []},
    "hotspot/buckets": lambda call: {},
}
