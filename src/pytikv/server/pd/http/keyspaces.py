"""Keyspaces in PD's HTTP API, under ``/pd/api/v2``.

    GET   keyspaces?limit=100&page_token=1
    POST  keyspaces                           {"name": "one", "config": {"a": "b"}}
    GET   keyspaces/NAME, keyspaces/id/ID
    PUT   keyspaces/NAME/state                {"state": "disabled"}
    PATCH keyspaces/NAME/config               {"config": {"a": null, "c": "d"}}

Source: PD server/apiv2/handlers/keyspace.go, and responses of a real PD.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Any, Final

from pytikv.proto import keyspacepb_pb2 as keyspacepb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.http import HttpResponse
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.http.call import Call, PageError, go_number
from pytikv.server.pd.state.keyspaces import with_config, with_state

_MAX_PAGE: Final = 100
_CODES: Final[Mapping[int | None, str]] = {
    pdpb.DUPLICATED_ENTRY: "[PD:keyspace:ErrKeyspaceExists]",
    pdpb.ENTRY_NOT_FOUND: "[PD:keyspace:ErrKeyspaceNotFound]",
}


def v2_json(value: Any, status: int = 200) -> HttpResponse:
    """Return `value` in the format of this version of the API."""
    body = json.dumps(value, indent=4, ensure_ascii=False).encode()
    return HttpResponse(status, body, "application/json; charset=utf-8")


def _shown(meta: keyspacepb.KeyspaceMeta) -> dict[str, Any]:
    shown = {
        "id": meta.id,
        "name": meta.name,
        "state": keyspacepb.KeyspaceState.Name(meta.state),
        "created_at": meta.created_at,
        "state_changed_at": meta.state_changed_at,
    }
    return {**shown, "config": dict(meta.config)} if meta.config else shown


def _number(call: Call, name: str, function: str) -> int:
    try:
        return go_number(call.value(name) or "0", function)
    except ValueError as why:
        raise PageError(400, str(why)) from None


def _list(call: Call) -> Any:
    limit, first = _number(call, "limit", "ParseInt") or _MAX_PAGE, _number(call, "page_token", "ParseUint")
    found = [meta for meta in call.pd.keyspaces.all() if meta.id >= first]
    next_token = str(found[limit].id) if 0 < limit < len(found) else ""
    return {"keyspaces": [_shown(meta) for meta in found[: max(0, limit)]], "next_page_token": next_token}


def _found(find: Callable[[], keyspacepb.KeyspaceMeta]) -> Any:
    try:
        return _shown(find())
    except PdError:
        raise PageError(500, "[PD:keyspace:ErrKeyspaceNotFound]keyspace does not exist") from None


def _by_name(call: Call) -> Any:
    return _found(lambda: call.pd.keyspaces.by_name(call.parts[0].decode("utf-8", "replace")))


def _by_id(call: Call) -> Any:
    try:
        keyspace_id = go_number(call.parts[0].decode("latin-1"))
    except ValueError:
        raise PageError(500, "invalid keyspace id") from None
    return _found(lambda: call.pd.keyspaces.by_id(keyspace_id))


def _bind_error(text: str) -> PageError:
    return PageError(400, f"[PD:gin:ErrBindJSON]{text}")


def _create(call: Call) -> Any:
    body = call.json(dict, _bind_error)
    name = body.get("name", "")
    if not isinstance(name, str):
        raise _bind_error("json: the name of a keyspace must be a string")
    return _changed(lambda: call.pd.create_keyspace(name, _config(body, (str,))))


def _config(body: Mapping[str, Any], kinds: tuple[type, ...]) -> dict[str, Any]:
    config = body.get("config") or {}
    if not isinstance(config, dict) or not all(isinstance(value, kinds) for value in config.values()):
        raise _bind_error("json: the config of a keyspace must be an object with strings")
    return config


def _changed(change: Callable[[], keyspacepb.KeyspaceMeta]) -> Any:
    try:
        return _shown(change())
    except PdError as error:
        code = "" if error.message.startswith("[") else _CODES.get(error.type, "")
        raise PageError(500, code + error.message) from None


def _set_state(call: Call) -> Any:
    name, text = call.parts[0].decode("utf-8", "replace"), call.json(dict, _bind_error).get("state")
    state = text.upper() if isinstance(text, str) else ""
    if state not in keyspacepb.KeyspaceState.keys():  # noqa: SIM118  # no dict
        raise PageError(400, {})
    number, now_s = keyspacepb.KeyspaceState.Value(state), int(call.pd.now_s())
    return _changed(lambda: call.pd.change_keyspace(name, lambda meta: with_state(meta, number, now_s)))


def _set_config(call: Call) -> Any:
    name = call.parts[0].decode("utf-8", "replace")
    changes = _config(call.json(dict, _bind_error), (str, type(None)))
    return _changed(lambda: call.pd.change_keyspace(name, lambda meta: with_config(meta, changes)))


KEYSPACE_PAGES: Final[dict[str, Callable[[Call], Any]]] = {
    "keyspaces": _list,
    "keyspaces/id/{}": _by_id,
    "keyspaces/{}": _by_name,
    "ready": lambda call: HttpResponse(200, b""),
}
KEYSPACE_CHANGES: Final[dict[tuple[str, str], Callable[[Call], Any]]] = {
    ("POST", "keyspaces"): _create,
    ("PUT", "keyspaces/{}/state"): _set_state,
    ("PATCH", "keyspaces/{}/config"): _set_config,
}
