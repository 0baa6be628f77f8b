"""Writes messages as JSON that a load reads back unchanged.

This is protobuf's JSON with the original field names. Where that cannot hold the value of a well-known type, an object
with the type's fields replaces it, as for an `Any` whose type this process lacks. Any object could be the document of a
`Struct` or a `Value`, so these get `{"@protobuf": BASE64}` instead, as for a NaN.
"""

import base64
import contextlib
import copy
import functools
from typing import Any, Final

from google.protobuf import json_format

from pytikv.model.records.kinds.protobuf.descriptors import (
    AS_BYTES,
    DOCUMENTS,
    TIMES,
    WITH_OWN_JSON,
    entry_of,
    reachable_messages,
)
from pytikv.model.records.kinds.protobuf.values import fill

_NO_JSON: Final = (json_format.Error, TypeError, ValueError)
_as_dict: Final = functools.partial(json_format.MessageToDict, preserving_proto_field_name=True)


def json_of(message: Any) -> Any:
    """Return a message as JSON values. Unknown fields are left out."""
    name = message.DESCRIPTOR.full_name
    with contextlib.suppress(*_NO_JSON):
        if _is_lossless(message.DESCRIPTOR):
            return _as_dict(message)
        if name in WITH_OWN_JSON:
            found, back = _as_dict(message), type(message)()
            fill(back, found, True)
            if _bytes_of(back) == _bytes_of(message):
                return found
    if name in DOCUMENTS:
        return {AS_BYTES: base64.b64encode(_bytes_of(message)).decode()}
    if name in WITH_OWN_JSON or name in TIMES:
        return {field.name: _member(value) for field, value in message.ListFields()}
    return _by_field(message)


def _by_field(message: Any) -> dict[str, Any]:
    rest, nested = copy.copy(message), dict[str, Any]()
    for field, value in message.ListFields():
        if field.is_extension:
            rest.ClearExtension(field)
            nested[f"[{field.full_name}]"] = _extension(type(message), field, value)
            continue
        entry = entry_of(field)
        if (entry[1] if entry else field).message_type is None:
            continue
        rest.ClearField(field.name)
        if entry:
            nested[field.name] = {key: json_of(value[key]) for key in sorted(value)}
        else:
            nested[field.name] = list(map(json_of, value)) if field.is_repeated else json_of(value)
    found = _as_dict(rest) | nested
    return {field.name: found[field.name] for field in message.DESCRIPTOR.fields if field.name in found} | found


def _extension(cls: Any, field: Any, value: Any) -> Any:
    """Return the JSON value of an extension of the message class `cls`."""
    if field.message_type is not None:
        return list(map(json_of, value)) if field.is_repeated else json_of(value)
    alone = cls()
    if field.is_repeated:
        alone.Extensions[field].extend(value)
    else:
        alone.Extensions[field] = value
    [found] = _as_dict(alone).values()
    return found


def _member(value: Any) -> Any:
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    return value if isinstance(value, (int, str)) else list(value)


@functools.lru_cache(1024)
def _is_lossless(described: Any) -> bool:
    """Return True if protobuf's JSON has every value of a message, unless it raises an error."""
    # Protobuf 6.31 writes a repeated extension under its short name, where it replaces a field of that name.
    return not any(one.full_name in WITH_OWN_JSON or one.extension_ranges for one in reachable_messages(described))


def _bytes_of(message: Any) -> bytes:
    return bytes(message.SerializeToString(deterministic=True))
