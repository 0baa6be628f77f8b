"""Read a sample of a table's rows, and find out why some of them do not fit its declaration."""

from __future__ import annotations

import collections
import datetime
from collections.abc import AsyncIterator, Iterator, Sequence
from typing import Any, Final

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.model.errors import RowError, shown
from pytikv.model.regions import table_parts
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.expiry import is_expired
from pytikv.model.storage.layout import given_key
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.walk import Found, batches
from pytikv.model.table import Table

__all__ = ["Misfits", "sample_rows"]

_PAGE: Final = 1024
_MAX_PARTS: Final = 64
_MAX_UNIQUE_VALUES: Final = 1_000_000


async def sample_rows(db: AsyncTransactionClient, table: Table[Any], size: int | None) -> AsyncIterator[StoredRow]:
    """Iterate over about `size` rows with all their values, or over all rows."""
    stored = table.rows.stored
    pages = batches(db, table.rows.layout.ranges(None), _PAGE) if size is None else _ends_of_parts(db, table, size)
    async for snapshot, found in pages:
        for row in await stored.whole(snapshot.batch_get, [stored.at(*pair) for pair in found]):
            yield row


async def _ends_of_parts(
    db: AsyncTransactionClient, table: Table[Any], size: int
) -> AsyncIterator[tuple[AsyncSnapshot, list[Found]]]:
    """Read the first and the last rows of regions all over the table. If keys ascend, they cover all ages."""
    parts = await table_parts(db, table, None)
    chosen = parts[:: -(-len(parts) // _MAX_PARTS)]
    for number, part in enumerate(chosen):
        # If a part has too few rows, the later parts make up for it.
        each = max(1, size // (2 * (len(chosen) - number)))
        low, high = part.head + part.start, part.head + part.end
        for reverse in (False, True):
            wanted = each
            while wanted:
                snapshot, limit = await db.snapshot(), min(wanted, _PAGE)
                found = [
                    pair async for pair in snapshot.scan(low, high, limit=limit, reverse=reverse, batch_size=limit)
                ]
                yield snapshot, found
                size -= len(found)
                wanted = wanted - limit if len(found) == limit else 0
                if found:
                    low, high = (low, found[-1][0]) if reverse else (found[-1][0] + b"\0", high)


class Misfits:
    """Counts the rows that do not fit the class, by field, and those that repeat a value of a new unique index.

    The entries of `new_indexes` are computed for each row. Rows that are expired at `now` repeat no value.
    """

    def __init__(self, rows: Rows[Any], new_indexes: Sequence[str], now: datetime.datetime) -> None:
        self._rows = rows
        self._new_indexes = new_indexes
        self._now = now
        self._seen = 0
        self._counts: collections.Counter[tuple[str, str]] = collections.Counter()
        self._examples: dict[tuple[str, str], str] = {}
        self._owners: dict[bytes, tuple[Any, ...]] = {}
        self.has_damage = False
        """Whether a value is too damaged to tell its version."""

    def look(self, row: StoredRow) -> None:
        """Check a row that has all its values."""
        self._seen += 1
        try:
            record = self._rows.stored.record(row.row_key, row.values)
            faults = list(self._duplicates(row, record))
        except RowError as error:
            faults = list(self._unfit_fields(row)) or [(error.field, "cannot be read", str(error))]
        for name, fault, example in faults:
            self._counts[name, fault] += 1
            self._examples.setdefault((name, fault), example)

    def found(self) -> list[tuple[str, str]]:
        """Return the names of fields and indexes, each with what is wrong."""
        return [
            (name, f"{count:,} of {self._seen:,} rows read {fault}, for example: {self._examples[name, fault]}")
            for (name, fault), count in self._counts.items()
        ]

    def _duplicates(self, row: StoredRow, record: Any) -> Iterator[tuple[str, str, str]]:
        field = self._rows.schema.expires
        entries = self._rows.layout.entries(record, row.encoded_key, row.key, self._new_indexes)
        for entry in () if field and is_expired(getattr(record, field), self._now) else entries:
            if entry.key in self._owners:
                keys = f"the rows {_shown(self._owners[entry.key])} and {_shown(row.key)}"
                yield entry.index_name, "repeat a value of this unique index", f"{keys} have {_shown(entry.values)}"
            elif entry.is_exclusive and len(self._owners) < _MAX_UNIQUE_VALUES:
                self._owners[entry.key] = row.key

    def _unfit_fields(self, row: StoredRow) -> Iterator[tuple[str, str, str]]:
        codec, stored = self._rows.codec, self._rows.stored
        try:
            codec.version_of(row.values[0])
        except RowError:
            self.has_damage = True
            return
        try:
            values = stored.upgraded(row.values)
            codec.stored_fields(values, ())
        except RowError:
            return
        for name, field in self._rows.records.fields.items():
            try:
                if not codec.stored_fields(values, (name,)) and field.default is None:
                    yield name, "lack this field, which has no default", f"the row {_shown(row.key)}"
            except RowError as error:
                yield name, "do not fit the type of this field", str(stored.named(error, row.row_key))


def _shown(parts: tuple[Any, ...]) -> str:
    return shown(given_key(parts))
