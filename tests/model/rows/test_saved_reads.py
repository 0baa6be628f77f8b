"""Writes that save a read give the results that they would give with it."""

import dataclasses
import datetime

import pytest

from pytikv.model import Index, Sequence, Table, UniqueViolation
from tests.support.model_tables import MessageUser
from tests.support.round_trips import User, filled, simulate, trips_of
from tests.support.table_parts import layout_of

PAST = datetime.datetime(2000, 1, 1, tzinfo=datetime.UTC)


def users_with_ids(**options):
    return Table("user", User, key="id", unique=["email"], index=["city"], ids=Sequence("user"), **options)


def test_an_insert_with_a_new_id_refuses_a_taken_value_and_writes_nothing(driver):
    db, do, users = driver.db, driver.do, users_with_ids()
    first = do(users.insert(db, User(None, "taken", 1)))
    with pytest.raises(UniqueViolation, match="'taken' in unique index 'email'"):
        do(users.insert(db, User(None, "taken", 2)))
    assert do(users.select().allow_scan().all(db)) == [first]
    assert do(users.select(city=2).count(db)) == 0


def test_an_insert_with_a_new_id_replaces_no_row_that_has_this_id(db):
    users = users_with_ids()
    first = users.insert(db, User(None, "first", 1))
    given = users.insert(db, User(first.id + 1, "given", 1))
    last = users.insert(db, User(None, "last", 1))
    assert users.select().allow_scan().order_by("id").all(db) == [first, given, last]


def test_an_insert_with_a_new_id_takes_the_value_of_an_expired_row(db):
    users = users_with_ids(expires="until")
    users.insert(db, User(None, "taken", 1, until=PAST))
    new = users.insert(db, User(None, "taken", 2))
    assert users.by(db, email="taken") == new


def test_an_optimistic_transaction_changes_the_few_rows_of_a_query_without_reading_them_again():
    async def work(db, rt):
        users = await filled(db, "plain", rows=20, cities=5)
        txn, c = await db.begin(isolation="serializable"), users.c
        found = await users.select(c.id > 3).order_by("id").first(txn)
        deleting = await trips_of(rt, users.delete(txn, found.id))
        updating = await trips_of(rt, users.select(c.id.between(10, 15)).update(txn, visits=1))
        await txn.commit()
        return deleting, updating

    assert simulate(work) == (0, 1)


def test_a_query_does_not_let_an_own_write_pass_for_the_stored_row(db):
    users = users_with_ids()
    stored = users.put(db, User(1, "stored", 1))
    with db.begin() as txn:
        with txn.savepoint() as savepoint:
            own = users.put_many(txn, [User(1, "own", 1), User(2, "new", 1)])
            assert users.select().allow_scan().order_by("id").all(txn) == own
            savepoint.rollback()
        assert users.get_many(txn, [1, 2]) == [stored, None]


def test_a_read_with_isolation_rc_sees_a_change_after_a_query(db):
    users = users_with_ids()
    users.put(db, User(1, "old", 1))
    txn = db.begin(isolation="RC")
    assert len(users.select().allow_scan().all(txn)) == 1
    new = users.put(db, User(1, "new", 1))
    assert users.get(txn, 1) == new
    txn.rollback()


@dataclasses.dataclass
class Reading:
    id: int
    value: bool | int | str | None
    note: float = 0.0


@pytest.mark.parametrize(("old", "new"), [(1, True), (1000, 1000), ("text", "text"), (None, 0)])
def test_a_put_keeps_an_entry_only_if_the_values_give_the_same_one(db, old, new):
    readings = Table("reading", Reading, key="id", index=[Index("value")])
    readings.put(db, Reading(1, old))
    readings.put(db, Reading(1, new, 0.5))
    layout = layout_of(readings)
    stored = [key for key, _ in db.snapshot().scan(*layout.index_range("value"))]
    assert stored == [entry.key for entry in layout.entries(Reading(1, new), layout.encoded(1), (1,))]


@pytest.mark.parametrize("call", ["put", "update"])
def test_an_unset_field_of_a_message_loses_its_entry_when_it_gets_the_empty_value(db, call):
    users = Table("user", MessageUser, key="id", index=["email"])
    users.put(db, MessageUser(id=1))
    if call == "put":
        users.put(db, MessageUser(id=1, email=""))
    else:
        users.update(db, 1, email="")
    assert [users.select(email=email).count(db) for email in (None, "")] == [0, 1]
