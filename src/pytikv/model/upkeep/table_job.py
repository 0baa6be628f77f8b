"""The base class of jobs on a whole table, and the conditions that their steps put on the catalog row.

A step that changes the catalog row conflicts with every other change of it. Concurrent steps must not conflict with
each other, so they leave the row as it is. Like a writer's transaction, such a step commits only while a cached catalog
row shows that its work is still wanted.
"""

from collections.abc import Callable, Collection, Sequence
from typing import Any, ClassVar, Final

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, conditions_of
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.jobs.pools import check_workers
from pytikv.model.rows.by_key import Rows
from pytikv.model.schema.catalog.leases import RowCondition
from pytikv.model.schema.catalog.row import CatalogRow
from pytikv.model.schema.catalog.table_catalog import Catalog
from pytikv.model.schema.catalog.transitions import Transitions, require_own_schema
from pytikv.model.storage.jobs import Walk
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.walk import Found, OnProgress, Pace

_OF_CLIENT: Final = ("_db", "_backend", "_transitions", "_pace", "_on_progress")
_DERIVED: Final = ("_schema", "_layout", "_stored", "_catalog", "_declaration")


class TableJob:
    """Base class of index builds, checks, sweeps and similar jobs. An instance serves one call.

    The workers of an executor get a copy without the client, so a step may use only its own transaction or snapshot.
    """

    _OF_CALLER: ClassVar[tuple[str, ...]] = ()
    """The attributes of a subclass that workers do not get."""
    _follows_schema = False
    """Whether the job works with `Rows` generated from the stored schema, instead of those of the class."""

    def __init__(self, db: AsyncTransactionClient, rows: Rows[Any], pace: Pace, on_progress: OnProgress | None) -> None:
        self._db = db
        self._rows = rows
        self._pace = pace
        self._on_progress = on_progress
        self._backend = backend_of(db)
        self._derive()
        self._transitions = Transitions(self._declaration, self._backend)

    def _derive(self) -> None:
        rows = self._rows
        self._schema = rows.schema
        self._layout = rows.layout
        self._stored = rows.stored
        self._catalog = rows.catalog
        self._declaration = rows.catalog.declaration

    async def _follow_schema(self, *, needs_all_fields: bool = False, writes: bool = True) -> None:
        """Switch to `Rows` with all indexes of the stored schema, whatever the class declares.

        With `writes`, raise SchemaError if the class may not write. Only a step that changes a row stores a schema.
        """
        if self._declaration.digest:
            return
        snapshot = self._db.snapshot()
        if writes:
            await self._rows.bindings.check_writable(snapshot)
        bound: Any = await self._rows.on(snapshot)
        if bound is self._rows:
            return
        from pytikv.model.binding.binding import indexed_rows, shared_rows

        self._rows = (
            shared_rows(bound.schema_in_store) if needs_all_fields else await indexed_rows(snapshot, self._schema.place)
        )
        self._follows_schema = True
        self._derive()

    async def _rows_to_delete(self, txn: AsyncTransaction) -> Rows[Any]:
        """Return the `Rows` for a step that deletes, updated for any migration that has run since the job began."""
        if not self._follows_schema:
            return self._rows
        from pytikv.model.binding.binding import indexed_rows

        return await indexed_rows(txn, self._schema.place)

    def __getstate__(self) -> dict[str, Any]:
        left_out = (*_OF_CLIENT, *_DERIVED, *self._OF_CALLER)
        return {name: value for name, value in vars(self).items() if name not in left_out}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        self._derive()

    def _walker(self, on_progress: OnProgress | None = None, *, related: Collection[TableLocation] = ()) -> Walk:
        place, calls_program = self._schema.place, self._layout.sees_records
        return Walk(self._db, self._pace, on_progress, place=place, related=related, calls_program=calls_program)

    async def _require_schema(self, txn: AsyncTransaction) -> None:
        """Let `txn` commit only under the stored schema with which the job began, if any. Raises SchemaError."""
        if digest := self._declaration.digest:
            require_own_schema(self._declaration, CatalogRow.decode(await txn.get(self._catalog.key)))
            await require(self._catalog, txn, lambda row: row.schema == digest)

    async def _check_workers(self, function: object = None) -> None:
        """Raise InvalidArgument if the executor cannot run this job. Call this before the catalog is changed."""
        await check_workers(self._backend.rt, [self._db], self._pace.executor, (self, function))


async def delete_pairs(catalog: Catalog, txn: AsyncTransaction, found: Sequence[Found]) -> int:
    """Delete the keys of `found`, and lock the catalog row so that its changes conflict. Return their number."""
    if found:
        await txn.batch_delete([key for key, _ in found])
        await txn.lock_keys([catalog.key])
    return len(found)


async def require(catalog: Catalog, txn: AsyncTransaction, test: Callable[[CatalogRow], bool]) -> None:
    """Let `txn` commit only while the catalog row passes `test`. Raises TransactionAborted, now or at the commit."""
    failure = "the indexes of a table changed while a step of a build ran: build again"
    condition = RowCondition(backend_of(txn), catalog.key, lambda view: test(view.row), failure)
    await condition.look(txn.start_ts)
    conditions_of(txn)[condition] = condition
