"""`regions` and `stores`: show the cluster as PD knows it. An embedded store is shown as one store with one region."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pytikv._version import __version__
from pytikv.files.escape import escape, unescape
from pytikv.settings.url import parse_target
from pytikv.tools.cli import output
from pytikv.tools.cli.options import DEFAULT_URL, JsonOption, UrlOption, command
from pytikv.types import Peer, Region, Store

if TYPE_CHECKING:
    from pytikv.client.pd.client import PdClient

_STATES = {0: "Up", 1: "Offline", 2: "Tombstone"}
_PAGE = 1024


@command("pytikv regions", r"pytikv regions --key 'user\x00' --json")
def regions(
    key: Annotated[
        str | None, typer.Option(metavar="KEY", description="Show only the region of this key (escaped, as PD has it).")
    ] = None,
    limit: Annotated[int, typer.Option(ge=0, description="Maximum number of regions. 0: all.")] = 0,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """List the regions ordered by key. Keys are shown as PD has them (encoded with API v2)."""
    start = unescape(key) if key is not None else b""
    found = _find_regions(url, start, 1 if key is not None else limit)
    rows = [
        [
            region.id,
            escape(region.start_key) or "-inf",
            escape(region.end_key) or "+inf",
            region.leader.store_id if region.leader else "none",
            ",".join(str(peer.store_id) for peer in region.peers),
            f"{region.conf_ver}.{region.version}",
        ]
        for region in found
    ]
    columns = ["region", "start key", "end key", "leader", "stores", "epoch"]
    output.listing(map(_region_record, found), columns, rows, as_json=as_json)


def _region_record(region: Region) -> dict[str, Any]:
    return {
        "id": region.id,
        "start_key": escape(region.start_key),
        "end_key": escape(region.end_key),
        "leader_store_id": region.leader.store_id if region.leader else None,
        "peers": [{"id": peer.id, "store_id": peer.store_id, "role": peer.role} for peer in region.peers],
        "epoch": {"conf_ver": region.conf_ver, "version": region.version},
    }


@command("pytikv stores --url tikv://127.0.0.1:2379")
def stores(url: UrlOption = DEFAULT_URL, as_json: JsonOption = False) -> None:
    """List the stores."""
    records = [_store_record(store) for store in find_stores(url)]
    rows = []
    for record in records:
        *cells, labels = record.values()
        rows.append([*cells, ",".join(map("=".join, labels.items()))])
    columns = ["store", "address", "state", "version", "status address", "labels"]
    output.listing(records, columns, rows, as_json=as_json)


def _store_record(store: Store) -> dict[str, Any]:
    return {
        "id": store.id,
        "address": store.address,
        "state": _STATES.get(store.state, store.state),
        "version": store.version,
        "status_address": store.status_address,
        "labels": dict(store.labels),
    }


# --- asking ---


def find_stores(url: str) -> list[Store]:
    """Return the stores of the cluster at `url`. An embedded store counts as a single store."""
    embedded = Store(1, str(parse_target(url)), version=f"pytikv {__version__}")
    return _ask(url, lambda pd, deadline: pd.get_all_stores(deadline), [embedded])


def _find_regions(url: str, start: bytes, limit: int) -> list[Region]:
    """Return up to `limit` regions (0: all), beginning with the region that contains `start`."""

    async def of_pd(pd: PdClient, deadline: float) -> list[Region]:
        found: list[Region] = []
        key = start
        while not limit or len(found) < limit:
            page = await pd.scan_regions(key, b"", min(_PAGE, limit or _PAGE), deadline)
            found += page
            if not page or not page[-1].end_key:
                break
            key = page[-1].end_key
        return found[: limit or None]

    peer = Peer(1, 1)
    whole = Region(1, b"", b"", conf_ver=1, version=1, peers=(peer,), leader=peer)
    return _ask(url, of_pd, [whole])


def _ask[T](url: str, of_pd: Callable[[PdClient, float], Awaitable[T]], of_embedded: T) -> T:
    """Call `of_pd` with a cluster's PD and a deadline, or return `of_embedded` for an embedded store."""
    from pytikv.client.handover import connect_for_admin
    from pytikv.client.keyspaces import with_cluster
    from pytikv.client.raw.blocking import RawClient

    if parse_target(url).scheme == "embedded":
        # Connecting raises an error if the store cannot be opened.
        with connect_for_admin(RawClient, url):
            return of_embedded
    # The time for connecting does not count, because a route through Kubernetes may take most of it.
    return with_cluster(url, {}, lambda cluster, config, _: of_pd(cluster.pd, cluster.rt.now() + config.timeout))
