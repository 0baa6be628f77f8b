"""Three releases of a table without migrations write, build, drop and sweep in any order, beside a dict of its rows.

The first write decides whether rows expire. Each release has its own fields and indexes, and may omit the expiry. It
may then write only as a view. After each step every release reads what the dict says, and each index is right or
refuses the query.
"""

import contextlib
import dataclasses
import datetime
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule, run_state_machine_as_test

import pytikv
from pytikv.model import Desc, Index, SchemaError, Table, UniqueViolation, columns
from tests.support.expiry import Clock, stored_ids


@dataclasses.dataclass
class First:
    id: int
    city: str
    email: str | None
    price: int
    phone: str
    until: datetime.datetime | None


@dataclasses.dataclass
class Second(First):
    nick: str = "none"


@dataclasses.dataclass
class Third(Second):
    ends: datetime.datetime | None = None


RELEASES = {1: First, 2: Second, 3: Third}
COMMON = [
    Index("city"),
    Index("email", unique=True),
    Index("price"),
    Index("city", Desc("price"), name="mixed"),
    Index("email", covering=["city"], name="covering"),
    Index("city", where=columns(First).city != "a", name="partial"),
]
LATER = [Index("nick"), Index("nick", "phone", name="calls")]
NAMES = ["city", "email", "price", "mixed", "covering", "partial", "nick", "calls"]

versions, ids = st.sampled_from([1, 2, 3]), st.integers(0, 3)
VALUES = {
    "city": st.sampled_from("abB"),
    "email": st.sampled_from([None, "x", "y", "z"]),
    "price": st.sampled_from([0, 1, 2, 100]),
    "phone": st.sampled_from("12"),
    "nick": st.sampled_from(["none", "n"]),
    "until": st.sampled_from([None, -9000, 0, 5, 30]),
    "ends": st.sampled_from([None, 0, 30]),
}
DEFAULTS = {"nick": "none", "ends": None}
choices = st.tuples(st.lists(st.integers(0, 9), max_size=4), st.booleans())


def known(version, fields):
    """Return the fields that a release has."""
    return {name: one for name, one in fields.items() if name in RELEASES[version].__dataclass_fields__}


class Releases(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        self.db = pytikv.TransactionClient.connect("embedded://:memory:")
        self.clock = Clock(self.db)
        self.tables: dict[int, Table[Any]] = {}
        self.rows: dict[int, dict[str, Any]] = {}
        self.expires: str | None = None

    def teardown(self):
        self.db.close()

    def live(self):
        """Return the keys of the rows that have not expired."""
        now = self.clock(self.clock.now)
        return {key for key, row in self.rows.items() if row.get(self.expires) is None or row[self.expires] > now}

    def timed(self, values):
        """Turn seconds from now into times."""
        times = {name: one for name, one in values.items() if name in ("until", "ends") and one is not None}
        return values | {name: self.clock(self.clock.now + one) for name, one in times.items()}

    def forget_deleted(self, emails):
        """Forget the rows that a release has deleted. They must be expired, and have one of `emails`."""
        for key in self.rows.keys() - stored_ids(self.db, self.tables[1]):
            assert key not in self.live()
            assert self.rows.pop(key)["email"] in emails

    @contextlib.contextmanager
    def unless_contradicting(self, table):
        """Accept the refusal of a release that lacks the stored expiry."""
        try:
            yield
        except SchemaError as error:
            if table.schema.expires == self.expires or "but is declared without it" not in str(error):
                raise

    @contextlib.contextmanager
    def writing(self, table, key, email):
        emails = self.emails()
        try:
            with self.unless_contradicting(table):
                yield
        except SchemaError as error:
            if "build_index(db, 'email')" not in str(error):
                raise
        except UniqueViolation:
            assert any(self.rows[other]["email"] == email for other in self.live() - {key})
        self.forget_deleted(emails)

    @initialize(
        expires=st.sampled_from([None, "until"]),
        chosen=st.tuples(choices, choices, choices),
        rows=st.lists(st.fixed_dictionaries(VALUES), min_size=1, max_size=3),
    )
    def deploy_all(self, expires, chosen, rows):
        self.expires = expires
        self.deploy(1, (chosen[0][0], True))
        for key, values in enumerate(rows):
            self.put(1, key, values, "optimistic")
        for version in (2, 3):
            self.deploy(version, chosen[version - 1])

    @rule(version=versions, chosen=choices)
    def deploy(self, version, chosen):
        offered = COMMON if version == 1 else COMMON + LATER
        numbers, has_expiry = chosen
        indexes = {one.name or one.parts[0]: one for one in (offered[at % len(offered)] for at in numbers)}
        options = {"index": indexes.values(), "expires": self.expires if has_expiry else None}
        self.tables[version] = Table("machine", RELEASES[version], key="id", **options)

    @rule(
        version=versions,
        key=ids,
        values=st.fixed_dictionaries(VALUES),
        way=st.sampled_from(["optimistic", "pessimistic", "batch"]),
    )
    def put(self, version, key, values, way):
        table, values = self.tables[version], known(version, self.timed(values))
        record = table.cls(id=key, **values)
        # A put keeps the fields that its class lacks.
        kept = self.rows[key] if key in self.live() else DEFAULTS
        with self.writing(table, key, values["email"]):
            if way == "batch":
                with contextlib.suppress(pytikv.IncompleteWrite), self.db.batch() as batch:
                    batch.put(table, record)
                for error in batch.result.errors.values():
                    raise error
            else:
                self.db.run(table.put, record, pessimistic=way == "pessimistic")
            self.rows[key] = kept | values

    @rule(version=versions, key=ids, changes=st.fixed_dictionaries({}, optional=VALUES), by_put=st.booleans())
    def update(self, version, key, changes, by_put):
        table, live, changes = self.tables[version], self.live(), known(version, self.timed(changes))

        def change(txn):
            if not by_put or key not in live:
                return table.update(txn, key, **changes)
            return table.put(txn, dataclasses.replace(table.get(txn, key), **changes))

        with self.writing(table, key, changes.get("email")):
            record = self.db.run(change)
            assert (record is None) == (key not in live)
            if record is not None:
                self.rows[key] = self.rows[key] | changes

    @rule(version=versions, key=ids)
    def delete(self, version, key):
        with self.writing(self.tables[version], key, None):
            assert self.db.run(self.tables[version].delete, key) == (key in self.live())
            self.rows.pop(key, None)

    @rule(seconds=st.sampled_from([5, 30, 4000]))
    def wait(self, seconds):
        self.clock.now += seconds

    @rule(version=versions, full=st.booleans())
    def sweep(self, version, full):
        table, live = self.tables[version], self.live()
        if table.schema.expires is None:
            return
        with self.writing(table, None, None):
            assert table.sweep(self.db, full=full, batch=2).changed == len(self.rows) - len(live)
            assert set(stored_ids(self.db, table)) == live
            self.rows = {key: self.rows[key] for key in live}

    @rule(version=versions)
    def build(self, version):
        table, shared = self.tables[version], self.shared_emails()
        for name in table.schema.indexes:
            with self.unless_contradicting(table):
                try:
                    table.build_index(self.db, name, batch=2)
                except UniqueViolation:
                    assert self.shared_emails(self.live())
                else:
                    assert table.index_report(self.db)[name].state == "ready"
                    table.select().using(name).count(self.db.snapshot())
        self.forget_deleted(shared)

    @rule(version=versions, name=st.sampled_from(NAMES))
    def drop(self, version, name):
        if name not in self.tables[version].schema.indexes:
            with self.unless_contradicting(self.tables[version]):
                self.tables[version].drop_index(self.db, name)

    def emails(self, keys=None):
        return [row["email"] for key, row in self.rows.items() if row["email"] and (keys is None or key in keys)]

    def shared_emails(self, keys=None):
        emails = self.emails(keys)
        return {email for email in emails if emails.count(email) > 1}

    @invariant()
    def rows_are_as_written(self):
        snapshot = self.db.snapshot()
        for version, table in self.tables.items():
            found = {row.id: dataclasses.asdict(row) for row in table.select().iter(snapshot)}
            assert found.keys() == self.live()
            for key, row in found.items():
                assert row.items() >= known(version, self.rows[key]).items()

    @invariant()
    def indexes_are_right_or_refuse(self):
        snapshot = self.db.snapshot()
        for table in self.tables.values():
            rows = table.select().all(snapshot)
            for name, index in table.schema.indexes.items():
                with contextlib.suppress(SchemaError):
                    self.compare(snapshot, table, index, [row for row in rows if name != "partial" or row.city != "a"])
                    assert name != "email" or not self.shared_emails()

    def compare(self, snapshot, table, index, rows):
        assert table.select().using(index.name).count(snapshot) == len(rows)
        field = index.fields[0]
        for value in {getattr(row, field) for row in rows}:
            wanted = {row.id: row.city for row in rows if getattr(row, field) == value}
            found = table.select(**{field: value}).using(index.name).only("id", "city").all(snapshot)
            assert sorted((row["id"], row["city"]) for row in found) == sorted(wanted.items())


@pytest.mark.long
@pytest.mark.parametrize("examples", [3, 8])
def test_releases_agree_with_the_stored_rows(examples):
    chosen = settings(settings.default, max_examples=examples, stateful_step_count=20, phases=["generate"])
    run_state_machine_as_test(Releases, settings=chosen)
