"""The types of protobuf fields, and which of them read each other's values. No I/O.

A plain `int` is an int64, and a plain `float` a double. Any other wire type is the constraint `protobuf` of the type,
as in `Annotated[int, Limits(protobuf="sint32")]`. A field with explicit presence allows None. An open enum is an
integer with the names of its members, and a closed one allows only these members.
"""

from collections.abc import Mapping
from typing import Any, Final

from pytikv.model.schema.definition.field_types import LIMITS, NULL
from pytikv.model.schema.definition.types import Type, arms_of, inner_types, is_nullable, kind_of, record_name

PROTOBUF: Final = "protobuf"
"""The name of the codec, and of the constraint."""
WELL_KNOWN: Final = "google.protobuf."
"""The start of the record name of a well-known type."""
TIMESTAMP: Final = WELL_KNOWN + "Timestamp"

PLAIN: Final[Mapping[str, str]] = {"int": "int64", "float": "double", "str": "string", "bytes": "bytes", "bool": "bool"}
"""The wire type of each scalar without the constraint."""
RANGES: Final[Mapping[str, range]] = {
    **dict.fromkeys(("int32", "sint32", "sfixed32", "enum"), range(-(2**31), 2**31)),
    **dict.fromkeys(("int64", "sint64", "sfixed64"), range(-(2**63), 2**63)),
    **dict.fromkeys(("uint32", "fixed32"), range(2**32)),
    **dict.fromkeys(("uint64", "fixed64"), range(2**64)),
}
BY_KIND: Final[Mapping[str, tuple[str, ...]]] = {
    "int": tuple(RANGES),
    "float": ("double", "float"),
    "str": ("string",),
    "bytes": ("bytes", "group", "message"),
    "bool": ("bool",),
}
WIDER: Final[Mapping[str, tuple[str, ...]]] = {
    "int32": ("int64", "enum"),
    "enum": ("int64", "int32"),
    "uint32": ("uint64", "int64"),
    "sint32": ("sint64",),
}
"""For a wire type, the other wire types that decode all its values unchanged. The first has the most bits."""


def wire_type_of(arm: Type) -> str:
    """Return the wire type of a scalar, or an empty string for any other type."""
    if "enum" in arm:
        return "enum" if kind_of(arm) == "int" else ""
    return str(arm.get(LIMITS, {}).get(PROTOBUF) or PLAIN.get(kind_of(arm), ""))


def is_in_range(value: Any, wire_type: str) -> bool:
    """Return True if a wire type can hold a value of its class."""
    return wire_type not in RANGES or value in RANGES[wire_type]


def is_read_by(stored: str, declared: str) -> bool:
    """Return True if the wire type `declared` decodes each value of `stored` unchanged."""
    return declared == stored or declared in WIDER.get(stored, ())


def value_arm(type_: Type) -> Type:
    """Return the arm of a protobuf field's type that is not None."""
    return next((arm for arm in arms_of(type_) if arm != NULL), NULL)


def has_cut_message(one: Type, other: Type) -> bool:
    """Return True if one type has a nested message as opaque bytes where the other has it as a record.

    A schema describes a message with very many nested ones only down to some depth; see `messages.message_fields`.
    """
    old, new = value_arm(one), value_arm(other)
    if kind_of(old) == kind_of(new) and inner_types(old):
        return inner_types(old)[:-1] == inner_types(new)[:-1] and has_cut_message(
            inner_types(old)[-1], inner_types(new)[-1]
        )
    return {wire_type_of(arm) or kind_of(arm) for arm in (old, new)} == {"message", "record"}


def zero_value(type_: Type) -> Any:
    """Return protobuf's default for an unset field of the type `type_`, in its JSON form."""
    if is_nullable(type_):
        return None
    zeros: dict[str, Any] = {"int": 0, "float": 0.0, "bool": False, "list": [], "dict": {}}
    return zeros.get(kind_of(value_arm(type_)), "")


def wire_conflict(stored: Type, declared: Type) -> str:
    """Return why a protobuf field of the type `declared` would misread stored values, or an empty string.

    A parser reports no mismatch. It truncates a number or skips the field, so even a narrower type is a conflict.
    """
    old, new = value_arm(stored), value_arm(declared)
    if kind_of(old) != kind_of(new):
        return "their values are stored differently"
    if is_nullable(stored) != is_nullable(declared):
        return "only a field with explicit presence tells an unset value from zero"
    if not is_read_by(wire_type_of(old), wire_type_of(new)):
        return f"{wire_type_of(new)} would misread values that are stored as {wire_type_of(old)}"
    if "enum" in new and ("enum" not in old or not set(new["enum"]).issuperset(old["enum"])):
        return "a closed enum would read the values that it lacks as unset"
    names = {record_name(old), record_name(new)}
    if len(names) > 1 and any(name.startswith(WELL_KNOWN) for name in names):
        return "a well-known type gives the values another meaning"
    return next(filter(None, map(wire_conflict, inner_types(old), inner_types(new))), "")
