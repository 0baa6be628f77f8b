"""Draws the calls from before `select`, with their keywords."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from tests.application.truth.answers import Call
from tests.application.truth.query import Query, RowFunction, order_source
from tests.application.truth.schema import Table, names_in
from tests.application.workload import queries
from tests.application.workload.conditions import Conditions
from tests.application.workload.draw import Draw, fields_of

_KEYWORDS = ("id", "tenant", "parent", "size", "status", "price", "code")


def _wanted(draw: Draw, table: Table, field: str, is_write: bool) -> tuple[str, Callable[[Any], bool]]:
    """Return the source of a keyword's value, and its test."""
    if draw.chance(0.15):
        source, test = _wanted(draw, table, field, is_write)
        return f"Not({source})", lambda value: not test(value)
    one, *listed = (draw.value(table, field) for _ in range(draw.choice([1, 2, 3, 3, 3, 4])))
    low, high = sorted(draw.present(table, field) for _ in range(2))
    several = draw.choice([repr(listed), f"set({listed})"])
    forms = {repr(one): lambda value: value == one, several: lambda value: value in listed}
    if isinstance(low, str):
        forms[f"Prefix({low[:2]!r})"] = lambda value: value is not None and value.startswith(low[:2])
    # A pair of texts is refused, because it looks like a choice of two values. So is a pair of integers in a write.
    closed = [] if isinstance(low, str) or (is_write and isinstance(low, int)) else [(low, high)] * 2
    bounds = draw.choice([(low, None), (None, high), (None, None), *closed])
    forms[repr(bounds)] = lambda value: _is_within(value, *bounds)
    return draw.choice(list(forms.items()))


def _is_within(value: Any, low: Any, high: Any) -> bool:
    if value is None:
        return low is None and high is None
    return (low is None or low <= value) and (high is None or value < high)


def _keyword(draw: Draw, table: Table, field: str, is_write: bool) -> RowFunction:
    if field == "tags":
        source, test = _wanted(draw, table, "tag", is_write)
        # A range without bounds is about the list itself, so it also matches an empty one.
        if "(None, None)" in source:
            return RowFunction.of(f"tags={source}", lambda row: test(row["tags"]))
        # `Not` applies to the whole list.
        combine = all if source.count("Not(") % 2 else any
        return RowFunction.of(f"tags={source}", lambda row: combine(map(test, row["tags"])))
    source, test = _wanted(draw, table, field, is_write)
    return RowFunction.of(f"{field}={source}", lambda row: test(row[field]))


def earlier_query(draw: Draw, table: Table, path: Sequence[str] = (), *, is_write: bool = False) -> tuple[Query, str]:
    """Return a query, and the arguments that mean the same. It may search the first parts of a key or an index."""
    searched = [field for field in names_in(path) if field in (*_KEYWORDS, "tags")][: draw.randint(0, 3)]
    fields = dict.fromkeys([*searched, *draw.some(_KEYWORDS, 0, 1)])
    conditions = Conditions(draw, table, with_subqueries=False)
    given = (*conditions.some(0 if fields else 1, 1), *(_keyword(draw, table, field, is_write) for field in fields))
    if draw.chance(0.2):
        function = conditions.function()
        given += (RowFunction(f"where={function.source}", function.bind),)
    return Query(table, given), ", ".join([*(one.source for one in given), "scan=True"])


def _ending(draw: Draw, table: Table, arguments: str) -> tuple[str, int | None]:
    """Return the source of a call that gives a list, and its limit."""
    if draw.chance(0.2):
        return f"as_list({table.name}.first(txn, {arguments}))", 1
    limit = draw.choice([1, 2, 5])
    if draw.chance(0.3):
        return f"take({table.name}.query(txn, {arguments}, limit={limit}), None)", limit
    page = f"{table.name}.page(txn, {arguments}, limit={limit}, cursor=cursor)"
    return f"every_page(lambda txn, cursor: {page}, txn, {limit})", None


def by_named_index(draw: Draw, table: Table) -> Call:
    index, reverse = draw.choice(table.indexes), draw.chance(0.4)
    query, arguments = earlier_query(draw, table, index.parts)
    if not index.is_new:
        query, arguments = query.but(using=index), f"{arguments}, index={index.name!r}"
    source, limit = _ending(draw, table, f"{arguments}, reverse={reverse}")
    return Call(source, lambda db: query.answer_by_index(db, limit, reverse=reverse))


def count(draw: Draw, table: Table) -> Call:
    index, limit = draw.choice(table.indexes), draw.choice([None, None, 1, 3])
    query, arguments = earlier_query(draw, table, draw.choice([table.key, index.parts, index.parts]))
    if not index.is_new and draw.chance(0.5):
        query, arguments = query.but(using=index), f"{arguments}, index={index.name!r}"
    return Call(f"{table.name}.count(txn, {arguments}, limit={limit})", lambda db: len(query.rows(db)[:limit]))


def in_given_order(draw: Draw, table: Table) -> Call:
    """The order of ties depends on the path, so a sorted call returns only the fields of its order."""
    path = draw.choice([table.key, *(index.parts for index in table.indexes)])
    query, arguments = earlier_query(draw, table, path)
    order, reverse = path[draw.choice([0, 0, 1]) : draw.randint(0, 3)], draw.chance(0.4)
    if order and all(field in queries.sortable(table) and field in fields_of(table) for field in names_in(order)):
        query = query.but(order=queries.reversed_order(order) if reverse else order, form=queries.only(names_in(order)))
        arguments += f", order_by=[{order_source(order)}], fields={names_in(order)}"
    source, limit = _ending(draw, table, f"{arguments}, reverse={reverse}")
    return Call(source, lambda db: query.answer(db, query.rows(db), limit), lacks=("allow_sort",) if order else ())
