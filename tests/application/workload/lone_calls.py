"""Draws the calls of a client that has the store to itself, so that even a job or all pages have one true answer."""

import contextlib
import dataclasses
import functools
from collections.abc import Callable
from types import SimpleNamespace

from tests.application.truth.answers import AnyOrder, Call, Refused
from tests.application.truth.database import Database
from tests.application.truth.query import Query
from tests.application.truth.schema import Index, Row, Table
from tests.application.workload import queries, reads, writes
from tests.application.workload.conditions import Conditions
from tests.application.workload.draw import Draw, fields_of

# --- reads ------------------------------------------------------------------------------------------------------------


def whole_index(table: Table, index: Index) -> Call:
    """Read the fields that an index has, which mostly needs no rows."""
    stored = {*table.key_fields, *index.fields, *index.covering} - {"tags"}
    form = queries.only(tuple(field for field in fields_of(table) if field in stored))
    return reads.all_of(Query(table, using=index, form=form))


def every_page(draw: Draw, table: Table) -> Call:
    query = reads.paged_query(draw, table).but(limit=None, form=queries.draw_form(draw, table))
    return every_page_of(query, draw.choice([1, 2, 3, 5]))


def every_page_of(query: Query, size: int) -> Call:
    source = f"every_page({query}.limit({size}).page, txn, {size})"
    return Call(source, lambda db: query.formed(db, query.rows(db)), lacks=query.lacks)


def in_order_of_index(draw: Draw, table: Table) -> Call:
    """Without `order_by`, a named index gives the order, from either end."""
    query = queries.named_index(draw, Conditions(draw, table))
    query = query.but(order=(), form=queries.draw_projection(draw, table), reverse=draw.chance(0.4))
    limit = draw.choice([1, 2, 5])
    if draw.chance(0.5):
        return Call(every_page_of(query, limit).source, query.answer_by_index)
    return Call(f"{query}.limit({limit}).all(txn)", lambda db: query.answer_by_index(db, limit))


def every_page_from_the_end(draw: Draw, table: Table) -> Call:
    query = queries.reversed_query(draw, table).but(limit=None, form=queries.draw_projection(draw, table))
    return every_page_of(query, draw.choice([1, 2, 3, 5]))


def as_arrow(draw: Draw, table: Table) -> Call:
    """It needs a client or a snapshot."""
    fields = queries.draw_fields(draw, table, ["id", "tenant", "size", "status", "code", "note", "tags"])
    query = queries.draw_query(draw, table).but(form=queries.only(fields))
    return dataclasses.replace(reads.all_of(query), source=f"arrow_rows({query}.arrow(txn))")


# --- writes -----------------------------------------------------------------------------------------------------------

_FORMULAS = {
    "size": ["c.size - 1", "3 - c.id", "c.id % 3", "(c.id - 4) // 3", "-c.tenant", "7 // (1 + c.id)", "c.owner"],
    "owner": ["c.size", "c.parent", "5 % (c.tenant + 2)"],
    "price": ["c.price - c.tenant", "-1 * c.price", "c.price * c.tenant"],
    "score": ["c.id / 4", "1 / (c.tenant + 1)"],
    "note": ["'re ' + c.status", "c.status + c.code"],
}
_BACKFILLS = (
    "'price': c.price + 1",
    "'size': (c.size or 0) + 1",
    "'size': (c.size or 0) - 1",
    "'note': c.note + '!'",
    "'tags': [*c.tags[1:], 'pink']",
)


def _formulas(draw: Draw, table: Table) -> tuple[str, Callable[[Row], Row]]:
    """Return the source of some changes, and their function. Each formula reads the row as it was before them all."""
    fields = draw.some([field for field in _FORMULAS if field not in table.key_fields], 1, 3)
    source = "{" + ", ".join(f"{field!r}: {draw.choice(_FORMULAS[field])}" for field in fields) + "}"
    code = compile(source, "<formulas>", "eval")

    def changes(row):
        try:
            return eval(code, {"c": SimpleNamespace(**row)})
        except TypeError:
            raise Refused("RowError") from None

    return source, changes


def update_by_formulas(draw: Draw, table: Table) -> Call:
    kind = draw.kind({queries.draw_query: 4, queries.reversed_query: 1})
    query, (source, changes) = kind(draw, table).but(lacks=()), _formulas(draw, table)
    return Call(f"{query}.update(txn, **{source})", lambda db: len(db.update(table, query.rows(db), changes)))


def pages_with_writes(draw: Draw, table: Table) -> Call:
    """Most writes change the last row of a page, or add a row that resembles it."""

    def between(last: Row, following: Call) -> Call:
        draw.targets[table.name] = dict(last)
        if draw.chance(0.4):
            write = writes.update(draw, table, table.key_of(last))
        else:
            write = draw.choice([writes.put, writes.put, writes.delete])(draw, table)
        return dataclasses.replace(write, then=lambda _: following)

    return reads.page(reads.paged_query(draw, table), 4, between=between)


def job(draw: Draw, table: Table, db: Database) -> Call:
    """Draw a change in many transactions. One that would fail halfway has no known result, so it is drawn again."""
    for _ in range(5):
        query, source, change = draw.choice([_update_in_steps, _update_in_steps, _delete_in_steps])(draw, table)
        if _succeeds_in_any_order(db, query, change):
            return Call(f"changed_by({source})", functools.partial(_changed_rows, query, change))
    return writes.put(draw, table)


_Change = Callable[[Database, list[Row]], list[Row]]


def _changed_rows(query: Query, change: _Change, db: Database) -> int:
    return len(change(db, query.rows(db)))


def _succeeds_in_any_order(db: Database, query: Query, change: _Change) -> bool:
    table, rows = query.table, query.rows(db)
    with contextlib.suppress(Refused):
        for step in [rows, *([row] for row in rows)]:
            after = db.copy()
            change(after, step)
            # A delete may reach other rows of its own table.
            if [row for row in db.rows(table) if row not in step and row != after.get(table, table.key_of(row))]:
                return False
        return True
    return False


def _query_of_job(draw: Draw, table: Table) -> tuple[Query, str]:
    kind = draw.choice([queries.along_a_path, queries.along_a_path, queries.named_index])
    query = kind(draw, Conditions(draw, table, with_subqueries=False))
    name = draw.choice([None, None, "job"])
    options = f"batch={draw.choice([1, 2, 5])}, jobs={draw.choice([1, 1, 3])}, name={name!r}"
    return query.but(order=(), lacks=("allow_sort",)), options


def _update_in_steps(draw: Draw, table: Table) -> tuple[Query, str, _Change]:
    """The rows move within the indexes, so the job may meet them again."""
    query, options = _query_of_job(draw, table)
    if draw.chance(0.3):
        changes = repr({field: draw.value(table, field) for field in ("size", "status")})
    else:
        changes = "{" + ", ".join(draw.some(_BACKFILLS, 1, 2)) + "}"
    source = f"{query}.backfill(txn, lambda c: {changes}, {options})"
    return (
        query,
        source,
        lambda db, rows: db.update(table, rows, lambda row: eval(changes, {"c": SimpleNamespace(**row)})),
    )


def _delete_in_steps(draw: Draw, table: Table) -> tuple[Query, str, _Change]:
    query, options = _query_of_job(draw, table)
    source = f"{query}.delete_in_steps(txn, {options})"
    return query, source, lambda db, rows: db.delete(table, rows)


def overtaken_update(draw: Draw, table: Table, before: Database) -> tuple[Call, Call]:
    """Draw a write, and an update for a pessimistic transaction that has begun before it.

    The update finds its rows in its snapshot. It must judge and change their newest versions.
    """
    conditions = Conditions(draw, table, with_subqueries=False)
    query = Query(table, (draw.choice([conditions.function, conditions.one])(),), limit=draw.choice([1, 2, 99]))
    if partial := [one for one in table.indexes if one.where and not one.is_new]:
        index = draw.choice(partial)
        if draw.chance(0.3):
            query = query.but(using=index, order=table.key)
    found = list(map(table.key_of, query.matching(before)))

    def expect(db):
        matching = {table.key_of(row): row for row in query.matching(db)}
        rows = query.sliced([matching[key] for key in found if key in matching])
        return AnyOrder(db.update(table, rows, lambda row: {"note": row["status"] + "!"}))

    update = Call(f"{query}.returning().update(txn, note=c.status + '!')", expect)
    if not found or draw.chance(0.15):
        return writes.delete(draw, table), update
    draw.targets = {}
    kept = {field: before.get(table, found[0])[field] for field in (*table.key_fields, "parent", "owner", "revision")}
    # A version that no longer matches is preferred.
    versions = [draw.row(table) | kept for _ in range(draw.choice([1, 6, 6]))]
    row = min(versions, key=query.conditions[0].bind(before))
    return Call(f"{table.name}.put(txn, {writes.record(row)})", lambda db: db.put(table, [row])[0]), update
