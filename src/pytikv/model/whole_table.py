# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""The methods of `Table` that work on a whole table: build, check and drop indexes, and delete rows.

They take a client, blocking or asynchronous, and run many transactions. The package `upkeep` does the work. The first
call imports it, because most processes make none.
"""

from __future__ import annotations

from collections.abc import Awaitable, Coroutine
from concurrent.futures import Executor
from typing import TYPE_CHECKING, Any, Unpack, overload

from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, for_deleting
from pytikv.errors import InvalidArgument
from pytikv.jobs.arguments import check_name
from pytikv.model.rows.by_key import Rows
from pytikv.model.schema.catalog.transitions import refuse_owned
from pytikv.model.schema.catalog.write_plans import IndexStatus
from pytikv.model.storage.dispatch import Work, on_whole_table
from pytikv.model.storage.walk import BATCH, OnProgress, Pace, Progress

if TYPE_CHECKING:
    from pytikv.client.watch.blocking import Watch
    from pytikv.client.watch.watch import AsyncWatch
    from pytikv.model.upkeep.checks import CheckReport
    from pytikv.model.watch.changes import RecordChange, WatchOptions


class TableUpkeep[R]:
    """The part of `Table` that maintains its rows and indexes."""

    rows: Rows[R]

    def _run_job(self, operation: str, db: object, work: Work[Any], *, writes: bool = True) -> Any:
        return on_whole_table(self.rows.schema, operation, db, work, writes=writes)

    @overload  # generated
    def build_index(
        self,
        db: TransactionClient,
        name: str,
        *,
        batch: int = BATCH,
        on_progress: OnProgress | None = None,
        jobs: int = 1,
        rate: float | None = None,
        executor: Executor | None = None,
    ) -> Progress: ...
    @overload
    def build_index(
        self,
        db: AsyncTransactionClient,
        name: str,
        *,
        batch: int = BATCH,
        on_progress: OnProgress | None = None,
        jobs: int = 1,
        rate: float | None = None,
        executor: Executor | None = None,
    ) -> Coroutine[Any, Any, Progress]: ...
    def build_index(
        self,
        db: Any,
        name: str,
        *,
        batch: int = BATCH,
        on_progress: OnProgress | None = None,
        jobs: int = 1,
        rate: float | None = None,
        executor: Executor | None = None,
    ) -> Any:
        """Build an index while the table is in use, in transactions of `batch` rows. Call it again to resume.

        On a cluster it first waits about 2 s, until all processes have noticed the index. Queries can use the index as
        soon as this returns. The index is added to the table's stored schema. If the table has migrations, this raises
        SchemaError; use `AddIndex` instead.

        `jobs` transactions run at once, up to 64. With an `executor`, such as a `ProcessPoolExecutor` or that of Dask,
        each of its workers runs one instead. Together they process at most `rate` rows per second.

        Raises UniqueViolation if two rows have the same value, and RowError if the index cannot hold a row. The index
        is then missing again, and the next build starts over. Raises SchemaError if another process changes the schema
        meanwhile, JobCancelled after `pytikv jobs cancel`, and WorkerFailed if a worker process dies.
        """
        from pytikv.model.upkeep.automatic_indexes import build_index

        pace, schema = Pace(batch, jobs, rate, executor), self.rows.schema

        async def build(core: AsyncTransactionClient) -> Progress:
            await refuse_owned(await core.snapshot(), schema.place, "build_index")
            if name not in schema.indexes:
                raise InvalidArgument(f"table {schema.name!r} has no index {name!r}: declare it first")
            return await build_index(core, self.rows, name, pace, on_progress)

        return self._run_job("build_index", db, build)

    @overload  # generated
    def check(
        self,
        db: TransactionClient,
        *,
        repair: bool = False,
        batch: int = BATCH,
        on_progress: OnProgress | None = None,
        jobs: int = 1,
        rate: float | None = None,
        after: bytes | None = None,
        executor: Executor | None = None,
        name: str | None = None,
    ) -> CheckReport: ...
    @overload
    def check(
        self,
        db: AsyncTransactionClient,
        *,
        repair: bool = False,
        batch: int = BATCH,
        on_progress: OnProgress | None = None,
        jobs: int = 1,
        rate: float | None = None,
        after: bytes | None = None,
        executor: Executor | None = None,
        name: str | None = None,
    ) -> Coroutine[Any, Any, CheckReport]: ...
    def check(
        self,
        db: Any,
        *,
        repair: bool = False,
        batch: int = BATCH,
        on_progress: OnProgress | None = None,
        jobs: int = 1,
        rate: float | None = None,
        after: bytes | None = None,
        executor: Executor | None = None,
        name: str | None = None,
    ) -> Any:
        """Compare the rows with the entries of all built indexes, and return a report. `repair` corrects the entries.

        The table may be in use. Expired rows count until they are swept. The report also lists rows that `repair`
        cannot correct: those that do not fit the class, lack their parent, or have a key or indexed value that a
        validator changes. `repair` does move a row whose stored key has another numeric type than the field declares.
        `jobs`, `rate` and `executor` are those of `build_index`.

        A check with a `name` stores its progress and findings. After an interruption, the same call continues, and its
        report covers all calls. Without a name, a check writes nothing but its repairs. To continue it, pass the last
        `position` that `on_progress` got as `after`. That position stays before the first problem that was not
        repaired. The report then counts from there.

        A check starts again if it finds a problem after a migration has changed the table.
        """
        from pytikv.model.upkeep.checks import Check, NamedCheck, under_one_schema

        pace = Pace(batch, jobs, rate, executor)
        check_name(name)
        if name is not None and after:
            raise InvalidArgument("a check with name= stores its own position, so it cannot take after=")

        def run(core: AsyncTransactionClient) -> Awaitable[CheckReport]:
            if name is None:
                return Check(core, self.rows, pace, on_progress, repair).run(after)
            return NamedCheck(core, self.rows, pace, on_progress, repair).run_named(name)

        table, writes = self.rows.schema.name, repair or name is not None
        return self._run_job("check", db, lambda core: under_one_schema(table, lambda: run(core)), writes=writes)

    @overload  # generated
    def truncate(
        self, db: TransactionClient, *, batch: int = BATCH, on_progress: OnProgress | None = None
    ) -> Progress: ...
    @overload
    def truncate(
        self, db: AsyncTransactionClient, *, batch: int = BATCH, on_progress: OnProgress | None = None
    ) -> Coroutine[Any, Any, Progress]: ...
    def truncate(self, db: Any, *, batch: int = BATCH, on_progress: OnProgress | None = None) -> Any:
        """Delete all rows with their index entries, in transactions of `batch` rows.

        Rows that are written meanwhile may remain. Raises SchemaError if rows of another table refer to this one.

        If the table refers to itself, that reference is first set to None in all rows, or to the row's own key if a
        constraint refuses None. If its type does not allow None, or constraints refuse both values, the reference needs
        `on_delete="cascade"`.
        """
        from pytikv.model.upkeep.truncation import Truncation

        pace = Pace(batch)
        return self._run_job(
            "truncate", db, lambda core: Truncation(for_deleting(core), self.rows, pace, on_progress).run()
        )

    @overload  # generated
    def sweep(
        self, db: TransactionClient, *, full: bool = False, batch: int = BATCH, on_progress: OnProgress | None = None
    ) -> Progress: ...
    @overload
    def sweep(
        self,
        db: AsyncTransactionClient,
        *,
        full: bool = False,
        batch: int = BATCH,
        on_progress: OnProgress | None = None,
    ) -> Coroutine[Any, Any, Progress]: ...
    def sweep(self, db: Any, *, full: bool = False, batch: int = BATCH, on_progress: OnProgress | None = None) -> Any:
        """Delete the expired rows, in transactions of `batch` rows. The result has their number in `changed`.

        The table may be in use, and a row whose time is extended meanwhile stays. A sweep continues where the last one
        ended, and occasionally goes further back. With `full` it starts at the beginning of the expiry index, so it
        also finds all rows that a class without `expires` has written with a past time.

        Raises InvalidArgument if the table has no `expires`, and SchemaError if the expiry index is not built.
        """
        from pytikv.model.upkeep.sweep import Sweep, expiry_index

        pace = Pace(batch)
        expiry_index(self.rows)  # raises at the call, since a sweep in a task of its own may never be awaited
        return on_whole_table(
            self.rows.schema,
            "sweep",
            db,
            lambda core: Sweep(core, self.rows, pace, on_progress).run(full),
            checks_restores=True,
        )

    @overload  # generated
    def drop_index(
        self, db: TransactionClient, name: str, *, batch: int = BATCH, on_progress: OnProgress | None = None
    ) -> Progress: ...
    @overload
    def drop_index(
        self, db: AsyncTransactionClient, name: str, *, batch: int = BATCH, on_progress: OnProgress | None = None
    ) -> Coroutine[Any, Any, Progress]: ...
    def drop_index(self, db: Any, name: str, *, batch: int = BATCH, on_progress: OnProgress | None = None) -> Any:
        """Drop an index that no running release declares any more, and delete its entries.

        On a cluster it first waits about 4 s, until all processes have stopped using the index. Raises InvalidArgument
        if this table still declares the index, and SchemaError if a stored reference needs it.
        """
        from pytikv.model.upkeep.automatic_indexes import drop_index

        pace = Pace(batch)
        return self._run_job(
            "drop_index",
            db,
            lambda core: drop_index(for_deleting(core), self.rows, name, pace, on_progress),
        )

    @overload  # generated
    def index_states(self, db: TransactionClient) -> dict[str, str]: ...
    @overload
    def index_states(self, db: AsyncTransactionClient) -> Coroutine[Any, Any, dict[str, str]]: ...
    def index_states(self, db: Any) -> Any:
        """Return the state of each index: "ready", "building", or "missing" until `build_index` runs."""
        return self._run_job("index_states", db, self._index_states, writes=False)

    async def _index_states(self, db: AsyncTransactionClient) -> dict[str, str]:
        return await (await self.rows.on(db.snapshot())).catalog.states(backend_of(db))

    @overload  # generated
    def index_report(self, db: TransactionClient) -> dict[str, IndexStatus]: ...
    @overload
    def index_report(self, db: AsyncTransactionClient) -> Coroutine[Any, Any, dict[str, IndexStatus]]: ...
    def index_report(self, db: Any) -> Any:
        """Return the status of each index that is declared or that the database has. Writes nothing.

        Raises SchemaError if the table has rows that were stored with another key or other shards.
        """
        return self._run_job("index_report", db, self._index_report, writes=False)

    async def _index_report(self, db: AsyncTransactionClient) -> dict[str, IndexStatus]:
        return await (await self.rows.on(db.snapshot())).catalog.report(backend_of(db))

    @overload  # generated
    def watch(self, db: TransactionClient, **options: Unpack[WatchOptions]) -> Watch[RecordChange[R]]: ...
    @overload
    def watch(self, db: AsyncTransactionClient, **options: Unpack[WatchOptions]) -> AsyncWatch[RecordChange[R]]: ...
    def watch(self, db: Any, **options: Unpack[WatchOptions]) -> Any:
        """Return a stream of the table's committed changes, one per row and transaction. Use it in a `with` statement.

        The options, methods and errors are those of the client's `watch`, except the range. Every write is a change,
        even if the record stays equal. A row that expires changes only when it is swept or replaced.

        With field groups, an unordered watch reads the groups of each change from the database. If that fails, the
        error is raised, and the next call tries again.
        """
        from pytikv.model.watch.records import watch_rows

        return watch_rows(db, self.rows, options)
