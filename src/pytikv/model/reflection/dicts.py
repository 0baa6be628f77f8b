"""Decode stored rows to dicts whose values have the described types. No I/O."""

from __future__ import annotations

import contextlib
import copy
import functools
import operator
import types
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, Literal, NoReturn

import msgspec

from pytikv.model.errors import explained, read_only
from pytikv.model.records.bodies import REFUSALS, Body
from pytikv.model.records.classes import Records
from pytikv.model.records.codecs import RowCodec
from pytikv.model.records.fields import ClassView, Field, classes_of
from pytikv.model.records.framing import BODY
from pytikv.model.records.message_dicts import dict_of
from pytikv.model.records.renames import resolved
from pytikv.model.schema.definition.description import Description, FieldDescription
from pytikv.model.schema.definition.field_types import Schema, alternatives, has_other_tag, scalar_in, tags_of
from pytikv.model.schema.definition.message_types import message_class
from pytikv.model.schema.definition.stored_description import fields_in

Row = dict[str, Any]
Translate = Callable[[Row], Row]
"""Applies a stored schema to the members of a row: adds stored defaults, and removes dropped fields."""


class DictRecords(Records[Row]):
    """Gives access to the fields of rows that are dicts. A row may lack fields, and may have additional members."""

    kind = "reflected"

    def __init__(self, description: Description, *, has_extras: bool) -> None:
        hints = {name: hint_of(field.schema) for name, field in description.fields.items()}
        fields = tuple(Field(name, hint, classes_of(hint), lambda: None) for name, hint in hints.items())
        # Exports find the types within a row through this class, which has no instances.
        cls: Any = msgspec.defstruct("dict", [(f"field{at}", hint) for at, hint in enumerate(hints.values())])
        super().__init__(ClassView(self.kind, cls, fields), description.name)
        self.default_codec = description.codec
        self.has_extras = has_extras
        self.wire_names = {name: one.stored_name for name, one in description.fields.items() if name != one.stored_name}

    def get(self, record: Row, name: str) -> Any:
        """Return the value of a field, or None if the row lacks it."""
        if self._is_term(name):
            return super().get(record, name)
        return record.get(name)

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
            found = self._of_bytes(b"".join(bodies))
            return found if self._translate is None else self._translate(found)
        library: Any = msgspec.json if self._codec == "json" else msgspec.msgpack
        merged: Row = {}
        for body in bodies:
            merged |= resolved(library.decode(body, type=Row), self._renamed)
        return merged if self._translate is None else self._translate(merged)

    def _of_bytes(self, whole: bytes) -> Row:
        if not self._message:
            return {BODY: whole}
        return row_of_message(self._message, whole)


def row_of_message(cls: Any, body: bytes) -> Row:
    """Decode `body` with the message class `cls` to a dict. If it has unknown fields, add its bytes under `BODY`."""
    message = cls.FromString(body)
    message.DiscardUnknownFields()
    # The runtime in pure Python would not compute the size of one message again.
    size = message.ByteSize()
    if size < len(body) and size < cls.FromString(body).ByteSize():
        return dict_of(message) | {BODY: body}
    return dict_of(message)


class DictCodec(RowCodec[Row]):
    """The read-only codec of a reflected table, which decodes rows to dicts."""

    def __init__(self, description: Description, records: DictRecords, translate: Translate | None = None) -> None:
        self.dicts = DictBody(description, records, translate)
        codec, is_plain = description.codec, description.keys == "text"
        renamed = None if codec == "protobuf" else description.renamed
        super().__init__(records, codec, version=description.version, renamed=renamed, plain=is_plain, body=self.dicts)


# --- typed values -----------------------------------------------------------------------------------------------------
# Give decoded values the types that a description states.
#
# A value that does not fit its type stays as it is stored, because looking at such rows is one use of reflection.

Convert = Callable[[Any], Any]

_MISFITS: Final = (ValueError, TypeError, RecursionError)
_CONTAINERS: Final[Mapping[Any, tuple[type, ...]]] = {"array": (list, tuple), "object": (dict,)}
_AS_DECODED: Final = (type(None), bool, int, float, str, bytes)


class TypedValues:
    """Builds functions that convert decoded JSON or MessagePack values to the types of one description."""

    def __init__(self, definitions: Mapping[str, Schema]) -> None:
        self._definitions = definitions
        self._records: dict[int, Convert] = {}

    def members(self, fields: Sequence[FieldDescription], *, fills: bool) -> Callable[[Any], dict[str, Any]]:
        """Return a function that converts a record's members to `fields`. With `fills`, it adds missing defaults."""
        converters = [(field, self._converter(field.schema)) for field in fields]

        def convert(stored: dict[str, Any]) -> dict[str, Any]:
            others, row = dict(stored), {}
            for field, typed in converters:
                if field.stored_name in others:
                    row[field.name] = typed(others.pop(field.stored_name))
                elif fills and field.default:
                    row[field.name] = typed(copy.deepcopy(field.default[0]))
            return row | {name: value for name, value in others.items() if name not in row}

        return convert

    def _converter(self, schema: Schema, *, is_key: bool = False) -> Convert:
        """Return a function that converts a value to the type `schema`, or leaves it unchanged if it does not match.

        Pass `is_key` for the keys of a dict, which JSON stores as strings.
        """
        arms = alternatives(schema, self._definitions)
        exact = {type(value) for arm in arms for value in arm.get("enum", ())}
        exact |= {scalar.cls for scalar in map(scalar_in, arms) if scalar and scalar.cls in _AS_DECODED}
        tries = [self._arm(arm, is_key=is_key) for arm in arms]

        def convert(value: Any) -> Any:
            if value is None or type(value) in exact:
                return value
            for typed in filter(None, tries):
                try:
                    return typed(value)
                except _MISFITS:
                    continue
            return value

        return convert

    def _arm(self, arm: Schema, *, is_key: bool) -> Convert | None:
        """Return a converter for one arm of a union, or None if it needs none. It raises for values of other arms."""
        if scalar := scalar_in(arm):
            return functools.partial(msgspec.convert, type=scalar.cls, strict=not is_key)
        if is_key and "enum" in arm:
            return functools.partial(msgspec.convert, type=type(arm["enum"][0]), strict=False)
        if arm.get("type") not in _CONTAINERS:
            return None
        if arm["type"] == "array":
            make = self._array
        elif "properties" in arm:
            make = self._record
        else:
            # JSON Schema calls a dict an object too, but names no properties for it.
            make = self._map
        # The converter is made at its first use, since a record may contain itself.
        made = functools.cache(functools.partial(make, arm))

        def convert(value: Any) -> Any:
            if not isinstance(value, _CONTAINERS[arm["type"]]):
                raise TypeError("it has another type")
            return made()(value)

        return convert

    def _array(self, arm: Schema) -> Convert:
        if "prefixItems" in arm:
            parts = [self._converter(part) for part in arm["prefixItems"]]
            return lambda value: tuple([typed(one) for typed, one in zip(parts, value, strict=True)])
        item = self._converter(arm.get("items", {}))
        kind = _as_set if arm.get("uniqueItems") else tuple if arm.get("x-tuple") else list
        return lambda value: kind([item(one) for one in value])

    def _map(self, arm: Schema) -> Convert:
        key = self._converter(arm.get("x-keys", {}), is_key=True)
        item = self._converter(arm.get("additionalProperties", {}))
        return lambda value: {key(name): item(one) for name, one in value.items()}

    def _record(self, arm: Schema) -> Convert:
        if id(arm) not in self._records:
            members = self.members(fields_in(arm), fills=True)
            self._records[id(arm)] = functools.partial(_record, set(arm.get("required", ())), tags_of(arm), members)
        return self._records[id(arm)]


def _record(required: set[str], tags: Mapping[str, Any], members: Convert, stored: dict[str, Any]) -> Any:
    """Convert `stored` with `members`. Raises ValueError if required fields or tags show it is another record."""
    if required - stored.keys() or has_other_tag(stored, tags):
        raise ValueError("it is another record")
    return members(stored)


def _as_set(items: list[Any]) -> Any:
    try:
        return set(items)
    except TypeError:
        return items  # records have become dicts, which a set cannot hold


def hint_of(schema: Schema) -> Any:
    """Return the Python type hint for converted values of the type `schema`. A nested record is a dict."""
    hint = _hint(schema)
    with contextlib.suppress(TypeError, NotImplementedError):
        msgspec.json.Decoder(hint)
        return hint
    return Any  # a union whose alternatives look alike in JSON, or a choice beyond int64


def _hint(schema: Schema) -> Any:
    if "anyOf" in schema:
        hints = list(map(_hint, schema["anyOf"]))
        return Any if Any in hints else functools.reduce(operator.or_, hints)
    if "enum" in schema:
        generic: Any = Literal
        classes = list(dict.fromkeys(map(type, schema["enum"])))
        return generic[tuple(schema["enum"])] if {*classes} <= {int, str} else functools.reduce(operator.or_, classes)
    if "prefixItems" in schema:
        return types.GenericAlias(tuple, tuple(map(_hint, schema["prefixItems"])))
    if schema.get("type") == "array":
        item = _hint(schema.get("items", {}))
        generic = set if schema.get("uniqueItems") else tuple if schema.get("x-tuple") else list
        return types.GenericAlias(generic, (item, ...) if generic is tuple else item)
    if "$ref" in schema or schema.get("type") == "object":
        keys = _hint(schema["x-keys"]) if "x-keys" in schema else str
        return types.GenericAlias(dict, (keys, _hint(schema.get("additionalProperties", {}))))
    scalar = scalar_in(schema)
    return scalar.cls if scalar else type(None) if schema.get("type") == "null" else Any
