"""Try a declaration on stored rows. This finds what no description shows: validators, conditions, upgrades, values.

The sample has about 10,000 rows. If it is not the whole table, a fact about all rows needs a *proof* in the catalog.

* no row needs an upgrade: a finished `migrate` to that version. It is lost when a lower version writes. Its first write
  waits 2 s
* all rows have a field's present name: likewise, to a version that was raised after the last change of fields. It is
  lost likewise
* all rows store a field: the table had it from the start, or a `migrate` has finished since it was applied. It
  is lost when a class without the field adds a row

Rows with text keys store no version, so only the last proof applies to them.
"""

from __future__ import annotations

import collections
import contextlib
from collections.abc import AsyncIterator, Collection, Iterator, Sequence
from typing import Any, Final

from pytikv._support.dates import datetime
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.model.catalog.transitions import is_empty
from pytikv.model.errors import RowError, shown
from pytikv.model.inferred.catalog.doubts import Doubt
from pytikv.model.inferred.rows.read_checks import changed_text
from pytikv.model.inferred.rules import rules_of
from pytikv.model.regions import table_parts
from pytikv.model.rows.expiry import is_expired
from pytikv.model.storage.layout import Entry, given_key
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.walk import Found, batches
from pytikv.model.table import Table
from pytikv.model.upkeep.claims import Claims
from pytikv.transfer.large import LargeMap

Upgraded = tuple[StoredRow, Sequence[bytes]]
"""A row, and its values after an upgrade if one is due."""


class Trial:
    """Reads rows as a table's program would, and computes their entries.

    Those of the `ready` indexes are compared with the stored ones. Rows that are expired at `now` repeat no value.
    """

    def __init__(
        self, table: Table[Any], ready: Collection[str], now: datetime.datetime, doubt: Doubt | None = None
    ) -> None:
        self._rows = table.rows
        self._ready = ready
        self._now = now
        self._owners = LargeMap()
        """For the key of each unique entry, the stored key of the first row that has it."""
        self.seen = 0
        self.misfits = Tally()
        """The rows that the declaration cannot read or index."""
        self.wrong_entries = Tally()
        self.misplaced = Tally()
        """The rows that an earlier version of pytikv has stored under a former key. A repair moves them."""
        self.changed = Tally()
        """The rows whose stored values the class changes when it reads them, by their fields."""
        unbuilt = [index for name, index in table.schema.indexes.items() if name not in ready]
        self._watched = {field for index in unbuilt for field in (*index.fields, *index.covering)}
        self._doubt = None
        if doubt is not None or (unbuilt and table.rows.records.runs_code):
            self._doubt = (doubt or Doubt([]))._replace(accepted_fields=())
        self.has_older_rows = False
        self.upgraded_indexes: set[str] = set()
        """The ready indexes in which an upgrade changes the entries of some row."""
        upgrades = table.upgrades
        self._at_risk = {name for name in ready if upgrades and upgrades.may_change(table.schema.indexes[name])}
        self.has_damage = False
        """Whether a value is too damaged to tell its version."""

    async def look(self, snapshot: AsyncSnapshot, rows: Sequence[StoredRow]) -> list[Upgraded]:
        """Check rows that were read from a snapshot with all their values. Return those that can be read."""
        readable = []
        self.seen += len(rows)
        wanted: list[tuple[StoredRow, str, dict[bytes, bytes | None]]] = []
        for row in rows:
            if (read := self._read(row)) is None:
                continue
            upgraded, record = read
            readable.append((row, upgraded))
            self._note_version(row, record)
            if self._doubt is not None and not self._rows.stored.is_old(row.values[0]):
                self._note_changed_fields(self._doubt, row, record)
            for name in self._rows.schema.indexes:
                entries = self._entries(row, record, name)
                # A row that waits for an upgrade has the entries of its old values, and a migration replaces them.
                if entries is not None and name in self._ready and not self._rows.stored.is_old(row.values[0]):
                    wanted.append((row, name, self._wanted(row, record, name, entries)))
        keys = [key for _, _, values in wanted for key in values]
        there = await snapshot.batch_get(keys) if keys else {}
        claims = {name: Claims(self._rows, snapshot, name) for name in self._rows.schema.indexes}
        for row, name, values in wanted:
            if any(self._differs(claims[name], row, key, there.get(key), value) for key, value in values.items()):
                self.wrong_entries.add(name, "have other entries than the table computes", row_text(row))
        return readable

    def _read(self, row: StoredRow) -> tuple[Sequence[bytes], Any] | None:
        """Return the upgraded values of a row and its record, or count why there are none."""
        layout, stored = self._rows.layout, self._rows.stored
        try:
            values = stored.upgraded(row.values)
            record = stored.record(row.row_key, values)
            key = layout.key_of(record)
            if layout.encoded_key(key) == row.encoded_key:
                return values, record
            example = f"{row_text(row)} gets {shown_key(key)}"
            if not layout.schema.is_text and layout.is_former_key(row.key, key):
                self.misplaced.add("", "have a number of another class in their key than the field declares", example)
            else:
                self.misfits.add("", "get another key when they are read", example)
        except RowError as error:
            example = str(stored.named(error, row.row_key))
            for fault in list(self._unfit_fields(row)) or [(error.field, "cannot be read", example)]:
                self.misfits.add(*fault)
        return None

    def _note_version(self, row: StoredRow, record: Any) -> None:
        codec, layout, stored = self._rows.codec, self._rows.layout, self._rows.stored
        if not codec.is_plain and codec.version_of(row.values[0]) < codec.version:
            self.has_older_rows = True
        if not stored.is_old(row.values[0]):
            return
        for name in self._at_risk - self.upgraded_indexes:
            # An index that cannot hold the row is counted with the entries.
            with contextlib.suppress(RowError):
                before = stored.entries_of(layout, row, [name], is_whole=True).entries
                after = layout.entries(record, row.encoded_key, row.key, [name])
                if {(one.key, one.value) for one in before} != {(one.key, one.value) for one in after}:
                    self.upgraded_indexes.add(name)

    def _note_changed_fields(self, doubt: Doubt, row: StoredRow, record: Any) -> None:
        try:
            for change in rules_of(self._rows.catalog).read_checks.changes(doubt, row.values, record):
                self.changed.add(change.field, "come back changed", changed_text(given_key(row.key), change))
        except RowError as error:
            self.changed.add(error.field, "come back changed", str(self._rows.stored.named(error, row.row_key)))

    @property
    def changed_fields(self) -> set[str]:
        """The fields of unbuilt indexes that are in `changed`."""
        return self._watched.intersection(dict(self.changed.found(self.seen)))

    def _entries(self, row: StoredRow, record: Any, name: str) -> list[Entry] | None:
        """Return the entries of a record in one index, or count why there are none."""
        try:
            entries = self._rows.layout.entries(record, row.encoded_key, row.key, [name])
        except RowError as error:
            example = str(self._rows.stored.named(error, row.row_key))
            self.misfits.add(name, "have a value that this index cannot hold", example)
            return None
        self._count_duplicates(row, record, [entry for entry in entries if entry.is_exclusive])
        return entries

    def _count_duplicates(self, row: StoredRow, record: Any, entries: Sequence[Entry]) -> None:
        field = self._rows.schema.expires
        if not entries or (field and is_expired(getattr(record, field), self._now)):
            return
        for entry in entries:
            if (owner := self._owners.get(entry.key)) is not None:
                rows = f"the rows {shown_key(self._rows.layout.key_of_row(owner))} and {shown_key(row.key)}"
                example = f"{rows} have {shown_key(entry.values)}"
                self.misfits.add(entry.index_name, "repeat a value of this unique index", example)
            else:
                self._owners.put(entry.key, row.row_key)

    def _wanted(self, row: StoredRow, record: Any, name: str, entries: Sequence[Entry]) -> dict[bytes, bytes | None]:
        """Return the values that some keys of an index should have. None: no entry of this row."""
        if entries or self._rows.schema.indexes[name].where is None:
            return {entry.key: entry.value for entry in entries}
        try:
            return dict.fromkeys(self._rows.layout.entry_keys(name, record, row.encoded_key, row.key))
        except (RowError, AttributeError, TypeError):
            return {}  # the condition keeps out the values that the index cannot hold

    def _differs(self, claims: Claims, row: StoredRow, key: bytes, value: bytes | None, wanted: bytes | None) -> bool:
        if value is None or value == wanted:
            return value != wanted
        is_own = claims.owner(key, value) == row.row_key
        if wanted is None or not is_own or not claims.index.covering:
            return is_own == (wanted is None)
        return not claims.covers_the_same(key, value, wanted)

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
                    yield name, "lack this field, which has no default", row_text(row)
            except RowError as error:
                yield name, "do not fit the type of this field", str(stored.named(error, row.row_key))


def row_text(row: StoredRow) -> str:
    """Name a row in a message."""
    return f"the row {shown_key(row.key)}"


# --- samples ----------------------------------------------------------------------------------------------------------
# Read a sample of a table's rows, and count what is wrong with them.

_PAGE: Final = 1024
_MAX_PARTS: Final = 64
_BEFORE_EXAMPLE: Final = ", for example: "


class Sample:
    """About `size` rows of a table, or all rows if that is None."""

    def __init__(self, db: AsyncTransactionClient, table: Table[Any], size: int | None) -> None:
        self._db = db
        self._table = table
        self._size = size
        self.has_all_rows = True
        """Whether the pages have left out no row."""

    async def pages(self) -> AsyncIterator[tuple[AsyncSnapshot, Sequence[StoredRow]]]:
        """Iterate over pages of rows. Each row has all its values."""
        stored, ranges = self._table.rows.stored, self._table.rows.layout.ranges(None)
        pages = batches(self._db, ranges, _PAGE) if self._size is None else self._ends_of_parts(self._size)
        async for snapshot, found in pages:
            yield snapshot, await stored.whole(snapshot.batch_get, [stored.at(*pair) for pair in found])

    async def _ends_of_parts(self, size: int) -> AsyncIterator[tuple[AsyncSnapshot, list[Found]]]:
        """Read the first and the last rows of regions all over the table. If keys ascend, they cover all ages."""
        parts = await table_parts(self._db, self._table, None)
        chosen = parts[:: -(-len(parts) // _MAX_PARTS)]
        self.has_all_rows = len(chosen) == len(parts)
        for number, part in enumerate(chosen):
            # If a part has too few rows, the later parts make up for it.
            each = max(1, size // (2 * (len(chosen) - number)))
            async for snapshot, found in self._ends(part.head + part.start, part.head + part.end, each):
                yield snapshot, found
                size -= len(found)

    async def _ends(self, low: bytes, high: bytes, each: int) -> AsyncIterator[tuple[AsyncSnapshot, list[Found]]]:
        for reverse in (False, True):
            for done in range(0, each, _PAGE):
                snapshot, limit = await self._db.snapshot(), min(each - done, _PAGE)
                rows = snapshot.scan(low, high, limit=limit, reverse=reverse, batch_size=limit)
                found = [pair async for pair in rows]
                yield snapshot, found
                if len(found) < limit:
                    return
                if reverse:
                    high = found[-1][0]
                else:
                    low = found[-1][0] + b"\0"
        if not await is_empty(await self._db.snapshot(), [(low, high)]):
            self.has_all_rows = False


class Tally:
    """Counts the rows that have some fault in a field or an index, and keeps an example."""

    def __init__(self) -> None:
        self._counts: collections.Counter[tuple[str, str]] = collections.Counter()
        self._examples: dict[tuple[str, str], str] = {}

    def add(self, name: str, fault: str, example: str) -> None:
        """Count one row. `fault` continues the words "2 of 10 rows read"."""
        self._counts[name, fault] += 1
        self._examples.setdefault((name, fault), example)

    def found(self, rows: int) -> list[tuple[str, str]]:
        """Return the names of fields and indexes, each with what is wrong in a sample of this many rows."""
        return [
            (name, f"{count:,} of {rows:,} rows read {fault}{_BEFORE_EXAMPLE}{self._examples[name, fault]}")
            for (name, fault), count in self._counts.items()
        ]


def without_examples(reason: str) -> str:
    """Return the reason of a step up to the first row that a `Tally` quotes in it."""
    return reason.partition(_BEFORE_EXAMPLE)[0]


def shown_key(parts: tuple[Any, ...]) -> str:
    """Return the values of a key or an entry for a message."""
    return shown(given_key(parts))
