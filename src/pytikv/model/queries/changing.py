"""Update or delete the rows of a query, in many small transactions.

Each transaction finds its rows itself and judges their whole records, so a row is changed only if it meets the
conditions at that moment. An optimistic one conflicts if somebody else writes the row meanwhile, and is repeated. A
pessimistic one locks the rows and judges their newest versions again.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Mapping
from typing import Generic, NamedTuple, TypeVar

from pytikv.client.txn.access import reads_newest
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.queries.pages import RowPages
from pytikv.model.queries.plans import Plan
from pytikv.model.queries.query import Query
from pytikv.model.queries.shortcuts import may_drop_rows
from pytikv.model.rows.by_key import NewRow, Rows
from pytikv.model.storage.entry_pages import EntryPage
from pytikv.model.storage.layout import EncodedKey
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

    plan: Plan
    changed: int
    position: bytes | None
    moved: list[bytes]


class BulkChange(Generic[R]):
    """One call that changes the rows of a query. Without `changes`, it deletes them."""

    def __init__(self, rows: Rows[R], plan: Plan, query: Query, changes: Mapping[str, object] | None) -> None:
        self._rows = rows
        self._plan = plan
        self._query = query
        # If the ranges of the key alone decide, no record is judged, so even a row that cannot be read is changed.
        if plan.index is None and not may_drop_rows(rows, plan, query):
            self._query = query._replace(fields=())
        self._changes = changes
        self._position: bytes | None = None
        self._moved: set[bytes] = set()

    async def run(self, db: AsyncTransactionClient, batch: int, on_progress: OnProgress | None) -> Progress:
        """Change all rows, in transactions of up to `batch` rows."""
        steps = Steps(db, batch, causal=True)
        changed = 0
        while True:
            # A step may be repeated, so nothing is remembered of it before it has committed.
            step = await steps.run(self._step)
            self._plan, self._position = step.plan, step.position
            self._moved.update(step.moved)
            changed += step.changed
            progress = Progress(changed, changed, step.position)
            if on_progress is not None:
                on_progress(progress)
            if step.position is None:
                return _Result(changed, changed, None)

    async def _step(self, txn: AsyncTransaction, size: int) -> _Step:
        rows = self._rows
        pages = RowPages(txn, rows, self._plan, self._query, after=self._position)
        pairs, _, position = await pages.take(size)
        plan = pages.plan
        if plan.index is None or not pairs:
            keys = [rows.layout.encoded_of_row(row_key) for row_key, _ in pairs]
        else:
            keys = list(EntryPage(rows.layout, plan.index, pairs, plan.head_size).encoded_keys)
        keys = [key for key in keys if key not in self._moved]
        if txn.is_pessimistic:
            keys = await self._still_matching(txn, plan, keys)

        if self._changes is None:
            return _Step(plan, await rows.writer.delete_at(txn, rows.layout.row_keys(keys)), position, [])
        updated = await rows.writer.update_rows(txn, keys, self._changes) if keys else []
        moved = [row.encoded_key for row in updated if position is not None and _is_ahead(plan, row, position)]
        return _Step(plan, len(updated), position, moved)

    async def _still_matching(self, txn: AsyncTransaction, plan: Plan, keys: list[bytes]) -> list[bytes]:
        """Lock some rows, and return those that meet the conditions in their newest version."""
        rows, layout = self._rows, self._rows.layout
        row_keys = layout.row_keys(keys)
        # An unchanged main value proves nothing if a group may have changed, or if this read is newer than the query.
        judged = {} if rows.schema.groups or reads_newest(txn) else await txn.batch_get(row_keys)
        newest = await txn.batch_get_for_update(row_keys)
        kept = []
        for key, row_key in zip(keys, row_keys, strict=True):
            if row_key in newest and newest[row_key] == judged.get(row_key):
                kept.append(key)
                continue
            (record,) = await rows.get_for_update(txn, [EncodedKey(key)])
            if record is not None and self._matches(plan, record):
                kept.append(key)
        return kept

    def _matches(self, plan: Plan, record: R) -> bool:
        layout, query = self._rows.layout, self._query
        read = functools.partial(self._rows.records.get, record)
        if not all(condition.matches(read) for condition in plan.conditions):
            return False
        if query.where is not None and not query.where(record):
            return False
        # A named index may be partial.
        return plan.index is None or layout.is_wanted(plan.index, record)


def _is_ahead(plan: Plan, row: NewRow[R], position: bytes) -> bool:
    """Tell whether an updated row has an entry in the part of the ranges that is still to be read."""
    reached = plan.rank(position)
    ranks = [plan.rank(entry.key[plan.head_size :]) for entry in row.entries if plan.holds(entry.key)]
    return any(rank < reached if plan.reverse else rank > reached for rank in ranks)
