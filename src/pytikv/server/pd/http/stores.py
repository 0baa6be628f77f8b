"""The endpoints of PD's HTTP API about stores: their contents, state, labels, weights and limits.

Sources: PD server/api/store.go, server/api/label.go, pkg/response/store.go, and responses of a real PD.
"""

from __future__ import annotations

import copy
import re
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any, Final

from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.http.call import Call, Page, PageError, go_number
from pytikv.server.pd.http.cluster import go_time
from pytikv.server.pd.http.config import go_duration
from pytikv.server.pd.http.regions import store_totals
from pytikv.server.pd.settings import EVICT_LEADER
from pytikv.server.pd.state.stores import StoreInfo

_PATTERN: Final = re.compile(r"\^?(?:[-\w/ .]|\.\*)*\$?")


def _size(number: int) -> str:
    """Format a size like PD: the largest binary unit, up to four digits."""
    value, unit = float(number), "B"
    for unit in ("B", "KiB", "MiB", "GiB", "TiB", "PiB"):
        if value < 1024 or unit == "PiB":
            break
        value /= 1024
    return f"{value:.4g}{unit}"


def known_store(call: Call, store_id: int, status: int = 404) -> StoreInfo:
    """Return a store. Raises PageError if it is unknown."""
    try:
        return call.pd.stores.get(store_id)
    except PdError:
        raise PageError(status, f"[PD:core:ErrStoreNotFound]store {store_id} not found") from None


# --- reading ----------------------------------------------------------------------------------------------------------


def _shown(call: Call, stores: Iterable[StoreInfo]) -> list[dict[str, Any]]:
    totals = store_totals(call.pd.regions)
    return [_store(call, store, totals) for store in stores]


def _store(call: Call, store: StoreInfo, totals: Mapping[str, Counter[int]]) -> dict[str, Any]:
    meta = copy.deepcopy(store.meta)
    meta.last_heartbeat = store.last_heartbeat_ns
    # PD shows the message without its empty fields.
    shown = {field.name: value for field, value in meta.ListFields()}
    if meta.labels:
        shown["labels"] = _labels(meta.labels)
    return {"store": {**shown, "state_name": call.pd.store_state(store)}, "status": _status(call, store, totals)}


def _labels(labels: Iterable[metapb.StoreLabel]) -> list[dict[str, str]]:
    return [{"key": label.key, "value": label.value} for label in labels]


def _status(call: Call, store: StoreInfo, totals: Mapping[str, Counter[int]]) -> dict[str, Any]:
    stats = store.stats or pdpb.StoreStats()
    own = {name: by_store[store.meta.id] for name, by_store in totals.items()}
    leader_weight, region_weight = call.settings.weights(store.meta.id)
    status: dict[str, Any] = {
        "capacity": _size(stats.capacity),
        "available": _size(stats.available),
        "used_size": _size(stats.used_size),
        "leader_count": own["leader_count"],
        "leader_weight": leader_weight,
        "leader_score": _score(own["leader_count"], leader_weight),
        "leader_size": own["leader_size"],
        "region_count": own["peer_count"],
        "region_weight": region_weight,
        "region_score": _score(own["peer_size"], region_weight),
        "region_size": own["peer_size"],
        "slow_score": 1,
        "slow_trend": {"cause_value": 0, "cause_rate": 0, "result_value": 0, "result_rate": 0},
    }
    if store.meta.start_timestamp:
        status["start_ts"] = go_time(store.meta.start_timestamp)
    if store.last_heartbeat_ns:
        status["last_heartbeat_ts"] = go_time(store.last_heartbeat_ns / 1e9)
        status["uptime"] = go_duration(max(0.0, store.last_heartbeat_ns / 1e9 - store.meta.start_timestamp))
    if store.meta.id in call.settings.tuning().stores.get(EVICT_LEADER, ()):
        status["pause_leader_transfer_in"] = True
    return status


def _score(number: int, weight: float) -> float:
    score = number / max(weight, 1e-6)
    return int(score) if score.is_integer() else score


def _list(call: Call, stores: Iterable[StoreInfo]) -> Any:
    shown = _shown(call, stores)
    return {"count": len(shown), "stores": shown}


def _stores(call: Call) -> Any:
    states = {_state(text) for text in call.values("state")} or {metapb.Up, metapb.Offline}
    return _list(call, (store for store in call.pd.stores.all() if store.meta.state in states))


def _state(text: str) -> int:
    number = go_number(text, "Atoi", lambda why: PageError(500, why))
    if number not in metapb.StoreState.values():
        raise PageError(500, f"unknown StoreState: {number}")
    return number


def _stores_by_state(call: Call) -> Any:
    known = {"down", "disconnected", *(name.lower() for name in metapb.StoreState.keys())}  # noqa: SIM118  # no dict
    wanted = {text.lower(): text for text in call.values("state") if text}
    for name, text in wanted.items():
        if name not in known:
            raise PageError(400, f"unknown StoreState: {text}")
    stores = call.pd.stores.all()
    return _list(call, (s for s in stores if not wanted or call.pd.store_state(s).lower() in wanted))


def _store_by_id(call: Call) -> Any:
    return _shown(call, [known_store(call, call.path_id())])[0]


def _limits(call: Call) -> Any:
    with_tombstones = call.value("include_tombstone").lower() in ("1", "t", "true")
    stores = call.pd.stores.all(exclude_tombstones=not with_tombstones)
    return {str(store.meta.id): call.settings.limit(store.meta.id) for store in stores}


def _progress(call: Call) -> Any:
    """A real PD shows the progress of a store's removal here. This PD does not measure progress."""
    if call.value("id"):
        raise PageError(404, f"[PD:progress:ErrProgressNotFound]no progress found for the store: {call.value('id')}")
    if call.value("action"):
        text = f"no progress found for the action: {call.value('action')}"
        raise PageError(404, f"[PD:progress:ErrProgressNotFound]{text}")
    raise PageError(400, "need query parameters")


def _all_labels(call: Call) -> Any:
    found = {(label.key.lower(), label.value.lower()): label for s in call.pd.stores.all() for label in s.meta.labels}
    return _labels(found.values()) or None


def _stores_by_label(call: Call) -> Any:
    name, value = (_pattern(call.value(part)) for part in ("name", "value"))
    stores = call.pd.stores.all()
    return _list(call, (s for s in stores if any(name.search(x.key) and value.search(x.value) for x in s.meta.labels)))


def _pattern(text: str) -> re.Pattern[str]:
    """Compile a simple regular expression. Others could take forever. Raises PageError."""
    if not _PATTERN.fullmatch(text) or text.count("*") > 3:
        raise PageError(500, f"error parsing regexp: only letters, '.', '.*', '^' and '$' are supported: `{text}`")
    return re.compile(text, re.IGNORECASE)


STORE_PAGES: Final[dict[str, Page]] = {
    "stores": _stores,
    "stores/limit": _limits,
    "stores/progress": _progress,
    "stores/check": _stores_by_state,
    "store/{}": _store_by_id,
    "labels": _all_labels,
    "labels/stores": _stores_by_label,
}
