"""Turn a page of stored pairs into rows: records, or dicts of the fields that the query needs.

By the key, the pairs are the main values of the rows. By an index they are entries, and their rows are fetched together
unless the entries have all needed fields. Expired rows are dropped here, before any condition sees them.
"""

from __future__ import annotations

import dataclasses
import itertools
import types
from collections.abc import Iterable, Sequence
from typing import Generic, TypeVar

from pytikv.client.txn.access import Reader
from pytikv.client.txn.buffer import FrozenWrites
from pytikv.model.errors import RowError
from pytikv.model.queries.plans import Plan
from pytikv.model.queries.shortcuts import Needs
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.expiry import is_expired, time_of
from pytikv.model.storage.entry_pages import EntryPage
from pytikv.model.storage.walk import Found

__all__ = ["Loaded", "Loader"]

R = TypeVar("R")


@dataclasses.dataclass(slots=True)
class Loaded:
    """Rows, and at the same places the stored pairs by which they were found."""

    pairs: Sequence[Found]
    rows: Sequence[object]

    def only(self, wanted: Iterable[object]) -> Loaded:
        """Return the rows at the places where `wanted` is true."""
        wanted = list(wanted)
        return Loaded(list(itertools.compress(self.pairs, wanted)), list(itertools.compress(self.rows, wanted)))


class Loader(Generic[R]):
    """Loads the rows of one query. `locked` are the earlier writes of a pessimistic transaction, if it has any."""

    __slots__ = ("_locked", "_needs", "_plan", "_rows", "_txn")

    def __init__(self, txn: Reader, rows: Rows[R], plan: Plan, needs: Needs, locked: FrozenWrites | None) -> None:
        self._txn = txn
        self._rows = rows
        self._plan = plan
        self._needs = needs
        self._locked = locked

    async def load(self, pairs: Sequence[Found]) -> Loaded:
        """Return the rows of some pairs, without those that are missing or expired."""
        index, fields = self._plan.index, self._needs.fields
        if index is None:
            return await (self._records(pairs) if fields is None else self._fields(pairs, fields))
        entries = EntryPage(self._rows.layout, index, pairs, self._plan.head_size)
        if fields is None or not self._needs.from_entries:
            return await self._rows_of_entries(index.name, pairs, entries)

        dicts = self._rows.fields_of_entries(index, entries, fields)
        expires = self._rows.schema.expires
        if expires is None:
            return Loaded(pairs, dicts)
        now = await time_of(self._txn)
        return Loaded(pairs, dicts).only(not is_expired(row[expires], now) for row in dicts)

    # --- by the key ---------------------------------------------------------------------------------------------------

    async def _fields(self, pairs: Sequence[Found], fields: Sequence[str]) -> Loaded:
        """Decode some fields, and read only the groups that have them."""
        groups = [group for group in self._rows.groups_of(fields) if group is not None]
        values = await self._with_groups(pairs, groups)
        dicts = await self._rows.fields_of(
            self._txn, lambda at: self._encoded_key(pairs[at]), values, fields, has_main=True
        )
        return Loaded(pairs, dicts).only([row is not None for row in dicts])

    async def _records(self, pairs: Sequence[Found]) -> Loaded:
        expires = self._rows.schema.expires
        if expires is None:
            return Loaded(pairs, await self._decoded(pairs))
        now = await time_of(self._txn)
        try:
            records = await self._decoded(pairs)
        except RowError:
            # The row that does not fit its class may be expired, and is then no error.
            stored = [self._rows.stored.at(*pair) for pair in pairs]
            gone = await self._rows.expired(self._txn.batch_get, stored, now)
            pairs = [pair for pair in pairs if pair[0] not in gone]
            records = await self._decoded(pairs)
        get = self._rows.records.get
        return Loaded(pairs, records).only([not is_expired(get(record, expires), now) for record in records])

    async def _decoded(self, pairs: Sequence[Found]) -> list[R]:
        txn, rows = self._txn, self._rows
        if not rows.schema.groups:
            return rows.records_of(txn, pairs)
        values = await self._with_groups(pairs, list(rows.schema.groups))
        return [rows.record(txn, key, of_row) for (key, _), of_row in zip(pairs, values, strict=True)]

    async def _with_groups(self, pairs: Sequence[Found], groups: Sequence[str]) -> list[list[bytes]]:
        """Return the values of each row: the main one, which was read already, and those of some groups."""
        if not groups or not pairs:
            return [[value] for _, value in pairs]
        group_key = self._rows.layout.group_key
        places = [[group_key(key, group) for group in groups] for key in map(self._encoded_key, pairs)]
        held = await self._txn.batch_get([place for of_row in places for place in of_row])
        return [
            [main, *(held[place] for place in of_row if place in held)]
            for (_, main), of_row in zip(pairs, places, strict=True)
        ]

    def _encoded_key(self, pair: Found) -> bytes:
        return self._rows.layout.encoded_of_row(pair[0])

    # --- by an index --------------------------------------------------------------------------------------------------

    async def _rows_of_entries(self, index: str, pairs: Sequence[Found], entries: EntryPage) -> Loaded:
        """Fetch the rows of some entries, and check them: a program that ignores the catalog leaves stale entries."""
        fields = self._needs.fields
        loaded: Sequence[object]
        records: Sequence[object]
        if fields is None:
            loaded = records = await self._rows.load(self._txn, entries.encoded_keys)
        else:
            loaded = dicts = await self._rows.load_fields(self._txn, entries.encoded_keys, fields)
            # The layout takes the values of an index from attributes.
            records = [None if row is None else types.SimpleNamespace(**row) for row in dicts]

        # Nearly always all entries are right, and one comparison of the whole page shows that.
        missing = [record for record in records if record is None]
        if not missing and entries.belong_to(records):
            return Loaded(pairs, loaded)
        counts = [
            record is not None and await self._counts(index, pairs[at][0], entries, at, record)
            for at, record in enumerate(records)
        ]
        return Loaded(pairs, loaded).only(counts)

    async def _counts(self, index: str, entry_key: bytes, entries: EntryPage, at: int, record: object) -> bool:
        """Tell whether the entry at a place of its page stands for a row of the query."""
        layout, encoded_key = self._rows.layout, entries.encoded_keys[at]
        present = layout.entry_keys(index, record, encoded_key, entries.key_at(at))
        if entry_key in present:
            return True

        # A pessimistic transaction changes the newest version of a row, but still scans the entries that the row had
        # at the start. The entries of its own version are among its writes.
        locked = self._locked
        if locked is not None and layout.row_key(encoded_key) in locked and entry_key not in locked:
            return False

        # The row has changed since the query began, or the entry is stale. It counts if it is still in the ranges.
        await self._rows.catalog.doubt(self._txn, index)
        return any(map(self._plan.holds, present))
