"""Add, validate and remove the stored foreign keys of a child table. `links` shows their states.

One transaction stores a link, and lists the child in the parent's catalog row. Writers of both tables notice that
within a lease, so a second transaction sets `Link.known` to one lease ahead. A scan for orphans before that timestamp
proves nothing.
"""

import contextlib
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import Reader, run_alone, snapshot_at, write_all
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.schema.catalog.followed import Followed, refuse_followed
from pytikv.model.schema.catalog.leases import Leases, is_alone, lease
from pytikv.model.schema.catalog.links import UNDATED, Link
from pytikv.model.schema.catalog.row import CatalogRow
from pytikv.model.schema.catalog.transitions import Transitions, is_empty
from pytikv.model.schema.catalog.write_plans import Declaration
from pytikv.model.storage.location import TableLocation


class LinkTransitions:
    """Changes the stored foreign keys of one declared table, in its own transactions."""

    def __init__(self, declaration: Declaration, backend: TxnBackend, transitions: Transitions | None = None) -> None:
        self._declaration = declaration
        self._place = declaration.schema.place
        self._backend = backend
        self._transitions = transitions or Transitions(declaration, backend)

    async def introduce(self) -> None:
        """Before the table's first write, store its declared foreign keys as ready if it is empty.

        If the table has rows, this only completes links that are partly stored. A migration must add the others.
        """
        snapshot = snapshot_at(self._backend, None)
        stored = await read_links(snapshot, self._place)
        found = {link: stored_like(link, stored) for link in self._declaration.parents}
        due = {link: one for link, one in found.items() if one is None or not one.proves(link)}
        if not due:
            return
        with contextlib.suppress(Followed):
            if await is_empty(snapshot, self._declaration.layout.everything()):
                announced = await self.announce(list(due))
                await self.wait_for_expiry(announced)
                await self.finish(announced, None)
            elif lost := [one.link for one in due.values() if one and (not one.is_listed or one.link.known == UNDATED)]:
                await self.announce(lost)

    async def announce(self, links: Sequence[Link]) -> list[Link]:
        """Store or update `links` in the catalog. Return the stored versions of those that are still unchecked."""
        parents = {link.target.place for link in links}
        await self._create(parents)

        async def store(txn: AsyncTransaction, row: CatalogRow) -> None:
            now = int(txn.start_ts)
            row.links, row.original = row.links_of(self._place), ""
            unaware = [parent for parent in sorted(parents) if await self._list(txn, row, parent, is_child=True)]
            row.distrust(now, lambda link: link.target.place in unaware, is_new=True)
            for link in links:
                row.store_link(link, now)

        async def date(txn: AsyncTransaction, row: CatalogRow) -> list[Link]:
            # This transaction began after the links were committed, so views without them end within a lease.
            known = int(txn.start_ts) + (0 if is_alone(self._backend) else lease())
            row.links = [one._replace(known=known) if one in undated else one for one in row.links]
            return [one for one in row.links if one.among(links) and not one.since]

        await self._transitions.change(store)
        row = CatalogRow.decode(await snapshot_at(self._backend, None).get(self._place.catalog_key))
        undated = [link for link in row.links if link.known == UNDATED]
        await self._revoke(parents)
        return await self._transitions.change(date)

    async def _create(self, parents: set[TableLocation]) -> None:
        """Create the catalog row of each declared table in `parents` that has none yet."""
        for link, parent in self._declaration.parents.items():
            key = link.target.place.catalog_key
            if link.target.place in parents and await snapshot_at(self._backend, None).get(key) is None:
                await Transitions(parent, self._backend).introduce()

    async def _list(self, txn: AsyncTransaction, own: CatalogRow, parent: TableLocation, *, is_child: bool) -> bool:
        """Add this table to the children of `parent`, or remove it. Return True if the list has changed."""
        row = own if parent == self._place else await _read(txn, parent)
        if (self._place in row.children) == is_child:
            return False
        row.children ^= {self._place}
        if row is not own:
            await _write(txn, parent, row)
        return True

    async def _revoke(self, others: Iterable[TableLocation]) -> None:
        """Invalidate this process's views of the table and of `others`. On an embedded store, also await commits."""
        for place in {self._place, *others}:
            leases = Leases.of(self._backend, place.catalog_key)
            leases.revoke()
            if is_alone(self._backend):
                await leases.wait_for_expiry(self._backend)

    async def wait_for_expiry(self, links: Sequence[Link], step: str = "known") -> None:
        """Wait for one lease, so that all writers enforce the newly stored `links`, if there are any."""
        if links:
            await Leases.of(self._backend, self._place.catalog_key).wait_for_expiry(self._backend, (step, *links))

    async def finish(self, links: Sequence[Link], since: int | None) -> bool:
        """Mark `links` as ready, unless they were reset to unchecked meanwhile. Return True if all are ready.

        `since` is the start timestamp of a scan that found no orphan. If it is None, the table must be empty.
        """

        async def end(txn: AsyncTransaction, row: CatalogRow) -> bool:
            def is_proven(stored: Link) -> bool:
                checked = stored.among(links)
                return checked is not None and (checked.began, checked.known) == (stored.began, stored.known)

            if since or await is_empty(txn, self._declaration.layout.everything()):
                at = since or int(txn.start_ts)
                row.links = [one._replace(since=one.since or at) if is_proven(one) else one for one in row.links]
            return all((one := link.among(row.links)) is not None and row.trusts(one) for link in links)

        return await self._transitions.change(end)

    async def keep_only(self, kept: Sequence[Link]) -> None:
        """Remove all foreign keys of the table except `kept`, and wait until no writer enforces the removed ones."""

        async def remove(txn: AsyncTransaction, row: CatalogRow) -> set[TableLocation]:
            return await self._keep(txn, row, kept)

        await self._revoke(await self._transitions.change(remove))
        await Leases.of(self._backend, self._place.catalog_key).wait_for_expiry(self._backend)

    async def remove_all(self) -> None:
        """Remove all links from and to the table."""
        if others := await self._transitions.change(self.sever):
            await self._revoke(others)

    async def sever(self, txn: AsyncTransaction, row: CatalogRow) -> set[TableLocation]:
        """Remove all links from and to the table in `txn`, and return the other tables that were linked with it.

        `row` is the table's catalog row. It is modified in place, and the caller must write it.
        """
        others = await self._keep(txn, row, []) | row.children
        for child in sorted(row.children - {self._place}):
            its = await _read(txn, child)
            kept = [link for link in its.links if link.target.place != self._place]
            if kept != its.links:
                its.links = kept
                await _write(txn, child, its)
        row.children = set()
        return others

    async def _keep(self, txn: AsyncTransaction, row: CatalogRow, kept: Sequence[Link]) -> set[TableLocation]:
        """Remove all links except `kept` from `row`. Return the parents that the table no longer refers to."""
        own = row.links_of(self._place)
        row.links = [link for link in own if link.among(kept)]
        left = {link.target.place for link in own} - {link.target.place for link in row.links}
        for parent in sorted(left):
            await self._list(txn, row, parent, is_child=False)
        return left


async def _read(txn: AsyncTransaction, place: TableLocation) -> CatalogRow:
    key = place.catalog_key
    return CatalogRow.decode(await (txn.get_for_update(key) if txn.is_pessimistic else txn.get(key)))


async def _write(txn: AsyncTransaction, place: TableLocation, row: CatalogRow) -> None:
    await refuse_followed(txn, place.name, place.catalog_key)
    await write_all(txn, {place.catalog_key: row.encode()})


# --- stored links -----------------------------------------------------------------------------------------------------
# Read the links from and to a table, without any class.


class StoredLink(NamedTuple):
    """A link with the catalog row of its child. `is_listed` is True if the parent's row lists that child."""

    link: Link
    row: CatalogRow
    is_listed: bool

    @property
    def is_ready(self) -> bool:
        """Whether a scan has found no orphans, and writers have enforced the foreign key ever since."""
        return self.is_listed and self.row.trusts(self.link)

    def proves(self, declared: Link) -> bool:
        """Return True if this link is ready and has the target of `declared`, which then needs no scan for orphans."""
        return self.is_ready and self.link.target == declared.target


def stored_like(link: Link, stored: Iterable[StoredLink]) -> StoredLink | None:
    """Return the link in `stored` that has the same fields and tables as `link`, or None."""
    return next((one for one in stored if link.is_like(one.link)), None)


async def _rows(reader: Reader, places: Iterable[TableLocation]) -> dict[TableLocation, CatalogRow]:
    keys = {place: place.catalog_key for place in sorted(set(places))}
    values = await reader.batch_get(keys.values()) if keys else {}
    return {place: CatalogRow.decode(values.get(key)) for place, key in keys.items()}


async def read_links(reader: Reader, child: TableLocation) -> list[StoredLink]:
    """Read the stored foreign keys of the table `child`."""
    row = CatalogRow.decode(await reader.get(child.catalog_key))
    links = row.links_of(child)
    parents = await _rows(reader, [link.target.place for link in links])
    return [StoredLink(link, row, child in parents[link.target.place].children) for link in links]


async def read_links_to(reader: Reader, parent: TableLocation) -> list[StoredLink]:
    """Read the stored foreign keys that refer to the table `parent`."""
    children = await _rows(reader, CatalogRow.decode(await reader.get(parent.catalog_key)).children)
    found = [StoredLink(link, row, True) for child, row in children.items() for link in row.links_of(child)]
    return [one for one in found if one.link.target.place == parent]


async def reference_rank(backend: TxnBackend, place: TableLocation) -> int:
    """Return the number of tables that this table refers to, directly or not, including the table itself.

    A child has a higher rank than its parents, so batches sort their writes by it. The rank is 0 if no foreign key
    leads from or to the table. It is also 0 without a stored schema, which takes a request only at the table's first
    use.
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


async def _recent_row(backend: TxnBackend, place: TableLocation) -> CatalogRow:
    leases = Leases.of(backend, place.catalog_key)
    if recent := leases.recent(backend):
        return recent.row
    # A batch calls this before it begins its transactions, so the read needs retries of its own.
    view = await run_alone(backend, lambda _: leases.read(backend))
    return view.row
