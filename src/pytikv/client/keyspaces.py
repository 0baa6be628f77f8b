"""List and create the keyspaces of a cluster. PD creates them only through its HTTP API.

The functions block. They ignore the keyspace of the URL, which need not exist yet.
Source: PD server/apiv2/handlers/keyspace.go.
"""

import contextlib
import re
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

from pytikv.calls.current import effective
from pytikv.client.base import gathered_config
from pytikv.client.pd_http import ask_pd
from pytikv.client.regions.store_config import Storage
from pytikv.client.requests.cluster import Cluster, open_cluster
from pytikv.errors import InvalidArgument, Outcome, ServerError, UnsupportedByServer
from pytikv.rt.caller import CallerRuntime
from pytikv.settings.client_config import ClientConfig

_PATH: Final = "/pd/api/v2/keyspaces"
_PAGE: Final = 100
_NAME: Final = re.compile(r"[-A-Za-z0-9_]{1,64}")
_NO_KEYSPACES: Final = "this PD cannot list or create keyspaces: that needs PD 6.6 or later"


class Keyspace(NamedTuple):
    """A keyspace as PD knows it. `created_at` is in Unix seconds."""

    id: int
    name: str
    state: str
    created_at: int
    config: dict[str, str]


def list_keyspaces(url: str) -> list[Keyspace]:
    """Return all keyspaces, ordered by id. Raises like `connect`, and UnsupportedByServer with API v1."""

    async def find(cluster: Cluster, config: ClientConfig, deadline: float) -> list[Keyspace]:
        await _require_api_v2(cluster, deadline)
        return await keyspaces_of(cluster, config, deadline)

    return with_cluster(url, {}, find)


def create_keyspace(url: str, name: str, **options: Any) -> tuple[Keyspace, bool]:
    """Create a keyspace unless it exists. Return it, and whether it is new. `options` are those of `connect`.

    A real PD responds once the keyspace has regions of its own. Raises like `list_keyspaces`, InvalidArgument for a
    wrong name, and ServerError.
    """
    if not _NAME.fullmatch(name):
        raise InvalidArgument(f"{name[:80]!r} cannot be the name of a keyspace: use 1 to 64 letters, digits, - and _")

    async def create(cluster: Cluster, config: ClientConfig, deadline: float) -> tuple[Keyspace, bool]:
        await _require_api_v2(cluster, deadline)
        # A real PD takes an id, and refuses the name DEFAULT, before it looks whether the keyspace exists.
        if known := await _find(cluster, config, name, deadline):
            return known, False
        status, body = await ask_pd(cluster, config, _PATH, deadline, post={"name": name})
        if status == 200:
            return _keyspace(body, Outcome.UNDETERMINED), True
        if status == 404:
            raise UnsupportedByServer(_NO_KEYSPACES)
        if "already exists" in str(body) and (known := await _find(cluster, config, name, deadline)):
            return known, False
        # PD may have failed after it had saved the keyspace.
        outcome = Outcome.UNDETERMINED if status >= 500 else Outcome.NOT_APPLIED
        raise ServerError(f"PD did not create the keyspace {name!r}: {status} {body!s:.300}", outcome=outcome)

    return with_cluster(url, options, create)


async def _require_api_v2(cluster: Cluster, deadline: float) -> None:
    if await cluster.store_configs.find_version(deadline) in (Storage.V1, Storage.V1TTL):
        raise UnsupportedByServer(
            "keyspaces need API v2, but the stores have API v1: start a new store with --api-version 2 (in "
            "TiKV: storage.api-version = 2), and move the data there with `pytikv copy`"
        )


def with_cluster[T](
    url: str, options: dict[str, Any], work: Callable[[Cluster, ClientConfig, float], Awaitable[T]]
) -> T:
    """Connect to a cluster without entering a keyspace, and call `work` with it, its options and a deadline."""
    target, (config, _) = gathered_config(url, options)

    async def run() -> T:
        deadline = effective(rt.now(), config.timeout)
        cluster = await open_cluster(rt, target, config)
        try:
            return await work(cluster, config, deadline)
        finally:
            await cluster.close()

    with contextlib.closing(CallerRuntime()) as rt:
        return rt.run(run())


async def keyspaces_of(cluster: Cluster, config: ClientConfig, deadline: float) -> list[Keyspace]:
    """Return the keyspaces of a connected cluster, ordered by id."""
    found: list[Keyspace] = []
    while True:
        first = found[-1].id + 1 if found else 0
        status, page = await ask_pd(cluster, config, f"{_PATH}?limit={_PAGE}&page_token={first}", deadline)
        if status == 404:
            raise UnsupportedByServer(_NO_KEYSPACES)
        if status != 200 or not isinstance(page, dict):
            raise ServerError(f"PD did not list the keyspaces: {status} {page!s:.300}")
        shown = page.get("keyspaces") or ()
        found += [_keyspace(one, Outcome.NOT_APPLIED) for one in shown]
        if not shown or not page.get("next_page_token"):
            return found


async def _find(cluster: Cluster, config: ClientConfig, name: str, deadline: float) -> Keyspace | None:
    status, body = await ask_pd(cluster, config, f"{_PATH}/{name}", deadline)
    return _keyspace(body, Outcome.NOT_APPLIED) if status == 200 else None


def _keyspace(shown: Any, outcome: Outcome) -> Keyspace:
    try:
        return Keyspace(
            int(shown["id"]),
            str(shown["name"]),
            str(shown["state"]).lower(),
            int(shown.get("created_at", 0)),
            dict(shown.get("config") or {}),
        )
    except KeyError, TypeError, ValueError:
        raise ServerError(f"PD's response is not a keyspace: {shown!s:.300}", outcome=outcome) from None
