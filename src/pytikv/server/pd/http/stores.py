"""The endpoints of PD's HTTP API about stores: showing them, removing them, and their labels, weights and limits.

Sources: PD server/api/store.go, server/api/label.go, pkg/response/store.go, and responses of a real PD.
"""

import copy
import dataclasses
import re
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.http.call import Call, Page, PageError, go_number, input_error, is_number
from pytikv.server.pd.http.cluster import go_time
from pytikv.server.pd.http.config import go_duration
from pytikv.server.pd.http.regions import store_totals
from pytikv.server.pd.settings import DEFAULT_LIMIT, EVICT_LEADER, Saved
from pytikv.server.pd.state.stores import StoreInfo, merge_labels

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


# --- store changes ----------------------------------------------------------------------------------------------------
# The requests of PD's HTTP API that change stores: removing them, and setting labels, weights and limits.
#
# Source: PD server/api/store.go, and responses of a real PD.

_NAME: Final = "^[$]?[A-Za-z0-9]([-A-Za-z0-9_./]*[A-Za-z0-9])?$"
_VALUE: Final = "^[-A-Za-z0-9_./]*$"


def _check_present(call: Call, store_id: int) -> None:
    if known_store(call, store_id).meta.state == metapb.Tombstone:
        raise PageError(410, f"[PD:core:ErrStoreRemoved]store {store_id} has been removed")


def _remove(call: Call) -> str:
    store_id = call.path_id()
    _check_present(call, store_id)
    try:
        call.pd.remove_store(store_id)
    except PdError as error:
        raise PageError(400, f"[PD:core:ErrStoresNotEnough]{error.message}") from None
    return "The store is set as Offline."


def _set_state(call: Call) -> str:
    state, store_id = call.value("state"), call.path_id()
    if state.lower() == "offline":
        _remove(call)
    elif state.lower() == "up":
        _check_present(call, store_id)
        call.pd.stores.set_states([store_id], metapb.Up, metapb.Serving)
    else:
        raise PageError(400, f"invalid state {state}")
    return "The store's state is updated."


def _check_label(text: str, pattern: str) -> None:
    if re.search(pattern, text) is None or text.endswith("\n"):
        raise input_error(f'{text} does not match format "{pattern}"')


def _new_labels(labels: Mapping[str, Any]) -> Mapping[str, str]:
    for name, value in labels.items():
        if not isinstance(value, str):
            raise input_error(f"json: cannot unmarshal the value of {name} into Go value of type string")
        if name.lower() == "engine":
            raise input_error(f'label key "{name}" is reserved')
        _check_label(name, _NAME)
        _check_label(value, _VALUE)
    return labels


def _set_labels(call: Call) -> str:
    store_id, labels = call.path_id(), _new_labels(call.json(dict))
    is_forced = bool(call.values("force"))
    _change_labels(call, store_id, lambda old: merge_labels({} if is_forced else old, labels))
    return "The store's label is updated."


def _delete_label(call: Call) -> str:
    store_id, name = call.path_id(), call.json(str)
    _check_label(name, _NAME)

    def without(old: dict[str, str]) -> dict[str, str]:
        if name not in old:
            raise PageError(500, f"the label key {name} does not exist")
        return {key: value for key, value in old.items() if key != name}

    _change_labels(call, store_id, without)
    return f"The label {name} is deleted for store {store_id}."


def _change_labels(call: Call, store_id: int, change: Callable[[dict[str, str]], dict[str, str]]) -> None:
    try:
        call.pd.stores.set_labels(store_id, change)
    except PdError:
        raise PageError(500, f"[PD:cluster:ErrInvalidStoreID]invalid store id {store_id}, not found") from None


def _set_weight(call: Call) -> str:
    store_id, body = call.path_id(), call.json(dict)
    for name in ("leader", "region"):
        if name not in body:
            raise PageError(400, f"{name} weight unset")
        if not is_number(body[name]) or body[name] < 0:
            raise PageError(400, f"bad format {name} weight")
    known_store(call, store_id, 500)
    call.settings.update("weights", {str(store_id): (body["leader"], body["region"])})
    return "The store's weight is updated."


def _new_limit(body: Mapping[str, Any]) -> dict[str, float]:
    if "rate" not in body:
        raise PageError(400, "rate unset")
    rate: float = body["rate"]
    if not is_number(rate) or rate <= 0:
        raise PageError(400, "invalid rate which should be larger than 0")
    kind = body.get("type")
    if kind is None:
        return dict.fromkeys(DEFAULT_LIMIT, rate)
    if kind not in ("", *DEFAULT_LIMIT):
        raise PageError(400, "unknown type")
    return {kind or "add-peer": rate}


def _set_limit(call: Call) -> str:
    store_id, limit = call.path_id(), _new_limit(call.json(dict))
    known_store(call, store_id, 500)
    _save_limits(call, [store_id], limit)
    return "The store's limit is updated."


def _set_limits(call: Call) -> str:
    """Set the limits of all stores, or of those with certain labels."""
    body = call.json(dict)
    limit, labels = _new_limit(body), body.get("labels")
    if labels is None:
        _save_limits(call, [store.meta.id for store in call.pd.stores.all()], limit, is_default=True)
    elif isinstance(labels, dict):
        wanted = {(name, value) for name, value in _new_labels(labels).items()}
        stores = call.pd.stores.all()
        _save_limits(call, [s.meta.id for s in stores if wanted & {(x.key, x.value) for x in s.meta.labels}], limit)
    else:
        raise PageError(400, "labels must be an object")
    return "Set store limit successfully."


def _save_limits(call: Call, store_ids: Iterable[int], limit: Mapping[str, float], *, is_default: bool = False) -> None:
    def update(old: Saved) -> Saved:
        changed = {str(n): {**old.limits.get(str(n), old.default_limit), **limit} for n in store_ids}
        default = {**old.default_limit, **limit} if is_default else old.default_limit
        return dataclasses.replace(old, limits={**old.limits, **changed}, default_limit=default)

    call.settings.change(update)


def _forget_tombstones(call: Call) -> str:
    call.pd.stores.forget_tombstones()
    return "Remove tombstone successfully."


STORE_CHANGES: Final[dict[tuple[str, str], Page]] = {
    ("DELETE", "store/{}"): _remove,
    ("POST", "store/{}/state"): _set_state,
    ("POST", "store/{}/label"): _set_labels,
    ("DELETE", "store/{}/label"): _delete_label,
    ("POST", "store/{}/weight"): _set_weight,
    ("POST", "store/{}/limit"): _set_limit,
    ("POST", "stores/limit"): _set_limits,
    ("DELETE", "stores/remove-tombstone"): _forget_tombstones,
}
