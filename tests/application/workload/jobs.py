"""Draws the calls that work in many transactions. A new kind is a function with a weight in `JOBS`.

A job may divide its rows into steps as it likes. So the truth is told which rows a step has written. It checks that the
step was allowed to, and computes their values itself.
"""

import dataclasses
import math
import re
from collections.abc import Callable, Container

from msgspec import UNSET

from tests.application.truth.answers import Record, Refused
from tests.application.truth.database import Database
from tests.application.truth.query import Query, RowFunction
from tests.application.truth.schema import Key, Row, Schema, Table
from tests.application.workload.conditions import Conditions
from tests.application.workload.draw import Draw, nested_fields_of
from tests.application.workload.reads import given
from tests.application.workload.tables import has_faults, has_releases
from tests.application.workload.writes import Changes, accepted, changeable, record, setting

Step = Callable[[Database, dict[Key, bool]], list[Key]]
Missed = Callable[[list[Database]], list[Row]]

_ADDITIONS = [("price", 1), ("size", 1), ("size", -1), ("status", "ed"), ("note", "!"), ("weight", 1), ("score", -0.25)]


@dataclasses.dataclass(frozen=True)
class Job:
    table: Table
    source: str
    """An expression to await, in which `txn` is a client."""
    step: Step = lambda db, written: []
    """Does a step that has stored (True) or deleted these rows. Returns those that it should have left alone."""
    missed: Missed = lambda states: []
    """Takes all states from the start of the job to its end. Returns the rows that it should have changed."""
    refusals: tuple[str, ...] = ()
    """The errors that may end it."""
    changes_rows_once: bool = False
    ends_other_jobs: bool = False


def always(table: Table, due: Callable[[Database], list[Row]], *, unchanged: bool = False) -> Missed:
    """Return a function for the rows that are due in all states. A job may miss the others.

    `unchanged`: it may also miss a row that was written meanwhile, whose entry may have moved behind the job.
    """
    identity = id if unchanged else table.key_of

    def missed(states):
        rows = due(states[0])
        for db in states[1:]:
            still_due = set(map(identity, due(db))) if rows else ()
            rows = [row for row in rows if identity(row) in still_due]
        return rows

    return missed


def draw_job(draw: Draw, table: Table, *, is_alone: bool) -> Job:
    return draw.kind(JOBS | ({batch_with_repeated_keys: 2} if is_alone else {}))(draw, table)


# --- interruptions ----------------------------------------------------------------------------------------------------


def draw_stop(draw: Draw, *further_ways: str) -> tuple[str, float]:
    """Draw how a call ends early: by an error at its nth report or row, or after some seconds."""
    way = draw.choice(["report", "report", "deadline", *further_ways])
    if way not in ("report", "row") and not draw.has("cut commits", 1):
        way = "report"
    return way, round(draw.uniform(0.01, 0.15), 3) if way in ("deadline", "cancelled task") else draw.randint(1, 4)


def _pace(draw: Draw) -> dict[str, int]:
    return {"batch": draw.choice([1, 2, 2, 2, 3, 3, 8, 256]), "jobs": draw.choice([1, 1, 3])}


def _name(draw: Draw) -> str:
    return f"job{draw.getrandbits(40)}"


def _continued(draw: Draw, call: str, *further_ways: str) -> str:
    """`call` has a function and its arguments."""
    calls = [(draw_stop(draw, *further_ways), _pace(draw)) for _ in range(draw.randint(1, 3))]
    return f"continued(txn, partial({call}), *{calls})"


def _perhaps_named(draw: Draw, call: str) -> str:
    # Only a job without a name walks an index.
    if draw.chance(0.7 if ".using(" in call else 0.35):
        return f"partial({call})(**{_pace(draw)})"
    calls, once = [], False
    for _ in range(draw.randint(1, 3)):
        once = once or draw.chance(0.35)
        # Only with `once` can a caller know that the job has finished although its own call has not.
        ways = ["row", "cancelled task", "second caller"] if once else ["row"]
        calls.append((draw_stop(draw, *ways), _pace(draw) | {"once": once}))
    return f"continued(txn, partial({call}, name={_name(draw)!r}), *{calls})"


# --- changing rows ----------------------------------------------------------------------------------------------------


def _rows_among(db: Database, query: Query, keys: list[Key]) -> list[Row]:
    return [row for row in query.rows(db) if query.table.key_of(row) in keys]


def _selection(draw: Draw, table: Table, *more: RowFunction) -> Query:
    """Draw a query, and mostly draw again if a job would have little to do."""
    conditions, db = Conditions(draw, table, with_subqueries=False), draw.guess()
    while True:
        query = Query(table, (*conditions.some(0, 2), *more), lacks=("allow_sort",))
        if not more and draw.chance(0.5):
            query = _along_an_index(draw, conditions)
        if len(query.rows(db)) > 2 or draw.chance(0.2):
            return query


def _along_an_index(draw: Draw, conditions: Conditions) -> Query:
    """A job that walks an index can meet a row again: at another element, or where it has moved the row itself."""
    table = conditions.table
    indexes = [one for one in table.indexes if not one.is_new]
    if not indexes:
        return Query(table)
    for index in indexes:
        if "tags" in index.fields and draw.chance(0.5):
            return Query(table, using=index, lacks=("allow_sort",))
    index = draw.choice(indexes + [one for one in indexes if one.fields[0] in dict(_ADDITIONS)] * 3)
    search = conditions.in_list if index.fields[0] == "tags" else conditions.comparison
    return Query(table, (search(index.fields[0]),), using=draw.choice([None, index]), lacks=("allow_sort",))


def _ruled_fields(table: Table) -> dict[str, list[str]]:
    """Return the fields that rules depend on, by the error of these rules."""
    texts = {
        "CheckViolation": table.checks,
        "UniqueViolation": [(index.fields, index.where) for index in table.unique],
        "ReferenceViolation": [one.fields for one in table.references],
    }
    words = {error: re.findall(r"\w+", str(text)) for error, text in texts.items()}
    return {error: [field for field in changeable(table) if field in words[error]] for error in words}


def _risky_change(draw: Draw, table: Table, ruled: list[str]) -> Row:
    """Draw a value for a field, and often draw again if a row could take it."""
    # A change that needs no index takes a shorter way, on which a rule is easier to forget.
    unindexed = [field for field in ruled if not any(field in index.fields for index in table.indexes)]
    for _ in range(draw.choice([1, 12, 12])):
        db, field = draw.guess(), draw.choice(unindexed * 20 + ruled * 5 + changeable(table))
        change = {field: draw.value(table, field)}
        try:
            db.update(table, db.rows(table)[-1:], setting(change).of)
        except Refused:
            break
    return change


def _function(draw: Draw, query: Query) -> tuple[Changes, set[str]]:
    """Draw the function of a backfill, and return it with the fields that it changes.

    It adds to a value, often in the index that the job walks. It skips a few rows, or gives them a value that a rule
    may refuse, so that the job gets past its first steps.
    """
    table = query.table
    searched = [one for one in _ADDITIONS if f"c.{one[0]}" in str(query)]
    field, added = draw.choice(searched * 3 + _ADDITIONS + [("weight", 1), ("note", "!")])
    usual = f"dict({field}={draw.choice(['row', 'row', 'c'])}.{field} + {added!r})"
    ruled = [field for fields in _ruled_fields(table).values() for field in fields]
    rows = query.rows(draw.guess())
    rare_ids = [row["id"] for row in draw.some(rows[draw.choice([0, 2, 3]) :], 1, 2)]
    constants = _risky_change(draw, table, ruled) if draw.chance(0.6) else {}
    rare = f"{usual} | {setting(constants).source}" if constants else None

    def changes(row):
        is_rare = row["id"] in rare_ids
        if row[field] is None or (is_rare and not constants):
            return None
        # Rows with NaN are equal only if it is the same object.
        total = row[field] + added
        return {field: total if total == total else math.nan} | (constants if is_rare else {})

    result = f"None if row.{field} in (None, UNSET) else {rare} if row.id in {rare_ids} else {usual}"
    return Changes(f"lambda row: or_failure({result})", changes), {field, *constants}


def backfill(draw: Draw, table: Table) -> Job:
    query, done = _selection(draw, table), set()
    function, fields = _function(draw, query)

    def step(db, written):
        keys = [key for key, is_stored in written.items() if is_stored]
        done.update(written)
        rows = db.update(table, list(filter(function.of, _rows_among(db, query, keys))), function.of)
        return sorted(set(keys) - set(map(table.key_of, rows)))

    def due(db):
        return [row for row in query.rows(db) if table.key_of(row) not in done and function.of(row)]

    call = f"{query}.backfill, txn, {function.source}"
    source = _perhaps_named(draw, call)
    refusals = tuple(error for error, ruled in _ruled_fields(table).items() if fields.intersection(ruled))
    if draw.chance(0.1):
        source = f"restarted_with_once(txn, partial({call}, **{_pace(draw)}), {_name(draw)!r}, {draw_stop(draw)})"
        refusals += ("JobCancelled",)
    return Job(table, source, step, always(table, due), refusals, changes_rows_once=True)


# --- deleting rows ----------------------------------------------------------------------------------------------------


def delete_in_steps(draw: Draw, table: Table) -> Job:
    conditions = Conditions(draw, table, with_subqueries=False)
    query = _selection(draw, table, draw.choice([conditions.one, conditions.has, conditions.has_not])())

    def step(db, written):
        keys = [key for key, is_stored in written.items() if not is_stored]
        db.delete(table, _rows_among(db, query, keys))
        return [key for key in keys if db.get(table, key)]

    source = _perhaps_named(draw, f"{query}.delete_in_steps, txn")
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
    return Job(table, source, step, always(table, query.rows, unchanged="name=" not in source), refusals)


def _changed_by_delete(schema: Schema, table: Table) -> set[str]:
    names = {table.name}
    for child in schema.tables.values():
        if any(one.parent in names and one.on_delete != "restrict" for one in child.references):
            names.add(child.name)
    return names


def truncate(draw: Draw, table: Table) -> Job:
    references = draw.schema.references_to(table)
    # A client that is killed in a truncation leaves an asynchronous generator, whose finalizer prints an error.
    if has_releases(draw) or has_faults(draw):
        return delete_in_steps(draw, table)
    if not can_be_truncated(table) or any(one.child != table.name for one in references):
        return delete_in_steps(draw, table)

    def step(db, written):
        rows = {key: row for key in written if (row := db.get(table, key))}
        if all(written.values()):
            _detach(db, table, list(rows.values()))
        else:
            db.delete(table, [row for key, row in rows.items() if not written[key]])
        return []

    # Rows that are written meanwhile can refer to others again.
    refusals = ("ReferenceViolation", "UniqueViolation") if references else ()
    source = f"{table.name}.truncate(txn, batch={draw.choice([1, 3, 256])})"
    missed = always(table, lambda db: db.rows(table))
    return Job(table, source, step, missed, refusals, ends_other_jobs=True)


def can_be_truncated(table: Table) -> bool:
    """Tell whether the rules surely let the rows of a tree refer to no row, or else to themselves."""
    return "c.owner != c.size" not in table.checks or all(index.where != "c.owner == None" for index in table.unique)


def _detach(db: Database, table: Table, rows: list[Row]) -> None:
    """A truncation first takes the rows of a tree from their parents."""
    before = db.stored
    try:
        db.update(table, rows, lambda row: {"owner": None})
    except Refused:
        db.stored = before
        db.update(table, rows, lambda row: {"owner": row["id"]})


def sweep(draw: Draw, table: Table) -> Job:
    if "expires" not in table.options:
        return backfill(draw, table)

    def expired(db):
        return [row for row in db.stored[table.name].values() if not db.is_live(table, row)]

    source = f"{table.name}.sweep(txn, full={draw.chance(0.3)}, batch={draw.choice([1, 3, 256])})"
    missed = always(table, expired, unchanged=True)
    return Job(table, source, lambda db, written: [key for key in written if db.get(table, key)], missed)


# --- batches and loads ------------------------------------------------------------------------------------------------


def _rows_to_write(draw: Draw, table: Table) -> dict[Key, Row]:
    """Mostly leave out the rows that would be refused, because only a complete batch can be said to have missed one."""
    rows, db = [row | {"until": None} for row in draw.rows(table, 16)], draw.guess()
    if draw.chance(0.7):
        rows = accepted(db, rows, lambda row: db.put(table, [row]))
    return {table.key_of(row): row for row in rows}


def _batch_options(draw: Draw) -> str:
    return f"max_bytes={draw.choice([1024, 100_000])}, concurrency={draw.choice([1, 8])}"


def _writing(table: Table, rows: dict[Key, Row], deleted: Container[Key] = ()) -> Step:
    def step(db, written):
        keys = [key for key, is_stored in written.items() if is_stored]
        db.remove(table, [key for key in written if key in deleted and key not in keys])
        db.put(table, [rows[key] for key in keys if key in rows])
        return [key for key in keys if key not in rows]

    return step


def bulk_write(draw: Draw, table: Table) -> Job:
    rows = _rows_to_write(draw, table)

    def missed(states):
        stored = [row | {"revision": 0, "modified": None} for db in states for row in db.rows(table)]
        return [row for row in rows.values() if Record(row) not in stored]

    records = f"[{', '.join(map(record, rows.values()))}]"
    # A load has its own rule for revisions.
    if "revision" in table.options or draw.chance(0.5):
        source = f"write_batch(txn, {table.name}, {records}, {_batch_options(draw)})"
    else:
        if draw.has("loads of dicts") and not nested_fields_of(table):
            records = repr(
                [{name: value for name, value in row.items() if value is not UNSET} for row in rows.values()]
            )
        stop = draw.choice([None, ("report", draw.randint(1, 3))])
        source = f"load(txn, {table.name}, {records}, {stop}, {_batch_options(draw)}, split={draw.choice([0, 0, 2])})"
    return Job(table, source, _writing(table, rows), missed, ("IncompleteWrite",))


def batch_with_repeated_keys(draw: Draw, table: Table) -> Job:
    """The last put or delete of a key wins. The truth skips the earlier puts, so nobody may read meanwhile."""
    if "revision" in table.options or table.unique or draw.schema.references_to(table):
        return bulk_write(draw, table)
    rows = _rows_to_write(draw, table)
    deleted = [key for key in rows if draw.chance(0.3)]
    earlier = [draw.choice([repr(given(key)), record(row | {"weight": 7})]) for key, row in rows.items()]
    last = [repr(given(key)) if key in deleted else record(row) for key, row in rows.items()]

    def missed(states):
        return [row for key, row in rows.items() if (states[-1].get(table, key) is None) != (key in deleted)]

    items = ", ".join([*draw.some(earlier, 1, 6), *last])
    source = f"write_batch(txn, {table.name}, [{items}], {_batch_options(draw)})"
    return Job(table, source, _writing(table, rows, rows), missed, ("IncompleteWrite",))


# --- indexes ----------------------------------------------------------------------------------------------------------


def check(draw: Draw, table: Table) -> Job:
    return _checking(draw, table, f"check, {table.name}, txn, repair={draw.chance(0.3)}")


def repair(draw: Draw, table: Table) -> Job:
    return _checking(draw, table, f"{table.name}.check, txn, repair=True")


def _checking(draw: Draw, table: Table, call: str) -> Job:
    if draw.chance(0.5):
        return Job(table, f"partial({call})(**{_pace(draw)})")
    return Job(table, _continued(draw, f"{call}, name={_name(draw)!r}"))


def builds(draw: Draw) -> list[Job]:
    """Return the jobs that the second release of tables without migrations needs."""
    jobs = [
        Job(table, _continued(draw, f"{table.name}.build_index, txn, {index.name!r}", "second caller"))
        for table in draw.schema.tables.values()
        for index in table.indexes
        if index.is_new
    ]
    return draw.sample(jobs, len(jobs))


JOBS = {backfill: 3, delete_in_steps: 2, sweep: 3, bulk_write: 2, truncate: 0.7, check: 0.5}
