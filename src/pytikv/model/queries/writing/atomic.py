"""Update or delete the rows of a query in one transaction, for `Select.update` and `Select.delete`.

The rows are chosen first, page by page, and only their keys are kept. One write then changes them all. So either all
are changed or none is, no row is met twice, and rows can exchange their unique values.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Generic, TypeVar

from pytikv.client.txn.for_tables.access import max_txn_bytes, reads_newest
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import TransactionTooLarge
from pytikv.model.errors import RowError, SchemaError
from pytikv.model.queries.language.formulas import Assignments
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.planning.optimizer import Optimizer
from pytikv.model.queries.planning.plans import Plan
from pytikv.model.queries.running.executor import RowPages, with_subqueries
from pytikv.model.queries.running.index_scan import MAX_FETCHED
from pytikv.model.queries.running.observing import noted
from pytikv.model.queries.writing.recheck import Judge
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.pending import Pending

R = TypeVar("R")
T = TypeVar("T")

_NextKeys = Callable[[], Awaitable[Sequence[bytes]]]


class AtomicChange(Generic[R]):
    """One call that changes the rows of a query. Without `assignments`, it deletes them. It may run several times."""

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
        """Like `run`, but return the new records of an update, or the old ones of a delete."""
        nothing: list[R] = []
        return await self._run(txn, self._records, nothing)

    async def _run(
        self, txn: AsyncTransaction, write: Callable[[AsyncTransaction, list[bytes]], Awaitable[T]], nothing: T
    ) -> T:
        keys = await self._chosen_by_built_indexes(txn)
        if not keys:
            return nothing
        if self._plan.has_subqueries and txn.is_pessimistic and reads_newest(txn):
            await self._judge_again(txn, keys)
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
        """Like `_chosen`. The only index with the order of the key may not be built yet."""
        try:
            return await self._chosen(txn)
        except SchemaError:
            if not self._query.only_prefers_key_order:
                raise
        self._give_up_order()
        return await self._chosen(txn)

    async def _chosen(self, txn: AsyncTransaction) -> list[bytes]:
        """Return the encoded keys of the rows to change."""
        plan, query = await with_subqueries(txn, self._plan), self._query
        named = None if query.is_sliced or query.order else self._named_keys(plan)
        if named is not None:
            # These rows need no search, so a pessimistic transaction judges only their newest versions.
            await self._rows.renew_to_write(txn, named[:MAX_FETCHED])
            self._rows = await self._rows.on(txn)
            await self._rows.catalog.require_table(txn)
            return await self._accepted(txn, Judge(self._rows, plan, query, txn), named, _no_more_keys)

        # Others may have changed the first rows since the search. The next ones then take their places.
        judges_newer_rows = txn.is_pessimistic or reads_newest(txn)
        search = query._replace(limit=None) if judges_newer_rows and query.limit else query
        pages = RowPages(txn, self._rows, plan, search, reads_all=search.limit == query.limit)
        first = await noted(pages, pages.next_keys())
        # The search comes first, because it renews the lease beside its own requests.
        self._rows = await self._rows.on(txn)
        judge = Judge(self._rows, pages.plan, query, txn, pages.results)
        return await self._accepted(txn, judge, first, lambda: noted(pages, pages.next_keys()))

    async def _judge_again(self, txn: AsyncTransaction, keys: Sequence[bytes]) -> None:
        """Raise WriteConflict unless the rows, which are locked now, meet the newest results of the subqueries."""
        plan = await with_subqueries(txn, self._plan)
        judge = Judge(self._rows, plan, self._query, txn)
        verdicts = await judge.verdicts(await self._rows.load(txn, keys, txn.batch_get_for_update))
        for key, is_accepted in zip(keys, verdicts, strict=True):
            if not is_accepted:
                raise judge.outdated(key)

    def _named_keys(self, plan: Plan) -> list[bytes] | None:
        """Return the encoded keys of the rows if the query names each by its whole key."""
        if plan.index is not None or plan.pending is not None or not plan.has_only_points:
            return None
        return [self._rows.layout.encoded_of_row(span.head + span.start) for group in plan.spans for span in group]

    async def _accepted(
        self, txn: AsyncTransaction, judge: Judge[R], found: Sequence[bytes], next_keys: _NextKeys
    ) -> list[bytes]:
        """Judge the rows `found` and those that follow, up to the limit. It locks no more rows than it must."""
        limit, most_bytes = self._query.limit, max_txn_bytes(txn)
        chosen: dict[bytes, int] = {}
        size_bytes = at = 0
        while found and len(chosen) != limit:
            count = MAX_FETCHED if limit is None else min(MAX_FETCHED, limit - len(chosen))
            sizes = await judge.accepted(txn, found[at : at + count])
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
