"""Decode stored rows to dicts. No I/O."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, NoReturn

import msgspec

from pytikv.model.errors import explained, read_only
from pytikv.model.records.bodies import REFUSALS, Body
from pytikv.model.records.codecs import RowCodec
from pytikv.model.records.fields import ClassView, Field, classes_of
from pytikv.model.records.framing import BODY
from pytikv.model.records.kinds.allowlists import AllowlistedRecords
from pytikv.model.records.kinds.protobuf.dicts import dict_of
from pytikv.model.records.kinds.protobuf.unknown_fields import has_unknown
from pytikv.model.records.renames import resolved
from pytikv.model.reflection.typed_values import TypedValues, hint_of
from pytikv.model.schema.definition.description import Description
from pytikv.model.schema.definition.message_types import message_class

Row = dict[str, Any]
Translate = Callable[[Row], Row]
"""Applies a stored schema to the members of a row: adds stored defaults, and removes dropped fields."""


class DictRecords(AllowlistedRecords[Row]):
    """Gives access to the fields of rows that are dicts. A row may lack fields, and may have additional members."""

    is_reflected = True

    def __init__(self, description: Description, *, has_extras: bool) -> None:
        hints = {name: hint_of(field.schema) for name, field in description.fields.items()}
        fields = tuple(Field(name, hint, classes_of(hint), lambda: None) for name, hint in hints.items())
        # Exports find the types within a row through this class, which has no instances.
        cls: Any = msgspec.defstruct("dict", [(f"field{at}", hint) for at, hint in enumerate(hints.values())])
        super().__init__(ClassView(cls, fields), description.name)
        self.default_codec = description.codec
        self.has_extras = has_extras
        self.wire_names = {name: one.stored_name for name, one in description.fields.items() if name != one.stored_name}

    def get(self, record: Row, name: str) -> Any:
        """Return the value of a field, or None if the row lacks it."""
        if self._is_term(name):
            return super().get(record, name)
        return record.get(name)

    def column(self, records: Iterable[Row], name: str) -> list[Any]:
        return [self.get(record, name) for record in records]

    def picker(self, names: Sequence[str]) -> Callable[[Any], tuple[Any, ...]]:
        if any(map(self._is_term, names)):
            return super().picker(names)
        return lambda record: tuple(map(record.get, names))

    def _is_term(self, name: str) -> bool:
        return name not in self.fields and self.part(name) is not None

    def values(self, record: Any, names: Iterable[str]) -> dict[str, Any]:
        return {name: record[name] for name in names if name in record}

    def extras(self, record: Any) -> Mapping[str, Any]:
        return {name: value for name, value in record.items() if name not in self.fields}

    def check(self, record: Row) -> NoReturn:
        """Always raise an error, because a reflected table is read-only."""
        raise read_only(self.table)

    def replace(self, record: Row, changes: Mapping[str, Any], strict: bool = False) -> NoReturn:
        """Always raise an error, because a reflected table is read-only."""
        raise read_only(self.table)


class DictBody(Body[Row]):
    """Decodes JSON, MessagePack or protobuf bodies to dicts, according to a description."""

    def __init__(self, description: Description, records: DictRecords, translate: Translate | None) -> None:
        self._records = records
        self._codec = description.codec
        self._message: Any = description.descriptor and message_class(description.message, description.descriptor)
        values, fields = TypedValues(description.definitions), list(description.fields.values())
        self._filled, self._unfilled = (values.members(fields, fills=fills) for fills in (True, False))
        self._renamed = description.renames
        self._translate = translate

    def encode(self, record: Any, names: Iterable[str] | None, is_group: bool) -> bytes:
        """Return `b""`. Only queries call this, to compare the keys of entries, and they ignore covered fields."""
        return b""

    def decode(self, bodies: list[bytes], renamed: Mapping[str, str]) -> Row:
        return self._filled(self._members(bodies))

    def as_stored(self, bodies: list[bytes]) -> Row:
        """Like `decode`, without defaults. Raises RowError."""
        try:
            return self._unfilled(self._members(bodies))
        except REFUSALS as error:
            raise self._records.error(f"has a stored row that cannot be read: {explained(error)}") from error

    def decode_fields(self, bodies: list[bytes], renamed: Mapping[str, str], names: Iterable[str]) -> dict[str, Any]:
        return self._records.values(self.as_stored(bodies), names)

    def _members(self, bodies: list[bytes]) -> Row:
        if self._codec == "protobuf":
            return self._of_bytes(b"".join(bodies))
        library: Any = msgspec.json if self._codec == "json" else msgspec.msgpack
        merged: Row = {}
        for body in bodies:
            merged |= resolved(library.decode(body, type=Row), self._renamed)
        return merged if self._translate is None else self._translate(merged)

    def _of_bytes(self, whole: bytes) -> Row:
        if not self._message:
            return {BODY: whole}
        message = self._message.FromString(whole)
        return dict_of(message) | ({BODY: whole} if has_unknown(message) else {})


class DictCodec(RowCodec[Row]):
    """The read-only codec of a reflected table, which decodes rows to dicts."""

    def __init__(self, description: Description, records: DictRecords, translate: Translate | None = None) -> None:
        self.dicts = DictBody(description, records, translate)
        codec, is_plain = description.codec, description.keys == "text"
        renamed = None if codec == "protobuf" else description.renamed
        super().__init__(records, codec, version=description.version, renamed=renamed, plain=is_plain, body=self.dicts)
