"""Draws the calls that write or lock. A new kind is a function of a `Draw` and a table, with a weight in `WRITES`."""

import contextlib
import dataclasses
import itertools
import types
from collections.abc import Callable, Container, Iterator
from typing import NamedTuple

from tests.application.truth.answers import UNKNOWN, AnyOrder, Call, Refused
from tests.application.truth.database import Database, empty, ts_at
from tests.application.truth.query import PERMISSIONS, Query
from tests.application.truth.schema import CHECKS, Key, Row, Table, values_of
from tests.application.workload import reads
from tests.application.workload.draw import NESTED, Draw, fields_of, nested_fields_of
from tests.application.workload.queries import draw_fields, draw_projection, draw_query, first_of_union, merged_query
from tests.application.workload.reads import given

_UNUSED_ID = 10**9
_FORMULAS = (
    ("size", "c.size + 1"),
    ("size", "3 - c.size"),
    ("size", "c.id * 3 // 2 % 4"),
    ("price", "c.price + 1"),
    ("price", "c.price - c.size"),
    ("status", "c.status + 'ed'"),
    ("note", "'was ' + c.status"),
)


def draw_write(draw: Draw, table: Table) -> Call:
    return draw.kind(WRITES)(draw, table)


def draw_write_by_key(draw: Draw, table: Table) -> Call:
    """Draw a write of one row. It keeps all rules at every isolation level."""
    return draw.choice([put, insert, update, update_one_field, upsert, delete])(draw, table)


def draw_write_in_transaction(draw: Draw, table: Table) -> Call:
    kinds = {draw_write: 10, read_and_put: 1.5, lock_many: 0.5, lock_by: 0.5, write_in_loop: 1, move_between_pages: 1}
    if "ids" in table.options:
        kinds[store_with_new_ids] = 3
    return draw.kind(kinds)(draw, table)


def new_rows(draw: Draw, db: Database, table: Table) -> Call:
    """Draw a call that fills a table, and make it in `db`."""
    rows = [draw.row(table) for _ in range(table.ids * 3 // 2)]
    rows = accepted(db, rows, lambda row: db.insert(table, [row]))
    # An insert can replace an expired row.
    return _store_many(table, "put", list({table.key_of(row): row for row in rows}.values()))


def first_rows(draw: Draw) -> Iterator[Call]:
    """Yield the calls that fill the empty tables."""
    db = Database(draw.schema, empty(draw.schema), ts_at(draw.now()))
    return (new_rows(draw, db, table) for table in draw.schema.tables.values())


def accepted(db: Database, rows: list[Row], write: Callable[[Row], object]) -> list[Row]:
    """Write rows one by one, and return those that no rule refuses."""
    written = []
    for row in rows:
        before, db.tolerated = db.stored, set()
        with contextlib.suppress(Refused):
            write(row)
            if not db.tolerated:
                written.append(row)
                continue
        db.stored = before
    return written


# --- whole rows -------------------------------------------------------------------------------------------------------


def arguments(row: Row) -> str:
    """Return fields as keyword arguments."""
    members = {field: value for field, value in row.items() if field.startswith(NESTED)}
    sources = [f"{field}={value!r}" for field, value in row.items() if field not in members]
    return ", ".join([*sources, f"detail=nested.record(Detail, {members})"] if members else sources)


def record(row: Row) -> str:
    return f"Row({arguments(row)})"


def _store(table: Table, method: str, row: Row) -> Call:
    return Call(f"{table.name}.{method}(txn, {record(row)})", lambda db: getattr(db, method)(table, [row])[0])


def _store_many(table: Table, method: str, rows: list[Row]) -> Call:
    source = f"{table.name}.{method}_many(txn, [{', '.join(map(record, rows))}])"
    return Call(source, lambda db: getattr(db, method)(table, rows))


def _likely_row(draw: Draw, table: Table, method: str, **fixed: object) -> Row:
    """Draw a row, and mostly draw again if it would be refused."""
    db = draw.guess()
    for _ in range(draw.choice([1, 4])):
        row = draw.row(table) | fixed
        if method == "put":
            old = db.get(table, table.key_of(row)) or row
            row["revision"] = old["revision"] if draw.chance(0.7) else draw.value(table, "revision")
        if accepted(db, [row], lambda row: getattr(db, method)(table, [row])):
            break
    return row


def _named(fields: tuple[str, ...], key: Key) -> Row:
    return dict(zip(fields, key, strict=True)) if key else {}


def put(draw: Draw, table: Table, key: Key = ()) -> Call:
    return _store(table, "put", _likely_row(draw, table, "put", **_named(table.key_fields, key)))


def put_with(draw: Draw, table: Table, key: Key, values: Row) -> Call:
    """Draw a put with some given values, which is seldom refused."""
    for _ in range(8):
        row, db = _likely_row(draw, table, "put", **_named(table.key_fields, key), **values), draw.guess()
        if accepted(db, [row], lambda row, db=db: db.put(table, [row])):
            break
    return _store(table, "put", row)


def insert(draw: Draw, table: Table, key: Key = ()) -> Call:
    return _store(table, "insert", _likely_row(draw, table, "insert", **_named(table.key_fields, key)))


def insert_child(draw: Draw, parent: Table, key: Key) -> Call:
    reference = draw.choice(draw.schema.references_to(parent))
    child = draw.schema.tables[reference.child]
    return _store(child, "insert", _likely_row(draw, child, "insert", **_named(reference.fields, key)))


def clashing_insert(draw: Draw, table: Table) -> Call:
    """Draw an insert that often has several reasons to be refused."""
    rows = [draw.row(table) for _ in range(draw.choice([1, 8]))]
    row = min(rows, key=lambda row: all(CHECKS[check](row) for check in table.checks))
    # Only an insert that need not read a parent leaves its key to the commit.
    row |= {"parent": None, "owner": None} if draw.chance(0.5) else {}
    row |= _named(table.key_fields, draw.likely_key(table))
    others = draw.guess().rows(table)
    if others and draw.chance(0.4):
        other = draw.choice(others)
        row |= {field: other[field] for field in ("code", "size", "tags")}
    if table.references and draw.chance(0.3):
        reference = draw.choice(table.references)
        row[reference.fields[-1]] = draw.schema.tables[reference.parent].ids
    return _store(table, "insert", row)


def store_many(draw: Draw, table: Table) -> Call:
    method = draw.choice(["put", "put", "insert"])
    rows = [_likely_row(draw, table, method) for _ in range(draw.randint(1, 5))]
    return _store_many(table, method, list({table.key_of(row): row for row in rows}.values()))


def store_twice(draw: Draw, table: Table) -> Call:
    """Of two records with one key, `put_many` stores the last, and `insert_many` neither."""
    if "revision" in table.options:
        return store_many(draw, table)
    method = draw.choice(["put", "put", "insert"])
    last = _likely_row(draw, table, method) | {"until": None}
    differences = {field: draw.value(table, field) for field in ("weight", "price", "tags")}

    def expect(db):
        db.tolerated.update(["RowExists"] if method == "insert" else [])
        [stored] = getattr(db, method)(table, [last])
        if method == "insert":
            raise Refused("RowExists")
        return [UNKNOWN, stored]

    return Call(_store_many(table, method, [last | differences, last]).source, expect)


def store_with_new_ids(draw: Draw, table: Table) -> Call:
    """A sequence may give any ids that no row has."""
    rows = [_likely_row(draw, table, "insert") | {"id": None} for _ in range(draw.choice([1, 1, 3]))]

    def expect(db):
        # A refused call does not show its ids, on which the condition of an index may depend.
        db.tolerated.update("UniqueViolation" for index in table.unique if "c.id" in index.where)
        shown = [row["id"] for row in db.answer] if isinstance(db.answer, list) else []
        ids = itertools.chain(shown, itertools.count(_UNUSED_ID))
        numbered = [row | {"id": id_} for row, id_ in zip(rows, ids, strict=False)]
        return db.insert(table, list({table.key_of(row): row for row in numbered}.values()))

    method = draw.choice(["put", "insert"])
    if len(rows) == 1:
        return Call(f"as_list({_store(table, method, rows[0]).source})", expect)
    return Call(_store_many(table, method, rows).source, expect)


def _found(db: Database, table: Table, keys: list[Key]) -> list[Row]:
    return [row for key in dict.fromkeys(keys) if (row := db.get(table, key))]


def delete(draw: Draw, table: Table, key: Key = ()) -> Call:
    key = key or draw.likely_key(table)
    return Call(f"{table.name}.delete(txn, {given(key)})", lambda db: bool(db.delete(table, _found(db, table, [key]))))


def delete_many(draw: Draw, table: Table) -> Call:
    keys = [draw.likely_key(table) for _ in range(draw.randrange(4))]
    source = f"{table.name}.delete_many(txn, {list(map(given, keys))})"
    return Call(source, lambda db: len(db.delete(table, _found(db, table, keys))))


# --- some fields ------------------------------------------------------------------------------------------------------


class Changes(NamedTuple):
    source: str
    of: Callable[[Row], Row]


def changeable(table: Table) -> list[str]:
    fixed = *table.key_fields, table.options.get("revision"), table.options.get("updated")
    return [field for field in fields_of(table) if field not in fixed]


def _constants(draw: Draw, table: Table) -> Row:
    fields = draw_fields(draw, table, changeable(table))
    if draw.chance(0.3):
        fields += nested_fields_of(table)
    return {field: draw.value(table, field) for field in fields}


def setting(constants: Row) -> Changes:
    return Changes(f"dict({arguments(constants)})", lambda row: constants)


def _changes(draw: Draw, table: Table) -> Changes:
    if draw.chance(0.65):
        return setting(_constants(draw, table))
    # Each formula sees the old row, whatever else the call changes.
    formulas = dict(draw.some(_FORMULAS, 1, 2))
    constants = _constants(draw, table) if draw.chance(0.3) else {}
    constants = {field: value for field, value in constants.items() if field not in formulas}
    computed = ", ".join(f"{field}={formula}" for field, formula in formulas.items())
    code = compile(f"dict({computed})", "<formulas>", "eval")

    def compute(row):
        try:
            return constants | eval(code, {"c": types.SimpleNamespace(**row)})
        except TypeError:
            raise Refused("RowError") from None

    return Changes(f"dict({computed}, {arguments(constants)})", compute)


def update(draw: Draw, table: Table, key: Key = ()) -> Call:
    return _update(table, key or draw.likely_key(table), _changes(draw, table))


def update_one_field(draw: Draw, table: Table, preferred: Container[str] = ()) -> Call:
    fields = [field for field in changeable(table) if field in preferred]
    field = draw.choice(fields if fields and draw.chance(0.7) else draw_fields(draw, table, changeable(table)))
    return _update(table, draw.likely_key(table), setting({field: draw.value(table, field)}))


def change_row(draw: Draw, table: Table, key: Key) -> Call:
    """Delete a row, or give most of its fields new values."""
    if draw.chance(0.25):
        return delete(draw, table, key)
    row = _likely_row(draw, table, "put")
    return _update(table, key, setting({field: row[field] for field in changeable(table)}))


def _update(table: Table, key: Key, changes: Changes) -> Call:
    source = f"{table.name}.update(txn, {given(key)}, **{changes.source})"
    return Call(source, lambda db: next(iter(db.update(table, _found(db, table, [key]), changes.of)), None))


def update_many(draw: Draw, table: Table) -> Call:
    return _update_many(table, {draw.likely_key(table): _changes(draw, table) for _ in range(draw.randint(1, 4))})


def pass_codes_on(draw: Draw, table: Table) -> Call:
    """Rows can exchange their unique values in one call, but two cannot take the same."""
    rows = draw.some(draw.guess().rows(table), 2, 3)
    codes = [row["code"] for row in rows[1:] + rows[:1]]
    if draw.chance(0.3):
        codes = [draw.value(table, "code")] * len(rows)
    changes = {table.key_of(row): setting({"code": code}) for row, code in zip(rows, codes, strict=True)}
    return _update_many(table, changes)


def _update_many(table: Table, changes: dict[Key, Changes]) -> Call:
    def expect(db):
        rows = db.update(table, _found(db, table, list(changes)), lambda row: changes[table.key_of(row)].of(row))
        return list(map({table.key_of(row): row for row in rows}.get, changes))

    pairs = ", ".join(f"{given(key)}: {one.source}" for key, one in changes.items())
    return Call(f"{table.name}.update_many(txn, {{{pairs}}})", expect)


def upsert(draw: Draw, table: Table) -> Call:
    row = _likely_row(draw, table, "put") | {"revision": 0}
    keywords, expect = _upserts(draw, table, [row])
    return Call(f"{table.name}.upsert(txn, {record(row)}, {keywords})", lambda db: expect(db)[0])


def upsert_many(draw: Draw, table: Table) -> Call:
    rows = [_likely_row(draw, table, "put") | {"revision": 0} for _ in range(draw.randint(1, 4))]
    rows = list({table.key_of(row): row for row in rows}.values())
    keywords, expect = _upserts(draw, table, rows)
    return Call(f"{table.name}.upsert_many(txn, [{', '.join(map(record, rows))}], {keywords})", expect)


def _upserts(draw: Draw, table: Table, rows: list[Row]) -> tuple[str, Callable[[Database], list[Row]]]:
    """Draw the keywords of an upsert of `rows`, and return them with the meaning of the call."""
    index = draw.choice([None, *table.unique])
    listed = list(draw.some(changeable(table), 1, 3))
    fields = draw.choice([listed if index else None, listed])
    taken = fields or [*changeable(table), *nested_fields_of(table)]
    changes = draw.choice([None, _changes(draw, table)])

    def stored_row(db, row):
        if index is None:
            return db.get(table, table.key_of(row))
        values = values_of(row, index.fields)
        if "tags" in index.fields or None in values or not index.entries(row):
            raise Refused("RowError")
        if sum(values_of(other, index.fields) == values for other in rows) > 1:
            raise Refused("RowError")
        return db.by(table, index, values)

    def expect(db):
        pairs = [(stored_row(db, row), row) for row in rows]
        for row in rows:
            db.tolerate_types_of(table, row)
        changed = [old | (changes.of(old) if changes else {f: row[f] for f in taken}) for old, row in pairs if old]
        updated, inserted = map(iter, db.update_and_insert(table, changed, [row for old, row in pairs if not old]))
        return [next(updated if old else inserted) for old, _ in pairs]

    return f"by={index and index.fields}, update={changes.source if changes else repr(fields)}", expect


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


def change_all(draw: Draw, query: Query) -> Call:
    changes = _changes(draw, query.table)
    if draw.chance(0.3):
        return _change(draw, query, "delete(txn)", lambda db, rows: db.delete(query.table, rows))
    ending = f"update(txn, **{changes.source})"
    return _change(draw, query, ending, lambda db, rows: db.update(query.table, rows, changes.of))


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
    key, constants, method = draw.likely_key(table), _constants(draw, table), draw.choice(["get", "get_for_update"])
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
    indexes = [one for one in table.indexes if one.fields[0] in changeable(table)]
    if not indexes:
        return draw_write(draw, table)
    index = draw.choice(indexes)
    changes = {index.fields[0]: draw.value(table, index.fields[0])}

    def move(row: Row, following: Call) -> Call:
        key = values_of(row, table.key_fields)
        return dataclasses.replace(_update(table, key, setting(changes)), then=lambda _: following)

    return reads.page(merged_query(draw, table, index.parts).but(limit=draw.randint(1, 2)), 4, between=move)


WRITES = {
    put: 4,
    insert: 2,
    clashing_insert: 1,
    store_many: 2,
    store_twice: 0.5,
    update: 4,
    pass_codes_on: 0.7,
    update_many: 1.5,
    upsert: 2,
    upsert_many: 1.5,
    delete: 1.5,
    delete_many: 0.5,
    update_by_query: 2,
    delete_by_query: 1,
}
