"""Read the links from and to a table, without any class."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import Reader, run_alone
from pytikv.model.catalog.leases import Leases
from pytikv.model.catalog.links import Link
from pytikv.model.catalog.row import CatalogRow
from pytikv.model.storage.place import Place


class StoredLink(NamedTuple):
    """A link with the catalog row of its child. `is_listed`: the parent's writers know that child."""

    link: Link
    row: CatalogRow
    is_listed: bool

    @property
    def is_ready(self) -> bool:
        """Whether there was no orphan when it was checked, and writers have kept the rule since."""
        return self.is_listed and self.row.trusts(self.link)

    def proves(self, declared: Link) -> bool:
        """Tell whether a declared link that is like this one has no orphans."""
        return self.is_ready and self.link.target == declared.target


def stored_like(link: Link, stored: Iterable[StoredLink]) -> StoredLink | None:
    """Return the stored form of a declared link."""
    return next((one for one in stored if link.is_like(one.link)), None)


async def _rows(reader: Reader, places: Iterable[Place]) -> dict[Place, CatalogRow]:
    keys = {place: place.catalog_key for place in sorted(set(places))}
    values = await reader.batch_get(keys.values()) if keys else {}
    return {place: CatalogRow.decode(values.get(key)) for place, key in keys.items()}


async def read_links(reader: Reader, child: Place) -> list[StoredLink]:
    """Return the links from a table to its parents."""
    row = CatalogRow.decode(await reader.get(child.catalog_key))
    links = row.links_of(child)
    parents = await _rows(reader, [link.target.place for link in links])
    return [StoredLink(link, row, child in parents[link.target.place].children) for link in links]


async def read_links_to(reader: Reader, parent: Place) -> list[StoredLink]:
    """Return the links from the listed children of a table."""
    children = await _rows(reader, CatalogRow.decode(await reader.get(parent.catalog_key)).children)
    found = [StoredLink(link, row, True) for child, row in children.items() for link in row.links_of(child)]
    return [one for one in found if one.link.target.place == parent]


async def managed_rank(backend: TxnBackend, place: Place) -> int:
    """Count a managed table and those that it refers to, directly or not. Return 0 if it has no references at all.

    The result for a table without migrations is 0 too, and takes a request only if it was never used.
    """
    latest = Leases.of(backend, place.catalog_key).latest
    if latest.value is not None and not latest.row.schema:
        return 0
    row = await _recent_row(backend, place)
    if not row.schema or not (row.links or row.children):
        return 0
    found = [place]
    for child in found:
        links = (await _recent_row(backend, child)).links_of(child)
        found += sorted({link.target.place for link in links}.difference(found))
    return len(found)


async def _recent_row(backend: TxnBackend, place: Place) -> CatalogRow:
    leases = Leases.of(backend, place.catalog_key)
    if recent := leases.recent(backend):
        return recent.row
    # A batch asks this before its transactions, and must get their retries.
    view = await run_alone(backend, lambda _: leases.read(backend))
    return view.row
