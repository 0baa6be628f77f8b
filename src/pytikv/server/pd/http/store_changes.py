"""The requests of PD's HTTP API that change stores: removing them, and setting labels, weights and limits.

Source: PD server/api/store.go, and responses of a real PD.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from pytikv.proto import metapb_pb2 as metapb
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.http.call import Call, Page, PageError, input_error, is_number
from pytikv.server.pd.http.stores import known_store
from pytikv.server.pd.settings import DEFAULT_LIMIT, Saved
from pytikv.server.pd.state.stores import merge_labels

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
