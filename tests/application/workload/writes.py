"""Draws the calls that write or lock. A new kind is a function of a `Draw` and a table, with a weight in `WRITES`."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Callable, Iterator
from typing import NamedTuple

from tests.application.truth.answers import AnyOrder, Call, Refused
from tests.application.truth.database import Database, empty, ts_at
from tests.application.truth.query import PERMISSIONS, Query
from tests.application.truth.schema import Key, Row, Table, values_of
from tests.application.workload import reads
from tests.application.workload.draw import Draw, fields_of
from tests.application.workload.queries import draw_fields, draw_projection, draw_query, first_of_union, merged_query
from tests.application.workload.reads import given


def draw_write(draw: Draw, table: Table) -> Call:
    return draw.kind(WRITES)(draw, table)


def draw_write_in_transaction(draw: Draw, table: Table) -> Call:
    kinds = {draw_write: 10, read_and_put: 1.5, lock_many: 0.5, lock_by: 0.5, write_in_loop: 1, move_between_pages: 1}
    return draw.kind(kinds)(draw, table)


def first_rows(draw: Draw) -> Iterator[Call]:
    """Yield the calls that fill the empty tables."""
    db = Database(draw.schema, empty(draw.schema), ts_at(draw.now()))
    for table in draw.schema.tables.values():
        for row in (draw.row(table) for _ in range(table.ids * 3 // 2)):
            before, db.tolerated = db.stored, set()
            with contextlib.suppress(Refused):
                db.insert(table, [row])
                if not db.tolerated:
                    continue
            db.stored = before
        rows = [{field: row[field] for field in fields_of(table)} for row in db.stored[table.name].values()]
        yield _store_many(table, "put", [row | {"revision": 0} for row in rows])


# --- whole rows -------------------------------------------------------------------------------------------------------


def record(row: Row) -> str:
    return f"Row({', '.join(f'{field}={value!r}' for field, value in row.items())})"


def _store(table: Table, method: str, row: Row) -> Call:
    return Call(f"{table.name}.{method}(txn, {record(row)})", lambda db: getattr(db, method)(table, [row])[0])


def _store_many(table: Table, method: str, rows: list[Row]) -> Call:
    source = f"{table.name}.{method}_many(txn, [{', '.join(map(record, rows))}])"
    return Call(source, lambda db: getattr(db, method)(table, rows))


def put(draw: Draw, table: Table) -> Call:
    return _store(table, "put", draw.row(table) | {"revision": draw.value(table, "revision")})


def insert(draw: Draw, table: Table) -> Call:
    return _store(table, "insert", draw.row(table))


def store_many(draw: Draw, table: Table) -> Call:
    return _store_many(table, draw.choice(["put", "put", "insert"]), draw.rows(table, 5))


def _found(db: Database, table: Table, keys: list[Key]) -> list[Row]:
    return [row for key in dict.fromkeys(keys) if (row := db.get(table, key))]


def delete(draw: Draw, table: Table) -> Call:
    key = draw.key(table)
    return Call(f"{table.name}.delete(txn, {given(key)})", lambda db: bool(db.delete(table, _found(db, table, [key]))))


def delete_many(draw: Draw, table: Table) -> Call:
    keys = [draw.key(table) for _ in range(draw.randrange(4))]
    source = f"{table.name}.delete_many(txn, {list(map(given, keys))})"
    return Call(source, lambda db: len(db.delete(table, _found(db, table, keys))))


# --- some fields ------------------------------------------------------------------------------------------------------


class _Changes(NamedTuple):
    source: str
    of: Callable[[Row], Row]


def _changeable(table: Table) -> list[str]:
    return [field for field in fields_of(table) if field not in (*table.key_fields, table.options.get("revision"))]


def _constants(draw: Draw, table: Table) -> Row:
    return {field: draw.value(table, field) for field in draw_fields(draw, table, _changeable(table))}


def _changes(draw: Draw, table: Table) -> _Changes:
    if draw.chance(0.7):
        constants = _constants(draw, table)
        return _Changes(repr(constants), lambda row: constants)
    field, added = draw.choice([("size", 1), ("price", 1), ("status", "ed")])

    def add(row):
        if row[field] is None:
            raise Refused("RowError")
        return {field: row[field] + added}

    return _Changes(f"{{{field!r}: {table.name}.c.{field} + {added!r}}}", add)


def update(draw: Draw, table: Table, key: Key = ()) -> Call:
    return _update(table, key or draw.key(table), _changes(draw, table))


def _update(table: Table, key: Key, changes: _Changes) -> Call:
    source = f"{table.name}.update(txn, {given(key)}, **{changes.source})"
    return Call(source, lambda db: next(iter(db.update(table, _found(db, table, [key]), changes.of)), None))


def update_many(draw: Draw, table: Table) -> Call:
    changes = {draw.key(table): _changes(draw, table) for _ in range(draw.randint(1, 4))}

    def expect(db):
        rows = db.update(table, _found(db, table, list(changes)), lambda row: changes[table.key_of(row)].of(row))
        return list(map({table.key_of(row): row for row in rows}.get, changes))

    pairs = ", ".join(f"{given(key)}: {one.source}" for key, one in changes.items())
    return Call(f"{table.name}.update_many(txn, {{{pairs}}})", expect)


def upsert(draw: Draw, table: Table) -> Call:
    row, index = draw.row(table), draw.choice([None, *table.unique])
    fields = draw.choice([None, list(draw.some(_changeable(table), 1, 3))])
    copied = _Changes(repr(fields), lambda old: {field: row[field] for field in fields or _changeable(table)})
    changes = draw.choice([copied, _changes(draw, table)])

    def expect(db):
        if index is None:
            old = db.get(table, table.key_of(row))
        elif "tags" in index.fields or None in values_of(row, index.fields) or not index.entries(row):
            raise Refused("RowError")
        else:
            old = db.by(table, index, values_of(row, index.fields))
        return db.update(table, [old], changes.of)[0] if old else db.insert(table, [row])[0]

    source = f"{table.name}.upsert(txn, {record(row)}, by={index and index.fields}, update={changes.source})"
    return Call(source, expect)


# --- by a query -------------------------------------------------------------------------------------------------------


def update_by_query(draw: Draw, table: Table) -> Call:
    changes = _changes(draw, table)
    ending = f"update(txn, **{changes.source})"
    query = draw.kind({draw_query: 4, first_of_union: 1})(draw, table)
    return _change(draw, query, ending, lambda db, rows: db.update(table, rows, changes.of))


def delete_by_query(draw: Draw, table: Table) -> Call:
    query = draw_query(draw, table)
    # Otherwise the tables would soon be empty.
    if len(query.conditions) < 2 or draw.chance(0.5):
        query = query.but(limit=draw.randint(1, 3))
    return _change(draw, query, "delete(txn)", lambda db, rows: db.delete(table, rows))


def _change(draw: Draw, query: Query, ending: str, change: Callable[[Database, list[Row]], list[Row]]) -> Call:
    # Without allow_sort, a limit may take any rows, so only one that no table reaches has a known result.
    query = query.but(lacks=())
    if query.limit is None and not (query.order or query.offset) and draw.chance(0.3):
        query = query.but(limit=10_000, lacks=PERMISSIONS)
    if draw.chance(0.5):
        return Call(f"{query}.{ending}", lambda db: len(change(db, query.rows(db))), lacks=query.lacks)
    query = query.but(form=draw_projection(draw, query.table))

    def expect(db):
        results = query.formed(db, change(db, query.rows(db)))
        return results if query.order else AnyOrder(results)

    return Call(f"{query}.returning().{ending}", expect, lacks=query.lacks)


# --- only in a transaction --------------------------------------------------------------------------------------------


def read_and_put(draw: Draw, table: Table) -> Call:
    key, constants, method = draw.key(table), _constants(draw, table), draw.choice(["get", "get_for_update"])
    source = f"{table.name}.{method}(txn, {given(key)})"
    return Call(source, lambda db: db.get(table, key), lambda row: row and _store(table, "put", row | constants))


def lock_many(draw: Draw, table: Table) -> Call:
    keys = [draw.key(table) for _ in range(3)]
    source = f"{table.name}.get_many_for_update(txn, {list(map(given, keys))})"
    return Call(source, lambda db: [db.get(table, key) for key in keys])


def lock_by(draw: Draw, table: Table) -> Call:
    return reads.by(draw, table, "by_for_update")


def write_in_loop(draw: Draw, table: Table) -> Call:
    """A loop gets the rows as they were when it began."""
    query, write = draw_query(draw, table).but(lacks=()), draw_write(draw, table)
    source = f"write_in_loop({query}.iter(txn), lambda: {write.source})"
    return Call(source, lambda db: (query.answer(db, query.rows(db)), write.expect(db)), lacks=write.lacks)


def move_between_pages(draw: Draw, table: Table) -> Call:
    """The last row of each page moves to another range of the query, and keeps its place in the order."""
    indexes = [one for one in table.indexes if one.fields[0] in _changeable(table)]
    if not indexes:
        return draw_write(draw, table)
    index = draw.choice(indexes)
    changes = {index.fields[0]: draw.value(table, index.fields[0])}

    def move(row: Row, following: Call) -> Call:
        key = values_of(row, table.key_fields)
        return dataclasses.replace(
            _update(table, key, _Changes(repr(changes), lambda _: changes)), then=lambda _: following
        )

    return reads.page(merged_query(draw, table, index.parts).but(limit=draw.randint(1, 2)), 4, between=move)


WRITES = {
    put: 4,
    insert: 2,
    store_many: 2,
    update: 4,
    update_many: 1.5,
    upsert: 2,
    delete: 1.5,
    delete_many: 0.5,
    update_by_query: 2,
    delete_by_query: 1,
}
