"""The field that `revision=` names. It counts the writes of a row, so that a stale record is noticed. No I/O.

A record that was never stored has revision 0, and the first write stores 1. What a write asks of the stored row:

    put, also in a batch    the stored row has the record's revision; with revision 0, there may also be no row
    insert                  there is no row
    update                  nothing: it changes the stored row itself
    load, convert           nothing: the record replaces the row, and gets a revision above the row's

An expired row counts as deleted. A row that takes its place still gets a higher revision.
"""

from __future__ import annotations

from typing import Generic, TypeVar

from pytikv.model.errors import SchemaError, StaleRow, shown
from pytikv.model.records.classes import Records
from pytikv.model.rows.changes import INSERT, LOAD, PROGRAM, PUT, UPKEEP, RowChange, Write
from pytikv.model.rows.new_rows import NewRow
from pytikv.model.rows.participants import Participant
from pytikv.model.storage.layout import given_key
from pytikv.model.storage.table_schema import TableSchema

R = TypeVar("R")


class Revisions(Participant, Generic[R]):
    """Reads and raises the revisions of records."""

    judges_puts = True
    allows_plain_updates = True

    def __init__(self, field: str, records: Records[R]) -> None:
        self.field = self.old_field = field
        text = "is the revision, which every write raises: leave it out. To save only an unchanged row, use put"
        self.owns = (field, text)
        self._records = records

    @classmethod
    def declared(cls, field: object, schema: TableSchema, records: Records[R]) -> Revisions[R]:
        """Check the argument `revision` of a table. Raises SchemaError."""
        place = f"table {schema.name!r}: revision={shown(field)}"
        if not isinstance(field, str) or field not in records.fields:
            raise SchemaError(f"{place} must be one of the fields {', '.join(records.fields)}")
        if records.classes_of(field) != (int,):
            raise SchemaError(f"{place} needs a field of the type int, such as `{field}: int = 0`")
        if field in schema.key_fields or field not in schema.main_fields:
            raise SchemaError(f"{place} cannot be part of the key or of a group")
        return cls(field, records)

    def of(self, record: R) -> int:
        """Return the revision of a record. Raises RowError."""
        if type(record) is not self._records.cls or type(getattr(record, self.field, None)) is not int:
            self._records.check(record)
        revision = self._records.get(record, self.field)
        if isinstance(revision, bool) or not isinstance(revision, int):
            raise self._records.error(f"must be an int, since it counts versions, not {shown(revision)}", self.field)
        return revision

    def stamp(self, write: Write[R], record: R) -> R:
        if write.source == UPKEEP:
            return record
        # A record that replaces any row keeps its revision, unless `revise` finds that the row has reached it.
        revision = self.of(record) + 1 if write.source == PROGRAM else max(self.of(record), 1)
        return self._records.with_field(record, self.field, revision)

    def draft(self, record: R) -> R:
        return self._records.with_field(record, self.field, self.of(record) - 1)

    def may_skip_read(self, write: Write[R]) -> bool:
        return write.source != PROGRAM or all(self.of(new.record) == 1 for _, new in write.written())

    def revise(self, write: Write[R]) -> None:
        if write.kind not in (PUT, INSERT) or write.source == UPKEEP:
            return
        earlier: dict[bytes, int] = {}
        for row, new in write.written():
            stored = 0 if row.old is None else int(write.encoder.stored.field(row.old, self.field) or 0)
            exists = row.old is not None and not row.is_expired
            if row.row_key in earlier:  # an earlier record of this call has the same key
                stored, exists = earlier[row.row_key], True
            revision = self.of(new.record)
            if write.kind == PUT and write.source == PROGRAM:
                self.refuse_stale(new.key, revision - 1, stored if exists else None)
            if revision <= stored and not (write.source == LOAD and _replaces_nothing(write, row, new)):
                revision = stored + 1
                row.new = write.encoder.again(new, self._records.with_field(new.record, self.field, revision))
            earlier[row.row_key] = revision

    def refuse_stale(self, key: tuple[object, ...], given: int, stored: int | None) -> None:
        """Raise StaleRow unless a record with the revision `given` may replace the stored row (None: there is none)."""
        if given == (stored or 0):
            return
        table, row = self._records.table, given_key(key)
        what = "was deleted" if stored is None else f"has version {shown(stored)} now"
        raise StaleRow(
            f"key {shown(row)}: the row of table {table!r} {what}, but the record has version {shown(given)}: "
            "read the row again",
            table=table,
            field=self.field,
            stored=stored,
            key=row,
        )


def _replaces_nothing(write: Write[R], row: RowChange[R], new: NewRow[R]) -> bool:
    """Tell whether a loaded row is new, or is stored already as its load has written it."""
    if row.old is None:
        return True
    places = write.encoder.stored.places(row.encoded_key)
    return new.may_repeat and all(write.seen.get(place) == new.puts[place] for place in places)
