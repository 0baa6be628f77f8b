"""Generated schemas and calls give the same rows and refusals as SQLite with foreign keys on.

`restrict` is SQL's NO ACTION: it is checked when the call has done all its work.
"""

import collections
import contextlib
import dataclasses
import datetime
import random
import sqlite3

import pytest

from pytikv.model import Desc, Index, Ref, ReferenceViolation, RowExists, Table, columns

IDS = range(6)
ACTIONS = {"restrict": "NO ACTION", "cascade": "CASCADE", "set_null": "SET NULL"}
MODES = [
    {},
    {"isolation": "RC"},
    {"isolation": "serializable"},
    {"pessimistic": True},
    {"pessimistic": True, "isolation": "RC"},
    {"pessimistic": True, "isolation": "serializable"},
]


@dataclasses.dataclass
class Row:
    tenant: int
    id: int
    a: int | None = None
    b: int | None = None
    note: int = 0
    changed: datetime.datetime | None = None


def _columns(row):
    return row.tenant, row.id, row.a, row.b, row.note


class Pair:
    """The same tables in pytikv and in SQLite. With tenants, keys and references have two fields."""

    def __init__(self, rng, db, sql, prefix):
        self.rng, self.db, self.sql = rng, db, sql
        self.lead = ("tenant",) if rng.random() < 0.3 else ()
        self.key = (*self.lead, "id")
        self.outcomes = collections.Counter()
        self.parents = {}
        names = [f"t{number}" for number in range(rng.randint(1, 4))]
        sql.execute("PRAGMA foreign_keys = ON")
        self.tables = [self._declare(name, names, prefix) for name in names]

    def _declare(self, name, names, prefix):
        rng, refs, indexes, clauses = self.rng, {}, ["note"], []
        for field, share in (("id", 0.1), ("a", 0.9), ("b", 0.8)):
            if rng.random() < share:
                # SQLite would set the tenant to NULL too.
                actions = ["restrict", "cascade"] + ["set_null"] * 2 * (field != "id" and not self.lead)
                fields, parent, action = (*self.lead, field), rng.choice(names), rng.choice(actions)
                refs[fields], self.parents[name, field] = Ref(parent, action), parent
                clauses.append(f", FOREIGN KEY ({', '.join(fields)}) REFERENCES {parent} ON DELETE {ACTIONS[action]}")
                if field != "id":
                    # With the last two, a `set_null` of the other reference moves the row's entry.
                    other = "b" if field == "a" else "a"
                    tails = [(field,), (Desc(field), "note"), (field, other), (field, Desc("changed"))]
                    where = columns(Row).b != None if field == "b" else None  # noqa: E711 (a condition)
                    indexes.append(Index(*self.lead, *rng.choice(tails), where=where))
        declared = f"tenant INT, id INT, a INT, b INT, note INT, PRIMARY KEY ({', '.join(self.key)})"
        self.sql.execute(f"CREATE TABLE {name} ({declared}{''.join(clauses)})")
        key = (*self.lead, rng.choice(["id", Desc("id")]))
        shards = rng.choice([0, 0, 3])
        return Table(name, Row, key=key, index=indexes, refs=refs, updated="changed", shards=shards, prefix=prefix)

    def _value(self, table, field, tenant):
        """Return mostly the id of an existing parent, so that the tables fill up."""
        parent, present = self.parents.get((table.name, field)), []
        if parent is not None and self.rng.random() < 0.9:
            present = [id for (id,) in self.sql.execute(f"SELECT id FROM {parent} WHERE tenant = {tenant}")]
            present.append(None)
        return self.rng.choice(present or IDS)

    def _rows(self, table, most):
        tenant = int(self.rng.random() < 0.2) if self.lead else 0
        rows = []
        for id in self.rng.sample(IDS, self.rng.randint(1, most)):
            a, b = (self._value(table, field, tenant) for field in "ab")
            rows.append(Row(tenant, id, a, b, self.rng.randrange(3)))
        return rows

    def _key_of(self, row):
        return (row.tenant, row.id) if self.lead else row.id

    def call(self, txn):
        """Make one call on both sides."""
        table = self.rng.choice(self.tables)
        rows = self._rows(table, self.rng.choice([1, 1, 4]))
        name, first = table.name, rows[0]
        values = [part for row in rows for part in _columns(row)]
        insert = f"INSERT INTO {name} VALUES {', '.join(['(?, ?, ?, ?, ?)'] * len(rows))}"
        where = f"WHERE tenant = {first.tenant} AND id IN ({', '.join(str(row.id) for row in rows)})"
        kind = self.rng.choice(["insert", "put", "put", "put", "update", "delete"])
        if kind == "insert":
            ours, theirs = (lambda: table.insert_many(txn, rows)), (insert, values)
        elif kind == "put":
            upsert = f"{insert} ON CONFLICT DO UPDATE SET a = excluded.a, b = excluded.b, note = excluded.note"
            ours, theirs = (lambda: table.put_many(txn, rows)), (upsert, values)
        elif kind == "update":
            field = self.rng.choice(["a", "b", "note"])
            value = getattr(first, field)
            ours = lambda: table.update(txn, self._key_of(first), **{field: value})  # noqa: E731 (it runs later)
            theirs = (f"UPDATE {name} SET {field} = ? {where} AND id = {first.id}", [value])
        else:
            ours, theirs = (lambda: table.delete_many(txn, map(self._key_of, rows))), (f"DELETE FROM {name} {where}",)

        changes = self.sql.total_changes
        expected = self._refusal_of_sqlite(*theirs)
        assert _refusal_of(ours) == expected, (kind, name, rows)
        self.outcomes[kind, expected] += 1
        if kind == "delete" and expected is None and self.sql.total_changes - changes > len(rows):
            self.outcomes["cascade"] += 1

    def _refusal_of_sqlite(self, *statement):
        try:
            self.sql.execute(*statement)
        except sqlite3.IntegrityError as error:
            return ReferenceViolation if "FOREIGN KEY" in str(error) else RowExists
        return None

    def transaction(self):
        """Make some calls in a transaction, some of them in a savepoint, and commit or roll back."""
        txn = self.db.begin(**self.rng.choice(MODES))
        self.sql.execute("BEGIN")
        for _ in range(self.rng.randint(1, 5)):
            self.sql.execute("SAVEPOINT one")
            with txn.savepoint() as savepoint:
                for _ in range(self.rng.randint(1, 2)):
                    self.call(txn)
                if self.rng.random() < 0.2:
                    savepoint.rollback()
                    self.sql.execute("ROLLBACK TO one")
            self.sql.execute("RELEASE one")
        self.compare(txn)
        end = self.rng.choice(["commit"] * 5 + ["rollback"])
        getattr(txn, end)()
        self.sql.execute(end)

    def compare(self, reader):
        for table in self.tables:
            theirs = self.sql.execute(f"SELECT * FROM {table.name}")
            assert set(map(_columns, table.select().iter(reader))) == set(theirs), table.name


def _refusal_of(call):
    try:
        call()
    except (ReferenceViolation, RowExists) as error:
        return type(error)
    return None


@pytest.mark.parametrize("first", [0, 6, 12, 18, 42, 48])
def test_rows_and_refusals_are_those_of_sqlite(db, first):
    outcomes = collections.Counter()
    for seed in range(first, first + 6):
        with contextlib.closing(sqlite3.connect(":memory:", isolation_level=None)) as sql:
            pair = Pair(random.Random(seed), db, sql, b"sqlite%d/" % seed)
            for _ in range(12):
                for _ in range(4):
                    pair.call(db)
                pair.transaction()
                pair.compare(db)
            assert all(table.check(db).is_sound for table in pair.tables)
            outcomes += pair.outcomes
    assert {(kind, end) for kind in ("put", "delete") for end in (None, ReferenceViolation)} <= outcomes.keys()
    assert outcomes["cascade"]
