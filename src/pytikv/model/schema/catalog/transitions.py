"""Change the states of indexes in a catalog row, and wait for leases in between. `row` shows the states."""

import contextlib
import dataclasses
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Final

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import OwnTransaction, Reader, snapshot_at, write_all
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.codec.tuples import prefix_range
from pytikv.errors import CommitUndetermined, TransactionAborted, WriteConflict
from pytikv.model.errors import SchemaError
from pytikv.model.schema.catalog import groups, link_refusals
from pytikv.model.schema.catalog.followed import Followed, is_followed, refuse_followed
from pytikv.model.schema.catalog.leases import Leases
from pytikv.model.schema.catalog.links import Link
from pytikv.model.schema.catalog.lost_rows import rebuilt_row
from pytikv.model.schema.catalog.row import BUILDING, LEAVING, MISSING, READY, CatalogRow, is_catalog
from pytikv.model.schema.catalog.write_plans import Declaration, initial_catalog_rows
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.table_schema import DeclaredTable
from pytikv.model.storage.text_layout import overlap

_ATTEMPTS: Final = 20


async def is_empty(txn: Reader, ranges: Sequence[tuple[bytes, bytes]]) -> bool:
    """Return True if none of `ranges` contains a key."""
    for low, high in ranges:
        async for _ in txn.scan(low, high, limit=1, keys_only=True):
            return False
    return True


async def has_stored_schema(reader: Reader, place: TableLocation) -> bool:
    """Return True if a table has a stored schema."""
    return bool(CatalogRow.decode(await reader.get(place.catalog_key)).schema)


async def is_owned(reader: Reader, place: TableLocation) -> bool:
    """Return True if a migration has created or adopted a table."""
    row = CatalogRow.decode(await reader.get(place.catalog_key))
    return bool(row.schema) and not row.is_automatic


async def refuse_owned(reader: Reader, place: TableLocation, operation: str) -> None:
    """Raise SchemaError if a migration owns the table, so that `operation` must be done by a migration too."""
    if await is_owned(reader, place):
        raise SchemaError(
            f"table {place.name!r} has migrations, so {operation} does not work on it: write a migration "
            "with pytikv schema make, and run pytikv schema apply and finish"
        )


class SchemaChanged(SchemaError):
    """A migration or a restore has changed the schema under which a job began."""


def require_own_schema(declaration: Declaration, row: CatalogRow) -> None:
    """Raise SchemaChanged if `row` has another schema than the one that `declaration` is bound to."""
    if declaration.digest not in ("", row.schema):
        raise SchemaChanged(f"the schema of table {declaration.schema.name!r} changed during the job: run it again")


class Transitions:
    """Changes the catalog row of one declared table, in its own transactions."""

    def __init__(self, declaration: Declaration, backend: TxnBackend) -> None:
        self._declaration = declaration
        self._layout = declaration.layout
        self._key = declaration.layout.catalog_key
        self._backend = backend
        self._leases = Leases.of(backend, self._key)

    async def change[T](self, edit: Callable[[AsyncTransaction, CatalogRow], Awaitable[T]]) -> T:
        """Read the catalog row, let `edit` modify it, and write it if it has changed. `edit` may run repeatedly.

        Raises SchemaError if the row would change in a table that is being replicated from another database.
        """
        attempt = 0
        while True:
            attempt += 1
            is_written = False
            try:
                # A build writes the row with each step, so an optimistic transaction could conflict every time.
                options = TxnOptions(isolation="SI", pessimistic=attempt > 2)
                async with OwnTransaction(self._backend, options) as txn:
                    value = await (txn.get_for_update(self._key) if txn.is_pessimistic else txn.get(self._key))
                    row = CatalogRow.decode(value)
                    require_own_schema(self._declaration, row)
                    before = row.encode()
                    if value is None:
                        row = await self._first_row(txn)
                    result = await edit(txn, row)
                    if is_written := row.encode() != before:
                        await refuse_followed(txn, self._declaration.schema.name, self._key)
                        await write_all(txn, {self._key: row.encode()})
                return result
            except WriteConflict, TransactionAborted, CommitUndetermined:
                if attempt == _ATTEMPTS:
                    raise
            finally:
                if is_written or attempt > 1:
                    self._leases.revoke()

    async def _first_row(self, txn: AsyncTransaction) -> CatalogRow:
        """Return the first catalog row of a table. It takes effect at once, as no writer works without one."""
        declaration, row = self._declaration, CatalogRow({}, {})
        has_no_rows = await is_empty(txn, self._layout.everything()[:1])
        if not has_no_rows and (wiped := self._leases.wiped_row()) is not None:
            # The next write stores an automatic schema again.
            schema = "" if wiped.is_automatic else wiped.schema
            return dataclasses.replace(wiped, work={}, description="", schema=schema, is_automatic=False)
        if not has_no_rows and (rebuilt := await rebuilt_row(txn, declaration)) is not None:
            return rebuilt
        # An abandoned restore may leave index entries without rows.
        if has_no_rows and await is_empty(txn, declaration.schema.place.data_ranges[1:]):
            rows = initial_catalog_rows(await self._new_related_tables(txn), int(txn.start_ts))
            await claim_index_keys(txn, declaration.schema, declaration.forms)
            row = rows.pop(declaration.schema.place)
            for place, other in rows.items():
                await write_all(txn, {place.catalog_key: other.encode()})
            return row
        declaration.note(row)
        if declaration.schema.is_text:  # programs that wrote text keys have kept their indexes
            row.indexes = dict.fromkeys(declaration.forms, READY)
        return row

    async def _new_related_tables(self, txn: AsyncTransaction) -> dict[TableLocation, Declaration]:
        """Return this table, and all tables without data or catalog row that foreign keys connect with it."""
        family = {self._declaration.schema.place: self._declaration}
        seen, waiting = set(family), self._declaration.relatives
        while waiting:
            relative = waiting.pop()
            place = relative.schema.place
            if place not in seen and await self._is_new(txn, place):
                family[place] = relative
                waiting += relative.relatives
            seen.add(place)
        return family

    async def _is_new(self, txn: AsyncTransaction, place: TableLocation) -> bool:
        key = place.catalog_key
        if await (txn.get_for_update(key) if txn.is_pessimistic else txn.get(key)) is not None:
            return False
        return await is_empty(txn, place.data_ranges) and not await is_followed(self._backend, key, txn.start_ts)

    async def introduce(self) -> None:
        """Create the catalog row, or record the declaration in it. An empty table accepts any declaration.

        The row stays unchanged if the table is being replicated from another database.
        """
        declaration = self._declaration

        async def note(txn: AsyncTransaction, row: CatalogRow) -> list[str]:
            unready = [name for name in declaration.forms if declaration.state(row, name) != READY]
            is_new = bool(unready or declaration.moved(row)) and await is_empty(txn, self._layout.everything())
            if is_new:
                row.rows = declaration.rows
            known = set(row.indexes)
            declaration.note(row)
            await claim_index_keys(txn, declaration.schema, row.indexes.keys() - known)
            return unready if is_new else []

        with contextlib.suppress(Followed):
            if unready := await self.change(note):
                await self.finish(await self.begin(unready), if_empty=True)

    async def begin(self, names: Sequence[str]) -> dict[str, int]:
        """Put the indexes or version marks `names` into the state building, and wait until all writers maintain them.

        Return the timestamp at which each entered that state. Those that are already ready are omitted.
        """
        declaration = self._declaration

        def in_the_way(row: CatalogRow) -> list[str]:
            return [name for name in row.live() if name in names and declaration.change(row, name)]

        async def enter(txn: AsyncTransaction, row: CatalogRow) -> dict[str, int] | None:
            if in_the_way(row):
                return None
            for name in names:
                if declaration.change(row, name):
                    row.forget(name)
            declaration.note(row)
            wanted = [name for name in names if row.indexes.get(name) != READY]
            await claim_index_keys(txn, declaration.schema, wanted)  # a build deletes the entries that it does not know
            return {name: row.enter(name, BUILDING, int(txn.start_ts)) for name in wanted}

        while (began := await self.change(enter)) is None:
            await self.retire(in_the_way)
        if began:
            await self._leases.wait_for_expiry(self._backend, (BUILDING, *began.items()))
        return began

    async def finish(
        self,
        began: Mapping[str, int],
        *,
        if_empty: bool = False,
        check: Callable[[TxnBackend, int], Awaitable[object]] | None = None,
    ) -> bool:
        """Mark the indexes in `began` as ready, unless their build was reset meanwhile. Return True if all are ready.

        All steps of the build must have committed, so that the entries are complete at this transaction's start_ts.
        `check` gets that timestamp, and raises if a restore has undone steps. With `if_empty`, the table must also be
        empty.
        """

        async def end(txn: AsyncTransaction, row: CatalogRow) -> bool:
            if check is not None:
                await check(self._backend, txn.start_ts)
            if not if_empty or await is_empty(txn, self._layout.everything()):
                for name, at in began.items():
                    if row.is_in(name, BUILDING, at):
                        row.reset(name, READY)
                        row.since[name] = int(txn.start_ts)
            return all(self._declaration.state(row, name) == READY for name in began)

        return await self.change(end)

    async def retire(self, choose: Callable[[CatalogRow], Collection[str]]) -> None:
        """Take the indexes that `choose` names out of use: mark them leaving, wait a lease, and mark them missing."""

        async def leave(txn: AsyncTransaction, row: CatalogRow) -> dict[str, int]:
            return {name: row.enter(name, LEAVING, int(txn.start_ts)) for name in choose(row)}

        async def end(txn: AsyncTransaction, row: CatalogRow) -> None:
            for name, at in began.items():
                if row.is_in(name, LEAVING, at):
                    row.reset(name, MISSING)

        if began := await self.change(leave):
            await self._leases.wait_for_expiry(self._backend, (LEAVING, *began.items()))
            await self.change(end)

    async def remove(self, name: str) -> None:
        """Remove the index `name` from the catalog, and wait until only processes that declare it write entries.

        Raises SchemaError if a foreign key needs the index.
        """

        async def forget(txn: AsyncTransaction, row: CatalogRow) -> bool:
            if name in row.live():
                return False
            row.forget(name)
            return True

        def release(row: CatalogRow) -> list[str]:
            if name not in row.live():
                return []
            row.links = [_without_index(row, link, name) for link in row.links_of(self._declaration.schema.place)]
            return [name]

        row = CatalogRow.decode(await snapshot_at(self._backend, None).get(self._key))
        if name not in row.indexes:
            return
        while not await self.change(forget):
            await self.retire(release)
        await self._leases.wait_for_expiry(self._backend)

    async def add_groups(self) -> None:
        """Record the declared field groups in the catalog, and wait until all processes have seen them."""
        declared = self._declaration.groups

        async def announce(txn: AsyncTransaction, row: CatalogRow) -> frozenset[str]:
            row.rows = groups.announced(row.rows, declared)
            if await is_empty(txn, self._layout.everything()):
                row.rows = groups.settled(row.rows, declared)
            return groups.unsettled(row.rows, declared)

        async def settle(txn: AsyncTransaction, row: CatalogRow) -> None:
            row.rows = groups.settled(row.rows, new)

        if new := await self.change(announce):
            await self._leases.wait_for_expiry(self._backend, ("groups", new))
            await self.change(settle)


def _without_index(row: CatalogRow, link: Link, index: str) -> Link:
    """Return `link` as it is valid after `index` is dropped. Raises SchemaError if no other index serves it."""
    paths = row.paths(link)
    if paths.keys() == {index}:
        raise link_refusals.needed_index(link, index)
    return link._replace(since=max(link.since, *paths.values())) if row.trusts(link) else link


# --- shared indexes ---------------------------------------------------------------------------------------------------
# Text keys of entries do not name their table, so the indexes of two tables can have the same keys.
#
# A table cannot add or build such an index. Tables that share one already stay in use, since their rows are right.


async def overlapping_indexes(reader: Reader, schema: DeclaredTable, indexes: Collection[str]) -> dict[str, str]:
    """Map each of `indexes` whose text keys overlap with an index of another table to the name of that table."""
    found: dict[str, str] = {}
    if not schema.is_text or not indexes:
        return found
    head = TableLocation("", schema.prefix, is_text=True).catalog_key
    async for key, value in reader.scan(*prefix_range(head)):
        table = key.removeprefix(head).decode(errors="replace")
        if table != schema.name and is_catalog(value):
            for taken in CatalogRow.decode(value).indexes:
                found |= {index: table for index in indexes if overlap(index, taken)}
    return found


async def claim_index_keys(txn: AsyncTransaction, schema: DeclaredTable, indexes: Collection[str]) -> None:
    """Raise SchemaError if the text keys of one of `indexes` overlap with an index of another table."""
    if not schema.is_text or not indexes:
        return
    # Two tables that claim at once write different rows, so only this lock makes them conflict.
    await txn.lock_keys([TableLocation("", schema.prefix, is_text=True).catalog_key])
    for index, table in (await overlapping_indexes(txn, schema, indexes)).items():
        raise SchemaError(
            f"the text keys of index {index!r} of table {schema.name!r} overlap with those of an index of table "
            f"{table!r}: rename it with Index(..., name='{schema.name}_{index}'), or give the table a prefix"
        )
