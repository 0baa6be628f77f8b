"""Update or delete the rows of a query, in many small transactions, for `update_where` and `delete_where`.

Each call is a job of `pytikv.jobs` with a single part, which keeps the query's position. So the rows are changed in the
query's order, also from the end, which a walk of `queries.writing.stepwise` would not do.

Each transaction finds its rows itself and judges their whole records, so a row is changed only if it meets the
conditions at that moment. An optimistic one conflicts if somebody else writes the row meanwhile, and is repeated. A
pessimistic one locks the rows and judges their newest versions again.

* The result of both calls is false if no row was changed. So if several workers run `if jobs.update_where(db,
  {"worker": me}, id=7, worker=None):` at once, at most one worker gets a true result, and so wins the job. If one of
  the transactions is repeated because its response was lost, the result counts only the rows that its last attempt
  changed.
* Both calls need a condition, or the name of a partial index. To change or delete all rows, pass `where=lambda row:
  True`.
* A change by `update_where` can move a row to a later position in the index that the call is reading. The call keeps
  the keys of such rows in memory, so that it does not change a row twice.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Mapping
from typing import Generic, NamedTuple, TypeVar

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, for_deleting
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.jobs.dispatch import Tally
from pytikv.jobs.engine import Job
from pytikv.jobs.fence import Fence
from pytikv.jobs.ledgers import MemoryLedger
from pytikv.jobs.parts import JobPart, Label
from pytikv.jobs.turns import Turn
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.planning.plans import QueryPlan
from pytikv.model.queries.planning.projection import may_drop_rows
from pytikv.model.queries.running.executor import RowPages
from pytikv.model.queries.running.loading import keys_of_rows
from pytikv.model.queries.writing.atomic import Judge, entries_in
from pytikv.model.rows.by_key import NewRow, Rows
from pytikv.model.storage.job_ledgers import scope_of
from pytikv.model.storage.passes import read_during
from pytikv.model.storage.walk import OnProgress, Progress, Steps

R = TypeVar("R")


class _Result(Progress):
    """The progress at the end of a call, which is false if no row has changed.

    Any other `Progress` is always true, as programs rely on to tell it from None.
    """

    __slots__ = ()

    def __bool__(self) -> bool:
        return self.changed > 0

    def __eq__(self, other: object) -> bool:
        return self._plain() == other

    def __hash__(self) -> int:
        return hash(self._plain())

    def __repr__(self) -> str:
        return repr(self._plain())

    def _plain(self) -> Progress:
        return Progress(*dataclasses.astuple(self))


class _Step(NamedTuple):
    """What one transaction did. `moved`: the keys of updated rows that the query will find again."""

    plan: QueryPlan
    changed: int
    position: bytes | None
    moved: list[bytes]


class BulkChange(Generic[R]):
    """One call that changes the rows of a query. Without `changes`, it deletes them."""

    def __init__(self, rows: Rows[R], plan: QueryPlan, query: Query, changes: Mapping[str, object] | None) -> None:
        self._rows = rows
        self._plan = plan
        self._query = query._replace(changes_rows=True)
        # If the ranges of the key alone decide, no record is judged, so even a row that cannot be read is changed.
        if plan.index is None and not may_drop_rows(rows, plan, query):
            self._query = self._query._replace(fields=())
        self._changes = changes
        self._moved: set[bytes] = set()
        self._fence = Fence(scope_of(rows.schema.place))

    async def run(self, db: AsyncTransactionClient, batch: int, on_progress: OnProgress | None) -> Progress:
        """Change all rows, in transactions of up to `batch` rows."""
        if self._changes is None:
            db = for_deleting(db)

        def report(tally: Tally) -> None:
            if on_progress is not None:
                changed = tally.counts["changed"]
                on_progress(Progress(changed, changed, tally.latest.position))

        work = functools.partial(self._work, Steps(db, batch, causal=True))
        job = Job([db], MemoryLedger(Label("", "change")), work, _one_part, on_progress=report)
        await job.run()
        changed = job.tally.counts["changed"]
        if not changed and self._changes is not None:
            self._rows.records.report_impossible(self._changes, db.config.strict)
        return _Result(changed, changed, None)

    async def _work(self, steps: Steps, turn: Turn) -> None:
        while not turn.is_over:
            # A step may be repeated, so nothing is remembered of it before it has committed.
            step = await steps.run(functools.partial(self._step, turn.part.position))
            self._plan = step.plan
            self._moved.update(step.moved)
            part = turn.part.moved(step.position, is_done=step.position is None, changed=step.changed)
            turn.advance(part, step.changed)

    async def _check_fence(self, txn: AsyncTransaction) -> None:
        self._fence = await self._fence.check(backend_of(txn), txn.start_ts)

    async def _step(self, after: bytes | None, txn: AsyncTransaction, size: int) -> _Step:
        rows = self._rows
        pages = RowPages(txn, rows, self._plan, self._query, after=after)
        # Services call this for a few rows too, so the check must not take a round trip of its own.
        pairs, _, position = await read_during(backend_of(txn).rt, self._check_fence(txn), pages.take(size))
        rows, plan = await rows.on(txn), pages.plan
        keys = [key for key in keys_of_rows(plan, pairs) if key not in self._moved]
        if txn.is_pessimistic:
            keys = list(await Judge(rows, plan, self._query, txn).accepted(txn, keys))

        if self._changes is None:
            return _Step(plan, await rows.writer.delete_at(txn, rows.layout.row_keys(keys)), position, [])
        updated = await rows.writer.update_rows(txn, keys, self._changes) if keys else []
        moved = [row.encoded_key for row in updated if position is not None and _is_ahead(plan, row, position)]
        return _Step(plan, len(updated), position, moved)


async def _one_part() -> list[JobPart]:
    return [JobPart(0)]


def _is_ahead(plan: QueryPlan, row: NewRow[R], position: bytes) -> bool:
    """Tell whether an updated row has an entry in the part of the ranges that is still to be read."""
    reached = plan.rank(position)
    ranks = [plan.rank(key[plan.head_size :]) for key in entries_in(plan, row)]
    return any(rank < reached if plan.reverse else rank > reached for rank in ranks)
