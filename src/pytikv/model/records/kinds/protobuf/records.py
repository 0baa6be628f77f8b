"""The adapter for protobuf messages."""

from __future__ import annotations

import functools
import itertools
import json
import types
import typing
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from google.protobuf.message import DecodeError, EncodeError

from pytikv.model.errors import explained, shown
from pytikv.model.records.classes import Records
from pytikv.model.records.fields import ClassView, Field
from pytikv.model.records.kinds.protobuf.descriptors import bare_json_fields, is_recursive
from pytikv.model.records.kinds.protobuf.values import WRAPPED_STRING, MisfitError, filled

if TYPE_CHECKING:
    from pytikv.model.records.plain import Plain


class MessageRecords[R](Records[R]):
    """Records that are instances of a generated protobuf message."""

    default_codec = "protobuf"
    checks_itself = True
    has_literal_rules = True
    omits_defaults = True
    has_own_json = True

    def __init__(self, view: ClassView, table: str) -> None:
        super().__init__(view, table)
        self.json_cells = bare_json_fields(view.cls)
        cls: Any = view.cls
        self._wrapped_strings = [name for name in self.json_cells if str in (self.fields[name].classes or ())]
        self.field_numbers = {field.name: field.number for field in cls.DESCRIPTOR.fields}
        self._is_recursive = is_recursive(cls.DESCRIPTOR)

    def check(self, record: R) -> bool:
        is_ordinary = super().check(record)
        if self._is_recursive:
            # Protobuf serializes messages that are nested deeper than its parser accepts.
            message: Any = record
            try:
                message.FromString(message.SerializePartialToString())
            except DecodeError, EncodeError, RecursionError:
                text = "cannot store a message that is nested too deeply: protobuf reads at most 100 levels"
                raise self.error(text) from None
        return is_ordinary

    @property
    def is_deep(self) -> bool:
        return False

    def typed_changes(self, changes: Mapping[str, Any]) -> Mapping[str, Any]:
        # `filled` converts them, and keeps the nanoseconds of a message.
        return changes

    def field_of(self, error: Exception) -> str:
        return error.field if isinstance(error, MisfitError) else ""

    def create(self, values: dict[str, Any]) -> R:
        return filled(self.cls(), {name: value for name, value in values.items() if value is not None})

    def get(self, record: R, name: str) -> Any:
        if name in self._properties:
            return super().get(record, name)
        message: Any = record
        # An object with some decoded fields has None for those that are not set.
        if type(message) is types.SimpleNamespace:
            return getattr(message, name)
        field = message.DESCRIPTOR.fields_by_name[name]
        if field.has_presence and not message.HasField(name):
            return None
        return getattr(message, name)

    def column(self, records: Iterable[R], name: str) -> list[Any]:
        return [self.get(record, name) for record in records]

    def picker(self, names: Sequence[str]) -> Callable[[Any], tuple[Any, ...]]:
        return lambda record: tuple([self.get(record, name) for name in names])

    def values(self, record: Any, names: Iterable[str]) -> dict[str, Any]:
        return {name: self.get(record, name) for name in names}

    def with_field(self, record: R, name: str, value: object) -> R:
        return self.replace(record, {name: value})

    def replace(self, record: R, changes: Mapping[str, Any]) -> R:
        self.refuse_unknown(changes)
        changed: Any = type(record)()
        changed.CopyFrom(record)
        for name in changes:
            changed.ClearField(name)
        try:
            filled(changed, changes)
        except MisfitError as error:
            raise self.error(f"cannot be {shown(changes[error.field])}: {explained(error)}", error.field) from error
        return typing.cast("R", changed)

    def json_decoder(self, plain: Plain) -> Callable[[Any], R]:
        return lambda line: self.from_members(json.loads(line), plain)

    def from_members(self, members: object, plain: Plain) -> R:
        if not isinstance(members, Mapping):
            raise TypeError("it is no JSON object")
        return filled(self.cls(), members, is_json=True)

    def field_decoder(self, field: Field, plain: Plain, rename: Callable[[str], str]) -> Callable[[str], Any]:
        return functools.partial(self._field_from_json, field.name)

    def _field_from_json(self, name: str, text: str) -> Any:
        try:
            value = json.loads(text)
        except ValueError as error:
            if text.lstrip()[:1] in ("[", "{", '"'):
                raise ValueError(f"write it as JSON: {error}") from None
            value = str(text)  # a plain cell has a `FieldMask` without its quotes
        return self.get(filled(self.cls(), {name: value}, is_json=True), name)

    def own_json(self, record: Any, encode: Callable[[Any], bytes]) -> bytes:
        members = self.json_members(record)
        if not members:
            # A load rejects an empty object.
            members = dict(itertools.islice(self.default_members(self.fields).items(), 1))
        return json.dumps(members, ensure_ascii=False).encode()

    def json_members(self, record: Any) -> dict[str, Any]:
        """Return the members of the JSON object of a message."""
        from pytikv.model.records.kinds.protobuf.json_form import json_of

        return typing.cast("dict[str, Any]", json_of(record))

    def lost_in_export(self, record: Any, format: str) -> tuple[str, str] | None:
        from pytikv.model.records.kinds.protobuf.unknown_fields import lost_extension

        # Parquet has a `StringValue` as a plain string, so a load cannot tell such a one from an old export.
        for name in self._wrapped_strings if format == "parquet" else ():
            if WRAPPED_STRING.fullmatch(getattr(record, name).value):
                return name, "a load would take its string for a wrapper: use the format csv or jsonl"
        return lost_extension(record, keeps_known=format == "jsonl")

    def default_members(self, names: Iterable[str]) -> dict[str, Any]:
        return {name: self._json_defaults[name] for name in names if name in self._json_defaults}

    @functools.cached_property
    def _json_defaults(self) -> dict[str, Any]:
        """The JSON value that each field without presence has if it is not set."""
        from google.protobuf import json_format

        empty: Any = self.cls()
        return json_format.MessageToDict(
            empty, preserving_proto_field_name=True, always_print_fields_with_no_presence=True
        )
