"""The codec and the write hooks of a protobuf class under a stored schema. No I/O.

Messages find their fields by number, so reads need no translation, and a row is stored as its class serializes it.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.model.binding.codec import groups_in_use, records_within
from pytikv.model.binding.message_classes import class_of
from pytikv.model.binding.message_merging import LostElementError, Merger, has_dropped
from pytikv.model.errors import RowError, SchemaError, shown
from pytikv.model.records import wire
from pytikv.model.records.bodies import REFUSALS
from pytikv.model.records.classes import Records
from pytikv.model.records.codecs import RowCodec
from pytikv.model.records.kinds.protobuf.descriptors import entry_of
from pytikv.model.records.kinds.protobuf.unknown_fields import has_unknown, nested_messages, unknown_fields
from pytikv.model.rows.changes import PUT, UPDATE, UPKEEP, Write
from pytikv.model.rows.hooks import WriteHook
from pytikv.model.rows.new_rows import NewRow
from pytikv.model.rows.stamps import time_of_write
from pytikv.model.schema.catalog.rules import RecordChecks
from pytikv.model.schema.definition.fields import Field, Record, by_name
from pytikv.model.schema.definition.fit import FieldFit, Fit
from pytikv.model.schema.definition.messages import is_opaque
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.subtypes import includes
from pytikv.model.schema.definition.types import Type, map_records
from pytikv.model.storage.stored_rows import StoredRows


class MessageCodec[R](RowCodec[R]):
    """The codec of one protobuf class under one schema."""

    def __init__(self, records: Records[R], schema: StoredSchema) -> None:
        is_plain = schema.keys == "text"
        super().__init__(records, schema.codec, version=schema.version, compress=schema.compress, plain=is_plain)

    def version_of(self, value: bytes) -> int:
        """Return the version of the schema. The older versions that adopted rows may have mean nothing any more."""
        return self.version


def message_hooks(
    codec: MessageCodec[Any], records: Records[Any], schema: StoredSchema, fit: Fit
) -> Iterator[WriteHook]:
    """Yield the write hooks that preserve or update the fields that a protobuf class omits."""
    yield UnknownFields(codec, records, schema, fit)
    omitted = by_name(fit.record.omitted)
    revision, updated = omitted.get(schema.revision or ""), omitted.get(schema.updated or "")
    if revision or updated:
        yield OmittedMessageStamps(codec, revision, updated)


def wider_fields(fit: Fit) -> list[str]:
    """Return the fields in which a class accepts values that the schema does not."""
    return [field.stored.name for field in fit.record.fields if _is_wider(field)]


def _is_wider(field: FieldFit) -> bool:
    nested = [one for record in records_within(field.records) for one in record.fields]
    # `fit` has paired the records, whatever their names, so only scalars and the keys of maps are left to compare.
    return not all(includes(_scalars(one.stored), _scalars(one.declared)) for one in (field, *nested))


def _scalars(field: Field) -> Type:
    return map_records(field.type, lambda _: {"$ref": ""})


def group_check(stored: StoredRows[Any], fit: Fit) -> RecordChecks | None:
    """Return the check of the rows that a class reads, or None if it has no group and no delimited message."""
    has_groups = any(is_opaque(one.stored) for record in records_within([fit.record]) for one in record.fields)
    return _GroupTypes(stored) if has_groups else None


class _GroupTypes(RecordChecks):
    """Refuses a class that declares another wire type for a field within a group than a stored row has.

    The schema has a group only as bytes, so `fit` cannot notice that. A parser would show the field as unset.
    """

    def __init__(self, stored: StoredRows[Any]) -> None:
        self._stored = stored

    def require(self, backend: TxnBackend, row_key: bytes, values: Sequence[bytes], record: Any) -> None:
        for path, message in nested_messages(record) if has_unknown(record) else ():
            is_in_group = any(field.type == field.TYPE_GROUP for field in path)
            for unknown in unknown_fields(message) if is_in_group else ():
                field = message.DESCRIPTOR.fields_by_number.get(unknown.field_number)
                # A number that a closed enum lacks is an unknown field too, and so is a map entry that has one.
                if field is None or entry_of(field) or (field.enum_type and isinstance(unknown.data, int)):
                    continue
                name, key = ".".join(one.name for one in (*path, field)), self._stored.key_to_show(row_key)
                raise SchemaError(
                    f"table {self._stored.records.table!r}: the field {name!r} is stored with another type than it is "
                    f"declared with, in the row with the key {shown(key)}. A type cannot change: add a new field"
                )

    def require_page(self, backend: TxnBackend, found: Sequence[tuple[bytes, bytes]], records: Sequence[Any]) -> None:
        for (row_key, value), record in zip(found, records, strict=True):
            self.require(backend, row_key, (value,), record)


class UnknownFields(WriteHook):
    """A write hook that preserves the stored fields that the class lacks; see `message_merging`.

    A put always reads the old row, because applications in other languages may store fields that the schema lacks.
    """

    sees_records = False
    allows_plain_rows = True

    def __init__(self, codec: MessageCodec[Any], records: Records[Any], schema: StoredSchema, fit: Fit) -> None:
        cls: Any = records.cls
        self._codec = codec
        self._records = records
        self._parse = cls.FromString
        self._merger = Merger(fit.record, cls.DESCRIPTOR, {})
        self._groups = [None, *groups_in_use(fit, schema)]
        self._group_of = {field.number: field.group for field in schema.fields.values()}
        self._omits_fields = any(record.omitted for record in records_within([fit.record]))
        self._checks_new_rows = self._omits_fields or has_dropped(schema.record)

    def may_skip_read(self, write: Write[Any]) -> bool:
        """Return False if the class omits fields, because the constraints may depend on their stored values."""
        return not self._omits_fields

    def keys(self, write: Write[Any]) -> Sequence[bytes]:
        return write.places() if write.kind == PUT else ()

    def revise(self, write: Write[Any]) -> None:
        for row, new in write.written():
            # An expired row counts as deleted.
            is_new = row.old is None or row.is_expired
            if is_new and not self._checks_new_rows:
                continue
            places = write.encoder.stored.places(new.encoded_key)
            body = self._body(map(new.puts.get, places))
            old = None if is_new else self._readable_body(map(write.seen.get, places))
            # The record of an update is made from the old row, so its unknown fields are among those of that row.
            if (old is not None and self._has_unknown(old)) or (write.kind != UPDATE and self._has_unknown(body)):
                row.new = self._merged(new, places, old, body)

    def _body(self, values: Iterable[bytes | None]) -> bytes:
        return b"".join([self._codec.unframed(value) for value in values if value is not None])

    def _readable_body(self, values: Iterable[bytes | None]) -> bytes | None:
        try:
            return self._body(values)
        except RowError:
            return None  # a put can replace a damaged row

    def _has_unknown(self, body: bytes) -> bool:
        """Return False if `body` has no field that the class lacks. That spares most writes the slow merge."""
        try:
            message = self._parse(body)
        except REFUSALS:
            return True
        message.DiscardUnknownFields()
        return bool(message.SerializePartialToString(deterministic=True) != body)

    def _merged(self, new: NewRow[Any], places: Sequence[bytes], old: bytes | None, body: bytes) -> NewRow[Any]:
        try:
            fields = self._merger.merged(old, body)
        except LostElementError as error:
            text = (
                "has an element with fields that the class does not have, and this write replaces that element, so "
                "their values would be lost: change the element as it was read, or write it with a class that has "
                "all fields. To discard the values, first remove the element in a separate write"
            )
            raise self._records.error(text, error.field) from None
        except ValueError:
            fields = wire.split(body)  # a put can replace a damaged row
        # A batch may write its row again in another transaction, so that row must stay as it is.
        new = new.copy()
        for place, group in zip(places, self._groups, strict=True):
            part = {number: one for number, one in fields.items() if self._group_of.get(number) == group}
            new.puts[place] = self._codec.framed(wire.join(part), self._codec.version)
        return new


class OmittedMessageStamps(WriteHook):
    """A write hook that updates the `revision` and `updated` fields if a protobuf class omits them."""

    sees_records = False

    def __init__(self, codec: MessageCodec[Any], revision: Field | None, updated: Field | None) -> None:
        stamps = [field for field in (revision, updated) if field]
        self._codec = codec
        self._revision = revision
        self._updated = updated
        self._numbers = {field.number for field in stamps}
        self._cls = class_of(Record("", by_name(stamps)))

    def revise(self, write: Write[Any]) -> None:
        codec = self._codec
        for row, new in write.written() if write.source != UPKEEP else ():
            stamps = self._stored_stamps(None if row.old is None else row.old.values[0])
            if self._revision:
                setattr(stamps, self._revision.name, getattr(stamps, self._revision.name) + 1)
            if self._updated:
                time = getattr(stamps, self._updated.name)
                time.FromDatetime(time_of_write(write, time))
            fields = wire.split(codec.unframed(new.puts[new.row_key]))
            fields = {number: one for number, one in fields.items() if number not in self._numbers}
            fields |= wire.split(stamps.SerializeToString())
            row.new = new.copy()
            row.new.puts[new.row_key] = codec.framed(wire.join(fields), codec.version)

    def _stored_stamps(self, value: bytes | None) -> Any:
        try:
            stamps = self._cls.FromString(b"" if value is None else self._codec.unframed(value))
        except (RowError, *REFUSALS):
            return self._cls()  # a put can replace a damaged row
        stamps.DiscardUnknownFields()
        return stamps
