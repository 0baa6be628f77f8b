"""What migrations and their operator do to rows, and what must be true of the rows afterwards."""

import contextlib
import re
from collections.abc import Iterator

from tests.application.truth.answers import Call, Refused
from tests.application.truth.database import Database
from tests.application.truth.query import Query
from tests.application.truth.rules import Excluded, HasParent, Rule, Stored
from tests.application.truth.schema import Key, Row, Schema, Table, values_of
from tests.application.workload.draw import Draw, nested_fields_of
from tests.application.workload.jobs import Job, always
from tests.application.workload.reads import all_of, given
from tests.application.workload.releases import Backfill, View
from tests.application.workload.writes import arguments, changeable

_TRIES = 40


def backfill_job(backfill: Backfill, table: Table) -> Job:
    """The truth marks each row that the backfill has changed. So a restore takes that back with the row."""
    changes = eval(f"lambda row: {backfill.changes}")
    stamped = table.without("updated") if backfill.keeps_updated else table

    def due(db):
        return [row for row in db.rows(table) if backfill.name not in row and row | (changes(row) or {}) != row]

    def step(db, written):
        keys = [key for key, is_stored in written.items() if is_stored]
        rows = [row for key in keys if (row := db.get(table, key)) and backfill.name not in row and changes(row)]
        # A row that is only rewritten, to store a missing value, keeps its revision.
        changed = [row for row in rows if row | changes(row) != row]
        db.update(stamped, changed, lambda row: changes(row) | {backfill.name: True})
        return sorted(set(keys) - set(map(table.key_of, rows)))

    return Job(table, str(backfill), step, always(table, due))


def other_steps(command: str, schema: Schema) -> Job:
    """Only a backfill may change what a row shows. A scan may delete expired rows, which only the last table has."""
    *_, table = schema.tables.values()

    def step(db, written):
        return [key for key, is_stored in written.items() if not is_stored and db.get(table, key)]

    return Job(table, command, step)


def broken(db: Database, rules: list[Rule]) -> list[Rule]:
    return [rule for rule in rules if rule.broken_by(db.rows(db.schema.tables[rule.table]), db.stored)]


def read_with_validator(table: Table) -> Call:
    """Read all rows with the class of `View.with_validator`. It must refuse a row whose entries it changes."""
    query = Query(table)

    def entries_in(index, row):
        # With text keys, a row with None in an indexed field has no entry.
        stored = [entry for entry in index.entries(row) if "keys" not in table.options or None not in entry]
        return {entry + values_of(row, index.covering) for entry in stored}

    def entries(row):
        return [entries_in(index, row) for index in table.indexes]

    def expect(db):
        stored = query.rows(db)
        shown = [row | {"status": row["status"].lower()} for row in stored]
        if list(map(entries, shown)) != list(map(entries, stored)):
            raise Refused("RowError")
        return query.answer(db, shown)

    return Call(all_of(query).source, expect)


def write_that_breaks(rules: list[Rule], draw: Draw) -> Call | None:
    """Draw an update after which a row breaks a rule. It is mostly the first or the last row, which scans can miss."""
    rule = draw.choice(rules)
    table, words = draw.schema.tables[rule.table], re.findall(r"\w+", str(rule))
    rows = Query(table, order=table.key).rows(draw.guess())
    fields = [field for field in changeable(table) if field in words and field not in table.extra_fields]
    if not rows or not fields:
        return None
    key = table.key_of(draw.choice([rows[0], rows[-1], rows[-1], draw.choice(rows)]))
    for _ in range(_TRIES):
        changes = {field: draw.value(table, field) for field in draw.some(fields, 1, 2)}
        db, call = draw.guess(), _update(table, {key: changes})
        with contextlib.suppress(Refused):
            call.expect(db)
            if broken(db, [rule]):
                return call
    return None


def repairs(view: View, stored: Stored, rules: list[Rule]) -> Iterator[Call]:
    """Yield the updates that make the rows keep some rules."""
    for name, table in view.schema.tables.items():
        changes: dict[Key, Row] = {}
        for rule in (rule for rule in rules if rule.table == name):
            for key in map(table.key_of, rule.broken_by(list(stored[name].values()), stored)):
                # An update replaces the whole nested record.
                members = {field: stored[name][key][field] for field in nested_fields_of(table)}
                changes.setdefault(key, members).update(_repair(view, rule))
        if changes:
            yield _update(table, changes)


def _repair(view: View, rule: Rule) -> Row:
    if isinstance(rule, Excluded):
        return {rule.field: view.fields[rule.field].safe_value}
    # With these values, a row passes all checks and is in no unique index.
    harmless = {"code": None, "size": None, "status": "open", "note": "", "score": None, "hint": None}
    return harmless | {rule.reference.fields[-1]: None} if isinstance(rule, HasParent) else harmless


def _update(table: Table, changes: dict[Key, Row]) -> Call:
    def expect(db):
        found = [row for key in changes if (row := db.get(table, key))]
        db.update(table, found, lambda row: changes[table.key_of(row)])
        return [db.get(table, key) for key in changes]

    pairs = ", ".join(f"{given(key)}: dict({arguments(one)})" for key, one in changes.items())
    return Call(f"{table.name}.update_many(txn, {{{pairs}}})", expect)
