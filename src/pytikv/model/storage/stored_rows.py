"""Decode stored rows, either into records for the application or into their existing index entries.

A record is upgraded (`upgrades`) and must be valid for the class; otherwise RowError names the row's key. Index entries
always belong to the values *as they are stored*, because only those are the same for every release. They are computed
field by field if necessary, so a row that is invalid for its class can still be replaced and deleted.
"""

import contextlib
import dataclasses
import types
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from pytikv.model.errors import RowError, shown
from pytikv.model.records.classes import Records
from pytikv.model.records.codecs import RowCodec
from pytikv.model.records.partial_records import PartialRecord, convert_partially
from pytikv.model.storage.layout import Entry, Layout, given_key
from pytikv.model.storage.table_schema import IndexSchema
from pytikv.model.storage.upgrades import Upgrades, plain_fields

_NO_ENTRIES: Final = (RowError, AttributeError)
"""The errors from computing the entries of a row that lacks a field, or has a value of the wrong type."""

Read = Callable[[Sequence[bytes]], Awaitable[Mapping[bytes, bytes]]]
"""Returns the values of those keys that exist."""


class StoredRow(NamedTuple):
    """A row as read: its primary key, encoded key and row key, and its main value with or without field groups."""

    key: tuple[Any, ...]
    encoded_key: bytes
    row_key: bytes
    values: Sequence[bytes]
    record: Any = None
    """The record that `values` decode to without an upgrade, or None if it has not been decoded."""


stored_row: Final[Callable[[tuple[Any, ...]], StoredRow]] = partial(tuple.__new__, StoredRow)
"""Makes a `StoredRow` from all its fields, without the Python call that its constructor needs."""


@dataclasses.dataclass(slots=True)
class ExistingEntries:
    """The index entries of a stored row."""

    entries: list[Entry]
    unknown: Sequence[str] = ()
    """The indexes whose entries cannot be computed."""
    is_guess: bool = False
    """Whether the row is invalid for its class, so that the entries may be wrong."""


class StoredRows[R]:
    """Decodes the rows of one table. Immutable."""

    def __init__(self, layout: Layout, records: Records[R], codec: RowCodec[R], upgrades: Upgrades | None) -> None:
        self.upgrades = upgrades
        self._layout = layout
        self._schema = layout.schema
        self.records = records
        self.codec = codec
        self.has_exact_fields = records.has_exact_fields
        """Whether a single field can be decoded without building the whole record."""
        # Every row stores its key, so no default applies to it.
        inexact = records.inexact_fields
        self.inexact_fields = None if inexact is None else inexact.difference(layout.schema.key_fields)
        """Without `has_exact_fields`, the fields that need the whole record. None means all fields."""

    def places(self, encoded_key: bytes) -> list[bytes]:
        """Return the database keys of a row: that of the main value, and then one for each field group."""
        layout = self._layout
        places = [layout.row_key(encoded_key)]
        for group in self._schema.groups:
            places.append(layout.group_key(encoded_key, group))  # noqa: PERF401 (quicker without groups)
        return places

    def at(self, row_key: bytes, value: bytes) -> StoredRow:
        """Return a `StoredRow` for a row key and its main value."""
        return StoredRow(self._layout.key_of_row(row_key), self._layout.encoded_of_row(row_key), row_key, (value,))

    def all_at(self, found: Mapping[bytes, bytes]) -> list[StoredRow]:
        """Like `at`, for many rows. Also decode the records, if all rows have one version and need no groups or
        upgrade.
        """
        values = list(found.values())
        is_current = not self._schema.groups and (self.upgrades is None or not any(map(self.upgrades.is_due, values)))
        decoded = self.codec.decode_page(values, self.codec.head_like(values[0])) if is_current and values else None
        records: Sequence[Any] = [None] * len(values) if decoded is None else decoded
        row_keys = list(found)
        keys, encoded = self._layout.keys_of_rows(row_keys), map(self._layout.encoded_of_row, row_keys)
        return list(map(stored_row, zip(keys, encoded, row_keys, zip(values), records, strict=True)))

    async def whole(self, read: Read, rows: Sequence[StoredRow]) -> Sequence[StoredRow]:
        """Return `rows` with the values of their field groups added, which `read` fetches."""
        if not self._schema.groups or not rows:
            return rows
        places = [self.places(row.encoded_key)[1:] for row in rows]
        found = await read([place for one in places for place in one])
        return [
            row._replace(values=[row.values[0], *(found[place] for place in one if place in found)])
            for row, one in zip(rows, places, strict=True)
        ]

    # --- records ------------------------------------------------------------------------------------------------------

    def record(self, row_key: bytes, values: Sequence[bytes]) -> R:
        """Upgrade and decode a row from its main value and the values of its field groups. Raises RowError."""
        try:
            if self.upgrades is not None:
                values = self.upgraded(values)
            return self.codec.decode_one(values[0]) if len(values) == 1 else self.codec.decode(values)
        except RowError as error:
            raise self.named(error, row_key) from error.__cause__

    def record_of(self, row: StoredRow) -> R:
        """Return the record of `row`, and decode it if necessary. The row must include its field groups."""
        found: R = self.record(row.row_key, row.values) if row.record is None else row.record
        return found

    def needs_groups(self, row: StoredRow, names: Sequence[str]) -> bool:
        """Return True if the field groups of `row` must be fetched before `field` can decode the fields `names`.

        That is so before an upgrade, and for a field that was formerly in a group.
        """
        if not self._schema.groups or len(row.values) > 1:
            return False
        return not self.has_exact_fields or self.is_old(row.values[0]) or self.lacks_fields(row, names)

    def field(self, row: StoredRow, name: str) -> Any:
        """Return the field `name` of `row`, even if other fields are invalid for the class. Raises RowError.

        Return None if the row lacks the field and it has no default.
        """
        if row.record is not None or not self.has_exact_fields:
            with contextlib.suppress(RowError):
                return self.records.get(self.record_of(row), name)
        try:
            found = self.codec.stored_fields(self.upgraded(row.values), (name,))
        except RowError as error:
            raise self.named(error, row.row_key) from error.__cause__
        return found[name] if found else self.codec.missing_value(name)

    def untyped(self, values: Sequence[bytes]) -> dict[str, Any]:
        """Return the stored fields as plain JSON or MessagePack values, or `{}` for protobuf. Raises RowError."""
        self.codec.stored_fields(values, ())
        return plain_fields(self.codec, self.records, values, by_field=True)

    def is_old(self, value: bytes) -> bool:
        """Return True if a value needs an upgrade."""
        return self.upgrades is not None and self.upgrades.is_due(value)

    def upgraded(self, values: Sequence[bytes]) -> Sequence[bytes]:
        """Return `values` unchanged if the row is current, and otherwise the upgraded row as one value."""
        upgrades = self.upgrades
        return (upgrades.applied(values),) if upgrades is not None and upgrades.is_due(values[0]) else values

    def named(self, error: RowError, row_key: bytes) -> RowError:
        """Return `error` with the primary key of the row at `row_key` added, unless it already has a key."""
        if error.key is not None:
            return error
        key = self.key_to_show(row_key)
        return RowError(f"{error} (the row with the key {shown(key)})", table=error.table, field=error.field, key=key)

    def note_row(self, error: Exception, row_key: bytes) -> None:
        """Add a note with the row's primary key to an `error` that a function of the application has raised."""
        error.add_note(
            f"Raised for the row with the key {shown(self.key_to_show(row_key))} of table {self._schema.name!r}."
        )

    def key_to_show(self, row_key: bytes) -> Any:
        """Return the key of a row as `get` takes it, or the stored key if it cannot be decoded."""
        try:
            return given_key(self._layout.key_of_row(row_key))
        except ValueError:
            return row_key

    def lacks_fields(self, row: StoredRow, names: Sequence[str]) -> bool:
        """Return True if `row` does not store one of the fields `names`, whose default may differ between reads."""
        try:
            return bool(names) and len(self.codec.stored_fields(row.values, names)) < len(names)
        except RowError:
            return False

    # --- index entries ------------------------------------------------------------------------------------------------

    async def held(
        self, read: Read, layout: Layout, rows: Sequence[StoredRow], names: Sequence[str] | None = None
    ) -> list[ExistingEntries]:
        """Return the existing entries of each row in the indexes `names` (default: all) of `layout`.

        Field groups are fetched with `read` only if an index needs them.
        """
        # A validator may change an indexed field, and runs only on the whole record.
        if self._schema.groups and self.records.runs_code and any(row.record is None for row in rows):
            rows = await self.whole(read, rows)
            return [self.entries_of(layout, row, names, is_whole=True) for row in rows]
        found = [self.entries_of(layout, row, names) for row in rows]
        if self._schema.groups:
            again = [at for at, one in enumerate(found) if one.unknown]
            for at, row in zip(again, await self.whole(read, [rows[at] for at in again]), strict=True):
                found[at] = self.entries_of(layout, row, names, is_whole=True)
        return found

    def entries_of(
        self, layout: Layout, row: StoredRow, names: Sequence[str] | None = None, *, is_whole: bool = False
    ) -> ExistingEntries:
        """Return the entries of `row`, and list as unknown the indexes that its fetched values do not suffice for."""
        is_whole = is_whole or len(row.values) > 1 or not self._schema.groups
        if not is_whole and self.codec.name == "protobuf" and layout is not self._layout:
            # A message has defaults for the fields of its groups, which an undeclared index may contain.
            return ExistingEntries([], list(layout.schema.indexes if names is None else names), True)
        try:
            record = self._as_stored(row.values, is_whole) if row.record is None else row.record
            return ExistingEntries(layout.entries(record, row.encoded_key, row.key, names))
        except _NO_ENTRIES:
            loose = self._loose(row.values, self.records.fields if is_whole else self._schema.main_fields)
        entries: list[Entry] = []
        unknown = []
        for name in layout.schema.indexes if names is None else names:
            try:
                if not is_whole and not self.is_in_main(layout.schema.indexes[name]):
                    raise AttributeError("the index may read a field group that this row was read without")
                entries += layout.entries(loose, row.encoded_key, row.key, (name,))
            except _NO_ENTRIES:
                unknown.append(name)
        return ExistingEntries(entries, unknown, True)

    def is_in_main(self, index: IndexSchema) -> bool:
        """Return True if all fields that `index` reads are in the main value, and none in a field group."""
        return set(self._schema.main_fields).issuperset(index.read_fields)

    def _as_stored(self, values: Sequence[bytes], is_whole: bool) -> Any:
        """Decode `values` without an upgrade. Unless `is_whole`, the result may have only the main value's fields."""
        if is_whole or self.codec.name == "protobuf":
            return self.codec.decode_one(values[0]) if len(values) == 1 else self.codec.decode(values)
        return types.SimpleNamespace(**self.codec.decode_fields(values, self._schema.main_fields))

    def _loose(self, values: Sequence[bytes], names: Iterable[str]) -> PartialRecord:
        """Decode the fields `names` one by one, so that an invalid field does not affect the others."""
        fields: dict[str, Any] = {}
        unfit = []
        for name in names:
            try:
                fields |= self.codec.decode_fields(values, (name,))
            except RowError:
                unfit.append(name)
        if unfit:
            with contextlib.suppress(RowError):
                plain = plain_fields(self.codec, self.records, values, by_field=True)
                fields |= {name: self._unfit(name, plain[name]) for name in unfit if name in plain}
        return PartialRecord(self.records.view, fields)

    def _unfit(self, name: str, stored: Any) -> Any:
        """Convert the invalid value `stored` so that an index can read it: nested dicts become objects."""
        # A covered value is encoded again, so it must keep its stored form.
        if not any(name in index.covering for index in self._schema.indexes.values()):
            with contextlib.suppress(ValueError):
                return convert_partially(stored, self.records.fields[name].hint)
        return stored
