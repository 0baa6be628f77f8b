"""Converts between what a protobuf message holds and the plain values of its hints (see `hints`)."""

import base64
import contextlib
import functools
import json
import math
import numbers
import re
import struct
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from pytikv._support.dates import datetime
from pytikv.model.records.kinds.protobuf.descriptors import (
    AS_BYTES,
    DOCUMENTS,
    DURATION,
    NULL_VALUE,
    PACKAGE,
    TIMES,
    TIMESTAMP,
    WITH_OWN_JSON,
    WRAPPERS,
    entry_of,
    is_message,
    may_hold_times,
    protobuf_class,
    type_name,
)

_EPOCH: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
_MAX_DURATION: Final = datetime.timedelta(seconds=315_576_000_000)
"""From duration.proto."""
_SECONDS: Final = re.compile(r"-?[\d.]+s|-?\d+\.\d{7,9}")
"""Matches a `Duration` in protobuf's notation, or a number of seconds that a timedelta would round."""
_NANOSECONDS: Final = re.compile(r"\.\d{6}(\d{1,3})(?!\d)")
"""Finds the digits that Python's times lack."""
WRAPPED_STRING: Final = re.compile(r'\{"value":"(?:[^"\\]|\\.)*"\}')
"""Matches a `StringValue` that was written as an object with its one field."""
_JSON_BOOLS: Final = {"true": True, "false": False}
_PLAIN_NAMES: Final = {TIMESTAMP: "datetime or a Timestamp", DURATION: "timedelta or a Duration"}
_FLOAT32_OVERFLOW: Final = 2.0**128 - 2.0**103
"""The least number that IEEE 754 rounds to infinity in 32 bits."""
_FIELDS_OF_VALUE: Final = {f"{kind}_value" for kind in ("null", "number", "string", "bool", "struct", "list")}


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
    if name in TIMES:
        # Other languages can store a time that Python does not have.
        with contextlib.suppress(OverflowError):
            span = datetime.timedelta(0, value.seconds, int(value.nanos / 1000))
            return _EPOCH + span if name == TIMESTAMP else span
    return value.value if value.DESCRIPTOR.file.name == WRAPPERS else value


def compared(value: Any) -> Any:
    """Like `plain`, but the times within a message have whole microseconds too. `value` itself is not changed."""
    if not hasattr(type(value), "MergeFrom"):
        return value
    if not is_message(type(value)):
        return converted_items(compared, value)
    if (held := plain(value)) is not value or not may_hold_times(value.DESCRIPTOR):
        return held
    copy = type(value)()
    copy.CopyFrom(value)
    for time in _times_in(copy):
        time.nanos = int(time.nanos / 1000) * 1000
    return copy


def _times_in(message: Any) -> Iterator[Any]:
    """Yield each `Timestamp` and `Duration` that is set in `message`, at any depth."""
    if message.DESCRIPTOR.full_name in TIMES:
        yield message
    for field, held in message.ListFields():
        if field.message_type is None or not may_hold_times(field.message_type):
            continue
        items = held.values() if entry_of(field) else held
        for nested in items if field.is_repeated else [held]:
            yield from _times_in(nested)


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
    """Set fields of a message to plain values or messages, and return it. Raises ValueError.

    None leaves a field with presence unset, and is refused for other fields. With `is_json`, names and values may also
    be in protobuf's JSON form, None stands for any default, and unknown names are skipped.
    """
    described: Any = message.DESCRIPTOR  # type: ignore[attr-defined]  # it is a message
    setters, chosen = _setters(described, is_json), dict[str, str]()
    for name, value in members.items():
        if name not in setters:
            if is_json and not described.full_name.startswith(PACKAGE):
                continue
            raise ValueError(f"its message has no field {name!r}")
        field, oneof, skips_none, assign = setters[name]
        if value is None and (skips_none or _lists_oneof(described, oneof, members)):
            continue
        try:
            if oneof and chosen.setdefault(oneof, field) != field:
                raise ValueError(f"{chosen[oneof]!r} has a value too, but the oneof {oneof!r} can have only one")
            assign(message, value)
        except (ValueError, TypeError, AttributeError, OverflowError, RecursionError) as error:
            inner = f"in {error.field!r}, " if isinstance(error, MisfitError) else ""
            raise MisfitError(f"{inner}{error}", field) from None
    return message


def _lists_oneof(message: Any, oneof: str, members: Mapping[str, Any]) -> bool:
    """Return True if `members` names several fields of `oneof`, as a row without the class does. None is unset then."""
    return bool(oneof) and sum(field.name in members for field in message.oneofs_by_name[oneof].fields) > 1


@functools.lru_cache(1024)
def _setters(message: Any, is_json: bool) -> dict[str, tuple[str, str, bool, Callable[[Any, Any], None]]]:
    found = {}
    for field in message.fields:
        oneof = getattr(field.containing_oneof, "name", "")
        # In JSON, null is one of the things that a `Value` can hold, and the only member of `NullValue`.
        is_value = type_name(field) in (PACKAGE + "Value", NULL_VALUE) and not field.is_repeated
        skips_none = not is_value if is_json else field.has_presence
        found[field.name] = (field.name, oneof, skips_none, _setter(field, is_json))
    return {field.json_name: found[field.name] for field in message.fields if is_json} | found


def _setter(field: Any, is_json: bool) -> Callable[[Any, Any], None]:
    name, entry = field.name, entry_of(field)
    item = entry[1] if entry else field
    convert = None if item.message_type else _scalar_converter(item, is_json)

    def set_map(message: Any, values: Any) -> None:
        if not isinstance(values, Mapping):
            raise TypeError("it must be a dict")
        held = getattr(message, name)
        for key, value in values.items():
            key = convert_key(_JSON_BOOLS.get(key, key) if is_json and has_bool_keys else key)
            if convert is None:
                fill(held[key], value, is_json)
            else:
                held[key] = convert(value)

    def set_list(message: Any, values: Any) -> None:
        if isinstance(values, (str, bytes, bytearray, Mapping)) or not isinstance(values, Iterable):
            raise TypeError("it must be a list; in a file, write it as JSON" if is_json else "it must be a list")
        held = getattr(message, name)
        if convert is None:
            for value in values:
                fill(held.add(), value, is_json)
        else:
            held.extend(list(map(convert, values)))

    if entry:
        convert_key, has_bool_keys = _scalar_converter(entry[0], is_json), protobuf_class(entry[0]) is bool
        return set_map
    if field.is_repeated:
        return set_list
    if convert is None:
        return lambda message, value: fill(getattr(message, name), value, is_json)
    return lambda message, value: setattr(message, name, convert(value))


def fill(target: Any, value: Any, is_json: bool) -> None:
    """Give the nested message `target` a value."""
    described = target.DESCRIPTOR
    name = described.full_name
    target.SetInParent()
    if issubclass(type(value), str) and name in TIMES and is_json:
        value = _time_of_text(type(target), value)
    if type(value) is type(target):
        target.CopyFrom(value)
    elif is_message(type(value)) and value.DESCRIPTOR.full_name == name:
        # The class is from another descriptor pool.
        target.MergeFromString(value.SerializePartialToString())
    elif isinstance(value, datetime.datetime) and name == TIMESTAMP:
        if value.utcoffset() is None:
            raise ValueError("it has no time zone: add an offset such as Z, or pass time_zone to a load")
        target.FromDatetime(value)
        # This is the rest after the microseconds in pandas, and the whole fraction in Google's client libraries.
        target.nanos += getattr(value, "nanosecond", 0) % 1000
    elif isinstance(value, datetime.timedelta) and name == DURATION:
        if abs(value) > _MAX_DURATION:
            raise ValueError("a Duration has at most 10,000 years")
        target.FromTimedelta(value)
        target.FromNanoseconds(target.ToNanoseconds() + getattr(value, "nanoseconds", 0))
    elif name in WITH_OWN_JSON and not _has_fields(name, value, is_json):
        _parse(target, value, is_json)
    elif isinstance(value, Mapping):
        filled(target, value, is_json=is_json)
    elif described.file.name == WRAPPERS and value is not None:
        filled(target, {"value": value}, is_json=is_json)
    else:
        raise TypeError(f"it must be a {_PLAIN_NAMES.get(name, described.name)}")


def _has_fields(name: str, value: Any, is_json: bool) -> bool:
    """Return True if `value` is a dict of the fields of the well-known type `name`, and not its own JSON."""
    if not isinstance(value, Mapping):
        return False
    if name == PACKAGE + "Value":
        return not is_json and type(value) is dict and bool(value) and value.keys() <= _FIELDS_OF_VALUE
    if name in DOCUMENTS:
        return not is_json and name != PACKAGE + "Struct"
    return "@type" not in value


def _parse(target: Any, value: Any, is_json: bool) -> None:
    """Fill a well-known type from its own JSON. `is_json` says that it may be from an export; see `json_form`."""
    from google.protobuf import json_format
    from google.protobuf.message import DecodeError

    has_members = is_json and issubclass(type(value), Mapping)
    members = value if has_members else {}
    if _is_old_export(target.DESCRIPTOR.name, members):
        raise ValueError(
            f"it has the internal fields of a {target.DESCRIPTOR.name}, as pytikv 0.7 exported them without the class, "
            "and would be loaded as another document: export the table again"
        )
    try:
        if members.keys() == {AS_BYTES}:
            target.ParseFromString(_bytes_of_text(members[AS_BYTES]))
        else:
            json_format.ParseDict(value if is_json else _as_json(value), target)
    except (json_format.ParseError, DecodeError) as error:
        raise ValueError(str(error)) from None
    except KeyError as error:
        # The parser does not check this itself.
        raise ValueError(f"an Any of a well-known type needs the member {error}") from None


def _as_json(value: Any) -> Any:
    """Return `value` with dicts and lists in place of the `Struct` and `ListValue` messages that a read gives."""
    if isinstance(value, Mapping):
        return {key: _as_json(value[key]) for key in value}
    if isinstance(value, Sequence) and not isinstance(value, (str, bytes, bytearray)):
        return list(map(_as_json, value))
    return value


def _is_old_export(name: str, value: Any) -> bool:
    """Return True if `value` is the message `name` as a dict of all its fields, and not its own JSON."""
    if not isinstance(value, Mapping):
        return False
    if name == "ListValue":
        return value.keys() == {"values"}
    if name == "Struct" and value.keys() == {"fields"} and isinstance(value["fields"], Mapping):
        return all(_is_old_export("Value", one) for one in value["fields"].values())
    return name == "Value" and value.keys() == _FIELDS_OF_VALUE


def _scalar_converter(field: Any, is_json: bool) -> Callable[[Any], Any]:
    cls, enum = protobuf_class(field), field.enum_type
    read: Any = {int: int, float: float, bytes: _bytes_of_text}.get(cls) if is_json else None
    accepted: Any = {int: numbers.Integral, float: numbers.Real}.get(cls, cls)

    def convert(value: Any) -> Any:
        if type(value) is cls:
            return value
        if value is None and is_json and type_name(field) == NULL_VALUE:
            return 0
        value = plain(value)
        if isinstance(value, str) and enum is not None and (is_json or not value.lstrip("-").isdigit()):
            return enum_number(enum, value)
        if isinstance(value, str) and read is not None:
            return read(value)
        if cls is int and isinstance(value, float) and value.is_integer():
            return int(value)
        # Protobuf would take 2 for True, True for 1.0, and bytes for their text.
        if not isinstance(value, accepted) or (isinstance(value, bool) and cls is not bool):
            raise TypeError(f"it must be {cls.__name__}")
        return value

    def convert_float32(value: Any) -> Any:
        number = convert(value)
        # Protobuf would store infinity.
        if _FLOAT32_OVERFLOW <= abs(number) < math.inf:
            raise ValueError("it is too large for a float of 32 bits")
        return number

    return convert_float32 if field.type == field.TYPE_FLOAT else convert


def enum_number(enum: Any, text: str) -> int:
    """Return the number of an enum value that is written as its name or number. Raises ValueError."""
    found = enum.values_by_name.get(text)
    found = found or next((one for one in enum.values if one.name.casefold() == text.strip().casefold()), None)
    if found is None and not text.strip().lstrip("-").isdigit():
        raise ValueError(f"write one of {', '.join(one.name.upper() for one in enum.values[:20])}, or its number")
    return int(text if found is None else found.number)


def _bytes_of_text(text: str) -> bytes:
    # Protobuf's JSON allows both alphabets, with or without padding.
    standard = text.replace("-", "+").replace("_", "/")
    return base64.b64decode(standard + "=" * (-len(text) % 4), validate=True)


def own_text(cls: Any, text: str) -> Any:
    """Parse a well-known type in a notation that the parser of its plain value would refuse or round.

    These are protobuf's durations, times with nanoseconds, and JSON objects with the type's fields. Return None for
    other notations. Raises ValueError.
    """
    name = cls.DESCRIPTOR.full_name
    if name == PACKAGE + "StringValue":
        if WRAPPED_STRING.fullmatch(text):
            raise ValueError("this may be a string or its wrapper: write it as JSON, in a column that ends in :json")
    elif text.startswith(('{"seconds":', '{"value":')):
        return filled(cls(), json.loads(text), is_json=True)
    if name == DURATION and _SECONDS.fullmatch(text):
        duration = cls()
        duration.FromJsonString(text.removesuffix("s") + "s")
        return duration
    fine = _NANOSECONDS.search(text)
    if name not in TIMES or fine is None or not int(fine[1]):
        return None
    if name == DURATION:
        raise ValueError("write a duration with nanoseconds in seconds, as in 1.000000001s")
    time = datetime.datetime.fromisoformat(text.strip())
    if time.tzinfo is None:
        raise ValueError("a time with nanoseconds needs an offset, such as Z")
    timestamp = cls()
    timestamp.FromDatetime(time)
    timestamp.nanos += int(fine[1].ljust(3, "0"))
    return timestamp


def _time_of_text(cls: Any, text: str) -> Any:
    import msgspec

    plain_class = datetime.datetime if cls.DESCRIPTOR.full_name == TIMESTAMP else datetime.timedelta
    return own_text(cls, text) or msgspec.convert(text, plain_class)
