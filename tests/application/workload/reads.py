"""Draws the calls that read. A new kind is a function of a `Draw` and a table, with a weight in `READS`."""

import re
from collections.abc import Callable

from tests.application.truth.answers import AnyText, Call, Refused
from tests.application.truth.query import Query, RowFunction
from tests.application.truth.schema import Key, Row, Table, in_order, names_in
from tests.application.workload import totals
from tests.application.workload.conditions import Conditions
from tests.application.workload.draw import Draw, fields_of
from tests.application.workload.queries import (
    any_merged_query,
    draw_form,
    draw_projection,
    draw_query,
    ordered_union,
    overlapping_queries,
    reversed_query,
    search_of_tail,
    with_relatives,
)


def draw_read(draw: Draw, table: Table) -> Call:
    return draw.kind(READS)(draw, table)


def given(key: Key) -> object:
    """Return a key as a program passes it."""
    return key if len(key) > 1 else key[0]


# --- by key -----------------------------------------------------------------------------------------------------------


def get(draw: Draw, table: Table, key: Key = ()) -> Call:
    key, fields = key or draw.key(table), draw.some(fields_of(table), 0, 2) or None
    source = f"{table.name}.get(txn, {given(key)}, fields={fields})"
    return Call(source, lambda db: _part(db.get_until_commit(table, key), fields))


def get_many(draw: Draw, table: Table) -> Call:
    keys, fields = [draw.key(table) for _ in range(draw.randrange(8))], draw.some(fields_of(table), 0, 2) or None
    source = f"{table.name}.get_many(txn, {list(map(given, keys))}, fields={fields})"
    return Call(source, lambda db: [_part(db.get_until_commit(table, key), fields) for key in keys])


def keys_of_tables(draw: Draw, table: Table) -> dict[str, list[Key]]:
    """Draw keys of a table and of most others, in any order. Some are missing, and some come twice."""
    tables = [one for one in draw.schema.tables.values() if one.name == table.name or draw.chance(0.8)]
    draw.shuffle(tables)
    return {one.name: [draw.likely_key(one) for _ in range(draw.choice([0, 1, 1, 2, 4]))] for one in tables}


def multi_get(draw: Draw, table: Table, wanted: dict[str, list[Key]] | None = None) -> Call:
    wanted, tables = wanted or keys_of_tables(draw, table), draw.schema.tables
    fields = {name: draw.some(fields_of(tables[name]), 1, 2) for name in wanted if draw.chance(0.3)}

    def rows(db, name):
        return [_part(db.get_until_commit(tables[name], key), fields.get(name)) for key in wanted[name]]

    keys = ", ".join(f"{name}: {list(map(given, keys))}" for name, keys in wanted.items())
    parts = ", ".join(f"{name}: {names}" for name, names in fields.items())
    source = f"by_names(multi_get(txn, {{{keys}}}, fields={{{parts}}}))"
    return Call(source, lambda db: [(name, rows(db, name)) for name in wanted])


def _part(row: Row | None, fields: tuple[str, ...] | None) -> Row | None:
    return row and {field: row[field] for field in fields or row}


def key_exists(draw: Draw, table: Table) -> Call:
    key = draw.key(table)
    return Call(f"{table.name}.exists(txn, {given(key)})", lambda db: db.get(table, key) is not None)


def by(draw: Draw, table: Table, method: str = "by") -> Call:
    if not table.unique or draw.chance(0.1):
        key = draw.key(table)
        fields = dict(sorted(zip(table.key_fields, key, strict=True)))
        return Call(f"{table.name}.{method}(txn, **{fields})", lambda db: db.get(table, key))
    index = draw.choice(table.unique)
    wanted = {field: draw.present(table, "tag" if field == "tags" else field) for field in index.fields}
    return Call(f"{table.name}.{method}(txn, **{wanted})", lambda db: db.by(table, index, tuple(wanted.values())))


# --- queries ----------------------------------------------------------------------------------------------------------


def _formed_query(draw: Draw, table: Table) -> Query:
    return draw_query(draw, table).but(form=draw_form(draw, table))


def all_of(query: Query) -> Call:
    return Call(f"{query}.all(txn)", lambda db: query.answer(db, query.rows(db)), lacks=query.lacks)


def all_rows(draw: Draw, table: Table) -> Call:
    return all_of(_formed_query(draw, table))


def overlapping_reads(draw: Draw, table: Table) -> list[Call]:
    return [all_of(query.but(form=draw_projection(draw, table))) for query in overlapping_queries(draw, table)]


def loop(draw: Draw, table: Table) -> Call:
    return loop_over(_formed_query(draw, table), draw.choice([None, 1, 2, 5]))


def loop_over(query: Query, most: int | None = None) -> Call:
    source = f"take({query}.iter(txn), {most})"
    return Call(source, lambda db: query.answer(db, query.rows(db), most), lacks=query.lacks)


def first(draw: Draw, table: Table) -> Call:
    query = _formed_query(draw, table)
    return Call(f"{query}.first(txn)", lambda db: next(iter(query.formed(db, query.rows(db))), None), lacks=query.lacks)


def one(draw: Draw, table: Table) -> Call:
    query = _formed_query(draw, table)

    def expect(db):
        rows = query.rows(db)
        if len(rows) != 1:
            raise Refused("RowError" if rows else "RowMissing")
        return query.formed(db, rows)[0]

    return Call(f"{query}.one(txn)", expect, lacks=query.lacks)


def exists(draw: Draw, table: Table) -> Call:
    query = draw_query(draw, table)
    return Call(f"{query}.exists(txn)", lambda db: bool(query.rows(db)), lacks=query.lacks)


def explain(draw: Draw, table: Table) -> Call:
    """The truth knows no paths, so this only must not fail."""
    query = _formed_query(draw, table)

    def expect(db):
        # It runs the query, and so may meet the same errors.
        query.answer(db, query.rows(db))
        return [AnyText(), AnyText()]

    return Call(f"explain({query}, txn)", expect, lacks=query.lacks)


def failing_property(draw: Draw, table: Table) -> Call:
    """A property's error is raised only if the result depends on its row, whichever path wins."""
    others = draw_query(draw, table).but(limit=draw.choice([None, 1, 3]), lacks=())
    # Functions are evaluated last, so they do not keep the property from raising.
    conditions = [one for one in others.conditions if not one.source.startswith("lambda")]
    others = others.but(conditions=tuple(conditions))
    conditions.insert(draw.randint(0, len(conditions)), RowFunction.of(f"{table.name}.c.share < 99", bool))

    def expect(db):
        needed = others.matching(db)[: others.limit and others.offset + others.limit]
        if not all(row["size"] for row in needed):
            raise Refused("RowError")
        return others.answer(db, others.rows(db))

    return Call(f"{others.but(conditions=tuple(conditions))}.all(txn)", expect)


def limited_sort(draw: Draw, table: Table) -> Call:
    query, most = draw_query(draw, table).but(lacks=("allow_sort",)), draw.choice([1, 3, 10])

    def expect(db):
        if query.is_ordered and len(query.matching(db)) > most:
            db.tolerated.add("RowError")
        return query.answer(db, query.rows(db))

    return Call(f"{query}.allow_sort({most}).all(txn)", expect)


def from_the_end(draw: Draw, table: Table) -> Call:
    query = reversed_query(draw, table)
    if draw.chance(0.4):
        return page(query.but(limit=draw.randint(1, 3)), draw.randint(1, 5))
    if draw.chance(0.2):
        return Call(f"{query}.count(txn)", lambda db: len(query.rows(db)), lacks=query.lacks)
    return all_of(query.but(form=draw_form(draw, table)))


def without_class(draw: Draw, table: Table) -> Call:
    """Draw a query of the reflected table, which needs a client. It has no properties, and no related tables."""
    query = draw_query(draw, table).but(lacks=(), using=None)
    while re.search(r"is_open|bucket|share|lambda|select\(.*select\(", str(query)):
        query = Query(table, Conditions(draw, table, with_subqueries=False).some(1, 2))
    call = all_of(query.but(form=draw_projection(draw, table)))
    return Call(f"reflected(txn, {table.name}, lambda {table.name}, c: {call.source})", call.expect)


def paged_query(draw: Draw, table: Table) -> Query:
    query = draw.kind({draw_query: 3, ordered_union: 1, any_merged_query: 1})(draw, table)
    for index in table.indexes:
        if index.name == "with_tail" and draw.chance(0.7):
            query = search_of_tail(draw, table, index.parts)
    return query.but(limit=draw.choice([1, 1, 2, 3, 7]))


def pages(draw: Draw, table: Table) -> Call:
    query = paged_query(draw, table)
    if draw.chance(0.15):
        query = query.but(form=with_relatives(draw, table))
    return page(query, draw.randint(1, 5))


def page(
    query: Query,
    pages_left: int,
    cursor: str | None = None,
    last: Row | None = None,
    between: Callable[[Row, Call], Call] = lambda row, following: following,
) -> Call:
    """`between` gets the last row of a page and the call for the next page, and may put another call before that."""

    def expect(db):
        rows = query.matching(db)
        rows = rows[query.offset :] if last is None else _behind(query, rows, last)
        return query.formed(db, rows[: query.limit]), AnyText() if len(rows) > query.limit else None

    def then(answer):
        results, next_cursor = answer
        if pages_left == 1 or not results or next_cursor is None:
            return None
        row = results[-1][0] if query.form.source else results[-1]
        return between(row, page(query, pages_left - 1, next_cursor, row, between))

    return Call(f"{query}.page(txn, {cursor!r})", expect, then, query.lacks)


def _behind(query: Query, rows: list[Row], last: Row) -> list[Row]:
    """Return the rows behind the place that the last row had. That row may have moved or gone since."""
    merged = in_order([*rows, last], _deciding_order(query))
    if query.reverse:
        # The row that has the key of the last one must not come again.
        merged = in_order([last, *rows], query.table.key)[::-1]
    place = next(at for at, row in enumerate(merged) if row is last)
    return merged[place + 1 :]


def _deciding_order(query: Query) -> tuple:
    """Return the order up to the point where it has all fields of the key. Later fields cannot move a row."""
    order, key = query.order + query.table.key, set(names_in(query.table.key))
    return next(order[:end] for end in range(1, len(order) + 1) if key <= set(names_in(order[:end])))


READS = {
    all_rows: 8,
    loop: 3,
    first: 2,
    one: 0.5,
    exists: 1,
    explain: 0.7,
    pages: 3,
    failing_property: 1,
    limited_sort: 0.7,
    from_the_end: 1.5,
    get: 1.5,
    get_many: 1,
    multi_get: 1.5,
    key_exists: 0.5,
    by: 1,
    totals.count: 2,
    totals.count_by: 1,
    totals.aggregate: 1.5,
    totals.extremes: 1.5,
    totals.groups: 1.5,
    totals.distinct: 1,
}
