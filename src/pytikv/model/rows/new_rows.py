"""Encode the rows that a put or an update will write, with their index entries. No I/O."""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import functools
import types
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final, TypeVar

from pytikv.client.txn.buffer import MAX_KEY_BYTES
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.catalog.duties import Duty
from pytikv.model.errors import RowError, shown
from pytikv.model.rows.changes import NewRow
from pytikv.model.rows.drift import can_drift, drift_of, with_record
from pytikv.model.rows.ids import Ids, unset_field
from pytikv.model.rows.reads import RowReads
from pytikv.model.rows.revisions import Revisions
from pytikv.model.storage.layout import Entry, Layout, given_key
from pytikv.model.storage.stored_rows import StoredRow

R = TypeVar("R")

MAX_KEY: Final = MAX_KEY_BYTES - 256
"""Size limit of stored keys. The difference leaves room for the name of a group and the shard."""


class NewRows(RowReads[R]):
    """The part of `Rows` that prepares writes."""

    ids: Ids[R] | None = None
    revisions: Revisions[R] | None = None

    @functools.cached_property
    def can_drift(self) -> bool:
        """Whether stored rows may have other entries than their records (see `drift`)."""
        return can_drift(self)

    def has_drifted(self, row: StoredRow) -> bool:
        """Tell whether a whole row must be written again, so that all releases compute its declared entries alike."""
        return self.can_drift and bool(drift_of(self, self.layout, with_record(self, row)).fields)

    def given_row(self, record: R, *, replaces: bool = False) -> NewRow[R]:
        """Like `new_row`, for a record that the program writes. It gets its next revision.

        `replaces`: the record replaces the stored row, whatever the revision of that is.
        """
        if self.revisions is None:
            row = self.new_row(record)
        elif replaces:
            # The write raises this revision further if the stored row has reached it.
            row = self.new_row(self.revisions.changed(record, max(self.revisions.of(record), 1)))
            row.revision = None
        else:
            revision = self.revisions.of(record)
            row = self.new_row(self.revisions.changed(record, revision + 1))
            row.revision = revision
        if None in row.key:
            unset = unset_field(self.schema, self.records, row.key)
            # A load must take back the rows of an export, so it guards such keys itself; see `load_keys`.
            if not replaces:
                row.unset_field = unset
        return row

    def _as_encoded(self, duty: Duty, rows: Sequence[NewRow[R]]) -> Sequence[NewRow[R]]:
        """Decode the records of a batch from its values, since the program may have changed them after `put`."""
        is_needed = duty.layout is not self.layout or self.revisions is not None or self.schema.expires is not None
        if not is_needed or self.codec.is_deep:  # `settled` has decoded deep records
            return rows
        decode, places = self.codec.decode, self.stored.places
        for row in rows:
            row.record = decode([row.puts[place] for place in places(row.encoded_key)])
        return rows

    def new_row(self, record: R, key: tuple[Any, ...] | None = None) -> NewRow[R]:
        """Check a record and encode it with the entries of the declared indexes. Raises RowError.

        `key` keeps a row under its former key; see `former_keys`.
        """
        layout, schema = self.layout, self.schema
        record, value = self.codec.settled(record, layout.sees_records)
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
        entries = layout.entries(record, encoded, key) if schema.indexes else []
        for entry in entries:
            puts[entry.key] = entry.value
            size += len(entry.key) + len(entry.value)
        # No key can be too long if all keys and values together are not.
        if size > MAX_KEY:
            self.check_lengths(key, row_key, entries)
        return NewRow(record, key, encoded, row_key, puts, entries, size)

    def _for_duty(self, txn: AsyncTransaction, duty: Duty, rows: Sequence[NewRow[R]]) -> Sequence[NewRow[R]]:
        """Return prepared rows with the entries and notes that a duty asks for."""
        if duty.layout is not self.layout:
            rows = self._with_entries(duty.layout, rows)
        if duty.leaves_notes:
            note, note_key = txn.start_ts.to_bytes(8), self.layout.note_key
            rows = [dataclasses.replace(row, puts=row.puts | {note_key(row.row_key): note}) for row in rows]
        return rows

    def _with_entries(self, layout: Layout, rows: Sequence[NewRow[R]]) -> Sequence[NewRow[R]]:
        """Return prepared rows with the entries of a layout, instead of the declared ones."""
        changed = []
        for row in rows:
            entries = layout.entries(row.record, row.encoded_key, row.key)
            self.check_lengths(row.key, row.row_key, entries)
            puts = {place: row.puts[place] for place in self.stored.places(row.encoded_key)}
            puts.update((entry.key, entry.value) for entry in entries)
            changed.append(dataclasses.replace(row, puts=puts, entries=entries))
        return changed

    def check_lengths(self, key: tuple[Any, ...], row_key: bytes, entries: Sequence[Entry]) -> None:
        """Raise RowError if the key of the row or of an entry is too long."""
        keys = [(row_key, key, "its key"), *((one.key, one.values, f"index {one.index_name!r}") for one in entries)]
        for stored, values, what in keys:
            if len(stored) > MAX_KEY:
                raise self.records.error(
                    f"cannot store {shown(given_key(values))} in {what}: "
                    f"the stored key would have {len(stored)} bytes, the limit is {MAX_KEY}"
                )

    def _suit_other_releases(self, old: StoredRow, row: NewRow[R], seen: Mapping[bytes, bytes], duty: Duty) -> None:
        """Change the values of an updated row so that all releases read them alike."""
        # It must store the values that its new entries are computed from; see `drift`.
        if self.can_drift and duty.layout.schema.indexes and (fields := drift_of(self, duty.layout, old).fields):
            places = self.stored.places(row.encoded_key)
            patch = self.codec.encode(row.record, fields, is_group=True)
            values: list[bytes | None] = [*(row.puts[place] for place in places), patch]
            row.puts.update(self._merged(places, values, row.record, row.record, 0))
        # A release that declares a field as renamed reads its old name first.
        if duty.renamed:
            for place in row.puts.keys() & seen.keys():
                row.puts[place] = self.codec.mirrored(seen[place], row.puts[place], duty.renamed)

    def _changed(
        self, places: Sequence[bytes], seen: dict[bytes, bytes], changes: Mapping[str, Any], version: int, counts: bool
    ) -> tuple[NewRow[R], R | None]:
        """Return a row after a change, and its old record if that is the stored one.

        `seen` has the values at the row's `places`. `counts`: the change raises the revision.
        """
        stored = [seen.get(place) for place in places]
        changes = self.records.typed_changes(changes)
        try:
            old, values = self._readable(stored, changes)
        except RowError as error:
            raise self.stored.named(error, places[0]) from error.__cause__
        if self.records.runs_code:
            # That code may change values in place. `old` must stay as it is stored, and `changes` may serve more rows.
            second = self.codec.decode([value for value in values if value is not None])
            new = self.records.replace(second, _copied(changes))
        else:
            new = self.records.replace(old, changes)
        if counts and self.revisions is not None:
            new = self.revisions.changed(new, self.revisions.of(old) + 1)
        row = self.new_row(new)
        if row.row_key != places[0]:
            stored_key = self.layout.key_of_row(places[0])
            if not self.layout.is_former_key(stored_key, row.key):
                raise self._key_change_refused(old, row.record, changes)
            row = self.new_row(new, stored_key)
        # If this class would have stored the same bytes, the row has nothing else to keep.
        if len(values) > 1 or values[0] != self.codec.encode(old):
            row.puts.update(self._merged(places, values, old, row.record, version, changes.keys()))
        if values is not stored:
            # An upgrade or a correction has made this record, so it does not tell which entries the row has.
            return row, None
        return row, old

    def _merged(
        self,
        places: Sequence[bytes],
        values: list[bytes | None],
        old: R,
        new: R,
        version: int,
        named: Collection[str] = (),
    ) -> dict[bytes, bytes]:
        """Return the values of a changed row by their keys. They keep their version, unless `version` is higher."""
        parts = [self.schema.main_fields, *self.schema.groups.values(), ()][: len(values)]
        version = max(version, self.codec.version_of(values[0] or b""))
        return dict(zip(places, self.codec.updated(values, old, new, parts, version, named), strict=False))

    def _readable(self, values: list[bytes | None], changes: Mapping[str, Any]) -> tuple[R, list[bytes | None]]:
        """Return the record of a row that is about to change, and the values that it was decoded from.

        They are upgraded. If the row does not fit its class, the changes are added as a further value, which overrides
        the others. So an update can correct the field that does not fit.
        """
        held: Sequence[bytes] = [value for value in values if value is not None]
        if self.stored.is_old(held[0]):
            held = self.stored.upgraded(held)
            values = [*held, *[None] * len(self.schema.groups)]
        try:
            return self.codec.decode(held), values
        except RowError:
            if not changes or self.records.kind == "protobuf":
                raise
        patch = self.codec.encode(types.SimpleNamespace(**changes), changes, is_group=True)
        return self.codec.decode([*held, patch]), [*values, patch]

    def _key_change_refused(self, old: R, new: R, changes: Mapping[str, Any]) -> RowError:
        field = next((name for name in self.schema.key_fields if name in changes), "")
        # A message cuts long values, so the parts that stay could hide the one that changes.
        pairs = list(zip(self.layout.key_of(old), self.layout.key_of(new), strict=True))
        was, wish = map(shown, next((pair for pair in pairs if pair[0] != pair[1]), pairs[0]))
        text = f"is part of the key, which cannot change from {was} to {wish}: delete the row and insert a new one"
        return self.records.error(text, field)

    def encoded_of(self, record: R) -> bytes:
        """Return the encoded key of a record."""
        return self.layout.encoded_key(self.layout.key_of(record))


def _copied(changes: Mapping[str, Any]) -> dict[str, Any]:
    """Return a deep copy. A value that cannot be copied stays, so that the class converts or refuses it."""
    copies = dict(changes)
    for name, value in changes.items():
        with contextlib.suppress(TypeError, RecursionError):
            copies[name] = copy.deepcopy(value)
    return copies
