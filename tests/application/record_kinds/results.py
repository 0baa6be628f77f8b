"""Convert what pytikv returns to the plain values of the reference model, and compare the two strictly."""

import base64
import enum
import functools
import json
import math
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec
from google.protobuf import json_format
from google.protobuf.duration_pb2 import Duration
from google.protobuf.message import Message
from google.protobuf.timestamp_pb2 import Timestamp

from tests.application.record_kinds.fields import COLORS, EPOCH, Type, float32, message_name, with_nanos
from tests.application.record_kinds.prelude import ArrowRow


def plain(type_: Type, value: Any, *, is_computed: bool = False) -> Any:
    """Convert a result. What has an unexpected class stays as it is, and so differs from the expected value.

    Records may hold well-known types, but a result that `is_computed`, such as a total, must not have them.
    """
    if value is None:
        return None
    if isinstance(value, ArrowRow):
        return _from_arrow(type_, value, value.is_protobuf)
    if isinstance(value, enum.Enum):
        return value.value
    if type_.name == "record":
        members = _members(type_, value)
        known = {name: plain(one, members[name], is_computed=is_computed) for name, one in type_.fields.items()}
        return members | known
    if type_.name == "list":
        return [plain(type_.item, one, is_computed=is_computed) for one in value]
    if type_.name == "map":
        return {plain(type_.key, key, is_computed=is_computed): plain(type_.item, value[key]) for key in value}
    return _unheld(type_, value) if message_name(type_) and not is_computed else value


def _members(type_: Type, record: Any) -> dict[str, Any]:
    if isinstance(record, dict):
        return record
    if isinstance(record, Message):
        unset = [field.name for field in record.DESCRIPTOR.fields if field.has_presence]
        unset = [name for name in unset if not record.HasField(name)]
        return {name: None if name in unset else getattr(record, name) for name in type_.fields}
    return {name: getattr(record, name) for name in type_.fields}


def _unheld(type_: Type, value: Any) -> Any:
    """Return the plain value of a well-known type. Without the class, that type is a dict of its fields."""
    if type_.name in ("Struct", "union"):
        if isinstance(value, Message):
            if type_.name == "union" and value.HasField("null_value"):
                return value
            value = json_format.MessageToDict(value)
            return int(value) if isinstance(value, float) and value.is_integer() else value
        return _from_dict_of_fields(type_, value)
    if not isinstance(value, (Message, dict)):
        return value
    get = value.__getitem__ if isinstance(value, dict) else value.__getattribute__
    if type_.is_wrapped:
        return get("value")
    if type_.name == "Duration":
        return timedelta(seconds=get("seconds"), microseconds=get("nanos") / 1000)
    micros, nanos = divmod(get("nanos"), 1000)
    return with_nanos(EPOCH + timedelta(seconds=get("seconds"), microseconds=micros), nanos)


def _from_dict_of_fields(type_: Type, value: Any) -> Any:
    def is_value(one: Any) -> bool:
        return isinstance(one, dict) and "null_value" in one

    def of_value(one: dict[str, Any]) -> Any:
        ((name, content),) = [(name, content) for name, content in one.items() if content is not None]
        if name == "struct_value":
            return {key: of_value(inner) for key, inner in content["fields"].items()}
        if name == "list_value":
            return list(map(of_value, content["values"]))
        return None if name == "null_value" else content

    if type_.name == "union" and is_value(value):
        content = of_value(value)
        return int(content) if isinstance(content, float) and content.is_integer() else content
    if type_.name == "Struct" and list(value) == ["fields"] and all(map(is_value, value["fields"].values())):
        return of_value({"struct_value": value})
    return value


def _from_arrow(type_: Type, value: Any, is_protobuf: bool, *, is_json: bool = False) -> Any:
    """Convert a value of Arrow. A column of a type that Arrow lacks has strings, which are JSON."""
    if isinstance(value, str) and not type_.is_scalar and not is_json:
        value, is_json = json.loads(value), True
    if value is None:
        return None
    convert = functools.partial(_from_arrow, is_protobuf=is_protobuf, is_json=is_json)
    if type_.name == "record":
        defaults = {name: one.default for name, one in type_.fields.items() if is_json and is_protobuf}
        return {name: convert(one, (defaults | value)[name]) for name, one in type_.fields.items()}
    if type_.name == "list":
        return [convert(type_.item, one) for one in value]
    if type_.name == "map":
        convert_key = int if type_.key.family == "int" else str
        return {convert_key(key): convert(type_.item, one) for key, one in dict(value).items()}
    if not is_json:
        return value
    return _from_json_of_protobuf(type_, value) if is_protobuf else _from_json(type_, value)


def _from_json(type_: Type, value: Any) -> Any:
    if type_.name == "bytes" and isinstance(value, str):
        return base64.b64decode(value)
    if type_.is_time:
        return msgspec.convert(value, datetime if type_.name == "Timestamp" else timedelta)
    return math.inf if type_.family == "float" and value == "Infinity" else value


def _from_json_of_protobuf(type_: Type, value: Any) -> Any:
    if type_.is_time:
        time = Timestamp() if type_.name == "Timestamp" else Duration()
        time.FromJsonString(value)
        return _unheld(type_, time)
    if type_.family == "int" or (type_.name == "union" and isinstance(value, float)):
        return int(value)
    if type_.name == "float":
        return float32(float(value))
    return COLORS.get(value, value) if type_.name == "enum" else _from_json(type_, value)


def canonical(value: Any) -> str:
    """Return a text that is equal only for equal values of the same classes: 1, 1.0 and True all differ."""
    if isinstance(value, dict):
        return "{" + ", ".join(sorted(f"{canonical(key)}: {canonical(one)}" for key, one in value.items())) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(canonical, value)) + "]"
    if isinstance(value, datetime) and value.tzinfo is not None:
        nanos = getattr(value, "nanos", 0)
        return value.astimezone(UTC).isoformat() + (f" + {nanos} ns" if nanos else "")
    # Protobuf does not keep the sign of a zero everywhere, and the two zeros are equal.
    return repr(value + 0.0 if type(value) is float else value)
