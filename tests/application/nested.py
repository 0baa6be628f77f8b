"""Nested records, of which the workload and the truth know nothing.

Some classes have a record in place of the dict in the field `meta`. Some releases have further fields in the record
`detail`, which are fields like `detail.x1` to the truth.
"""

import dataclasses
import re
from collections.abc import Callable
from typing import Any, Final

import msgspec

from tests.application.workload.draw import NESTED

_ITEMS = {"meta.level": "meta['level']", "meta.floor": 'meta["floor"]'}
_MEMBERS = ("level", "floor")
_TAG = "type"


@dataclasses.dataclass(frozen=True)
class Position:
    level: Final[int | None] = None
    floor: int | None = None


class Outside(msgspec.Struct, tag=True):
    pass


class OnLevel(msgspec.Struct, tag=True):
    level: int


class OnFloor(msgspec.Struct, tag=True):
    level: int
    floor: int


def member_of_union(**items: int) -> Outside | OnLevel | OnFloor:
    return (Outside, OnLevel, OnFloor)[len(items)](**items)


def with_records(source: str) -> str:
    """Let drawn source make records with `Row.make_meta`, and read their attributes."""
    # A reflected table has dicts.
    if source.startswith("reflected("):
        return source
    for attribute, item in _ITEMS.items():
        source = source.replace(f"c.{item}", f"c.{attribute}")
    return re.sub(r"(meta=|'meta': )(\{.*?\})", r"\1Row.make_meta(**\2)", source)


def without_record(value: Any) -> Any:
    """Return the dict for a nested record, and the item's name for its attribute's. Other values stay as they are."""
    if isinstance(value, str):
        return _ITEMS.get(value, value)
    if isinstance(value, Position | Outside | OnLevel | OnFloor):
        value = msgspec.to_builtins(value)
    # A reflected table returns a record as a dict of all its stored members.
    if isinstance(value, dict) and value.keys() <= {*_MEMBERS, _TAG}:
        return {name: value[name] for name in _MEMBERS if value.get(name) is not None}
    return value


def with_columns(source: str) -> str:
    """An index takes a nested field only as a column."""
    return re.sub(rf"'({NESTED}\w+)'(?!:)", r"c.\1", source)


def _members(fields: dict[str, Any]) -> dict[str, Any]:
    return {name.removeprefix(NESTED): value for name, value in fields.items() if name.startswith(NESTED)}


def record(cls: type, fields: dict[str, Any]) -> Any:
    return cls(**_members(fields))


def on_flat_row(row: dict[str, Any], function: Callable[..., dict[str, Any] | None]) -> dict[str, Any] | None:
    """Call the function of a backfill, and return its changes with a whole `detail`."""
    changes = function(row | {NESTED + name: value for name, value in row.get("detail", {}).items()})
    if not changes or not (members := _members(changes)):
        return changes
    others = {name: value for name, value in changes.items() if not name.startswith(NESTED)}
    return others | {"detail": row["detail"] | members}
