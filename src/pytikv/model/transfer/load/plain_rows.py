"""Encode and insert the new rows of a large load without making objects for their entries and changes.

Most rules of a table (see `Participant`) do nothing for a new row. If that is true of all its rules, a load keeps each
row as a *plain row*: a tuple of its stored keys and values. The keys of a wave are made column by column. A plain row
becomes a `NewRow` as soon as it needs a rule, for example because its key exists.
"""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, cast

from pytikv.client.txn.batches.record_batches import Operation, RowWriter
from pytikv.client.txn.for_tables.access import backend_of, snapshot_at
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import InvalidArgument, SnapshotTooOld
from pytikv.files.csv_rows import BadRow
from pytikv.model.formats.conversion.columns import Numbered
from pytikv.model.records.hints import is_record
from pytikv.model.records.kinds import records_of
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.expiry import has_late
from pytikv.model.rows.new_rows import MAX_KEY, NewRow
from pytikv.model.schema.catalog.duties import Duty
from pytikv.model.storage.key_columns import is_regular, key_columns, key_fields
from pytikv.model.storage.layout import BARE_ENTRY
from pytikv.model.transfer.load.load_options import LoadContext
from pytikv.model.transfer.load.resets import ResetFinder
from pytikv.model.transfer.load.wave_rows import EncodedRow, ProvidedFields

Collected = tuple[int, bytes, tuple[Any, ...], ProvidedFields]
"""A row that has no keys yet: its line, its stored value, the values of `key_fields`, and what the source gives."""
PlainRow = tuple[Any, ...]
"""The values of `key_fields`, what the source gives, the row's key and value, and each entry's key and value."""

_PICKED, _GIVEN, _FIRST_KEY, _VALUE = range(4)


def value_of(operation: Operation) -> bytes:
    """Return the main value of the row of a put, plain or not."""
    row = operation.row
    value: bytes = row.puts[operation.row_key] if isinstance(row, NewRow) else row[_VALUE]
    return value


class PlainRows:
    """Makes the plain rows of one load, and is their `RowWriter`. `prepare` gets each row that stops being plain."""

    def __init__(self, rows: Rows[Any], prepare: Callable[[Operation, ProvidedFields], None]) -> None:
        self._rows = rows
        self._prepare = prepare
        self._is_regular = is_regular(rows.layout)
        self._fields = key_fields(rows.layout)
        self._pick = rows.records.key_picker(self._fields)

    def __getattr__(self, name: str) -> Any:
        """Delegate the other members of `RowWriter` to the table's writer."""
        return getattr(self._rows.writer, name)

    @property
    def are_possible(self) -> bool:
        """Whether the latest write of the table could have had plain rows."""
        latest = self._rows.bindings.latest
        rows = self._rows if latest is None else latest[0]
        return self._is_regular and self._suffice_for(rows, rows.writer.way.steps.duty)

    def _suffice_for(self, rows: Rows[Any], duty: Duty) -> bool:
        if rows is not self._rows and rows.writer.recoder is None:
            return False
        if duty.layout is not rows.writer.encoder.layout or duty.links:
            return False
        return all(one.allows_plain_rows for one in rows.writer.way.participants_for(duty))

    def collect(self, line: int, record: Any, given: ProvidedFields) -> Collected:
        """Check and encode a record, which the source may change afterwards. Raises RowError."""
        codec = self._rows.codec
        record, value = codec.settled(record)
        return line, value or codec.encode(record), self._pick(record), given

    def collect_all(self, run: Sequence[Numbered | BadRow], given: Sequence[ProvidedFields]) -> list[Collected]:
        """Like `collect`, for many rows. Return none if any of them is bad, or must be collected by itself."""
        if not run or BadRow in map(type, run):
            return []
        lines, records = zip(*run, strict=True)
        values = self._rows.codec.encode_all(records)
        if values is None:
            return []
        try:
            return list(zip(lines, values, map(self._pick, records), given, strict=True))
        except InvalidArgument:
            return []

    def with_keys(self, collected: Sequence[Collected]) -> list[Operation]:
        """Return the plain rows of collected records. Raises RowError for the first one that cannot be stored."""
        try:
            _, values, picked, given = zip(*collected, strict=True)
            return self._with_keys(values, picked, given)
        except InvalidArgument:
            # Encode the rows one by one, because that raises an error which names the bad value.
            for _, value, _, _ in collected:
                self._operation_of(value)
            raise

    def _with_keys(
        self, values: Sequence[bytes], picked: Sequence[tuple[Any, ...]], given: Sequence[ProvidedFields]
    ) -> list[Operation]:
        schema = self._rows.schema
        columns = dict(zip(self._fields, zip(*picked, strict=True), strict=True))
        keys = key_columns(self._rows.layout, columns)
        stored = [keys.row_keys, values, *keys.entries]
        lengths = [list(map(len, column)) for column in stored]
        if max(map(max, lengths[::2])) > MAX_KEY:
            raise InvalidArgument("a key is too long")
        sizes = map(sum, zip(*lengths, strict=True))

        key_parts = [columns[name] for name in schema.key_fields]
        given_keys = key_parts[0] if len(key_parts) == 1 else zip(*key_parts, strict=True)
        items = zip(itertools.repeat(schema.name), given_keys)
        rows = zip(picked, given, *stored, strict=True)
        writers = itertools.repeat(cast("RowWriter", self))
        return list(map(Operation, writers, keys.unsharded_keys, items, sizes, rows, keys.row_keys))

    def _operation_of(self, value: bytes) -> Operation:
        return self._rows.writer.stamped_operation(self._rows.codec.decode([value]))

    def in_full(self, row: EncodedRow) -> EncodedRow:
        """Return a row of a wave with its `NewRow`, even if it is plain."""
        if isinstance(row.operation.row, NewRow):
            return row
        return EncodedRow(row.line, self._operation_of(value_of(row.operation)), row.given)

    def in_order(self, operations: Sequence[Operation]) -> Sequence[Operation]:
        """Implements `RowWriter`. The rows may have been made before the load knew the references of the schema."""
        plain = {operation.row_key: operation for operation in operations}
        ordered = self._rows.writer.in_order([self._operation_of(value_of(operation)) for operation in operations])
        return [plain[operation.row_key] for operation in ordered]

    def _new_rows(self, rows: Sequence[PlainRow]) -> list[NewRow[Any]]:
        found = []
        for row in rows:
            operation = self._operation_of(row[_VALUE])
            self._prepare(operation, row[_GIVEN])
            found.append(operation.row)
        return found

    async def insertions(
        self, txn: AsyncTransaction, rows: Sequence[PlainRow]
    ) -> tuple[Mapping[bytes, bytes], Collection[bytes]]:
        """Implements `RowWriter`."""
        bound = await self._rows.bindings.for_writing(txn)
        duty = await bound.catalog.duty(txn)
        columns: list[Sequence[Any]] = list(zip(*rows, strict=True))
        keys, values = columns[_FIRST_KEY::2], columns[_VALUE::2]
        if (recoder := bound.writer.recoder) is not None:
            keys[1:] = map(recoder.entry_keys, self._rows.schema.indexes, keys[1:])
            values[0] = recoder.values(values[0])
        pairs = dict(zip(itertools.chain(*keys), itertools.chain(*values), strict=True))
        has_shared_value = len(pairs) < len(rows) * len(keys)
        if has_shared_value or not self._suffice_for(bound, duty) or self._has_late(columns[_PICKED], txn.start_ts):
            return await self._rows.writer.insertions(txn, self._new_rows(rows))
        return pairs, [key for key, value in pairs.items() if value is not BARE_ENTRY]

    def _has_late(self, picked: Sequence[tuple[Any, ...]], start_ts: int) -> bool:
        if self._rows.schema.expires is None:
            return False
        at = self._fields.index(self._rows.schema.expires)
        return has_late([values[at] for values in picked], start_ts)

    async def put_rows(self, txn: AsyncTransaction, rows: Sequence[PlainRow]) -> bool:
        """Implements `RowWriter`."""
        return await self._rows.writer.put_rows(txn, self._new_rows(rows))

    def note_lost_commit(self, rows: Sequence[PlainRow]) -> None:
        """Implements `RowWriter`. Only revisions and update times need the note, and they allow no plain rows."""


# --- own rows ---------------------------------------------------------------------------------------------------------
# Let a load write the rows again that its earlier run, or a repeated task, has written.
#
# If the source lacks a field with a `default_factory`, each attempt gives the row another value, so the stored one
# would be lost. The row keeps the stored value instead. That loses nothing even if another program has written the row.


async def with_stored_values(load: LoadContext, taken: Sequence[EncodedRow], began_ts: int) -> list[Operation]:
    """Return the puts of some rows. Those written since `began_ts` (0: unknown) keep their generated values."""
    rows, resets = load.table.rows, ResetFinder(load.field_mapping)
    stored = await _written_since(load, [one.operation.row_key for one in taken], began_ts)
    operations = []
    for one in taken:
        operation, old = one.operation, stored.get(one.operation.row_key)
        if old is not None and one.given is not None:
            is_plain = not isinstance(operation.row, NewRow)
            new = rows.codec.decode([value_of(operation)]) if is_plain else operation.row.record
            for path in resets.of_row(old, new, one.given):
                new = _keeping(old, new, path.split("."), load)
            operation = rows.writer.put_operation(new, None, True)
        operations.append(operation)
    return operations


async def _written_since(load: LoadContext, row_keys: list[bytes], ts: int) -> dict[bytes, Any]:
    """Return the records of the rows that may have been written since a timestamp."""
    snapshot = snapshot_at(backend_of(load.db), None)
    stored = (await load.table.rows.on(snapshot)).stored
    before: dict[bytes, bytes] = {}
    if ts:
        with contextlib.suppress(SnapshotTooOld):
            before = await snapshot_at(backend_of(load.db), ts).batch_get(row_keys)
    changed = {key: value for key, value in (await snapshot.batch_get(row_keys)).items() if value != before.get(key)}
    return {
        row.row_key: stored.record_of(row) for row in await stored.whole(snapshot.batch_get, stored.all_at(changed))
    }


def _keeping(old: Any, new: Any, path: list[str], load: LoadContext) -> Any:
    """Return `new` with the value that `old` has in a field, if the class generates that field."""
    kind: Any = type(new)
    if type(old) is not kind:
        return new
    if kind in (list, tuple) and len(old) == len(new):
        return kind(_keeping(before, after, path, load) for before, after in zip(old, new, strict=True))
    if kind is dict:
        return {key: _keeping(old.get(key), value, path, load) for key, value in new.items()}
    if not is_record(kind):
        return new
    records, (name, *inner) = records_of(kind, load.table.name), path
    if name not in records.fields:
        return new
    value = records.get(old, name)
    if inner:
        value = _keeping(value, records.get(new, name), inner, load)
    elif records.fields[name].constant and records.fields[name].constant[0] == records.get(new, name):
        # No attempt of this load has written another value than the default.
        return new
    elif str(value) == load.options.null:
        # The class has not generated this value. A run with another `null` has read it from the source.
        return new
    return records.with_field(new, name, value)
