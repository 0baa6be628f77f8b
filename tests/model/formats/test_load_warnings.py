"""A load or batch that stops raises. One that has skipped bad rows logs a warning."""

import dataclasses

import pytest

import pytikv
from pytikv.errors import IncompleteWrite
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


def test_a_load_that_stops_at_a_bad_row_raises_and_logs_nothing(db, users, caplog):
    with pytest.raises(IncompleteWrite) as caught:
        load(db, users, ROWS)
    text = "has stopped at a bad row (rows written: 1, bad rows: 1), in line 2: field 'id'"
    assert str(caught.value).startswith(f"the load into table 'user' {text}")
    assert warnings_of(caplog) == []


def test_a_load_that_skips_a_bad_row_warns_once(db, users, caplog):
    load(db, users, ROWS, max_errors=1)
    [warning] = warnings_of(caplog)
    text = "has skipped bad rows (rows written: 2, bad rows: 1), the first in line 2: field 'id'"
    assert warning.startswith(f"the load into table 'user' {text}")


def test_a_load_whose_source_fails_raises_with_that_cause(db, users):
    def rows():
        yield ROWS[0]
        raise pytikv.InvalidArgument("the rest is unreadable")

    with pytest.raises(IncompleteWrite, match=r"has stopped \(rows written: 1, bad rows: 0\): the rest") as caught:
        load(db, users, rows())
    assert caught.value.__cause__ is caught.value.result.error


def test_a_batch_of_records_raises_at_its_end(db, users, caplog):
    def put_all():
        with db.batch(max_items=1) as batch:
            for id in range(3):
                batch.put(users, User(id, "a"))

    with pytest.raises(IncompleteWrite, match="items written: 1, failed: 2"):
        put_all()
    assert warnings_of(caplog) == []


def test_complete_loads_and_batches_log_nothing(db, users, caplog):
    assert load(db, users, ROWS[::2]).is_complete
    with db.batch() as batch:
        batch.put(users, User(2, "b"))
    assert warnings_of(caplog) == []


def test_the_message_names_the_row_that_stopped_the_load_or_else_the_first(db, users, caplog):
    with pytest.raises(IncompleteWrite, match="in line 3:"):
        load(db, users, [ROWS[1]] * 3, max_errors=2)
    load(db, users, [ROWS[1]] * 3, max_errors=3)
    [warning] = warnings_of(caplog)
    assert "in line 1:" in warning
