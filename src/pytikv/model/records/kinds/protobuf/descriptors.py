"""Inspects the descriptors of protobuf messages and their fields."""

import functools
import graphlib
from typing import Any, Final

PACKAGE: Final = "google.protobuf."
TIMESTAMP: Final = PACKAGE + "Timestamp"
DURATION: Final = PACKAGE + "Duration"
TIMES: Final = (TIMESTAMP, DURATION)
NULL_VALUE: Final = PACKAGE + "NullValue"
WRAPPERS: Final = "google/protobuf/wrappers.proto"
DOCUMENTS: Final = frozenset(PACKAGE + name for name in ("Struct", "Value", "ListValue"))
WITH_OWN_JSON: Final = DOCUMENTS | {PACKAGE + "FieldMask", PACKAGE + "Any"}
AS_BYTES: Final = "@protobuf"
"""The only member of the JSON object that has a serialized document; see `json_form`."""
GENERATED_FILE: Final = "pytikv/stored.proto"
"""The file of the classes that are generated from a stored schema."""


def is_message(cls: Any) -> bool:
    """Return True if a class is a generated protobuf message."""
    return hasattr(cls, "DESCRIPTOR") and hasattr(cls, "SerializeToString")


def has_own_json(cls: Any) -> bool:
    """Return True if the JSON of a message is not an object with its fields, as for `Struct`."""
    return cls.DESCRIPTOR.full_name in WITH_OWN_JSON


def bare_json_fields(cls: Any) -> frozenset[str]:
    """Return the fields whose type JSON writes as a bare value, such as `Value`, `BoolValue` and `FieldMask`."""
    names = {field.name: type_name(field) for field in cls.DESCRIPTOR.fields}
    bare = ("Value", "FieldMask")
    return frozenset(name for name, one in names.items() if one.startswith(PACKAGE) and one.endswith(bare))


@functools.lru_cache(1024)
def reachable_messages(described: Any) -> frozenset[Any]:
    """Return the descriptor of a message, and those of all messages that it can contain."""
    found, waiting = {described}, [described]
    while waiting:
        new = {field.message_type for field in waiting.pop().fields} - found - {None}
        found |= new
        waiting += new
    return frozenset(found)


@functools.lru_cache(1024)
def may_hold_times(described: Any) -> bool:
    """Return True if a type of message is a `Timestamp` or a `Duration`, or has a field of one at any depth."""
    return any(one.full_name in TIMES for one in reachable_messages(described))


def is_recursive(described: Any) -> bool:
    """Return True if a type of message, or one within it, can contain itself, as a `Struct` can."""
    nested = {one: {field.message_type for field in one.fields} - {None} for one in reachable_messages(described)}
    # An extension can have any type.
    if any(one.extension_ranges for one in nested):
        return True
    try:
        graphlib.TopologicalSorter(nested).prepare()
    except graphlib.CycleError:
        return True
    return False


def type_name(field: Any) -> str:
    """Return the full name of the message or enum in a field, or "" for a scalar."""
    return str(getattr(field.message_type or field.enum_type, "full_name", ""))


def protobuf_class(field: Any) -> type:
    """Return the class of the values in a field that has no messages."""
    classes: dict[int, type] = {field.TYPE_BYTES: bytes, field.TYPE_STRING: str, field.TYPE_BOOL: bool}
    classes |= {field.TYPE_DOUBLE: float, field.TYPE_FLOAT: float}
    return classes.get(field.type, int)


def entry_of(field: Any) -> Any:
    """Return the key field and the value field of a map, or None for other fields."""
    nested = field.message_type
    return nested.fields if nested is not None and nested.GetOptions().map_entry else None
