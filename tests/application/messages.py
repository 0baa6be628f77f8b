"""Protobuf classes, of which the truth knows nothing. Its rows have None where a field of a message is not set."""

import datetime
import re
from collections.abc import Mapping, MutableSequence
from typing import Any

from pytikv.model.records.kinds.protobuf.dicts import message_values

_EPOCH = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)


def with_presence(source: str) -> str:
    """Let the functions in drawn source see None, and not zero, in a field that is not set."""
    return re.sub(r"\brow\.(\w+)", r"messages.field_of(row, '\1')", source)


def field_of(record: Any, path: str) -> Any:
    for name in path.split("."):
        record = message_values(record)[name] if hasattr(record, "ListFields") else getattr(record, name)
    return record


def without_message(value: Any) -> Any:
    """Return the list, dict or datetime for a value of a message. Other values stay as they are."""
    if hasattr(value, "ToDatetime"):
        return value.ToDatetime(datetime.UTC)
    if isinstance(value, Mapping):
        # A reflected table returns a Timestamp as a dict.
        if value.keys() == {"seconds", "nanos"}:
            return _EPOCH + datetime.timedelta(seconds=value["seconds"], microseconds=value["nanos"] // 1000)
        return dict(value)
    return list(value) if isinstance(value, MutableSequence) else value
