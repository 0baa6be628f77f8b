"""Draws counts, aggregates, groups and distinct values."""

import collections
import datetime
import math
from collections.abc import Callable, Sequence
from fractions import Fraction
from typing import Any, NamedTuple

from tests.application.truth.answers import Call, Refused
from tests.application.truth.query import Query, order_source
from tests.application.truth.schema import Row, Table, in_order, names_in, value_of, values_of
from tests.application.workload.conditions import Conditions
from tests.application.workload.draw import SCALARS, Draw, flat_extras_of
from tests.application.workload.queries import draw_fields, draw_query, only, sortable, values

_NUMBERS = ("id", "size", "price", "score", "weight", "bucket", "is_open", "meta['level']")
_TYPED_NUMBERS = ("number", "ratio", "amount", "flag", "span")


def _sum(numbers: list[Any], divisor: int | None = None) -> Any:
    if not numbers:
        return None
    # Floats are added exactly, and rounded once.
    if float in map(type, numbers) and all(map(math.isfinite, numbers)):
        return float(sum(map(Fraction, numbers)) / (divisor or 1))
    total = sum(numbers, datetime.timedelta() if isinstance(numbers[0], datetime.timedelta) else 0)
    if total != total:
        return math.nan
    return total / divisor if divisor else total


_FUNCTIONS = {
    "Count": len,
    "Sum": _sum,
    "Avg": lambda found: _sum(found, len(found)),
    "Min": lambda found: min((value for value in found if value == value), default=None),
    "Max": lambda found: max((value for value in found if value == value), default=None),
}


class _Total(NamedTuple):
    function: str
    operand: str
    value: Callable[[Row], Any]


def _of_field(table: Table, function: str, field: str) -> _Total:
    return _Total(function, f"{table.name}.c.{field}", lambda row: value_of(row, field))


def _total(draw: Draw, table: Table) -> _Total:
    function, c = draw.choice(list(_FUNCTIONS)), f"{table.name}.c"
    if draw.chance(0.15):
        return _Total("Count", "", lambda row: 1)
    if draw.chance(0.15):
        return _Total(function, f"{c}.price * {c}.size - 1", _revenue)
    if draw.chance(0.25):
        return _of_field(table, draw.choice(["Sum", "Avg"]), draw.choice(["score", "weight"]))
    if draw.chance(0.05):
        return _Total(function, f"{c}.tenant / {c}.id", _quotient)
    summable = [*_NUMBERS, *(field for field in table.extra_fields if field in _TYPED_NUMBERS)]
    field, *_ = draw_fields(draw, table, summable if function in ("Sum", "Avg") else sortable(table))
    total = _of_field(table, function, field)
    return total._replace(operand=repr(field)) if field in SCALARS and draw.chance(0.3) else total


def _revenue(row: Row) -> Any:
    return None if row["size"] is None else row["price"] * row["size"] - 1


def _quotient(row: Row) -> float:
    if row["id"] == 0:
        raise Refused("RowError")
    return row["tenant"] / row["id"]


def _ending(totals: Sequence[_Total]) -> str:
    arguments = [f"t{number}={total.function}({total.operand})" for number, total in enumerate(totals)]
    return f".aggregate(txn, {', '.join(arguments)})"


def _computed(totals: Sequence[_Total], rows: list[Row]) -> Row:
    return {
        f"t{number}": _FUNCTIONS[total.function]([value for value in map(total.value, rows) if value is not None])
        for number, total in enumerate(totals)
    }


def _grouped(rows: list[Row], fields: Sequence[str], totals: Sequence[_Total], most: int) -> list[Row]:
    members = collections.defaultdict(list)
    for row in rows:
        members[values_of(row, fields)].append(row)
    if len(members) > most:
        raise Refused("RowError")
    return [dict(zip(fields, key, strict=True)) | _computed(totals, own) for key, own in members.items()]


def count(draw: Draw, table: Table) -> Call:
    query = draw_query(draw, table)
    return Call(f"{query}.count(txn)", lambda db: len(query.rows(db)), lacks=query.lacks)


def count_by(draw: Draw, table: Table) -> Call:
    field, *_ = draw_fields(draw, table, [*sortable(table), "weight", "tags"])
    return counts_by(draw_query(draw, table), field)


def counts_by(query: Query, field: str) -> Call:
    def expect(db):
        found = [value_of(row, field) for row in query.rows(db)]
        if field == "tags":
            found = [tag for tags in found for tag in set(tags)]
        return dict(collections.Counter(found))

    return Call(f"{query}.count_by(txn, {field!r})", expect, lacks=query.lacks)


def aggregate(draw: Draw, table: Table) -> Call:
    query, totals = draw_query(draw, table), [_total(draw, table) for _ in range(draw.randint(1, 3))]
    return Call(f"{query}{_ending(totals)}", lambda db: _computed(totals, query.rows(db)), lacks=query.lacks)


def extremes(draw: Draw, table: Table) -> Call:
    """Draw a `Min` or `Max` that the end of an index can answer."""
    index = draw.choice([None, *(index for index in table.indexes if "tags" not in index.fields)])
    fields = index.fields if index else table.key_fields
    *fixed, field = fields[: draw.randint(1, len(fields))]
    conditions = Conditions(draw, table)
    searched = [draw.choice([conditions.equal, conditions.in_list])(name) for name in fixed]
    if index and index.where:
        searched.append(conditions.of_index(index))
    if draw.chance(0.3):
        searched.append(conditions.on(field))
    if (twins := [index for index in table.indexes if index.name.startswith("twin")]) and draw.chance(0.6):
        searched, field = [conditions.either_equal([index.fields[0] for index in twins])], twins[0].fields[1]
    functions = [conditions.function()] if draw.chance(0.4) else []
    query = Query(table, (*searched, *conditions.some(0, 1), *functions))
    if draw.chance(0.15):
        query = query.but(offset=draw.randrange(2), limit=draw.choice([None, 2]))
    totals = [_of_field(table, function, field) for function in draw.some(["Min", "Max"], 1, 2)]
    return Call(f"{query}{_ending(totals)}", lambda db: _computed(totals, query.rows(db)))


def groups(draw: Draw, table: Table) -> Call:
    query, totals = draw_query(draw, table), [_total(draw, table) for _ in range(draw.randint(1, 2))]
    parts, most = (
        draw.directed(draw_fields(draw, table, sortable(table))),
        draw.choice([3, 1000, 1000, 1000]),
    )
    order, limit, options = (), draw.choice([None, None, 0, 1, 3]), ""
    # Without a slice, the order of the query is that of the groups. A Desc counts in either place.
    if query.limit is None and not query.offset:
        order = draw.directed(draw.some(names_in(parts), 0, 2))
        query = query.but(order=order)
        order = tuple(f"-{part}" if f"-{part}" in parts else part for part in order)
    if draw.chance(0.4):
        order = draw.directed(draw.some(["t0", *names_in(parts)], 1, 2))
        options = f".order_by({order_source(order)})"

    def expect(db):
        return in_order(_grouped(query.rows(db), names_in(parts), totals, most), order + parts)[:limit]

    source = f"{query}.group_by({order_source(parts)}, max_groups={most}){options}.limit({limit})"
    return Call(source + _ending(totals), expect, lacks=query.lacks)


def _first(results: list[Any]) -> Any:
    return results[0] if results else None


def distinct(draw: Draw, table: Table) -> Call:
    fields, most = draw_fields(draw, table, [*SCALARS, *flat_extras_of(table)]), draw.choice([3, 1000, 1000, 1000])
    form = only(fields) if len(fields) > 1 else values(fields[0])
    query = draw_query(draw, table).but(order=draw.directed(draw.some(fields, 0, 2)), form=form)
    ending, finish = draw.skewed([("all", list), ("count", len), ("exists", bool), ("first", _first), ("iter", list)])
    # It may stop at the first row, or it may not.
    if ending == "exists":
        most = 1000

    def expect(db):
        rows = in_order(_grouped(query.matching(db), fields, (), most), query.order + fields)
        return finish(query.formed(db, query.sliced(rows)))

    source = f"{query}.distinct({most}).{ending}(txn)"
    return Call(f"take({source}, None)" if ending == "iter" else source, expect, lacks=query.lacks)
