"""`keyspace ls` and `keyspace create`, for a cluster or an embedded store."""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pytikv.settings.url import Target, parse_target
from pytikv.tools.cli import output
from pytikv.tools.cli.failures import Failure
from pytikv.tools.cli.options import DEFAULT_URL, JsonOption, UrlOption, command
from pytikv.tools.cli.session import refuse_missing

if TYPE_CHECKING:
    from pytikv.client.keyspaces import Keyspace
    from pytikv.embedded.store import EmbeddedStore


@command("pytikv keyspace ls", "pytikv keyspace ls --url tikv://pd1:2379 --json")
def ls(url: UrlOption = DEFAULT_URL, as_json: JsonOption = False) -> None:
    """List the keyspaces with their ids, states and times of creation in UTC."""
    found = find_keyspaces(url)
    rows = [[one.name, one.id, one.state, f"{_created(one):%Y-%m-%d %H:%M:%S}"] for one in found]
    output.listing(map(_record, found), ["keyspace", "id", "state", "created"], rows, as_json=as_json)


def find_keyspaces(url: str) -> list[Keyspace]:
    """Return the keyspaces of a cluster or an embedded store. Raises Failure and TikvError, also for API v1."""
    from pytikv.client.keyspaces import list_keyspaces

    if parse_target(url).scheme != "embedded":
        return list_keyspaces(url)
    refuse_missing(url)
    with _embedded(url) as store:
        return _keyspaces_of(store)


@command("pytikv keyspace create shop", "pytikv keyspace create shop --exist-ok")
def create(
    name: Annotated[str, typer.Argument(description="Up to 64 letters, digits, - and _.")],
    exist_ok: Annotated[
        bool, typer.Option("--exist-ok", description="Accept a keyspace that exists. Otherwise exit with code 1.")
    ] = False,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """Create a keyspace, and print its URL.

    The printed URL lacks the options of the given one, such as ?ca=. A keyspace cannot be renamed.
    """
    from pytikv.client.keyspaces import create_keyspace

    target = parse_target(url)
    keyspace, is_new = _create_embedded(url, name) if target.scheme == "embedded" else create_keyspace(url, name)
    if not is_new and keyspace.state != "enabled":
        raise Failure(f"keyspace {name!r} exists, and is {keyspace.state}", advice="choose another name")
    if not is_new and not exist_ok:
        raise Failure(f"keyspace {name!r} exists", advice="choose another name, or add --exist-ok")
    own_url = _url_of(target, name)
    output.result(_record(keyspace) | {"url": own_url, "is_new": is_new}, own_url, as_json=as_json)


def _url_of(target: Target, name: str) -> str:
    if target.scheme == "embedded":
        return f"{target}?keyspace={name}"
    return str(dataclasses.replace(target, keyspace=name))


def _created(keyspace: Keyspace) -> datetime.datetime:
    return datetime.datetime.fromtimestamp(keyspace.created_at, datetime.UTC)


def _record(keyspace: Keyspace) -> dict[str, Any]:
    return keyspace._asdict() | {"created_at": _created(keyspace).isoformat()}


@contextlib.contextmanager
def _embedded(url: str) -> Iterator[EmbeddedStore]:
    from pytikv.client.base import gathered_config
    from pytikv.embedded.store import open_store
    from pytikv.rt.caller import CallerRuntime
    from pytikv.server.storage.api_version import ApiVersion

    target, (config, _) = gathered_config(url, {})
    with contextlib.closing(CallerRuntime()) as rt:
        store = open_store(target, config, rt)
        try:
            if store.api_version is not ApiVersion.V2:
                advice = "move the data to a new store with `pytikv copy`"
                raise Failure("keyspaces need API v2, but the store has API v1", advice=advice)
            yield store
        finally:
            store.release()


def _keyspaces_of(store: EmbeddedStore) -> list[Keyspace]:
    from pytikv.client.keyspaces import Keyspace
    from pytikv.proto.keyspacepb_pb2 import KeyspaceState

    return [
        Keyspace(meta.id, meta.name, KeyspaceState.Name(meta.state).lower(), meta.created_at, dict(meta.config))
        for meta in store.pd.keyspaces.all()
    ]


def _create_embedded(url: str, name: str) -> tuple[Keyspace, bool]:
    with _embedded(url) as store:
        before = len(store.pd.keyspaces)
        number = store.keyspace_id(name)
        found = _keyspaces_of(store)
    return next(one for one in found if one.id == number), len(found) > before


@command(panels={"Keyspaces": [ls, create]}, needs_subcommand=True)
def keyspace() -> None:
    """List and create keyspaces: separate sets of keys in one store."""
