"""Converts between what a protobuf message holds and the plain values of its hints (see `hints`)."""

from __future__ import annotations

import base64
import contextlib
import functools
import json
import re
import struct
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from pytikv._support.dates import datetime
from pytikv.model.records.kinds.protobuf.descriptors import (
    DURATION,
    PACKAGE,
    TIMESTAMP,
    WITH_OWN_JSON,
    WRAPPERS,
    entry_of,
    is_message,
    is_repeated,
    protobuf_class,
)

_EPOCH: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
OWN_TIME: Final = {TIMESTAMP: re.compile(r".{19}\.\d{7,9}(?:Z|[+-]\d\d:\d\d)"), DURATION: re.compile(r"-?[\d.]+s")}
"""Matches the strings that only protobuf's parser reads without loss."""


class MisfitError(ValueError):
    """A value does not fit the field `field` of a message."""

    def __init__(self, text: str, field: str = "") -> None:
        super().__init__(text)
        self.field = field


# --- from messages to plain values ------------------------------------------------------------------------------------


def plain(value: Any) -> Any:
    """Return a value that a message holds in the class of its hint. Any other value stays as it is."""
    if not hasattr(type(value), "MergeFrom"):
        return value
    if not is_message(type(value)):
        return converted_items(plain, value)
    name = value.DESCRIPTOR.full_name
    if name in OWN_TIME:
        # Other languages can store a time that Python does not have.
        with contextlib.suppress(OverflowError):
            span = datetime.timedelta(0, value.seconds, int(value.nanos / 1000))
            return _EPOCH + span if name == TIMESTAMP else span
    return value.value if value.DESCRIPTOR.file.name == WRAPPERS else value


def operand(value: Any) -> Any:
    """Like `plain`, but the elements of a container stay as they are, so that a formula copies them without loss."""
    if hasattr(type(value), "MergeFrom"):
        return plain(value) if is_message(type(value)) else converted_items(lambda one: one, value)
    return value


def converted_items(convert: Callable[[Any], Any], value: Any) -> Any:
    """Convert the elements of a list or the values of a map. Any other value stays as it is."""
    if isinstance(value, Mapping):
        return {key: convert(value[key]) for key in value}
    is_list = isinstance(value, list) or (hasattr(type(value), "MergeFrom") and not is_message(type(value)))
    return list(map(convert, value)) if is_list else value


def float32(value: Any) -> Any:
    """Round a number as a `float` field of 32 bits does. Any other value stays as it is."""
    value = plain(value)
    if isinstance(value, (int, float)) and not isinstance(value, bool):
        with contextlib.suppress(OverflowError):
            return struct.unpack("f", struct.pack("f", value))[0]
    return value


# --- from plain values to messages ------------------------------------------------------------------------------------


def filled[M](message: M, members: Mapping[str, Any], *, is_json: bool = False) -> M:
    """Set fields of a message to plain values or messages, and return it. None sets nothing. Raises ValueError.

    With `is_json`, names and values may also be in protobuf's JSON form, and unknown names are skipped.
    """
    described: Any = message.DESCRIPTOR  # type: ignore[attr-defined]  # it is a message
    setters, chosen = _setters(described, is_json), dict[str, str]()
    for name, value in members.items():
        if name not in setters:
            if is_json and not described.full_name.startswith(PACKAGE):
                continue
            raise ValueError(f"its message has no field {name!r}")
        field, oneof, takes_null, assign = setters[name]
        if value is None and not takes_null:
            continue
        try:
            if oneof and chosen.setdefault(oneof, field) != field:
                raise ValueError(f"{chosen[oneof]!r} has a value too, but the oneof {oneof!r} can have only one")
            assign(message, value)
        except (ValueError, TypeError, AttributeError, OverflowError) as error:
            inner = f"in {error.field!r}, " if isinstance(error, MisfitError) else ""
            raise MisfitError(f"{inner}{error}", field) from None
    return message


@functools.lru_cache(1024)
def _setters(message: Any, is_json: bool) -> dict[str, tuple[str, str, bool, Callable[[Any, Any], None]]]:
    found = {}
    for field in message.fields:
        oneof = getattr(field.containing_oneof, "name", "")
        is_value = getattr(field.message_type, "full_name", "") == PACKAGE + "Value" and not is_repeated(field)
        found[field.name] = (field.name, oneof, is_json and is_value, _setter(field, is_json))
    return {field.json_name: found[field.name] for field in message.fields if is_json} | found


def _setter(field: Any, is_json: bool) -> Callable[[Any, Any], None]:
    name, entry = field.name, entry_of(field)
    item = entry[1] if entry else field
    convert = None if item.message_type else _scalar_converter(item, is_json)

    def set_map(message: Any, values: Any) -> None:
        held = getattr(message, name)
        for key, value in values.items():
            key = convert_key({"true": True, "false": False}.get(key, key) if has_bool_keys else key)
            if convert is None:
                _fill(held[key], value, is_json)
            else:
                held[key] = convert(value)

    def set_list(message: Any, values: Any) -> None:
        if isinstance(values, (str, bytes, Mapping)) or not isinstance(values, Iterable):
            raise TypeError("it must be a list; in a file, write it as JSON")
        held = getattr(message, name)
        if convert is not None:
            held.extend(list(map(convert, values)))
        for value in values if convert is None else ():
            _fill(held.add(), value, is_json)

    if entry:
        convert_key, has_bool_keys = _scalar_converter(entry[0], is_json), protobuf_class(entry[0]) is bool
        return set_map
    if is_repeated(field):
        return set_list
    if convert is None:
        return lambda message, value: _fill(getattr(message, name), value, is_json)
    return lambda message, value: setattr(message, name, convert(value))


def _fill(target: Any, value: Any, is_json: bool) -> None:
    """Give the nested message `target` a value."""
    described = target.DESCRIPTOR
    name = described.full_name
    target.SetInParent()
    if isinstance(value, str) and name in OWN_TIME and is_json:
        value = own_text(type(target), value) or _iso_time(name, value)
    if is_message(type(value)):
        target.CopyFrom(value)
    elif isinstance(value, datetime.datetime) and name == TIMESTAMP:
        if value.utcoffset() is None:
            raise ValueError("it has no time zone: add an offset such as Z, or pass time_zone to a load")
        target.FromDatetime(value)
    elif isinstance(value, datetime.timedelta) and name == DURATION:
        target.FromTimedelta(value)
    elif name in WITH_OWN_JSON and (is_json or name == PACKAGE + "Struct" or not isinstance(value, Mapping)):
        from google.protobuf import json_format

        try:
            json_format.ParseDict(value, target)
        except json_format.ParseError as error:
            raise ValueError(str(error)) from None
    elif isinstance(value, Mapping):
        filled(target, value, is_json=is_json)
    elif described.file.name == WRAPPERS and value is not None:
        filled(target, {"value": value}, is_json=is_json)
    else:
        raise TypeError(f"it must be a {described.name}")


def _scalar_converter(field: Any, is_json: bool) -> Callable[[Any], Any]:
    cls, enum = protobuf_class(field), field.enum_type
    read: Any = {int: int, float: float, bytes: _bytes_of_text}.get(cls) if is_json else None

    def convert(value: Any) -> Any:
        if type(value) is cls:
            return value
        if isinstance(value, str) and enum is not None and (is_json or value in enum.values_by_name):
            return enum_number(enum, value)
        if isinstance(value, str) and read is not None:
            return read(value)
        if cls is int and isinstance(value, float) and value.is_integer():
            return int(value)
        # Protobuf would take 2 for True, True for 1.0, and bytes for their text.
        if isinstance(value, bool) is not (cls is bool) or (cls is str and not isinstance(value, str)):
            raise TypeError(f"it must be {cls.__name__}")
        return value

    return convert


def enum_number(enum: Any, text: str) -> int:
    """Return the number of an enum value that is written as its name or number. Raises ValueError."""
    found = enum.values_by_name.get(text)
    found = found or next((one for one in enum.values if one.name.casefold() == text.strip().casefold()), None)
    if found is None and not text.strip().lstrip("-").isdigit():
        raise ValueError(f"write one of {', '.join(one.name.upper() for one in enum.values[:20])}, or its number")
    return int(text if found is None else found.number)


def _bytes_of_text(text: str) -> bytes:
    return base64.b64decode(text + "=" * (-len(text) % 4), b"-_", validate=True)


def own_text(cls: Any, text: str) -> Any:
    """Parse a well-known type in protobuf's notation, or in that of an export without the class. Else return None."""
    name = cls.DESCRIPTOR.full_name
    if text.startswith(('{"seconds":', '{"value":')):
        if name == PACKAGE + "StringValue":
            raise ValueError("this may be a text or its wrapper: write it as JSON, in a column that ends in :json")
        return filled(cls(), json.loads(text), is_json=True)
    if name not in OWN_TIME or not OWN_TIME[name].fullmatch(text):
        return None
    message = cls()
    message.FromJsonString(text)
    return message


def _iso_time(name: str, text: str) -> Any:
    import msgspec

    return msgspec.convert(text, datetime.datetime if name == TIMESTAMP else datetime.timedelta)
