"""Converts protobuf messages to and from dicts, for reflected tables and data migrations.

A nested message, including a well-known type, becomes a dict. A repeated field becomes a list, and an unset field None.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Mapping
from typing import Any

from pytikv.model.errors import RowError, explained, shown
from pytikv.model.records.kinds.protobuf.descriptors import is_repeated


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
    """Convert the dicts in `changes` to the nested message types of `message`'s fields. Raises RowError."""
    found = dict(changes)
    for name, value in changes.items():
        field = message.DESCRIPTOR.fields_by_name.get(name)
        if field is None or field.message_type is None or value is None:
            continue
        holder = type(message)()
        try:
            _set(holder, field, value)
        except (TypeError, ValueError, AttributeError) as error:
            text = f"table {table!r}: the field {name!r} cannot be {shown(value)}: {explained(error)}"
            raise RowError(text, table=table, field=name) from error
        found[name] = getattr(holder, name)
    return found


def as_operand(cls: Any, convert: Callable[[Any], Any], value: Any) -> Any:
    """Apply `convert` to the `value` of a condition. The dict of a message of the class `cls` becomes that first."""
    if isinstance(value, dict):
        # The caller reports a dict that does not fit.
        with contextlib.suppress(TypeError, ValueError, AttributeError):
            _fill(message := cls(), value)
            value = message
    return convert(value)


def _set(message: Any, field: Any, value: Any) -> None:
    # The constructor would take the dict of a Struct for its JSON, and older versions take no dicts in maps.
    nested = field.message_type
    is_map = nested is not None and nested.GetOptions().map_entry
    if nested is not None and is_map and nested.fields_by_name["value"].message_type is not None:
        for key, one in value.items():
            _fill(getattr(message, field.name)[key], one)
    elif nested is None or is_map:
        message.MergeFrom(type(message)(**{field.name: value}))
    elif is_repeated(field):
        for one in value:
            _fill(getattr(message, field.name).add(), one)
    else:
        _fill(getattr(message, field.name), value)


def _fill(message: Any, members: Any) -> None:
    message.SetInParent()
    if not isinstance(members, Mapping) and hasattr(message, "FromDatetime"):
        message.FromDatetime(members)
        return
    for name, value in members.items():
        field = message.DESCRIPTOR.fields_by_name.get(name)
        if field is None:
            raise ValueError(f"its message has no field {name!r}")
        if value is not None:
            _set(message, field, value)
