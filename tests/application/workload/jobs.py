"""Draws the calls that work in many transactions. A new kind is a function with a weight in `JOBS`.

A job may divide its rows into steps as it likes. So the truth is told which rows a step has written. It checks that the
step was allowed to, and computes their values itself.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable

from tests.application.truth.answers import Record
from tests.application.truth.database import Database
from tests.application.truth.query import Query
from tests.application.truth.schema import Key, Row, Schema, Table
from tests.application.workload.conditions import Conditions
from tests.application.workload.draw import Draw
from tests.application.workload.writes import record


@dataclasses.dataclass(frozen=True)
class Job:
    table: Table
    source: str
    """An expression to await, in which `txn` is a client."""
    step: Callable[[Database, dict[Key, bool]], list[Key]] = lambda db, written: []
    """Does a step that has stored (True) or deleted these rows. Returns those that it should have left alone."""
    missed: Callable[[list[Database]], list[Row]] = lambda states: []
    """Takes all states from the start of the job to its end. Returns the rows that it should have changed."""
    refusals: tuple[str, ...] = ()
    """The errors that may end it."""
    changes_rows_once: bool = False


def always(due: Callable[[Database], list[Row]]) -> Callable[[list[Database]], list[Row]]:
    """Return a function for the rows that are due and unchanged in all states. A job may miss the others."""

    def missed(states):
        rows = due(states[0])
        for db in states[1:]:
            still_due = set(map(id, due(db))) if rows else ()
            rows = [row for row in rows if id(row) in still_due]
        return rows

    return missed


def draw_job(draw: Draw, table: Table) -> Job:
    return draw.kind(JOBS)(draw, table)


def _pace(draw: Draw) -> str:
    return f"batch={draw.choice([1, 3, 8, 256])}, jobs={draw.choice([1, 1, 3])}"


def _name(draw: Draw) -> str:
    return draw.choice(["name=None", f"name='job{draw.getrandbits(40)}'"])


def _perhaps_once(draw: Draw, method: str, arguments: str) -> str:
    name = _name(draw)
    if name != "name=None" and draw.chance(0.5):
        return f"call_twice({method}, {arguments}, {name}, once=True)"
    return f"{method}({arguments}, {name})"


def _rows_among(db: Database, query: Query, keys: list[Key]) -> list[Row]:
    return [row for row in query.rows(db) if query.table.key_of(row) in keys]


def backfill(draw: Draw, table: Table) -> Job:
    query = Query(table, Conditions(draw, table, with_subqueries=False).some(0, 2), lacks=("allow_sort",))

    def step(db, written):
        keys = [key for key, is_stored in written.items() if is_stored]
        rows = db.update(table, _rows_among(db, query, keys), lambda row: {"price": row["price"] + 1})
        return sorted(set(keys) - set(map(table.key_of, rows)))

    source = _perhaps_once(draw, f"{query}.backfill", f"txn, raise_price, {_pace(draw)}")
    return Job(table, source, step, always(query.rows), changes_rows_once="name=None" not in source)


def delete_in_steps(draw: Draw, table: Table) -> Job:
    conditions = Conditions(draw, table, with_subqueries=False)
    last = draw.choice([conditions.one, conditions.has, conditions.has_not])()
    query = Query(table, (*conditions.some(1, 2), last), lacks=("allow_sort",))

    def step(db, written):
        keys = [key for key, is_stored in written.items() if not is_stored]
        db.delete(table, _rows_among(db, query, keys))
        return [key for key in keys if db.get(table, key)]

    source = _perhaps_once(draw, f"{query}.delete_in_steps", f"txn, {_pace(draw)}")
    refusals, changed = (), _changed_by_delete(draw.schema, table)
    references = [one for name in changed for one in draw.schema.references_to(draw.schema.tables[name])]
    if any(one.on_delete == "restrict" for one in references):
        refusals += ("ReferenceViolation",)
    # A field that is set to None can bring a duplicate into a unique index with a condition.
    indexes = [one for name in changed for one in draw.schema.tables[name].indexes]
    if any(one.is_unique and one.where == "c.owner == None" for one in indexes):
        refusals += ("UniqueViolation",)
    if any(f"Has({name}." in source for name in changed):
        refusals += ("InvalidArgument",)
    return Job(table, source, step, always(query.rows), refusals)


def _changed_by_delete(schema: Schema, table: Table) -> set[str]:
    names = {table.name}
    for child in schema.tables.values():
        if any(one.parent in names and one.on_delete != "restrict" for one in child.references):
            names.add(child.name)
    return names


def sweep(draw: Draw, table: Table) -> Job:
    if "expires" not in table.options:
        return backfill(draw, table)

    def expired(db):
        return [row for row in db.stored[table.name].values() if not db.is_live(table, row)]

    source = f"{table.name}.sweep(txn, full={draw.chance(0.3)}, batch={draw.choice([1, 3, 256])})"
    return Job(table, source, lambda db, written: [key for key in written if db.get(table, key)], always(expired))


def bulk_write(draw: Draw, table: Table) -> Job:
    rows = {table.key_of(row): row | {"until": None} for row in draw.rows(table, 12)}

    def step(db, written):
        keys = [key for key, is_stored in written.items() if is_stored]
        db.put(table, [rows[key] for key in keys if key in rows])
        return [key for key in keys if key not in rows]

    def missed(states):
        stored = [row | {"revision": 0} for db in states for row in db.rows(table)]
        return [row for row in rows.values() if Record(row) not in stored]

    options = f"max_bytes={draw.choice([1024, 100_000])}, concurrency={draw.choice([1, 8])}"
    records = f"[{', '.join(map(record, rows.values()))}]"
    # A load has its own rule for revisions.
    if "revision" in table.options or draw.chance(0.5):
        source = f"write_batch(txn, {table.name}, {records}, {options})"
    else:
        given = list(rows.values()) if draw.has("loads of dicts") else records
        source = f"bulk.load(txn, {table.name}, {given}, {options}, split={draw.choice([0, 0, 2])})"
    return Job(table, source, step, missed, ("IncompleteWrite",))


def check(draw: Draw, table: Table) -> Job:
    return Job(table, f"check({table.name}, txn, repair={draw.chance(0.3)}, {_pace(draw)}, {_name(draw)})")


def index_builds(draw: Draw) -> list[Job]:
    return [
        Job(table, f"{table.name}.build_index(txn, {index.name!r}, {_pace(draw)})")
        for table in draw.schema.tables.values()
        for index in table.indexes
        if index.is_new
    ]


JOBS = {backfill: 2, delete_in_steps: 2, sweep: 3, bulk_write: 2, check: 0.5}
