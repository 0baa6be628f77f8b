"""Update or delete the rows of a query as a job, for `Select.backfill` and `Select.delete_in_steps`.

A `Walk` passes over the ranges of the plan, in the order in which they are stored. Each of its transactions judges and
changes the rows of some pairs, so it never overwrites what others have written meanwhile.
"""

from __future__ import annotations

import dataclasses
import functools
import inspect
import itertools
from collections.abc import Callable, Mapping, Sequence
from typing import Generic, TypeVar, cast

from pytikv.client.pages import Paging
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import is_strict
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import WrongType
from pytikv.model.errors import shown
from pytikv.model.queries.language.formulas import Assignments
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.planning.plans import Plan
from pytikv.model.queries.running.loading import keys_of_rows
from pytikv.model.queries.running.ranges import StoredPages
from pytikv.model.queries.running.reads import Reads
from pytikv.model.queries.running.settling import settled
from pytikv.model.queries.writing.judging import Judge, entries_in
from pytikv.model.records.contents import Contents
from pytikv.model.rows.by_key import Rows
from pytikv.model.storage.jobs import Spans, StepSpans
from pytikv.model.storage.layout import Span
from pytikv.model.storage.walk import Found, OnProgress, Pace, Progress, Walk
from pytikv.settings.strictness import Hazard, report

R = TypeVar("R")


class StepwiseChange(Generic[R]):
    """One job. `function` returns the changes for a record. Without it, the rows are deleted."""

    def __init__(self, rows: Rows[R], plan: Plan, query: Query, function: Callable[[R], object] | None) -> None:
        self._rows = rows
        self._plan = plan
        self._query = query
        self._function = function
        self._origins: dict[bytes, bytes] = {}
        """For the rows that the walk may meet again, by their encoded keys: the entry at which they are changed."""

    async def run(self, db: AsyncTransactionClient, pace: Pace, on_progress: OnProgress | None) -> Progress:
        """Change all rows."""
        plan = self._plan = await settled(await db.snapshot(), self._rows, self._plan, is_resumed=False)
        spans = sorted((head + start, head + end) for group in plan.spans for head, start, end in group)
        return await Walk(db, pace, on_progress, read=self._read).run(spans, self._step)

    async def _read(self, txn: AsyncTransaction, spans: StepSpans, size: int) -> tuple[list[Found], bytes | None]:
        """Read like a query, with many ranges at once. It locks no entries, because writers lock their rows first."""
        found: list[Found] = []
        # A long list has far more ranges than a step needs, so they are taken in growing portions.
        waiting, count = iter(spans), 2 * size
        while len(found) < size and (portion := list(itertools.islice(waiting, count))):
            pages = self._pages(txn, portion, size - len(found))
            while len(found) < size and (page := await pages.next_page(size - len(found))):
                found += page
            count *= 2
        return found, found[-1][0] if len(found) == size else None

    def _pages(self, txn: AsyncTransaction, spans: Spans, wanted: int) -> StoredPages:
        cut = self._plan.head_size
        groups = [[Span(low[:cut], low[cut:], high[cut:])] for low, high in spans if low < high]
        part = dataclasses.replace(self._plan, spans=groups)
        # The step reads the rows by their keys, so it needs no values but those of entries.
        paging, keys_only = Paging(wanted, wanted=wanted), part.index is None
        return StoredPages(Reads(txn), part, None, paging, keys_only=keys_only, along=None)

    async def _step(self, txn: AsyncTransaction, pairs: Sequence[Found], _: bytes | None) -> int:
        rows = self._rows
        # The index may have been dropped since the last step.
        plan = await settled(txn, rows, self._plan, is_resumed=True)
        judge = Judge(rows, plan, self._query, txn)
        found = self._due(pairs)
        if not found:
            return 0
        if self._function is None:
            keys = await judge.accepted(txn, list(found))
            return await rows.writer.delete_at(txn, rows.layout.row_keys(keys))

        compute = functools.partial(self._changes, judge, self._function, is_strict(txn))
        updated = await rows.writer.update_rows(txn, list(found), {}, compute=compute, skips_expired=True)
        # Another job may meet a new entry as soon as it is committed, so it is noted before.
        for row in updated:
            origin = found[row.encoded_key]
            if any(entry != origin for entry in entries_in(plan, row)):
                self._origins.setdefault(row.encoded_key, origin)
        return len(updated)

    def _due(self, pairs: Sequence[Found]) -> dict[bytes, bytes]:
        """Return the stored keys of some pairs by their rows, without the rows that are changed at another pair."""
        due = {}
        for key, (stored, _) in zip(keys_of_rows(self._plan, pairs), pairs, strict=True):
            if self._plan.has_repeats and self._function is not None:
                self._origins.setdefault(key, stored)
            if self._origins.get(key, stored) == stored:
                due[key] = stored
        return due

    def _changes(
        self, judge: Judge[R], function: Callable[[R], object], strict: bool, record: R
    ) -> Mapping[str, object]:
        if not judge.accepts(record):
            return {}
        before = Contents(self._rows.records, record)
        changes = function(record)
        if changes is None:
            for field in before.changed():
                # A function that sets a field and returns None can only expect that field to be stored.
                _report_unreturned(field, raises=strict or before.was_assigned(field))
            return {}
        if not isinstance(changes, Mapping):
            if inspect.iscoroutine(changes):
                changes.close()
                raise WrongType("the function of backfill cannot be async, because it runs within a transaction")
            raise WrongType(f"the function of backfill must return a dict of changes or None, not {shown(changes)}")
        for field in before.changed():
            if field not in changes:
                _report_unreturned(field, raises=strict)
        assignments = Assignments(self._rows.records, cast("Mapping[str, object]", changes), is_select=True)
        return assignments.given | assignments.computed_for(record)


def _report_unreturned(field: str, *, raises: bool) -> None:
    error = WrongType(
        f"the function of backfill has set {field!r} in its record or changed it in place, which is not stored: return "
        f"the changes, as in {{{field!r}: value}}, or work on a copy"
    )
    report(Hazard.UNRETURNED_CHANGE, error, strict=raises)
