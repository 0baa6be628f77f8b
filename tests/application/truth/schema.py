"""The declarations of tables, as plain values. A row is a dict, and "-size" in an order means `Desc("size")`."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Sequence
from typing import Any

Row = dict[str, Any]
Key = tuple[Any, ...]

COMPUTED = {
    "is_open": lambda row: row["status"] == "open",
    "bucket": lambda row: (row["size"] or 0) % 3,
    "share": lambda row: 12 // row["size"],
    "meta['level']": lambda row: row["meta"].get("level"),
}
"""The properties and nested values of a row. `share` raises for some rows."""


def value_of(row: Row, name: str) -> Any:
    return row[name] if name in row else COMPUTED[name](row)


def values_of(row: Row, names: Iterable[str]) -> Key:
    return tuple([value_of(row, name) for name in names])


def names_in(order: Iterable[str]) -> tuple[str, ...]:
    return tuple([part.lstrip("-") for part in order])


def in_order(rows: Iterable[Row], order: Sequence[str]) -> list[Row]:
    """Sort rows, with None first and NaN last. Ties stay as they are."""
    rows = list(rows)
    for part in reversed(order):
        name = part.lstrip("-")
        rows.sort(key=lambda row: _rank(value_of(row, name)), reverse=part != name)
    return rows


def _rank(value: Any) -> tuple[Any, ...]:
    return value is not None, value != value, value


@dataclasses.dataclass(frozen=True)
class Index:
    name: str
    parts: tuple[str, ...]
    is_unique: bool = False
    covering: tuple[str, ...] = ()
    is_partial: bool = False
    """Whether it has only the open rows."""
    is_new: bool = False
    """Whether it is declared after the first rows were written, and so must be built."""

    @property
    def fields(self) -> tuple[str, ...]:
        return names_in(self.parts)

    def entries(self, row: Row) -> set[Key]:
        if self.is_partial and not value_of(row, "is_open"):
            return set()
        if "tags" in self.fields:
            return {values_of(row | {"tags": tag}, self.fields) for tag in row["tags"]}
        return {values_of(row, self.fields)}


@dataclasses.dataclass(frozen=True)
class Reference:
    child: str
    fields: tuple[str, ...]
    parent: str
    on_delete: str


@dataclasses.dataclass(frozen=True)
class Table:
    name: str
    key: tuple[str, ...]
    ids: int
    """Its ids are below this number."""
    indexes: tuple[Index, ...]
    references: tuple[Reference, ...]
    options: dict[str, Any]
    """Further arguments of the declaration, such as `shards` and `expires`."""

    @property
    def key_fields(self) -> tuple[str, ...]:
        return names_in(self.key)

    @property
    def unique(self) -> list[Index]:
        return [index for index in self.indexes if index.is_unique]

    def key_of(self, row: Row) -> Key:
        return values_of(row, self.key_fields)


@dataclasses.dataclass(frozen=True)
class Schema:
    tables: dict[str, Table]
    """Parents come before their children."""

    def references_to(self, parent: Table) -> list[Reference]:
        return [one for table in self.tables.values() for one in table.references if one.parent == parent.name]
