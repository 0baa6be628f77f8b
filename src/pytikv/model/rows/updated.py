"""The field that `updated=` names. It has the time of a row's last write by the program. No I/O.

The time is that of the transaction's `start_ts`, which comes from PD, so it costs no request and no client's clock
matters. A row that already has a later time keeps it: a pessimistic transaction can replace a row that is newer than
its start, and a load can bring any time.
"""

from __future__ import annotations

import contextlib
from typing import Any

from pytikv._dates import datetime
from pytikv.model.errors import RowError, SchemaError, shown
from pytikv.model.records.classes import Records
from pytikv.model.records.fields import is_repeated
from pytikv.model.records.hints import arms
from pytikv.model.rows.changes import CONVERT, INSERT, LOAD, PROGRAM, PUT, UPDATE, Write
from pytikv.model.rows.expiry import time_at
from pytikv.model.rows.participants import Participant
from pytikv.model.storage.table_schema import TableSchema


class Updated(Participant):
    """Sets the field. Raises SchemaError if it cannot hold the time."""

    def __init__(self, field: str, schema: TableSchema, records: Records[Any]) -> None:
        if fault := _fault(field, schema, records):
            raise SchemaError(f"table {schema.name!r}: updated={shown(field)} {fault}")
        self._field = self.old_field = field
        self._records = records
        self.owns = (field, "is the time of the last write, which the table sets itself: leave it out")

    def stamp(self, write: Write[Any], record: Any) -> Any:
        if write.source not in (PROGRAM, LOAD):
            return record
        if type(record) is not self._records.cls:
            self._records.check(record)
        if write.source == LOAD:
            if _lacks_zone(given := self._records.get(record, self._field)):
                raise self._records.error(f"cannot be {shown(given)}, which has no time zone", self._field)
            return record
        if not write.start_ts:
            # A batch checks its records before it has a transaction. `revise` replaces this time.
            return self._with_time(record, datetime.datetime.now(datetime.UTC))
        # The record of an update is made from the old row, so it has that row's time.
        earlier = self._records.get(record, self._field) if write.kind == UPDATE else None
        return self._with_time(record, _later(write, earlier))

    def revise(self, write: Write[Any]) -> None:
        if write.kind not in (PUT, INSERT) or write.source not in (PROGRAM, LOAD, CONVERT):
            return
        unset = (None, *self._records.fields[self._field].constant)
        for row, new in write.written():
            given, earlier = self._records.get(new.record, self._field), None
            if write.source == LOAD and given not in unset:
                continue
            if row.old is not None:
                # A put can replace a row that is damaged.
                with contextlib.suppress(RowError):
                    earlier = write.encoder.stored.field(row.old, self._field)
            time = _instant(earlier) if write.source == CONVERT else _later(write, earlier)
            if time is not None and time != _instant(given):
                row.new = write.encoder.again(new, self._with_time(new.record, time))

    def _with_time(self, record: Any, time: datetime.datetime) -> Any:
        if self._records.kind != "protobuf":
            return self._records.with_field(record, self._field, time)
        message = type(getattr(record, self._field))()
        message.FromDatetime(time)
        return self._records.with_field(record, self._field, message)


def _later(write: Write[Any], earlier: object) -> datetime.datetime:
    """Return the time of a write, or the value of the old row if that is later."""
    now = time_at(write.start_ts)
    return max(now, _instant(earlier) or now)


def _instant(value: Any) -> datetime.datetime | None:
    """Return the time in a field. One without a zone, which other programs may have stored, counts as none."""
    if hasattr(value, "ToDatetime"):
        value = value.ToDatetime(datetime.UTC)
    if isinstance(value, datetime.datetime) and value.tzinfo is not None:
        return value
    return None


def _lacks_zone(value: object) -> bool:
    return isinstance(value, datetime.datetime) and value.tzinfo is None


def _fault(field: object, schema: TableSchema, records: Records[Any]) -> str:
    if not isinstance(field, str) or field not in records.fields:
        return f"must be one of the fields {', '.join(records.fields)}"
    if field in schema.key_fields or field not in schema.main_fields:
        return "cannot be part of the key or of a group"
    if field == schema.expires:
        return "cannot also be the time at which the row expires, or every write would end the row"
    if records.kind == "protobuf":
        message: Any = records.cls
        declared = message.DESCRIPTOR.fields_by_name[field]
        is_time = getattr(declared.message_type, "full_name", "") == "google.protobuf.Timestamp"
        if not is_time or is_repeated(declared):
            return "needs a field of the type google.protobuf.Timestamp"
        return ""
    if set(records.classes_of(field) or ()) - {type(None)} != {datetime.datetime}:
        return f"needs a field of the type datetime, such as `{field}: datetime | None = None`"
    # Loads and the rows from before would have such times, which cannot be compared with those of writes.
    if (default := records.fields[field].default) is not None and _lacks_zone(default()):
        return "has a default without a time zone: make it None. If rows have such times, use a new field"
    for hint in arms(records.fields[field].hint):
        # pydantic would compare PD's time with the clock of each reader.
        if (kind := getattr(hint, "__name__", "")) in ("NaiveDatetime", "PastDatetime", "FutureDatetime"):
            return f"cannot be a {kind}, because it holds PD's time in UTC: use AwareDatetime"
    return ""
