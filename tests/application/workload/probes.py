"""Draws series of plain queries around one decision of the planner.

In a free query, further conditions, a limit or an ending such as `exists` mostly hide a single wrong row.
"""

import collections
from collections.abc import Iterator

from tests.application.truth.answers import Call
from tests.application.truth.query import PERMISSIONS, Query, RowFunction
from tests.application.truth.schema import INDEX_CONDITIONS, Row, Table, names_in, value_of
from tests.application.truth.stated import Joined, Leaf, Negated, Stated
from tests.application.workload import queries, reads, totals
from tests.application.workload.conditions import Conditions
from tests.application.workload.draw import Draw, fields_of
from tests.application.workload.lone_calls import every_page_of
from tests.application.workload.stated import draw_leaf, resembling, with_each_sign

_IDS = queries.values("id")


def _query(table: Table, *conditions: Stated) -> Query:
    return Query(table, tuple(RowFunction.of(str(one), one.selects) for one in conditions), form=_IDS)


def _sorted_paths(table: Table) -> list[tuple[str, ...]]:
    whole = [index.parts for index in table.indexes if not index.where]
    return [table.key, *(path for path in whole if set(names_in(path)) <= set(queries.sortable(table)))]


def around_a_partial_index(draw: Draw, table: Table, rows: list[Row]) -> Iterator[Call]:
    """Prefer conditions that select a few rows which the index lacks, or leave out a few that it has."""
    for index in draw.some([one for one in table.indexes if one.name.startswith("partial")], 2, 2):
        stated, first = INDEX_CONDITIONS[index.where], index.fields[0]
        similar = [stated, *with_each_sign(draw, stated), *(resembling(draw, table, stated) for _ in range(3))]
        draw.shuffle(similar)
        similar.sort(key=lambda one: sum(one.selects(row) != stated(row) for row in rows) or len(rows))
        # With a search of its first field, the index is a good path.
        search = Leaf(first, "in_", list(dict.fromkeys(row[first] for row in rows)))
        for one in [similar[0], draw.choice(similar[1:])]:
            query = _query(table, one, search) if draw.chance(0.5) else _query(table, one)
            yield reads.all_of(query.but(using=index) if draw.chance(0.2) else query)


def ranges_of_a_path(draw: Draw, table: Table, rows: list[Row]) -> Iterator[Call]:
    """Search one field with ranges that overlap, touch or contain each other."""
    path = draw.choice(_sorted_paths(table))[: draw.choice([1, 1, 2])]
    *fixed, field = names_in(path)
    index = next((one for one in table.indexes if one.parts[: len(path)] == path and not one.is_new), None)
    for row in draw.some(rows, 3, 3):
        leaves = [draw_leaf(draw, table, field) for _ in range(draw.randint(1, 3))]
        ranges = Joined(draw.choice("&||"), tuple(Negated(one) if draw.chance(0.2) else one for one in leaves))
        query = _query(table, *(Leaf(name, "==", value_of(row, name)) for name in fixed), ranges)
        yield reads.all_of(query.but(using=index, order=draw.directed(draw.some([field], 0, 1))))


def pages_of_a_union(draw: Draw, table: Table, rows: list[Row]) -> Iterator[Call]:
    """Each row becomes a cursor, in both directions."""
    query = queries.ordered_union(draw, table).but(form=_IDS, lacks=draw.choice([(), PERMISSIONS]))
    yield every_page_of(query, 1)
    yield every_page_of(query.but(order=queries.reversed_order(query.order)), 1)


def wide_union(draw: Draw, table: Table, rows: list[Row]) -> Iterator[Call]:
    """Each term finds many rows by its own path, all in one order, so a single call merges several pages of each."""
    fixed_by_order = collections.defaultdict(list)
    for path in _sorted_paths(table):
        for at, part in enumerate([*path[1:], table.key[0]], 1):
            fixed_by_order[part].append(names_in(path[:at]))
    for part in draw.some([part for part, fixed in fixed_by_order.items() if len(fixed) > 1], 2, 2):
        terms = [_matching_many(draw, fields, rows) for fields in draw.some(fixed_by_order[part], 2, 3)]
        query = _query(table, Joined("|", tuple(terms))).but(lacks=draw.choice([(), PERMISSIONS]))
        yield reads.loop_over(query.but(order=(part,)))
        yield reads.all_of(query.but(order=draw.directed(names_in([part])), limit=draw.choice([None, 4, 9])))


def _matching_many(draw: Draw, fields: tuple[str, ...], rows: list[Row]) -> Stated:
    """Return a search for the values that some rows have in these fields. No search finds NaN."""
    chosen, searches = draw.some(rows, 1, 6), []
    for field in fields:
        values = dict.fromkeys(value_of(row, field) for row in chosen)
        searches.append(Leaf(field, "in_", [value for value in values if value == value]))
    return Joined("&", tuple(searches))


def rows_that_change_their_range(draw: Draw, table: Table, rows: list[Row]) -> Iterator[Call]:
    """The last row of each page gets another value of the query's list."""
    path = draw.choice(_sorted_paths(table))
    field = names_in(path)[0]
    if field in table.key_fields or field not in fields_of(table):
        return
    listed = [row[field] for row in draw.some(rows, 4, 4)]

    def move(last: Row, following: Call) -> Call:
        key, changes = table.key_of(last), {field: draw.choice(listed)}
        source = f"{table.name}.update(txn, {reads.given(key)}, **{changes})"
        return Call(
            source, lambda db: db.update(table, [db.get(table, key)], lambda _: changes)[0], lambda _: following
        )

    order = draw.choice([path[1:], queries.reversed_order(path[1:])])
    query = Query(table, _query(table, Leaf(field, "in_", listed)).conditions, order, limit=1, lacks=PERMISSIONS)
    yield reads.page(query, 3, between=move)


def nearby_values(draw: Draw, table: Table, rows: list[Row]) -> Iterator[Call]:
    """After a first query has found few entries, the next ones read several values with one scan."""
    suitable = [one for one in table.indexes if one.fields[0] in ("tenant", "parent", "owner", "size")]
    for index in draw.some([one for one in suitable if not (one.covering or one.is_new)], 1, 1):
        for values in [[90, 91], *(draw.some(range(-1, 6), 2, 5) for _ in range(2))]:
            yield reads.all_of(_query(table, Leaf(index.fields[0], "in_", list(values))).but(using=index))


def totals_of_an_index(draw: Draw, table: Table, rows: list[Row]) -> Iterator[Call]:
    """Without conditions, any index that has the field may answer, but only if it has each row once."""
    for index in draw.some(table.indexes, 2, 2):
        yield totals.counts_by(Query(table), draw.choice(index.fields))


def totals_of_a_search(draw: Draw, table: Table, rows: list[Row]) -> Iterator[Call]:
    """Count by a field of the searched index. A matching row also counts with its entries outside the search."""
    conditions = Conditions(draw, table, with_subqueries=False)
    of_elements = [index for index in table.indexes if "tags" in index.fields]
    for index in (*draw.some(table.indexes, 1, 1), *draw.some(of_elements, 1, 1)):
        *fixed, last = index.fields[: draw.randint(1, len(index.fields))]
        query = Query(table, (*map(conditions.equal, fixed), conditions.on(last)))
        if not index.is_new and draw.chance(0.3):
            query = query.but(using=index)
        yield totals.counts_by(query, draw.choice([last, *index.fields]))


PROBES = {
    around_a_partial_index: 6,
    ranges_of_a_path: 5,
    pages_of_a_union: 1.6,
    rows_that_change_their_range: 0.8,
    wide_union: 1.5,
    nearby_values: 1,
    totals_of_an_index: 1,
    totals_of_a_search: 1.5,
}
