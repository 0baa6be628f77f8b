"""Drop a table: delete its rows, its index entries, its schema and its catalog row.

A drop works on stored keys, so the declaration need not match the rows any more. Its order keeps every step safe for
applications that still run, and after an interruption:

1. Remove the links from and to the table. Take all indexes out of use, so that no query trusts entries whose rows are
gone.
2. Delete the rows in ordinary transactions. Watches and older snapshots see them as any other deletes.
3. Delete field groups, entries and notes. Each transaction first checks that there is no row that could own them.
4. Delete the description or schema and the catalog row, and wait until all cached copies of that row have expired.

A table is created by its first use, so an application that keeps using it creates it again. The drop then raises
SchemaError. A drop by a migration stops such applications instead; see `catalog.closed_tables`.
"""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import for_deleting, write_all
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.jobs.stored import forget_jobs
from pytikv.model.errors import SchemaError
from pytikv.model.rows.by_key import Rows
from pytikv.model.schema.catalog import link_refusals
from pytikv.model.schema.catalog.closed_tables import DROPPING, TOMBSTONE
from pytikv.model.schema.catalog.leases import Leases
from pytikv.model.schema.catalog.linking import LinkTransitions
from pytikv.model.schema.catalog.row import CatalogRow, marked_version
from pytikv.model.schema.catalog.transitions import has_stored_schema, is_empty, overlapping_indexes
from pytikv.model.storage.job_ledgers import emptying, table_label
from pytikv.model.storage.walk import Found, OnProgress, Pace, repeatable
from pytikv.model.upkeep.footprint import Footprint, footprint
from pytikv.model.upkeep.links_in_use import links_in_use
from pytikv.model.upkeep.table_job import TableJob

LastChange = Callable[[AsyncTransaction], Awaitable[object]]


async def drop_table(
    db: AsyncTransactionClient, rows: Rows[Any], on_progress: OnProgress | None = None, last: LastChange | None = None
) -> int | None:
    """Drop a table. Return the number of deleted rows, or None if the database has no such table.

    Raises SchemaError if rows of another table refer to it, or if an application uses it meanwhile. The sequence of its
    ids stays, since other tables may share it. A migration passes `last`, which replaces the catalog row by a
    tombstone.
    """
    place, snapshot = rows.schema.place, await db.snapshot()
    if last is None and await has_stored_schema(snapshot, place):
        from pytikv.model.binding.binding import rows_of
        from pytikv.model.schema.catalog.stored_schema import read_schema

        schema = await read_schema(snapshot, place)
        rows = rows if schema is None else rows_of(schema)
    return await _Drop(for_deleting(db), rows, Pace(), on_progress).run(last)


def _live_indexes(row: CatalogRow) -> list[str]:
    return [name for name in row.live() if not marked_version(name)]


class _Drop(TableJob):
    def __init__(self, db: AsyncTransactionClient, rows: Rows[Any], pace: Pace, on_progress: OnProgress | None) -> None:
        super().__init__(db, rows, pace, on_progress)
        self._place = place = rows.schema.place
        self._last_keys = [place.catalog_key, place.description_key, *place.keys_of_migrations]
        self._row_ranges = rows.layout.everything()[:1]
        self._linking = LinkTransitions(self._declaration, self._backend)

    async def run(self, last: LastChange | None) -> int | None:
        if await self._is_gone():
            return None
        await self._refuse_shared_entries()
        for link in await links_in_use(await self._db.snapshot(), self._declaration):
            if link.child != self._place:
                raise link_refusals.parent_in_use(link, "dropped")
        await self._linking.remove_all()
        if last is not None:
            await self._stop_programs()
        await self._transitions.retire(_live_indexes)
        async with emptying(self._db, self._place):
            deleted = await self._walker(self._on_progress).run(self._row_ranges, self._delete_rows)

        stored = await self._footprint()
        await self._walker().run(sorted([*stored.data, *stored.notes]), self._delete_leftovers)
        await forget_jobs(self._db, lambda label: label.table == table_label(self._place))
        removed: dict[bytes, bytes] = {}
        await repeatable(self._db, self._delete_catalog, removed, last)
        leases = Leases.of(self._backend, self._catalog.key)
        await leases.wait_for_expiry(self._backend)
        if not await self._is_gone(TOMBSTONE):
            await repeatable(self._db, self._restore_catalog, removed)
            raise self._in_use()
        leases.last_value = None
        return deleted.rows

    async def _stop_programs(self) -> None:
        """Close the table and wait until all processes refuse it, so that none reads or adds rows during the drop."""

        async def mark(txn: AsyncTransaction, row: CatalogRow) -> None:
            row.closed = DROPPING

        leases = Leases.of(self._backend, self._catalog.key)
        # Until they know that the links are gone, the deletes of parent rows still read this table.
        await leases.wait_for_expiry(self._backend)
        await self._transitions.change(mark)
        await leases.wait_for_expiry(self._backend)

    async def _footprint(self) -> Footprint:
        return footprint(self._place, await (await self._db.snapshot()).get(self._catalog.key))

    async def _is_gone(self, allowed: bytes | None = None) -> bool:
        stored = await self._footprint()
        if stored.catalog not in (None, allowed):
            return False
        return await is_empty(await self._db.snapshot(), [*stored.data, *stored.notes])

    async def _refuse_shared_entries(self) -> None:
        """Raise SchemaError if an index of this table shares its text keys with an index of another table."""
        if not self._place.is_text:
            return
        catalog = (await self._footprint()).catalog
        own = self._schema.indexes if catalog is None else CatalogRow.decode(catalog).index_states
        for index, other in (await overlapping_indexes(await self._db.snapshot(), self._schema, own)).items():
            raise SchemaError(
                f"table {self._place.name!r} was not dropped: text keys cannot distinguish its index {index!r} "
                f"from one of table {other!r}. Use truncate to delete its rows"
            )

    async def _delete_rows(self, txn: AsyncTransaction, found: Sequence[Found], position: bytes | None) -> int:
        # A later migration may have created the table again.
        await self._require_schema(txn)
        await txn.batch_delete([key for key, _ in found])
        return len(found)

    async def _delete_leftovers(self, txn: AsyncTransaction, found: Sequence[Found], position: bytes | None) -> int:
        await self._require_no_rows(txn)
        return await self._delete_rows(txn, [pair for pair in found if pair[0] not in self._last_keys], position)

    async def _delete_catalog(
        self, txn: AsyncTransaction, removed: dict[bytes, bytes], last: LastChange | None
    ) -> None:
        removed.update(await txn.batch_get(self._last_keys))
        if last is not None:
            await last(txn)
        await self._require_no_rows(txn)
        # The first write of an empty child may have stored its link again.
        await self._linking.sever(txn, CatalogRow.decode(removed.get(self._catalog.key)))
        await txn.batch_delete([key for key in self._last_keys if last is None or key != self._catalog.key])

    async def _restore_catalog(self, txn: AsyncTransaction, removed: dict[bytes, bytes]) -> None:
        """Write the `removed` metadata back, because a process has written rows under its cached catalog row."""
        if await txn.get(self._catalog.key) in (None, TOMBSTONE):
            await write_all(txn, removed)

    async def _require_no_rows(self, txn: AsyncTransaction) -> None:
        if not await is_empty(txn, self._row_ranges):
            raise self._in_use()

    def _in_use(self) -> SchemaError:
        return SchemaError(
            f"the rows of table {self._place.name!r} were deleted, but the table still exists, because a process used "
            "it meanwhile: stop that process and drop the table again. To keep the table, build its indexes again"
        )
