"""Validate the stored values of a row against its schema: types, required fields and checks. No I/O.

`schema.definition.values` decides which values a type allows, but it is slow. So msgspec first tries a decoder that
accepts no more than the types do, and only a row that it rejects takes the slow path.
"""

import typing
from collections.abc import Collection, Iterable, Sequence
from typing import Any, Final

import msgspec

from pytikv.model.binding.codec import BoundCodec
from pytikv.model.binding.message_constraints import MessageTypes
from pytikv.model.binding.messages import MessageCodec
from pytikv.model.binding.structs import hint_of, struct_of
from pytikv.model.binding.translation import Members, older_names
from pytikv.model.errors import RowError, explained, shown
from pytikv.model.records.bodies import REFUSALS
from pytikv.model.records.codecs import RowCodec
from pytikv.model.records.decoders import new_decoder
from pytikv.model.rows.row_checks import RowChecks
from pytikv.model.schema.definition.field_types import LIMITS
from pytikv.model.schema.definition.fields import Field
from pytikv.model.schema.definition.fit import fit
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.schema.definition.text import type_text
from pytikv.model.schema.definition.types import ANY, Type
from pytikv.model.schema.definition.values import fault_of

_LIMITS_OF_MSGSPEC: Final = frozenset(("gt", "ge", "lt", "le", "min_length", "max_length", "pattern", "tz"))


def _exact(arm: Type, hint: Any) -> Any:
    """Return `hint` with the enum values and limits of `arm`. Raises TypeError if msgspec cannot check them."""
    forms: Any = typing
    limits = arm.get(LIMITS, {})
    if "enum" in arm:
        return forms.Literal[tuple(arm["enum"])]
    # msgspec would drop the repeated elements of a set.
    if arm.get("uniqueItems") or not _LIMITS_OF_MSGSPEC.issuperset(limits):
        raise TypeError("msgspec cannot check the type")
    return forms.Annotated[hint, msgspec.Meta(**limits)] if limits else hint


def _may_be_lacking(field: Field) -> bool:
    if field.missing:
        return fault_of(field.written_type, field.missing[0]) is None
    return field.may_be_absent


class Constraints:
    """Validates encoded rows against one schema. Types are checked only for the fields `names` (default: all).

    `advice` is appended to the error for a value that the stored type does not allow.
    """

    def __init__(self, schema: StoredSchema, names: Collection[str] | None = None, advice: str = "") -> None:
        chosen = [field for name, field in schema.fields.items() if names is None or name in names]
        self._fields = [field for field in chosen if field.written_type != ANY or field.is_required]
        self._table = schema.name
        read = {field for check in schema.checks.values() for field in check.fields}
        records, declared = struct_of(schema, read, is_lenient=True)
        self._codec: RowCodec[Any]
        self._types: MessageTypes | _MemberTypes
        if schema.codec == "protobuf":
            self._codec = MessageCodec(records, schema)
            self._types = MessageTypes(schema.name, self._fields, self._codec)
        else:
            self._codec = codec = BoundCodec(records, schema, fit(declared, schema))
            self._types = _MemberTypes(schema, self._fields, codec, advice)
        # Only the records know that a protobuf field is unset.
        get = records.get if schema.codec == "protobuf" else getattr
        self._checks = RowChecks(schema.name, schema.checks, get) if schema.checks else None

    def check_stored(self, values: Sequence[bytes]) -> None:
        """Raise RowError or CheckViolation if the row violates the schema. `values` has its main value first."""
        codec = self._codec
        if self._fields:
            try:
                self._types.check(values)
            except RowError:
                raise
            except REFUSALS as error:
                text = f"table {self._table!r} has a stored row that cannot be read: {explained(error)}"
                raise RowError(text, table=self._table) from error
        if self._checks is not None:
            self._checks.enforce(codec.decode_one(values[0]) if len(values) == 1 else codec.decode(values))


class _MemberTypes:
    """Checks the types of some fields in rows that are encoded as JSON or MessagePack."""

    def __init__(self, schema: StoredSchema, fields: Sequence[Field], codec: BoundCodec[Any], advice: str) -> None:
        self._table = schema.name
        self._advice = advice
        self._fields = fields
        self._codec = codec
        self._body = codec.translated
        self._has_older_names = bool(older_names(schema.record))
        self._slow: list[Field] = []
        """The fields that msgspec cannot check."""
        self._check_quickly = new_decoder(self._body.library, self._exact_struct())

    def _exact_struct(self) -> type:
        members: list[Any] = []
        for field in self._fields:
            try:
                hint = hint_of(field.written_type, _exact)
            except TypeError, ValueError:
                self._slow.append(field)
            else:
                members.append((field.name, hint, None) if _may_be_lacking(field) else (field.name, hint))
        stored_names = {field.name: field.stored_name for field in self._fields}
        return msgspec.defstruct("Exact", members, kw_only=True, rename=stored_names)

    def check(self, values: Sequence[bytes]) -> None:
        """Raise RowError if the stored `values` of a row have a field value that the schema does not allow.

        A damaged row raises the decoder's own error.
        """
        if len(values) == 1 and not self._has_older_names:
            body = self._codec.unframed(values[0])
        else:
            body = self._body.join(self._body.members(map(self._codec.unframed, values)))
        try:
            self._check_quickly(body)
            doubted: Sequence[Field] = self._slow
        except msgspec.ValidationError:
            doubted = self._fields
        if doubted:
            self._check_slowly(doubted, self._body.split(body))

    def _check_slowly(self, fields: Iterable[Field], members: Members) -> None:
        for field in fields:
            if field.stored_name in members:
                self._check_value(field, self._body.library.decode(members[field.stored_name]))
            elif field.missing:
                self._check_value(field, field.missing[0])
            elif field.is_required:
                raise self._error(
                    field, (), "is required, but the row has no value: write it with a class that has the field"
                )

    def _check_value(self, field: Field, value: Any) -> None:
        fault = fault_of(field.written_type, value)
        if fault is None:
            return
        text = f"{fault.reason}. The stored schema allows {type_text(field.written_type)}, not {shown(value)}"
        if field.announced is not None and fault_of(field.announced, value) is None:
            text += ". The value is allowed after pytikv schema finish, when no older release reads it"
        elif field.writable is None:
            text += self._advice
        raise self._error(field, fault.path, text)

    def _error(self, field: Field, inner: Sequence[str], text: str) -> RowError:
        path = ".".join((field.name, *inner))
        return RowError(f"table {self._table!r}: the field {path!r} {text}", table=self._table, field=field.name)
