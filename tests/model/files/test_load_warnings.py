"""Loads and batches do not raise the errors of single rows, so they log a warning when they end with some."""

from __future__ import annotations

import dataclasses

import pytest

import pytikv
from pytikv.model import Table
from pytikv.model.bulk import load


@dataclasses.dataclass
class User:
    id: int
    email: str


@pytest.fixture
def users():
    return Table("user", User, key="id", unique=["email"])


ROWS = [{"id": 1, "email": "a"}, {"id": "x", "email": "b"}, {"id": 3, "email": "c"}]


def warnings_of(caplog):
    return [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]


@pytest.mark.parametrize(
    ("max_errors", "text"),
    [
        (0, "has stopped at a bad row (rows written: 1, bad rows: 1), in line 2: field 'id'"),
        (1, "has skipped bad rows (rows written: 2, bad rows: 1), the first in line 2: field 'id'"),
    ],
)
def test_a_load_with_a_bad_row_warns_once(db, users, caplog, max_errors, text):
    load(db, users, ROWS, max_errors=max_errors)
    [warning] = warnings_of(caplog)
    assert warning.startswith(f"the load into table 'user' {text}")


def test_a_load_whose_source_fails_warns(db, users, caplog):
    def rows():
        yield ROWS[0]
        raise pytikv.InvalidArgument("the rest is unreadable")

    assert str(load(db, users, rows()).error) == "the rest is unreadable"
    [warning] = warnings_of(caplog)
    assert "has stopped (rows written: 1, bad rows: 0): InvalidArgument" in warning


def test_a_batch_of_records_warns_once(db, users, caplog):
    with db.batch(max_items=1) as batch:
        for id in range(3):
            batch.put(users, User(id, "a"))
    [warning] = warnings_of(caplog)
    assert warning.startswith("a batch has ended with errors (items written: 1, failed: 2)")


def test_a_raw_batch_warns_once(new_place, caplog):
    with pytikv.RawClient.connect(new_place().url) as kv, kv.batch() as batch:
        batch.put(b"short", b"v")
        batch.put(b"long" * 3000, b"v")
    [warning] = warnings_of(caplog)
    assert "(items written: 1, failed: 1)" in warning


def test_complete_loads_and_batches_log_nothing(db, users, caplog):
    assert load(db, users, ROWS[::2]).is_complete
    with db.batch() as batch:
        batch.put(users, User(2, "b"))
    assert warnings_of(caplog) == []


@pytest.mark.parametrize(("max_errors", "line"), [(2, 3), (3, 1)])
def test_the_warning_names_the_row_that_stopped_the_load_or_else_the_first(db, users, caplog, max_errors, line):
    load(db, users, [ROWS[1]] * 3, max_errors=max_errors)
    [warning] = warnings_of(caplog)
    assert f"in line {line}:" in warning
