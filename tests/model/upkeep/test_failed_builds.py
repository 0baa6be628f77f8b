"""A build that fails leaves the table as usable as before."""

import dataclasses
import datetime

import pytest

from pytikv.errors import ConnectionFailed, InvalidArgument
from pytikv.model import Index, RowError, SchemaError, Table, UniqueViolation
from pytikv.model.schema.catalog.transitions import Transitions
from tests.support.cases import each_value
from tests.support.user_releases import NAME, filled, release

NOON = datetime.datetime(2024, 5, 1, 12, tzinfo=datetime.UTC)


@dataclasses.dataclass
class Order:
    id: int
    made: datetime.datetime
    code: str
    note: str = ""


FAULTS = {
    "no zone": ("made", False, NOON.replace(tzinfo=None), RowError),
    "too long": ("code", False, "x" * 70_000, RowError),
    "too long and unique": ("code", True, "x" * 70_000, RowError),
    "duplicate": ("code", True, "c0", UniqueViolation),
}


def order(number, **changes):
    return dataclasses.replace(Order(number, NOON, f"c{number}"), **changes)


@each_value(pytest.mark.parametrize("jobs", [1, 3]), pytest.mark.parametrize("fault", FAULTS))
def test_both_releases_go_on_and_the_rows_can_be_corrected(db, fault, jobs):
    field, is_unique, value, error = FAULTS[fault]
    old = Table("order", Order, key="id")
    new = Table("order", Order, key="id", index=[Index(field, unique=is_unique)])
    old.put_many(db, [order(at) if at < 6 else order(at, **{field: value}) for at in range(9)])
    with pytest.raises(error):
        new.build_index(db, field, batch=2, jobs=jobs)
    assert new.index_report(db)[field].state == "unbuilt"

    old.update(db, 6, note="still works")
    old.insert(db, order(9, **{field: value}))
    old.update(db, 1, made=NOON + datetime.timedelta(1), code="moved")

    # A unique index that is not built refuses new values to the release that declares it.
    corrector = old if is_unique else new
    corrector.update(db, 6, **{field: getattr(order(6), field)})
    corrector.put(db, order(7))
    assert new.delete_many(db, [8, 9]) == 2
    new.build_index(db, field, batch=2, jobs=jobs)
    report = new.check(db)
    assert (report.entries, report.problems, report.skipped) == (8, [], [])


@pytest.mark.parametrize("fault", FAULTS)
def test_an_index_is_not_replaced_by_one_that_fails(db, fault):
    field, is_unique, value, _ = FAULTS[fault]
    old = Table("order", Order, key="id", index=[Index("note", name="it")])
    new = Table("order", Order, key="id", index=[Index(field, unique=is_unique, name="it")])
    old.put_many(db, [order(0), order(1), order(2, **{field: value})])
    with pytest.raises(SchemaError, match="index 'it' is declared differently"):
        new.build_index(db, "it", batch=2)
    assert old.select(note="").count(db.snapshot()) == 3


def test_the_error_names_the_row(db):
    Table("order", Order, key="id").put(db, order(4, code="x" * 70_000))
    with pytest.raises(RowError, match=r"in index 'code'.*the row with the key 4"):
        Table("order", Order, key="id", index=["code"]).build_index(db, "code")


@pytest.mark.real_server
@pytest.mark.parametrize("is_unique", [False, True])
def test_a_key_that_only_the_store_refuses(db, is_unique):
    old, new = Table("order", Order, key="id"), Table("order", Order, key="id", index=[Index("code", unique=is_unique)])
    old.put_many(db, [order(at, code=str(at) * 10_000) for at in range(2)])
    with pytest.raises(InvalidArgument, match="too long for the store"):
        new.build_index(db, "code")
    old.update(db, 0, code="y" * 10_000)
    corrector = old if is_unique else new
    corrector.update(db, 0, code="short")
    new.delete(db, 1)
    assert new.build_index(db, "code").rows == 1


def test_the_error_says_if_the_index_could_not_be_taken_out_of_use(db, monkeypatch):
    async def fail(*_):
        raise ConnectionFailed("down")

    filled(db, release(NAME), 2)
    table = release(NAME, unique=["name"])
    monkeypatch.setattr(Transitions, "retire", fail)
    with pytest.raises(UniqueViolation, match=r"may still make all writers refuse such rows \(down\)"):
        table.build_index(db, "name")
    assert table.index_states(db) == {"name": "building"}
