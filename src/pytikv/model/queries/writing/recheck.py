"""Decide which of the rows that a query has found may be changed.

A query reads a snapshot, and may trust index entries. So the whole records are judged again, in the version that the
write will replace. A pessimistic transaction locks the rows and gets their newest versions. An optimistic one fails to
commit if somebody else writes one of them meanwhile.

A subquery's result is as old as the snapshot, so it cannot judge a newer version. That is a conflict.
"""

from __future__ import annotations

import functools
import itertools
from collections.abc import Sequence
from typing import Generic, TypeVar

from pytikv.client.txn.for_tables.access import Reader, is_strict, reads_newest
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import WriteConflict
from pytikv.model.queries.language.conditions import AllOf, Condition
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.language.subqueries import Results
from pytikv.model.queries.planning.plans import Plan
from pytikv.model.queries.planning.projection import may_drop_rows
from pytikv.model.queries.running.filtering import watched
from pytikv.model.queries.running.reads import Reads
from pytikv.model.queries.running.semi_join import SemiJoin
from pytikv.model.rows.by_key import NewRow, Rows
from pytikv.model.storage.table_schema import IndexSchema

R = TypeVar("R")


class Judge(Generic[R]):
    """Checks records against the conditions of one query.

    A subquery that the plan has not read yet is asked about the records, unless `results` has its values.
    """

    def __init__(self, rows: Rows[R], plan: Plan, query: Query, txn: Reader, results: Results | None = None) -> None:
        self._rows = rows
        self._plan = plan
        conditions = plan.conditions if plan.pending is None else query.conditions
        self._conditions = watched(conditions, rows.records, query, strict=is_strict(txn))
        self._where = query.where
        self._is_named = query.named is not None
        asks = plan.pending is not None or plan.asks_subqueries
        self._semi_join = SemiJoin(Reads(txn), query, results) if asks else None
        # If the ranges of the key alone decide, even a row that cannot be read is changed.
        self._needs_records = asks or plan.index is not None or may_drop_rows(rows, plan, query)

    def accepts(self, record: R) -> bool:
        """Tell whether a record meets all conditions of a query without subqueries."""
        return self._meets(self._conditions, record)

    async def verdicts(self, records: Sequence[R | None]) -> list[bool]:
        """Tell for each record whether it exists and meets all conditions."""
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
        """A named index may be partial. It also has no entry for an empty list, or with text keys for None."""
        layout = self._rows.layout
        if not layout.is_wanted(index, record):
            return False
        if not self._is_named or (index.each is None and not layout.schema.is_text):
            return True
        key = layout.key_of(record)
        return bool(layout.entry_keys(index.name, record, layout.encoded_key(key), key))

    async def accepted(self, txn: AsyncTransaction, keys: Sequence[bytes]) -> dict[bytes, int]:
        """Return the encoded keys of those rows that exist and meet the conditions, each with its stored bytes."""
        rows = self._rows
        stored: dict[bytes, bytes] = {}
        earlier: dict[bytes, bytes] = {}
        compares = self._plan.has_subqueries and txn.is_pessimistic and not reads_newest(txn)

        async def read(places: Sequence[bytes]) -> dict[bytes, bytes]:
            if compares:
                earlier.update(await txn.batch_get(places))
            found = await (txn.batch_get_for_update(places) if txn.is_pessimistic else txn.batch_get(places))
            stored.update(found)
            return found

        if not keys:
            return {}
        if self._needs_records:
            keys = list(itertools.compress(keys, await self.verdicts(await rows.load(txn, keys, read))))
        else:
            await read([place for key in keys for place in rows.stored.places(key)])

        sizes = {}
        for key in keys:
            places = rows.stored.places(key)
            if places[0] in stored:
                sizes[key] = sum(len(place) + len(stored[place]) for place in places if place in stored)
                if compares and any(earlier.get(place) != stored.get(place) for place in places):
                    raise self.outdated(key)
        return sizes

    def outdated(self, key: bytes) -> WriteConflict:
        """Return the error for a row that a subquery has chosen by an earlier state."""
        return WriteConflict(
            f"no row of table {self._rows.schema.name!r} was changed, because another transaction has written since "
            "the subquery was read: run the transaction again",
            key=self._rows.stored.places(key)[0],
        )


def entries_in(plan: Plan, row: NewRow[R]) -> list[bytes]:
    """Return the keys of those entries of an updated row that lie in the ranges of a plan."""
    return [entry.key for entry in row.entries if plan.holds(entry.key)]
