"""The endpoints ``hotspot/...`` of PD's HTTP API: the traffic of hot regions and of stores, per second.

The rates are those of each region's last report, while the real PD takes a median of several. Requests and CPU time are
not measured and always 0. There are no buckets and no history, and this PD does not move hot regions.

Sources: PD server/api/hot_status.go, pkg/statistics/hot_regions_stat.go, pkg/statistics/utils/constant.go.
"""

from __future__ import annotations

import functools
from collections.abc import Container, Sequence
from typing import Any, Final, NamedTuple

from pytikv.server.pd.http.call import Call, Page, PageError, go_number
from pytikv.server.pd.state.regions import RegionInfo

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
