"""Keyspaces in PD's HTTP API, under ``/pd/api/v2``.

    GET   keyspaces?limit=100&page_token=1
    POST  keyspaces                           {"name": "one", "config": {"a": "b"}}
    GET   keyspaces/NAME, keyspaces/id/ID
    PUT   keyspaces/NAME/state                {"state": "disabled"}
    PATCH keyspaces/NAME/config               {"config": {"a": null, "c": "d"}}

Source: PD server/apiv2/handlers/keyspace.go, and responses of a real PD.
"""

import json
from collections.abc import Mapping
from typing import Any, Final

from pytikv.proto import keyspacepb_pb2 as keyspacepb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.http import HttpResponse
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.http.call import Call, Page, PageError, go_number
from pytikv.server.pd.state.keyspaces import with_config, with_state

_MAX_PAGE: Final = 100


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


def _list(call: Call) -> Any:
    limit = go_number(call.value("limit") or "0", "ParseInt") or _MAX_PAGE
    first = go_number(call.value("page_token") or "0")
    found = [meta for meta in call.pd.keyspaces.all() if meta.id >= first]
    next_token = str(found[limit].id) if 0 < limit < len(found) else ""
    return {"keyspaces": [_shown(meta) for meta in found[: max(0, limit)]], "next_page_token": next_token}


def _by_name(call: Call) -> Any:
    return _shown(call.pd.keyspaces.by_name(call.path_name))


def _by_id(call: Call) -> Any:
    keyspace_id = call.path_id(lambda text: PageError(500, "invalid keyspace id"))
    return _shown(call.pd.keyspaces.by_id(keyspace_id))


def _bind_error(text: str) -> PageError:
    return PageError(400, f"[PD:gin:ErrBindJSON]{text}")


def _create(call: Call) -> Any:
    body = call.json(dict, _bind_error)
    name = body.get("name", "")
    if not isinstance(name, str):
        raise _bind_error("json: the name of a keyspace must be a string")
    try:
        return _shown(call.pd.create_keyspace(name, _config(body, (str,))))
    except PdError as error:
        code = "[PD:keyspace:ErrKeyspaceExists]" if error.type == pdpb.DUPLICATED_ENTRY else ""
        raise PageError(500, code + error.message) from None


def _config(body: Mapping[str, Any], kinds: tuple[type, ...]) -> dict[str, Any]:
    config = body.get("config") or {}
    if not isinstance(config, dict) or not all(isinstance(value, kinds) for value in config.values()):
        raise _bind_error("json: the config of a keyspace must be an object with strings")
    return config


def _set_state(call: Call) -> Any:
    name, text = call.path_name, call.json(dict, _bind_error).get("state")
    state = text.upper() if isinstance(text, str) else ""
    if state not in keyspacepb.KeyspaceState.keys():  # noqa: SIM118  # no dict
        raise PageError(400, {})
    number, now_s = keyspacepb.KeyspaceState.Value(state), int(call.pd.now_s())
    return _shown(call.pd.change_keyspace(name, lambda meta: with_state(meta, number, now_s)))


def _set_config(call: Call) -> Any:
    name = call.path_name
    changes = _config(call.json(dict, _bind_error), (str, type(None)))
    return _shown(call.pd.change_keyspace(name, lambda meta: with_config(meta, changes)))


KEYSPACE_PAGES: Final[dict[str, Page]] = {
    "keyspaces": _list,
    "keyspaces/id/{}": _by_id,
    "keyspaces/{}": _by_name,
    "ready": lambda call: HttpResponse(200, b""),
}
KEYSPACE_CHANGES: Final[dict[tuple[str, str], Page]] = {
    ("POST", "keyspaces"): _create,
    ("PUT", "keyspaces/{}/state"): _set_state,
    ("PATCH", "keyspaces/{}/config"): _set_config,
}
