"""Draws the calls that work in many transactions. A new kind is a function with a weight in `JOBS`.

A job may divide its rows into steps as it likes. So the truth is told which rows a step has written. It checks that the
step was allowed to, and computes their values itself.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable

from tests.application.truth.database import Database
from tests.application.truth.query import Query
from tests.application.truth.schema import Key, Row, Schema, Table
from tests.application.workload.conditions import Conditions
from tests.application.workload.draw import Draw


@dataclasses.dataclass(frozen=True)
class Job:
    table: Table
    source: str
    """An expression to await, in which `txn` is a client."""
    step: Callable[[Database, dict[Key, bool]], list[Key]] = lambda db, written: []
    """Does a step that has stored (True) or deleted these rows. Returns those that it should have left alone."""
    due: Callable[[Database], list[Row]] = lambda db: []
    """Returns the rows that the job has to change."""
    refusals: tuple[str, ...] = ()
    """The errors that may end it."""

    def missed(self, states: list[Database]) -> list[Key]:
        """Return the rows that were due and unchanged from the start of the job to its end."""
        rows = self.due(states[0])
        for db in states[1:]:
            still_due = set(map(id, self.due(db))) if rows else ()
            rows = [row for row in rows if id(row) in still_due]
        return list(map(self.table.key_of, rows))


def draw_job(draw: Draw, table: Table) -> Job:
    return draw.kind(JOBS)(draw, table)


def _pace(draw: Draw) -> str:
    return f"batch={draw.choice([1, 3, 8, 256])}, jobs={draw.choice([1, 1, 3])}"


def _name(draw: Draw) -> str:
    return draw.choice(["name=None", f"name='job{draw.getrandbits(40)}'"])


def _rows_among(db: Database, query: Query, keys: list[Key]) -> list[Row]:
    return [row for row in query.rows(db) if query.table.key_of(row) in keys]


def backfill(draw: Draw, table: Table) -> Job:
    query = Query(table, Conditions(draw, table, with_subqueries=False).some(0, 2), lacks=("allow_sort",))

    def step(db, written):
        keys = [key for key, is_stored in written.items() if is_stored]
        rows = db.update(table, _rows_among(db, query, keys), lambda row: {"price": row["price"] + 1})
        return sorted(set(keys) - set(map(table.key_of, rows)))

    return Job(table, f"{query}.backfill(txn, raise_price, {_pace(draw)}, {_name(draw)})", step, query.rows)


def delete_in_steps(draw: Draw, table: Table) -> Job:
    conditions = Conditions(draw, table, with_subqueries=False)
    last = draw.choice([conditions.one, conditions.has, conditions.has_not])()
    query = Query(table, (*conditions.some(1, 2), last), lacks=("allow_sort",))

    def step(db, written):
        keys = [key for key, is_stored in written.items() if not is_stored]
        db.delete(table, _rows_among(db, query, keys))
        return [key for key in keys if db.get(table, key)]

    source = f"{query}.delete_in_steps(txn, {_pace(draw)}, {_name(draw)})"
    refusals = ()
    if any(one.on_delete == "restrict" for each in draw.schema.tables.values() for one in each.references):
        refusals += ("ReferenceViolation",)
    if any(f"Has({name}." in source for name in _changed_by_delete(draw.schema, table)):
        refusals += ("InvalidArgument",)
    return Job(table, source, step, query.rows, refusals)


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
    return Job(table, source, lambda db, written: [key for key in written if db.get(table, key)], expired)


def check(draw: Draw, table: Table) -> Job:
    return Job(table, f"check({table.name}, txn, repair={draw.chance(0.3)}, {_pace(draw)}, {_name(draw)})")


def index_builds(draw: Draw) -> list[Job]:
    return [
        Job(table, f"{table.name}.build_index(txn, {index.name!r}, {_pace(draw)})")
        for table in draw.schema.tables.values()
        for index in table.indexes
        if index.is_new
    ]


JOBS = {backfill: 2, delete_in_steps: 2, sweep: 3, check: 0.5}
