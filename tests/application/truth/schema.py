"""The declarations of tables, as plain values. A row is a dict, and "-size" in an order means `Desc("size")`."""

import dataclasses
import functools
from collections.abc import Iterable, Sequence
from typing import Any

Row = dict[str, Any]
Key = tuple[Any, ...]

COMPUTED = {
    "is_open": lambda row: row["status"] == "open",
    "bucket": lambda row: (row["size"] or 0) % 3,
    "share": lambda row: 12 // row["size"],
    "meta['level']": lambda row: row["meta"].get("level"),
    'meta["floor"]': lambda row: row["meta"].get("floor"),
    "status.lower()": lambda row: row["status"].lower(),
    "code.casefold()": lambda row: row["code"] and row["code"].casefold(),
    "tags.length()": lambda row: len(row["tags"]),
}
"""The properties, and the nested and computed values of a row. `share` raises for some rows."""

INDEX_CONDITIONS = {
    "c.status == 'open'": lambda row: row["status"] == "open",
    "c.owner == None": lambda row: row["owner"] is None,
    "c.size != None": lambda row: row["size"] is not None,
    "c.size > 1": lambda row: row["size"] is not None and row["size"] > 1,
    "c.status.lower().in_(['open', 'lost'])": lambda row: row["status"].lower() in ("open", "lost"),
    "(c.status != 'paid') & (c.price >= 5)": lambda row: row["status"] != "paid" and row["price"] >= 5,
    "c.tags.contains('red') | (c.tenant == 1)": lambda row: "red" in row["tags"] or row["tenant"] == 1,
    "~(c.size < c.id)": lambda row: row["size"] is None or row["size"] >= row["id"],
}
"""The conditions of partial indexes, by their source."""

CHECKS = {
    "c.size >= 0": lambda row: row["size"] is None or row["size"] >= 0,
    "c.status.length() > 0": lambda row: row["status"] != "",
    "c.owner != c.size": lambda row: row["owner"] is None or row["owner"] != row["size"],
    "(c.status != 'paid') | (c.code != None)": lambda row: row["status"] != "paid" or row["code"] is not None,
    "~((c.note == 'a note') & (c.size > 2))": lambda row: row["note"] != "a note" or (row["size"] or 0) <= 2,
    "c.note.length() < 300": lambda row: len(row["note"]) < 300,
    "c.score > 0": lambda row: row["score"] is None or row["score"] > 0,
    "(c.hint == None) | (c.hint > 0)": lambda row: row["hint"] != 0,
}
"""Whether a row passes a check, by its source. No backfill of a migration and no `set_null` can break one."""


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
    is_new: bool = False
    """Whether it is declared after the first rows were written, and so must be built."""
    where: str = ""
    """One of `INDEX_CONDITIONS`."""

    @functools.cached_property
    def fields(self) -> tuple[str, ...]:
        return names_in(self.parts)

    def entries(self, row: Row) -> set[Key]:
        if self.where and not INDEX_CONDITIONS[self.where](row):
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
    checks: tuple[str, ...] = ()
    """Some of `CHECKS`."""
    extra_fields: dict[str, tuple[Any, ...]] = dataclasses.field(default_factory=dict)
    """The fields that only some classes have, with the values of their types."""
    omitted_values: Row = dataclasses.field(default_factory=dict)
    """What a new row gets in the fields that its class omits."""

    @functools.cached_property
    def key_fields(self) -> tuple[str, ...]:
        return names_in(self.key)

    @property
    def unique(self) -> list[Index]:
        return [index for index in self.indexes if index.is_unique]

    def without(self, option: str) -> Table:
        return dataclasses.replace(self, options={name: one for name, one in self.options.items() if name != option})

    def key_of(self, row: Row) -> Key:
        return values_of(row, self.key_fields)


@dataclasses.dataclass(frozen=True)
class Schema:
    tables: dict[str, Table]
    """Parents come before their children."""

    def references_to(self, parent: Table) -> list[Reference]:
        return [one for table in self.tables.values() for one in table.references if one.parent == parent.name]
