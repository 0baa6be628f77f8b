"""Gives each field of a protobuf message a type hint.

| field | hint |
|---|---|
| a scalar or an enum | `int`, `float`, `str`, `bytes` or `bool`, and None if it has explicit presence |
| `Timestamp`, `Duration`, a wrapper | `datetime`, `timedelta` or the wrapped scalar, and None |
| another message | its class, and None |
| a repeated field, a map | `list`, `dict` |

Times are compared and indexed to the microsecond. A value that is only copied keeps its nanoseconds.
"""

import functools
from typing import Annotated, Any

from pytikv._support.dates import datetime
from pytikv.model.records.kinds.protobuf.descriptors import (
    GENERATED_FILE,
    TIMES,
    TIMESTAMP,
    WRAPPERS,
    entry_of,
    protobuf_class,
)
from pytikv.model.records.kinds.protobuf.values import converted_items, enum_number, float32, own_text, plain
from pytikv.model.records.refinements import Refinement, refinement_of


def message_hints(cls: Any) -> dict[str, Any]:
    """Return the type of each field of a message."""
    return {field.name: _hint(field) for field in cls.DESCRIPTOR.fields}


def _hint(field: Any) -> Any:
    entry = entry_of(field)
    item = _element_hint(entry[1] if entry else field)
    if not field.is_repeated:
        return item | None if field.has_presence else item
    container: Any = dict[protobuf_class(entry[0]), item] if entry else list[item]  # type: ignore[misc, valid-type]  # made at run time
    return Annotated[
        container, Refinement(convert=functools.partial(converted_items, refinement_of(item).convert or plain))
    ]


def _element_hint(field: Any) -> Any:
    nested = field.message_type
    if nested is None:
        cls, options = _scalar(field)
        return Annotated[cls, Refinement(**options)] if options else cls
    from google.protobuf.message_factory import GetMessageClass

    holder = GetMessageClass(nested)
    cls, options = holder, {}
    held: dict[str, Any] = {"convert": plain, "holder": holder, "read_text": functools.partial(own_text, holder)}
    if nested.full_name == TIMESTAMP:
        cls, options = datetime.datetime, {**held, "tz": True}
    elif nested.full_name in TIMES:
        cls, options = datetime.timedelta, held
    elif nested.file.name == WRAPPERS:
        cls, options = _scalar(nested.fields[0])
        options = held | options
    # An application cannot create the messages of a generated class. It has their dicts.
    if field.file.name == GENERATED_FILE:
        from pytikv.model.records.kinds.protobuf.dicts import as_operand

        options["convert"] = functools.partial(as_operand, holder, options.get("convert", plain))
    elif options.get("convert") is plain:
        options["is_lossless"] = True
    return Annotated[cls, Refinement(**options)] if options else cls


def _scalar(field: Any) -> tuple[type, dict[str, Any]]:
    options: dict[str, Any] = {}
    if field.enum_type is not None:
        options["read_text"] = functools.partial(enum_number, field.enum_type)
    elif field.type == field.TYPE_FLOAT:
        options["convert"] = float32
    elif field.cpp_type == field.CPPTYPE_UINT64:
        options["arrow"] = "uint64"
    return protobuf_class(field), options
