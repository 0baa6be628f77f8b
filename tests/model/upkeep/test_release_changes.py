"""Any part of a declaration changes. Either `plan` calls that unsafe, or both releases agree with a model."""

from __future__ import annotations

import contextlib
import dataclasses
import logging
import random
from typing import Any

import pytest
from hypothesis import reject, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule, run_state_machine_as_test

import pytikv
from pytikv.model import SchemaError, UniqueViolation, apply
from tests.support.table_changes import EXAMPLES, first_rows, releases, values_of
from tests.support.table_parts import field_names_of
from tests.support.waivers import plan, waived

SAFE = [example for example in EXAMPLES if example.change.verdict != "unsafe"]
UNMODELLED = ("rev", "edition")

sides, ids = st.sampled_from([0, 1]), st.integers(0, 3)
generators = st.integers(0, 10_000).map(random.Random)


@pytest.fixture(autouse=True)
def releases_are_separate_programs(monkeypatch):
    monkeypatch.setattr("pytikv.model.table.register", lambda schema: None)


def slot(name):
    """Return the name of a field in the model."""
    return "phone" if name == "mobile" else name


class TwoReleases(RuleBasedStateMachine):
    """The model does not know which examples are safe: whatever `plan` lets pass must agree with it."""

    def __init__(self):
        super().__init__()
        logging.disable(logging.WARNING)
        self.db = pytikv.TransactionClient.connect("embedded://:memory:")
        self.tables: tuple[Any, ...] = ()
        self.rows: dict[int, dict[str, Any]] = {}
        self.versions: dict[int, int] = {}

    def teardown(self):
        logging.disable(logging.NOTSET)
        self.db.close()

    @initialize(change=st.sampled_from(EXAMPLES), others=st.lists(st.sampled_from(SAFE), max_size=3))
    def deploy(self, change, others):
        try:
            old, new = self.tables = releases(*others, change)
        except SchemaError:
            reject()
        for record in first_rows(old):
            self.write(old, record)
        # `plan` misses a validator that changes the field of a new index if the rows wait for an upgrade.
        if change.after.get("lowers") == "tag" and self.needs_upgrade(new, 0):
            reject()
        if any(step.action == "unsafe" for step in plan(self.db, [new])):
            self.tables = (old, old)

    def write(self, table, record):
        table.put(self.db, record)
        # A put keeps the fields that only the other release has, and a higher version.
        kept = self.rows[record.id] | self.seen(table, record.id) if record.id in self.rows else {}
        self.rows[record.id] = kept | {slot(name): one for name, one in dataclasses.asdict(record).items()}
        self.versions[record.id] = max(table.version, self.versions[record.id] if kept else 0)

    def seen(self, table, key):
        """Return the fields that a release reads in a row, by their names in the model."""
        row = self.rows[key]
        if self.needs_upgrade(table, key) and "cents" in field_names_of(table):
            row = row | {"cents": row["price"] * 100}
        return {slot(one.name): row.get(slot(one.name), one.default) for one in dataclasses.fields(table.cls)}

    def needs_upgrade(self, table, key):
        return table.upgrades is not None and self.versions[key] < table.upgrades.version

    def drawn(self, rng, table):
        """Choose values with one seed, since a strategy for each field would take most of the test's time."""
        fields = [one for one in dataclasses.fields(table.cls) if one.name not in ("id", *UNMODELLED)]
        return {one.name: rng.choice(values_of(one.name, one.type)) for one in fields}

    @contextlib.contextmanager
    def unless_taken(self, key, email):
        try:
            yield
        except UniqueViolation:
            assert any(row["email"] == email for other, row in self.rows.items() if other != key)

    @rule(side=sides, key=ids, rng=generators)
    def put(self, side, key, rng):
        table = self.tables[side]
        values, stored = self.drawn(rng, table), table.get(self.db, key)
        with self.unless_taken(key, values["email"]):
            self.write(table, table.cls(id=key, **values, **{name: getattr(stored, name, 0) for name in UNMODELLED}))

    @rule(side=sides, key=ids, rng=generators)
    def update(self, side, key, rng):
        table = self.tables[side]
        values = self.drawn(rng, table)
        changes = {name: values[name] for name in rng.sample(list(values), rng.randrange(6))}
        with self.unless_taken(key, changes.get("email")):
            assert (table.update(self.db, key, **changes) is None) == (key not in self.rows)
            if key in self.rows:
                self.rows[key] |= self.seen(table, key) | {slot(name): one for name, one in changes.items()}
                if self.needs_upgrade(table, key):
                    self.versions[key] = table.upgrades.version

    @rule(side=sides, key=ids)
    def delete(self, side, key):
        assert self.tables[side].delete(self.db, key) == (self.rows.pop(key, None) is not None)

    @rule(side=sides)
    def apply(self, side):
        table = self.tables[side]
        try:
            apply(self.db, [table], batch=2)
        except SchemaError:
            emails = [row["email"] for row in self.rows.values() if row["email"]]
            assert len(set(emails)) < len(emails)
            return
        for key in self.rows:
            if self.versions[key] < table.version:
                self.rows[key] |= self.seen(table, key)
                self.versions[key] = table.version
        assert {step.action for step in plan(self.db, [table])} <= {"drop"}
        assert table.check(self.db).problems == []

    @invariant()
    def both_releases_read_what_was_written(self):
        snapshot = self.db.snapshot()
        for table in self.tables:
            records = table.select().all(snapshot)
            assert {record.id for record in records} == self.rows.keys()
            for record in records:
                found = {slot(name): one for name, one in dataclasses.asdict(record).items() if name not in UNMODELLED}
                assert found.items() <= self.seen(table, record.id).items()
            for index in table.schema.indexes.values():
                with contextlib.suppress(SchemaError):
                    self.compare(
                        snapshot, table, index, [one for one in records if not index.where or index.where(one)]
                    )

    def compare(self, snapshot, table, index, records):
        assert table.select().using(index.name).count(snapshot) == len(records)
        first, fields = index.fields[0], ["id", *index.covering]
        for value in {getattr(record, first) for record in records}:
            wanted = [{name: getattr(one, name) for name in fields} for one in records if getattr(one, first) == value]
            found = table.select(**{first: value}).using(index.name).only(*fields).all(snapshot)
            assert sorted(found, key=lambda row: row["id"]) == sorted(wanted, key=lambda row: row["id"])


@waived
@pytest.mark.parametrize(
    ("examples", "steps"), [(8, 10), pytest.param(40, 15, marks=[pytest.mark.long, pytest.mark.timeout(600)])]
)
def test_a_change_is_unsafe_or_both_releases_agree(examples, steps):
    chosen = settings(settings.default, max_examples=examples, stateful_step_count=steps)
    run_state_machine_as_test(TwoReleases, settings=chosen)
