"""Three releases of one table write, migrate, build, drop and sweep in any order, beside a dict of what is stored.

Each release has no expiry, or expiry by one of two fields. After each step every release reads what the dict says,
without the rows that it sees as expired, and each index is right or refuses the query.
"""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
import logging
import uuid
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule, run_state_machine_as_test

import pytikv
from pytikv.model import Desc, Index, SchemaError, Table, UniqueViolation
from tests.support.expiry import Clock, stored_ids
from tests.support.table_parts import codec_of, row_key_of
from tests.support.waivers import accept_all, waived


@dataclasses.dataclass
class First:
    id: int
    city: str
    email: str | None
    price: int
    phone: str
    until: datetime.datetime | None


@dataclasses.dataclass
class Later:
    id: int
    city: str
    email: str | None
    price: int
    mobile: str
    until: datetime.datetime | None
    ends: datetime.datetime | None = None
    nick: str = "none"
    token: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)

    @property
    def town(self) -> str:
        return self.city.lower()


def to_cents(row):
    return row | {"price": row["price"] * 100}


RELEASES = {
    1: {"cls": First},
    2: {"cls": Later, "renamed": {"phone": "mobile"}},
    3: {"cls": Later, "renamed": {"phone": "mobile"}, "upgrade": {2: to_cents}},
}
COMMON = [
    Index("city"),
    Index("email", unique=True),
    Index("price"),
    Index("city", Desc("price"), name="mixed"),
    Index("email", covering=["city"], name="mixed"),
    Index("city", where=lambda row: row.city != "a", name="partial"),
]
LATER = [Index("nick"), Index("town"), Index("mobile"), Index("token", unique=True)]
NAMES = ["city", "email", "price", "mixed", "partial", "nick", "town", "mobile", "token", "until", "ends"]

versions, ids = st.sampled_from([1, 2, 3]), st.integers(0, 3)
VALUES = {
    "city": st.sampled_from("abB"),
    "email": st.sampled_from([None, "x", "y", "z"]),
    "price": st.sampled_from([0, 1, 2, 100]),
    "mobile": st.sampled_from("12"),
    "nick": st.sampled_from(["none", "n"]),
    "until": st.sampled_from([None, -9000, 0, 5, 30]),
    "ends": st.sampled_from([None, 0, 30]),
}
DEFAULTS = {"nick": "none", "ends": None}
choices = st.tuples(st.lists(st.integers(0, 9), max_size=4), st.sampled_from([None, "until", "ends"]))


def spelled(version, fields):
    """Return fields as a release calls them, without those that it does not have."""
    if version > 1:
        return fields
    unknown = (*DEFAULTS, "token")
    return {("phone" if name == "mobile" else name): one for name, one in fields.items() if name not in unknown}


@pytest.fixture(autouse=True)
def small_tables_have_notes(monkeypatch):
    monkeypatch.setattr("pytikv.model.inferred.catalog.upgrade_proofs._PAGE", 1)


class Releases(RuleBasedStateMachine):
    def __init__(self):
        super().__init__()
        logging.disable(logging.WARNING)
        self.db = pytikv.TransactionClient.connect("embedded://:memory:")
        self.clock = Clock(self.db)
        self.tables: dict[int, Table[Any]] = {}
        self.rows: dict[int, dict[str, Any]] = {}
        self.versions: dict[int, int] = {}
        self.expiry_of_writers: set[str | None] = set()

    def teardown(self):
        logging.disable(logging.NOTSET)
        self.db.close()

    def seen(self, version, key):
        """Return a row as a release reads it. It has no token while that is not stored."""
        row = DEFAULTS | self.rows[key]
        return to_cents(row) if version == 3 and self.versions[key] < 3 else row

    def live(self, version):
        """Return the keys of the rows that a release does not see as expired."""
        field, now = self.tables[version].schema.expires, self.clock(self.clock.now)
        return {key for key, row in self.rows.items() if row.get(field) is None or row[field] > now}

    def timed(self, values):
        """Turn seconds from now into times."""
        times = {name: one for name, one in values.items() if name in ("until", "ends") and one is not None}
        return values | {name: self.clock(self.clock.now + one) for name, one in times.items()}

    def forget_deleted(self, version, emails):
        """Forget the rows that a release has deleted. They must be expired, and have one of `emails`."""
        for key in self.rows.keys() - stored_ids(self.db, self.tables[version]):
            assert key not in self.live(version)
            assert self.rows.pop(key)["email"] in emails

    @contextlib.contextmanager
    def writing(self, version, key, email):
        self.expiry_of_writers.add(self.tables[version].schema.expires)
        emails = self.emails()
        accept_all(self.db, self.tables[version])
        try:
            yield
        except SchemaError as error:
            if "is not built" not in str(error):
                raise
        except UniqueViolation:
            assert any(self.rows[other]["email"] == email for other in self.live(version) - {key})
        self.forget_deleted(version, emails)

    @initialize(chosen=st.tuples(choices, choices, choices), rows=st.lists(st.fixed_dictionaries(VALUES), max_size=3))
    def deploy_all(self, chosen, rows):
        for version in RELEASES:
            self.deploy(version, chosen[version - 1])
        for key, values in enumerate(rows):
            self.put(1, key, values, "optimistic")

    @rule(version=versions, chosen=choices)
    def deploy(self, version, chosen):
        known = COMMON if version == 1 else COMMON + LATER
        numbers, expires = chosen
        indexes = {one.name or one.parts[0]: one for one in (known[at % len(known)] for at in numbers)}
        options = RELEASES[version] | {"expires": "until" if expires and version == 1 else expires}
        self.tables[version] = Table("machine", key="id", version=version, index=indexes.values(), **options)

    @rule(
        version=versions,
        key=ids,
        values=st.fixed_dictionaries(VALUES),
        way=st.sampled_from(["optimistic", "pessimistic", "batch"]),
    )
    def put(self, version, key, values, way):
        table, values = self.tables[version], self.timed(values)
        record = table.cls(id=key, **spelled(version, values))
        is_kept = key in self.live(version)
        with self.writing(version, key, values["email"]):
            if way == "batch":
                with contextlib.suppress(pytikv.IncompleteWrite), self.db.batch() as batch:
                    batch.put(table, record)
                for error in batch.result.errors.values():
                    raise error
            else:
                self.db.run(table.put, record, pessimistic=way == "pessimistic")
            # A put keeps the fields that its class lacks, and a higher version.
            lacking = (*DEFAULTS, "token") if is_kept else ()
            kept = DEFAULTS | {name: one for name, one in self.rows.get(key, {}).items() if name in lacking}
            self.rows[key] = values | (kept if version == 1 else {"token": record.token})
            self.versions[key] = max(version, self.versions[key] if is_kept else 0)

    @rule(version=versions, key=ids, changes=st.fixed_dictionaries({}, optional=VALUES), by_put=st.booleans())
    def update(self, version, key, changes, by_put):
        changes = {name: one for name, one in self.timed(changes).items() if version > 1 or name not in DEFAULTS}
        table, live = self.tables[version], self.live(version)

        def change(txn):
            if not by_put or key not in live:
                return table.update(txn, key, **spelled(version, changes))
            record = dataclasses.replace(table.get(txn, key), **spelled(version, changes))
            table.put(txn, record)
            return record

        with self.writing(version, key, changes.get("email")):
            record = self.db.run(change)
            assert (record is None) == (key not in live)
            if record is not None:
                token = {"token": record.token} if version > 1 else {}
                self.rows[key] = token | self.seen(version, key) | changes
                self.versions[key] = max(self.versions[key], version if by_put or version == 3 else 0)

    @rule(version=versions, key=ids)
    def delete(self, version, key):
        accept_all(self.db, self.tables[version])
        assert self.db.run(self.tables[version].delete, key) == (key in self.live(version))
        self.rows.pop(key, None)

    @rule(seconds=st.sampled_from([5, 30, 4000]))
    def wait(self, seconds):
        self.clock.now += seconds

    @rule(version=versions, full=st.booleans())
    def sweep(self, version, full):
        table, live = self.tables[version], self.live(version)
        if table.schema.expires is None:
            return
        with contextlib.suppress(SchemaError):
            deleted = table.sweep(self.db, full=full, batch=2).changed
            left = set(stored_ids(self.db, table))
            assert (live - left, deleted) == (set(), len(self.rows) - len(left))
            # Only a full sweep is sure to find the past times that other releases have written.
            assert left == live or (not full and self.expiry_of_writers != {table.schema.expires})
            self.rows = {key: self.rows[key] for key in left}

    @rule(version=versions)
    def migrate(self, version):
        table = self.tables[version]
        old = [key for key in self.rows if self.versions[key] < version]
        assert table.needs_migration(self.db) == bool(old)
        accept_all(self.db, table)
        # It also stores the defaults that rows of its own version lack.
        assert len(old) <= table.migrate(self.db, batch=2).changed <= len(self.rows)
        for key in old:
            self.rows[key], self.versions[key] = self.seen(version, key), version
        self.forget_deleted(version, self.shared_emails())

    @rule(version=versions)
    def build(self, version):
        table = self.tables[version]
        accept_all(self.db, table)
        for name in table.schema.indexes:
            try:
                table.build_index(self.db, name, batch=2)
            except UniqueViolation:
                assert self.shared_emails(self.live(version))
            else:
                assert table.index_report(self.db)[name].state == "ready"
                table.select().using(name).count(self.db.snapshot())
        self.forget_deleted(version, self.shared_emails())
        for key in self.rows:  # a build may upgrade rows
            value = self.db.snapshot().get(row_key_of(table, key))
            if codec_of(table).version_of(value) != self.versions[key]:
                assert version == 3
                self.rows[key], self.versions[key] = self.seen(3, key), 3

    @rule(version=versions, name=st.sampled_from(NAMES))
    def drop(self, version, name):
        if name not in self.tables[version].schema.indexes:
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
            assert found.keys() == self.live(version)
            for key, row in found.items():
                assert row.items() >= spelled(version, self.seen(version, key)).items()

    @invariant()
    def indexes_are_right_or_refuse(self):
        snapshot = self.db.snapshot()
        for table in self.tables.values():
            rows = table.select().all(snapshot)
            for name, index in table.schema.indexes.items():
                with contextlib.suppress(SchemaError):
                    self.compare(snapshot, table, index, [row for row in rows if not index.where or index.where(row)])
                    assert name != "email" or not self.shared_emails()

    def compare(self, snapshot, table, index, rows):
        assert table.select().using(index.name).count(snapshot) == len(rows)
        field = index.fields[0]
        for value in {getattr(row, field) for row in rows}:
            wanted = {row.id: row.city for row in rows if getattr(row, field) == value}
            found = table.select(**{field: value}).using(index.name).only("id", "city").all(snapshot)
            assert sorted((row["id"], row["city"]) for row in found) == sorted(wanted.items())


@waived
@pytest.mark.long
@pytest.mark.parametrize("examples", [3, 8])
def test_releases_agree_with_the_stored_rows(examples):
    chosen = settings(settings.default, max_examples=examples, stateful_step_count=20)
    run_state_machine_as_test(Releases, settings=chosen)
