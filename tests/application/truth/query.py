"""A query as a filter, a sort and a slice of a list."""

import dataclasses
from collections.abc import Callable, Iterable
from typing import Any

from tests.application.truth.answers import AnyOrder
from tests.application.truth.database import Database
from tests.application.truth.schema import Index, Key, Row, Table, in_order, names_in

PERMISSIONS = ("allow_scan", "allow_sort")


def order_source(order: Iterable[str]) -> str:
    return ", ".join(f"Desc({part[1:]!r})" if part.startswith("-") else repr(part) for part in order)


@dataclasses.dataclass(frozen=True)
class RowFunction:
    """A condition, or the form in which a query returns its rows."""

    source: str
    bind: Callable[[Database], Callable[[Row], Any]]
    """Reads the other tables that it needs, and returns the function."""
    keyword: str = ""
    """The same condition as a keyword argument, if it has that form."""

    @classmethod
    def of(cls, source: str, function: Callable[[Row], Any]) -> RowFunction:
        """Make one that needs only the row."""
        return cls(source, lambda db: function)


RECORDS = RowFunction.of("", lambda row: row)


@dataclasses.dataclass(frozen=True)
class Query:
    table: Table
    conditions: tuple[RowFunction, ...] = ()
    order: tuple[str, ...] = ()
    offset: int = 0
    limit: int | None = None
    using: Index | None = None
    form: RowFunction = RECORDS
    lacks: tuple[str, ...] = ()
    """The `PERMISSIONS` that it does not have."""
    is_chained: bool = False
    """Whether each condition has its own `where`, and is a keyword if it can be."""
    reverse: bool = False
    """Only without an order. With `using`, only `answer_by_index` knows the answer."""

    def __str__(self) -> str:
        source = f"{self.table.name}.select({', '.join(one.source for one in self.conditions)})"
        if self.is_chained:
            calls = "".join(f".where({one.keyword or one.source})" for one in self.conditions)
            source = f"{self.table.name}.select(){calls}"
        if self.using:
            source += f".using({self.using.name!r})"
        if self.order:
            source += f".order_by({order_source(self.order)})"
        if self.reverse:
            source += ".reverse()"
        if self.offset:
            source += f".offset({self.offset})"
        if self.limit is not None:
            source += f".limit({self.limit})"
        source += "".join(f".{name}()" for name in PERMISSIONS if name not in self.lacks)
        return source + self.form.source

    def but(self, **changes: Any) -> Query:
        return dataclasses.replace(self, **changes)

    @property
    def is_ordered(self) -> bool:
        return bool(self.order or self.reverse or self.offset or self.limit is not None)

    def matching(self, db: Database) -> list[Row]:
        """Return the rows in order, before the offset and the limit."""
        rows = db.rows(self.table)
        if self.using:
            rows = [row for row in rows if any(map(self._is_stored, self.using.entries(row)))]
        for condition in self.conditions:
            rows = list(filter(condition.bind(db), rows))
        # NaN cannot be sorted, but some endings need no order.
        if "score" in names_in(self.order) and any(row["score"] != row["score"] for row in rows):
            db.tolerated.add("RowError")
        return rows[::-1] if self.reverse else in_order(rows, self.order)

    def _is_stored(self, entry: Key) -> bool:
        return None not in entry or self.table.options.get("keys") != "text"

    def sliced(self, rows: list[Row]) -> list[Row]:
        return rows[self.offset :][: self.limit]

    def rows(self, db: Database) -> list[Row]:
        return self.sliced(self.matching(db))

    def formed(self, db: Database, rows: list[Row]) -> list[Any]:
        return list(map(self.form.bind(db), rows))

    def answer(self, db: Database, rows: list[Row], most: int | None = None) -> list[Any] | AnyOrder:
        """Return what a caller gets of these rows, who stops after `most` of them."""
        results = self.formed(db, rows)
        return results[:most] if self.is_ordered else AnyOrder(results, most)

    def answer_by_index(self, db: Database, most: int | None = None) -> list[Any] | AnyOrder:
        """Like `answer`, in the order of the named index. A row with several entries stands at its first one."""
        forward = self.but(reverse=False)
        rows = forward.rows(db)
        if not self._has_order_of_index():
            return forward.answer(db, rows, most)
        fields = self.using.fields
        entries = [
            dict(zip(fields, entry, strict=True), at=at)
            for at, row in enumerate(rows)
            for entry in self.using.entries(row)
        ]
        places = [entry["at"] for entry in in_order(entries, self.using.parts)]
        return self.formed(db, [rows[at] for at in dict.fromkeys(places[::-1] if self.reverse else places)])[:most]

    def _has_order_of_index(self) -> bool:
        """The truth knows neither the order of text keys or of mixed classes, nor which elements a path searches."""
        if self.using is None or "keys" in self.table.options or "weight" in self.using.fields:
            return False
        return "tags" not in self.using.fields or not any("tags" in one.source for one in self.conditions)
