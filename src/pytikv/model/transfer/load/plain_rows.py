"""The fast path for inserting new rows in a large load, which creates no objects for index entries and changes.

Most write hooks of a table do nothing for a new row. If that is true of all its hooks, the load keeps each row as a
*plain row*: a tuple of its stored keys and values. The keys of a wave are encoded column by column. A plain row is
converted to a full `NewRow` as soon as it needs a hook, for example because its key already exists.
"""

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
from pytikv.model.schema.catalog.write_plans import WritePlan
from pytikv.model.storage.key_columns import is_regular, key_columns, key_fields
from pytikv.model.storage.layout import BARE_ENTRY
from pytikv.model.transfer.load.load_options import LoadContext
from pytikv.model.transfer.load.resets import ResetFinder
from pytikv.model.transfer.load.wave_rows import EncodedRow, ProvidedFields

Collected = tuple[int, bytes, tuple[Any, ...], ProvidedFields]
"""A row whose keys are not encoded yet.

It has the line, the stored value, the values of the key and index fields, and the fields that the source provides.
"""
PlainRow = tuple[Any, ...]
"""The values of the key and index fields, the provided fields, then the key and value of the row and each entry."""

_PICKED, _GIVEN, _FIRST_KEY, _VALUE = range(4)


def value_of(operation: Operation) -> bytes:
    """Return the stored main value of the row that a put operation writes, whether it is a plain row or a `NewRow`."""
    row = operation.row
    value: bytes = row.puts[operation.row_key] if isinstance(row, NewRow) else row[_VALUE]
    return value


class PlainRows:
    """Encodes the plain rows of one load, and writes them for the batch writer.

    `prepare` is called for each plain row that is converted to a full `NewRow`.
    """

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
        """Whether the table allows plain rows, judging by the schema and the indexes at its most recent write."""
        latest = self._rows.bindings.latest
        rows = self._rows if latest is None else latest[0]
        return self._is_regular and self._suffice_for(rows, rows.writer.pipeline.phases.write_plan)

    def _suffice_for(self, rows: Rows[Any], write_plan: WritePlan) -> bool:
        if rows is not self._rows and rows.writer.recoder is None:
            return False
        if write_plan.layout is not rows.writer.encoder.layout or write_plan.links:
            return False
        return all(one.allows_plain_rows for one in rows.writer.pipeline.hooks_for(write_plan))

    def collect(self, line: int, record: Any, given: ProvidedFields) -> Collected:
        """Validate a record and encode its value now, because the source may modify it afterwards. Raises RowError."""
        codec = self._rows.codec
        record, value = codec.check_for_write(record)
        return line, value or codec.encode(record), self._pick(record), given

    def collect_all(self, run: Sequence[Numbered | BadRow], given: Sequence[ProvidedFields]) -> list[Collected]:
        """Validate the records of `run`, and encode all their values at once.

        Return an empty list if that is not possible, for example because of a bad row. The caller must then encode them
        one by one.
        """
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
        """Encode the keys of collected rows, and return their put operations.

        Raises RowError for the first invalid row.
        """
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
        """Return `row` with a full `NewRow`, converting it if it is a plain row."""
        if isinstance(row.operation.row, NewRow):
            return row
        return EncodedRow(row.line, self._operation_of(value_of(row.operation)), row.given)

    def in_order(self, operations: Sequence[Operation]) -> Sequence[Operation]:
        """Sort the operations so that parents come first. Implements `RowWriter`.

        Plain rows normally have no references, but these may have been encoded before the load saw the stored schema.
        """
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
        """Return the pairs to insert, and the keys that must not exist. Implements `RowWriter`.

        It falls back to the table's writer if any row needs a write hook, or if two rows share a key or a unique value.
        """
        bound = await self._rows.on(txn)
        if bound.awaits_schema:
            return await self._rows.writer.insertions(txn, self._new_rows(rows))
        write_plan = await bound.catalog.write_plan(txn)
        columns: list[Sequence[Any]] = list(zip(*rows, strict=True))
        keys, values = columns[_FIRST_KEY::2], columns[_VALUE::2]
        if (recoder := bound.writer.recoder) is not None:
            keys[1:] = map(recoder.entry_keys, self._rows.schema.indexes, keys[1:])
            values[0] = recoder.values(values[0])
        pairs = dict(zip(itertools.chain(*keys), itertools.chain(*values), strict=True))
        has_shared_value = len(pairs) < len(rows) * len(keys)
        if (
            has_shared_value
            or not self._suffice_for(bound, write_plan)
            or self._has_late(columns[_PICKED], txn.start_ts)
        ):
            return await self._rows.writer.insertions(txn, self._new_rows(rows))
        return pairs, [key for key, value in pairs.items() if value is not BARE_ENTRY]

    def _has_late(self, picked: Sequence[tuple[Any, ...]], start_ts: int) -> bool:
        if self._rows.schema.expires is None:
            return False
        at = self._fields.index(self._rows.schema.expires)
        return has_late([values[at] for values in picked], start_ts)

    async def put_rows(self, txn: AsyncTransaction, rows: Sequence[PlainRow]) -> bool:
        """Convert the rows to `NewRow`s, and put them with the table's writer. Implements `RowWriter`."""
        return await self._rows.writer.put_rows(txn, self._new_rows(rows))

    def note_lost_commit(self, rows: Sequence[PlainRow]) -> None:
        """Do nothing. Only tables with revisions or update times track lost commits, and they allow no plain rows."""


# --- own rows ---------------------------------------------------------------------------------------------------------
# Let a load rewrite the rows that its earlier run, or a duplicate task, has already written.
#
# If the source lacks a field with a `default_factory`, each attempt generates another value, and the reset check would
# fail. The row keeps the stored value instead. That loses nothing, even if another process has written the row.


async def with_stored_values(load: LoadContext, taken: Sequence[EncodedRow], began_ts: int) -> list[Operation]:
    """Return put operations for `taken` that keep the generated values of rows written since `began_ts`.

    A `began_ts` of 0 means unknown, and then any stored row counts.
    """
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
    """Return the stored records of those `row_keys` that have changed since `ts`, or of all if that cannot be told."""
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
    """Return `new` with the value that `old` has at the field `path`, if the class generates that field's value."""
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
        # The field has a constant default, so this load cannot have written the other value that is stored.
        return new
    elif str(value) == load.options.null:
        # The class has not generated this value. A run with another `null` has read it from the source.
        return new
    return records.with_field(new, name, value)
