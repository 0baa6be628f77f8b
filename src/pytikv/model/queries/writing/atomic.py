"""Update or delete the rows of a query in one transaction, for `Select.update` and `Select.delete`.

The rows are chosen first, page by page, and only their keys are kept. One write then changes them all. So the change is
atomic, no row is visited twice, and rows can exchange their unique values.
"""

import functools
import itertools
from collections.abc import Awaitable, Callable, Sequence

from pytikv.client.txn.for_tables.access import Reader, max_txn_bytes, reads_newest
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import TransactionTooLarge, WriteConflict
from pytikv.model.errors import RowError, SchemaError
from pytikv.model.queries.language.conditions import AllOf, Condition
from pytikv.model.queries.language.formulas import Assignments
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.language.subqueries import Results
from pytikv.model.queries.planning.optimizer import Optimizer
from pytikv.model.queries.planning.plans import QueryPlan
from pytikv.model.queries.planning.projection import may_drop_rows
from pytikv.model.queries.running.executor import RowPages, with_subqueries
from pytikv.model.queries.running.index_scan import MAX_FETCHED, watched
from pytikv.model.queries.running.observing import noted
from pytikv.model.queries.running.reads import Reads
from pytikv.model.queries.running.semi_join import SemiJoin
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.hooks import Pending, read_to_write
from pytikv.model.storage.table_schema import IndexSchema

_NextKeys = Callable[[], Awaitable[Sequence[bytes]]]


class AtomicChange[R]:
    """One update of all rows of a query, or a delete if `assignments` is None. It can be run again after a conflict."""

    def __init__(
        self, rows: Rows[R], optimizer: Optimizer[R], query: Query, assignments: Assignments[R] | None
    ) -> None:
        self._rows = rows
        self._optimizer = optimizer
        self._query = query._replace(fields=())
        self._assignments = assignments
        try:
            self._plan = optimizer.plan(self._query)
        except RowError:
            if not self._query.only_prefers_key_order:
                raise
            self._give_up_order()

    def _give_up_order(self) -> None:
        self._query = self._query._replace(takes_any_rows=True)
        self._plan = self._optimizer.plan(self._query)

    async def run(self, txn: AsyncTransaction) -> int:
        """Change the rows, and return their number. Raises TransactionTooLarge, and the errors of an update."""
        return await self._run(txn, self._count, 0)

    async def run_returning(self, txn: AsyncTransaction) -> list[R]:
        """Change the rows, and return the new records of an update, or the old records of a delete."""
        nothing: list[R] = []
        return await self._run(txn, self._records, nothing)

    async def _run[T](
        self, txn: AsyncTransaction, write: Callable[[AsyncTransaction, list[bytes]], Awaitable[T]], nothing: T
    ) -> T:
        keys = await self._chosen_by_built_indexes(txn)
        if not keys:
            return nothing
        if self._plan.has_subqueries and txn.is_pessimistic and reads_newest(txn):
            await self._recheck_subqueries(txn, keys)
        try:
            return await write(txn, keys)
        except TransactionTooLarge as error:
            if len(keys) == 1:
                raise
            raise self._too_large(str(error)) from None

    async def _count(self, txn: AsyncTransaction, keys: list[bytes]) -> int:
        if self._assignments is None:
            return await self._rows.writer.delete_at(txn, self._rows.layout.row_keys(keys))
        return len(await self._records(txn, keys))

    async def _records(self, txn: AsyncTransaction, keys: list[bytes]) -> list[R]:
        rows = self._rows
        if self._assignments is not None:
            given, compute = self._assignments.given, self._assignments.compute
            return [new.record for new in await rows.writer.update_rows(txn, keys, given, compute=compute)]
        pending = Pending(txn)
        deleted = await rows.writer.delete_whole(txn, keys, pending)
        # The records are decoded first, so a row that does not fit its class leaves all rows in place.
        records = [rows.record(txn, old.row_key, old.values) for old in deleted]
        await pending.apply()
        return records

    async def _chosen_by_built_indexes(self, txn: AsyncTransaction) -> list[bytes]:
        """Return the encoded keys of the rows to change.

        A write with a limit prefers the rows with the lowest keys. If the index for that order is not built, any
        matching rows are taken.
        """
        try:
            return await self._chosen(txn)
        except SchemaError:
            if not self._query.only_prefers_key_order:
                raise
        self._give_up_order()
        return await self._chosen(txn)

    async def _chosen(self, txn: AsyncTransaction) -> list[bytes]:
        plan, query = await with_subqueries(txn, self._plan), self._query
        named = None if query.is_sliced or query.states_order else self._named_keys(plan)
        if named is not None:
            # The keys are known without a search, so a pessimistic transaction checks only the newest versions.
            await self._rows.renew_to_write(txn, named[:MAX_FETCHED])
            self._rows = await self._rows.on(txn)
            await self._rows.catalog.require_table(txn)
            return await self._accepted(txn, Recheck(self._rows, plan, query, txn), named, _no_more_keys)

        # A row may no longer match in its newest version. The search then needs rows beyond the limit to replace it.
        rechecks_newer_rows = txn.is_pessimistic or reads_newest(txn)
        search = query._replace(limit=None) if rechecks_newer_rows and query.limit else query
        pages = RowPages(
            txn, self._rows, plan, search, reads_all=search.limit == query.limit, needs_at_least=query.limit
        )
        first = await noted(pages, pages.next_keys())
        # The search runs before this, because it renews the catalog lease together with its own requests.
        self._rows = await self._rows.on(txn)
        recheck = Recheck(self._rows, pages.plan, query, txn, pages.results)
        chosen = await self._accepted(txn, recheck, first, lambda: noted(pages, pages.next_keys()))
        if rechecks_newer_rows and len(chosen) != query.limit and pages.is_cut_short:
            raise WriteConflict(
                f"the query has changed no row of table {self._rows.schema.name!r}, because other transactions have "
                "changed too many of the rows that it has sorted: run the transaction again"
            )
        return chosen

    async def _recheck_subqueries(self, txn: AsyncTransaction, keys: Sequence[bytes]) -> None:
        """Raise WriteConflict unless the locked rows with `keys` still match after the subqueries are read again."""
        plan = await with_subqueries(txn, self._plan)
        recheck = Recheck(self._rows, plan, self._query, txn)
        verdicts = await recheck.verdicts(await self._rows.load(txn, keys, txn.batch_get_for_update))
        for key, is_accepted in zip(keys, verdicts, strict=True):
            if not is_accepted:
                raise recheck.outdated(key)

    def _named_keys(self, plan: QueryPlan) -> list[bytes] | None:
        """Return the encoded keys of the rows if `plan` consists only of lookups by key. Otherwise return None."""
        if plan.index is not None or plan.pending is not None or not plan.has_only_points:
            return None
        return [self._rows.layout.encoded_of_row(span.head + span.start) for group in plan.spans for span in group]

    async def _accepted(
        self, txn: AsyncTransaction, recheck: Recheck[R], found: Sequence[bytes], next_keys: _NextKeys
    ) -> list[bytes]:
        """Recheck the rows with the keys `found` and those from `next_keys`, and return the keys that still match.

        No more rows are read at once than the query's limit still needs, so a pessimistic transaction locks no extra
        rows.
        """
        limit, most_bytes = self._query.limit, max_txn_bytes(txn)
        chosen: dict[bytes, int] = {}
        size_bytes = at = 0
        while found and len(chosen) != limit:
            count = MAX_FETCHED if limit is None else min(MAX_FETCHED, limit - len(chosen))
            sizes = await recheck.accepted(txn, found[at : at + count])
            chosen.update(sizes)
            # The write holds the old values in memory, so they count even if the rows are deleted.
            size_bytes += sum(sizes.values())
            if size_bytes > most_bytes:
                raise self._too_large(f"the rows take more than max_txn_bytes, which is {most_bytes}")
            at += count
            if at >= len(found) and len(chosen) != limit:
                found, at = await next_keys(), 0
        return list(chosen)

    def _too_large(self, reason: str) -> TransactionTooLarge:
        if self._assignments is None:
            call, instead = "delete", "delete_in_steps(db)"
        else:
            call, instead = "update", "backfill(db, function)"
        return TransactionTooLarge(
            f"{call} has changed no row of table {self._rows.schema.name!r}, because they do not fit into one "
            f"transaction: call {instead}, which works in many ({reason})"
        )


async def _no_more_keys() -> Sequence[bytes]:
    return ()


# --- recheck ----------------------------------------------------------------------------------------------------------
# A query reads a snapshot, and may trust index entries. So the conditions are evaluated again on the whole record, in
# the version that the write will replace. A pessimistic transaction locks the rows and gets their newest versions. An
# optimistic one fails to commit if another transaction writes one of them meanwhile.
#
# A subquery's result is as old as the snapshot, so it cannot decide about a newer version. That is a conflict.


class Recheck[R]:
    """Evaluates the conditions of a query on the records that are about to be changed.

    A subquery that the plan has not read is probed for these records, unless `results` has its values.
    """

    def __init__(
        self, rows: Rows[R], plan: QueryPlan, query: Query, txn: Reader, results: Results | None = None
    ) -> None:
        self._rows = rows
        self._plan = plan
        conditions = plan.conditions if plan.pending is None else query.conditions
        self._conditions = watched(conditions, rows.records, query)
        self._where = query.where
        self._is_named = query.named is not None
        asks = plan.pending is not None or plan.probes_subqueries
        self._semi_join = SemiJoin(Reads(txn), query, results) if asks else None
        # If the key ranges alone select the rows, nothing is decoded, so even an unreadable row can be deleted.
        self._needs_records = asks or plan.index is not None or may_drop_rows(rows, plan, query)

    def accepts(self, record: R) -> bool:
        """Return True if `record` meets all conditions. The query must have no subqueries."""
        return self._meets(self._conditions, record)

    async def verdicts(self, records: Sequence[R | None]) -> list[bool]:
        """Return for each of `records` whether it is not None and meets all conditions."""
        conditions = self._conditions
        if self._semi_join is not None:
            existing = [record for record in records if record is not None]
            conditions = await self._semi_join.bound_for(conditions, existing, self._rows.records.get)
        return [record is not None and self._meets(conditions, record) for record in records]

    def _meets(self, conditions: Sequence[Condition], record: R) -> bool:
        index = self._plan.index
        if conditions:
            read = functools.partial(self._rows.records.get, record)
            if not AllOf(tuple(conditions)).matches(read):
                return False
        if self._where is not None and not self._where(record):
            return False
        return index is None or self._is_in(index, record)

    def _is_in(self, index: IndexSchema, record: R) -> bool:
        """Return True if `record` has an entry in `index`.

        A named index may be partial. It also has no entry for an empty list, or with text keys for None.
        """
        layout = self._rows.layout
        if not layout.is_wanted(index, record):
            return False
        if not self._is_named or (index.each is None and not layout.schema.is_text):
            return True
        key = layout.key_of(record)
        return bool(layout.entry_keys(index.name, record, layout.encoded_key(key), key))

    async def accepted(self, txn: AsyncTransaction, keys: Sequence[bytes]) -> dict[bytes, int]:
        """Read or lock the rows with `keys`, and return the stored size of each matching row by its encoded key."""
        rows = self._rows
        stored: dict[bytes, bytes] = {}
        earlier: dict[bytes, bytes] = {}
        # A lock returns the newest version of a row, but a subquery was read on the snapshot. So the row is read in
        # both versions, and a difference is a conflict.
        compares = self._plan.has_subqueries and txn.is_pessimistic and not reads_newest(txn)

        async def read(places: Sequence[bytes]) -> dict[bytes, bytes]:
            if compares:
                earlier.update(await txn.batch_get(places))
            found = await read_to_write(txn, places)
            stored.update(found)
            return found

        if not keys:
            return {}
        if self._needs_records:
            records = await rows.load(txn, keys, read)
            keys = list(itertools.compress(keys, await self.verdicts(records)))
        elif rows.schema.groups:
            # Every row that exists matches, so nothing is decoded. The groups are read because they add to its size.
            await read([place for key in keys for place in rows.stored.places(key)])
        else:
            await read(rows.layout.row_keys(keys))

        # This shortcut serves the usual case, in which each row is one value and nothing must be compared.
        if not rows.schema.groups and not compares:
            pairs = zip(keys, rows.layout.row_keys(keys), strict=True)
            return {key: len(row_key) + len(stored[row_key]) for key, row_key in pairs if row_key in stored}
        sizes = {}
        for key in keys:
            places = rows.stored.places(key)
            # A row without its main value has been deleted since the query found it.
            if places[0] in stored:
                sizes[key] = sum(len(place) + len(stored[place]) for place in places if place in stored)
                if compares and any(earlier.get(place) != stored.get(place) for place in places):
                    raise self.outdated(key)
        return sizes

    def outdated(self, key: bytes) -> WriteConflict:
        """Return the error for the row with `key`, which has changed since the subquery that selected it was read."""
        return WriteConflict(
            f"no row of table {self._rows.schema.name!r} was changed, because another transaction has written since "
            "the subquery was read: run the transaction again",
            key=self._rows.stored.places(key)[0],
        )
