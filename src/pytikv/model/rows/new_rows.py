"""Encode the rows that a put or an update will write, with their index entries. No I/O."""

import contextlib
import copy
import dataclasses
import operator
import types
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final, Protocol

from pytikv.client.txn.state.buffer import MAX_KEY_BYTES
from pytikv.model.errors import RowError, shown
from pytikv.model.records.classes import Records
from pytikv.model.records.codecs import RowCodec
from pytikv.model.schema.catalog.write_plans import WritePlan
from pytikv.model.storage.layout import Entry, Layout, given_key
from pytikv.model.storage.stored_rows import StoredRow, StoredRows, stored_row

MAX_KEY: Final = MAX_KEY_BYTES - 256
"""Size limit of stored keys. The difference leaves room for the name of a group and the shard."""
SURELY_STORABLE: Final = 7000
"""The length of a key that stays below TiKV's default `max-key-size` of 8 KiB when it is encoded."""

Seen = Mapping[bytes, bytes | None]


@dataclasses.dataclass(slots=True)
class NewRow[R]:
    """An encoded row to write. `puts` has all pairs to store: the values of the row, and its index entries."""

    record: R
    key: tuple[Any, ...]
    encoded_key: bytes
    row_key: bytes
    puts: dict[bytes, bytes]
    entries: list[Entry]
    size: int
    """The bytes of its values and declared entries, with their keys."""
    has_new_id: bool = False
    """Whether its id comes from the table's sequence. Such a row never replaces another."""
    is_loaded: bool = False
    may_repeat: bool = False
    """Whether a load may have written this row before. If so, writing it again must not count as a change."""
    may_backdate: bool = False
    """Whether a load may set the `updated` time of an otherwise unchanged row back; see `stamps`."""
    is_time_kept: bool = False
    """Whether the last write of this row kept the stored `updated` time instead of the record's earlier one."""
    check_old: Callable[[R], None] | None = None
    """For a load: is called in the writing transaction with the record that this row replaces, and may raise."""
    entries_from: tuple[bytes, Layout] | None = None
    """The main value and the layout from which the entries were computed, if they were not computed from `record`."""
    omits_entries: bool = False
    """Whether `entries` and `puts` lack the index entries, because an update leaves them all as they are."""

    def copy(self) -> NewRow[R]:
        """Return a copy with its own `puts` dict. This is faster than `dataclasses.replace`."""
        new: NewRow[R] = NewRow(*_attributes_of(self))
        new.puts = self.puts.copy()
        return new


_attributes_of: Final = operator.attrgetter(*(field.name for field in dataclasses.fields(NewRow)))


class Recoder(Protocol):
    """Adapts rows that the encoder `source` has produced to a stored schema; see `binding.recoding`."""

    source: Encoder[Any]
    changes_rows: bool

    def row(self, new: NewRow[Any]) -> NewRow[Any]:
        """Return a copy of `new` as the stored schema encodes it."""
        ...

    def values(self, values: Sequence[bytes]) -> Sequence[bytes]:
        """Adapt encoded row values of a table without field groups."""
        ...

    def entry_keys(self, index: str, keys: Sequence[bytes]) -> Sequence[bytes]:
        """Adapt the `keys` of entries in the declared index called `index`."""
        ...


class Encoder[R]:
    """Validates the records of one table, and encodes them as rows with their index entries."""

    def __init__(self, records: Records[R], codec: RowCodec[R], layout: Layout, stored: StoredRows[R]) -> None:
        self.schema = layout.schema
        self.records = records
        self.codec = codec
        self.layout = layout
        self.stored = stored
        self.is_direct = True
        """Whether index entries are computed from the records; see `binding.encoders`."""
        self.declared_indexes: Mapping[str, str] = {}
        """Maps the names of indexes in the stored schema to their names in the declaration."""
        self.entry_layout = layout
        self.entry_rows: StoredRows[Any] = stored
        """Decodes the objects from which entries are computed."""

    def for_entries(self, row: StoredRow) -> StoredRow:
        """Return the stored `row` reduced to what its index entries are computed from. Here, that is all of it."""
        return row

    def in_entry_names(self, fields: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return the changes `fields` under the field names that the indexes use. Here, these are the same names."""
        return fields

    def new_row(self, record: R, key: tuple[Any, ...] | None = None, replaced: R | None = None) -> NewRow[R]:
        """Check a record and encode it with the entries of the declared indexes. Raises RowError.

        If `key` is given, the row is stored under it instead of the record's own key. If the old record `replaced` is
        given and has the same indexed values, the entries are left out.
        """
        layout, schema = self.layout, self.schema
        record, value = self.codec.check_for_write(record, layout.sees_records)
        key = key or layout.key_of(record)
        encoded = layout.encoded_key(key)
        row_key = layout.row_key(encoded)
        if schema.groups:
            puts = {row_key: self.codec.encode(record, schema.main_fields)}
            for group, fields in schema.groups.items():
                puts[layout.group_key(encoded, group)] = self.codec.encode(record, fields, is_group=True)
            size = sum(map(len, [*puts, *puts.values()]))
        else:
            value = value or self.codec.encode(record)
            puts, size = {row_key: value}, len(row_key) + len(value)
        omits_entries = replaced is not None and layout.has_same_entries(replaced, record)
        entries = layout.entries(record, encoded, key) if schema.indexes and not omits_entries else []
        for entry in entries:
            puts[entry.key] = entry.value
            size += len(entry.key) + len(entry.value)
        # No key can be too long if all keys and values together are not.
        if size > MAX_KEY:
            self.check_lengths(key, row_key, entries)
        new = NewRow(record, key, encoded, row_key, puts, entries, size)
        if omits_entries:
            new.omits_entries = True
        return new

    def again(self, row: NewRow[R], record: R, key: tuple[Any, ...] | None = None) -> NewRow[R]:
        """Encode `record` as a replacement for `row`, keeping the row's flags, and its key unless `key` is given."""
        new = self.new_row(record, key or row.key)
        new.has_new_id, new.may_repeat, new.may_backdate = row.has_new_id, row.may_repeat, row.may_backdate
        return new

    def with_entries(self, row: NewRow[R], layout: Layout) -> NewRow[R]:
        """Return a copy of `row` with the entries for the indexes of `layout`, instead of the declared ones."""
        entries = layout.entries(row.record, row.encoded_key, row.key)
        self.check_lengths(row.key, row.row_key, entries)
        puts = {place: row.puts[place] for place in self.stored.places(row.encoded_key)}
        puts.update((entry.key, entry.value) for entry in entries)
        return dataclasses.replace(row, puts=puts, entries=entries, omits_entries=False)

    def check_lengths(self, key: tuple[Any, ...], row_key: bytes, entries: Sequence[Entry]) -> None:
        """Raise RowError if the key of the row or of an entry is too long."""
        keys = [(row_key, key, "its key"), *((one.key, one.values, f"index {one.index_name!r}") for one in entries)]
        for stored, values, what in keys:
            if len(stored) > MAX_KEY:
                raise self.records.error(
                    f"cannot store {shown(given_key(values))} in {what}: "
                    f"the stored key would have {len(stored)} bytes, the limit is {MAX_KEY}"
                )

    def all_places(self, encoded_key: bytes, write_plan: WritePlan) -> list[bytes]:
        """Return the stored keys of a row's values, also in the groups that only other releases declare."""
        others = [self.layout.group_key(encoded_key, group) for group in write_plan.other_groups]
        return self.stored.places(encoded_key) + others

    def old_row(self, key: tuple[Any, ...], encoded_key: bytes, row_key: bytes, seen: Seen, decodes: bool) -> StoredRow:
        """Build an existing row from the values in `seen`. With `decodes`, also try to decode its record."""
        if self.schema.groups:
            values = [value for place in self.stored.places(encoded_key) if (value := seen.get(place)) is not None]
            return StoredRow(key, encoded_key, row_key, values)
        value, record = seen[row_key] or b"", None
        if decodes:
            try:  # noqa: SIM105 (quicker)
                record = self.codec.decode_one(value)
            except RowError:
                pass  # each hook handles a row that does not fit in its own way
        return stored_row((key, encoded_key, row_key, (value,), record))

    def updated(
        self,
        row: StoredRow,
        seen: Seen,
        changes: Mapping[str, Any],
        stamped: Callable[[R], R],
        refreshed: Collection[str] = (),
        may_omit_entries: bool = False,
    ) -> tuple[NewRow[R], StoredRow]:
        """Apply `changes` to the stored `row`, and return (new row, old row).

        The old row has its record only if that was decoded without corrections. `seen` has the stored values, `stamped`
        sets the table's own fields, and the fields in `refreshed` are encoded again even if unchanged.

        With `may_omit_entries`, a change of fields that are in no index computes no entries.
        """
        places = self.stored.places(row.encoded_key)
        stored = values = list(map(seen.get, places))
        changes, old = self.records.typed_changes(changes), row.record
        if old is None:
            try:
                old, values = self._readable(stored, changes)
            except RowError as error:
                raise self.stored.named(error, row.row_key) from error.__cause__
        if self.records.runs_code:
            # That code may change values in place. `old` must stay as it is stored, and `changes` may serve more rows.
            second = self.codec.decode([value for value in values if value is not None])
            record = stamped(self.records.replace(second, _copied(changes)))
        else:
            record = stamped(self.records.replace(old, changes))
        is_unindexed = may_omit_entries and values is stored and changes.keys().isdisjoint(self.layout.indexed_fields)
        new = self.new_row(record, None, old if is_unindexed else None)
        if new.row_key != row.row_key:
            stored_key = self.layout.key_of_row(row.row_key)
            if not self.layout.is_former_key(stored_key, new.key):
                raise self._key_change_refused(stored_key, old, new.key)
            new = self.new_row(record, stored_key)
        # If this class would have stored the same bytes, the row has no unknown fields to preserve.
        if len(values) > 1 or values[0] != self.codec.encode(old):
            new.puts.update(self._merged(places, values, old, new.record, {*changes, *refreshed}))
        # If the old record was only readable with the changes, it does not show which entries the row has.
        return new, stored_row((new.key, row.encoded_key, row.row_key, row.values, old if values is stored else None))

    def _merged(
        self,
        places: Sequence[bytes],
        values: list[bytes | None],
        old: R,
        new: R,
        named: Collection[str] = (),
    ) -> dict[bytes, bytes]:
        """Merge the change from `old` to `new` into the stored `values`, keeping unknown fields and the version."""
        parts = [self.schema.main_fields, *self.schema.groups.values(), ()][: len(values)]
        version = self.codec.version_of(values[0] or b"")
        return dict(zip(places, self.codec.updated(values, old, new, parts, version, named), strict=False))

    def _readable(self, values: list[bytes | None], changes: Mapping[str, Any]) -> tuple[R, list[bytes | None]]:
        """Return the record of a row that is about to change, and the values that it was decoded from.

        If the row does not fit its class, the changes are added as a further value, which overrides the others.
        So an update can correct the field that does not fit.
        """
        held: Sequence[bytes] = [value for value in values if value is not None]
        try:
            return self.codec.decode_one(held[0]) if len(held) == 1 else self.codec.decode(held), values
        except RowError:
            if not changes or self.codec.name == "protobuf":
                raise
        patch = self.codec.encode(types.SimpleNamespace(**changes), changes, is_group=True)
        return self.codec.decode([*held, patch]), [*values, patch]

    def _key_change_refused(self, stored: tuple[Any, ...], old: R, new: tuple[Any, ...]) -> RowError:
        # A validator may have changed the key of the old record already.
        read = self.layout.key_of(old)
        parts = list(zip(self.schema.key_fields, stored if read == new else read, new, strict=True))
        # A message cuts long values, so the parts that stay could hide the one that changes.
        field, *values = next((part for part in parts if part[1] != part[2]), parts[0])
        was, wish = map(shown, values)
        text = f"is part of the key, which cannot change from {was} to {wish}: delete the row and insert a new one"
        return self.records.error(text, field)


def _copied(changes: Mapping[str, Any]) -> dict[str, Any]:
    """Return a deep copy of `changes`. A value that cannot be copied is left for the class to convert or refuse."""
    copies = dict(changes)
    for name, value in changes.items():
        with contextlib.suppress(TypeError, RecursionError):
            copies[name] = copy.deepcopy(value)
    return copies
