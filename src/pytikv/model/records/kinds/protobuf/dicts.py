"""Converts protobuf messages to and from dicts, for reflected tables and data migrations.

A nested message, including a well-known type, becomes a dict. A repeated field becomes a list, and an unset field None.
"""

import contextlib
from collections.abc import Callable, Mapping
from typing import Any

from pytikv.model.errors import RowError, explained, shown
from pytikv.model.records.kinds.protobuf.descriptors import DOCUMENTS, entry_of
from pytikv.model.records.kinds.protobuf.values import filled


def message_values(message: Any) -> dict[str, Any]:
    """Return the fields of a protobuf message by name. One that is not set is None."""
    return {
        field.name: None if field.has_presence and not message.HasField(field.name) else getattr(message, field.name)
        for field in message.DESCRIPTOR.fields
    }


def dict_of(message: Any) -> dict[str, Any]:
    """Return the known fields of a message."""
    return {name: with_dicts(value) for name, value in message_values(message).items()}


def with_dicts(value: Any) -> Any:
    """Return a message, a container of a message or a dict of fields, with dicts and lists in place of these."""
    if isinstance(value, dict):
        return {name: with_dicts(one) for name, one in value.items()}
    if not hasattr(type(value), "MergeFrom"):
        return value
    if hasattr(value, "ListFields"):
        return dict_of(value)
    if isinstance(value, Mapping):
        return {key: with_dicts(value[key]) for key in sorted(value)}
    return list(map(with_dicts, value))


def with_messages(message: Any, changes: Mapping[str, Any], table: str) -> dict[str, Any]:
    """Return `changes`, which have the form of `dict_of`, as the changes of an update. Raises RowError."""
    found = {}
    for name, value in changes.items():
        try:
            found[name] = _with_documents(message.DESCRIPTOR.fields_by_name.get(name), value)
        except ValueError as error:
            text = f"table {table!r}: the field {name!r} cannot be {shown(value)}: {explained(error)}"
            raise RowError(text, table=table, field=name) from error
    return found


def as_operand(cls: Any, convert: Callable[[Any], Any], value: Any) -> Any:
    """Apply `convert` to the `value` of a condition. The dict of a message of the class `cls` becomes that first."""
    if isinstance(value, dict):
        # The caller reports a dict that does not fit.
        with contextlib.suppress(ValueError):
            value = filled(cls(), _members(cls.DESCRIPTOR, value))
    return convert(value)


def _with_documents(field: Any, value: Any) -> Any:
    """Return the value of a field with a message for the dict of each `Struct`, `Value` and `ListValue` in it.

    Such a dict has the fields of the message, but `filled` would take it for the JSON document.
    """
    if field is None or field.message_type is None:
        return value
    entry = entry_of(field)
    if entry and isinstance(value, Mapping):
        return {key: _with_documents(entry[1], one) for key, one in value.items()}
    if field.is_repeated:
        return [_element(field.message_type, one) for one in value] if isinstance(value, (list, tuple)) else value
    return _element(field.message_type, value)


def _element(described: Any, value: Any) -> Any:
    if not isinstance(value, dict):
        return value
    members = _members(described, value)
    if described.full_name not in DOCUMENTS:
        return members
    from google.protobuf.message_factory import GetMessageClass

    return filled(GetMessageClass(described)(), members)


def _members(described: Any, members: Mapping[str, Any]) -> dict[str, Any]:
    return {name: _with_documents(described.fields_by_name.get(name), one) for name, one in members.items()}
