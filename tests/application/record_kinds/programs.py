"""The source code that declares the logical table for one variant."""

from collections.abc import Iterator

from tests.application.record_kinds.fields import COLORS, Type, message_name
from tests.application.record_kinds.limits import Variant
from tests.application.record_kinds.reference import Check, Index, Rule

_IMPORTS = """\
import dataclasses, enum, msgspec, pydantic
from datetime import UTC, date, datetime, timedelta, timezone
from math import inf
from typing import Any
from pytikv.model import Avg, Count, Desc, Index, Max, Min, Sum, Table, columns
from tests.application.record_kinds.prelude import *
from tests.support.messages import message
"""
_HINTS = {
    "string": "str",
    "enum": "Color",
    "Timestamp": "datetime",
    "Duration": "timedelta",
    "Struct": "dict[str, Any]",
    "union": "int | str",
}
_HEADS = {
    "dataclass": "@dataclasses.dataclass\nclass {}:",
    "struct": "class {}(msgspec.Struct):",
    "pydantic": "class {}(pydantic.BaseModel):",
    "pydantic dataclass": "@pydantic.dataclasses.dataclass\nclass {}:",
}


def classes_source(row: Type, variant: Variant) -> str:
    records = {one.cls: one for one in row.parts() if one.name == "record"}
    lines = _messages(records) if variant.kind == "protobuf" else _classes(records, variant)
    return "\n".join([_IMPORTS, *lines, ""])


def table_source(rules: list[Rule], variant: Variant) -> str:
    options = [f"keys={variant.keys!r}", f"codec={variant.codec!r}"]
    if indexes := [rule.source for rule in rules if isinstance(rule, Index)]:
        options.append(f"index=[{', '.join(indexes)}]")
    if checks := [rule.source for rule in rules if isinstance(rule, Check)]:
        options.append(f"checks={{{', '.join(checks)}}}")
    return f"c = columns(Row)\nt = table = Table('row', Row, key='id', {', '.join(options)})\n"


def reflection_source(row: Type, variant: Variant) -> str:
    """Return the lines after which the steps use no class: records are dicts, and enums are ints."""
    nested = {one.cls: one for one in row.parts() if one.name == "record" and one is not row}
    lines = ["t = reflected(db)", "c, Color = t.c, COLOR_NUMBERS"]
    if variant.kind == "protobuf":
        lines.append("held = returning_dicts(held)")
    for name, record in nested.items():
        lines.append(f"{name} = dict_maker({ {field: one.default for field, one in record.fields.items()} })")
    return "\n".join([*lines, ""])


def _classes(records: dict[str, Type], variant: Variant) -> Iterator[str]:
    kind = "pydantic dataclass" if variant.kind == "pydantic" and variant.has_other_classes else variant.kind
    yield f"Color, held = enum.{'IntEnum' if variant.has_other_classes else 'Enum'}('Color', {COLORS}), not_held"
    for name, record in records.items():
        yield _HEADS[kind].format(name)
        for field, type_ in record.fields.items():
            yield f"    {field}: {_hint(type_)}{'' if field == 'id' else ' = ' + _default(type_, kind)}"


def _hint(type_: Type) -> str:
    if type_.name == "list":
        hint = f"list[{_hint(type_.item)}]"
    elif type_.name == "map":
        hint = f"dict[{_hint(type_.key)}, {_hint(type_.item)}]"
    else:
        hint = type_.cls or _HINTS.get(type_.name, type_.family)
    return f"{hint} | None" if type_.is_optional else hint


def _default(type_: Type, kind: str) -> str:
    if type_.item is not None and kind.endswith("dataclass"):
        return f"dataclasses.field(default_factory={type(type_.default).__name__})"
    return "Color.NONE" if type_.name == "enum" and not type_.is_optional else repr(type_.default)


def _messages(records: dict[str, Type]) -> Iterator[str]:
    texts = {name: _message_text(record) for name, record in records.items()}
    yield f"Row = message(\n    {texts.pop('Row')!r},"
    yield from (f"    {name}={text!r}," for name, text in texts.items())
    yield f"    Color={COLORS},\n)"
    yield "Color, held = COLOR_NUMBERS, holder_for(Row)"
    yield from (f"{name} = class_beside(Row, 'tests.{name}')" for name in texts)


def _message_text(record: Type) -> str:
    numbered = enumerate(record.fields.items(), 1)
    return "; ".join(f"{_label(type_)}{_proto_type(type_)} {name} = {number}" for number, (name, type_) in numbered)


def _label(type_: Type) -> str:
    if type_.oneof:
        return f"oneof {type_.oneof} "
    if type_.name == "list":
        return "repeated "
    return "optional " if type_.is_optional and not type_.cls and not message_name(type_) else ""


def _proto_type(type_: Type) -> str:
    if type_.name == "list":
        return _proto_type(type_.item)
    if type_.name == "map":
        return f"map<{type_.key.name}, {_proto_type(type_.item)}>"
    if name := message_name(type_):
        return f"google.protobuf.{name}"
    return type_.cls or type_.name.replace("enum", "Color")
