"""`upsert_many` updates some rows and inserts the others, as one atomic call."""

import dataclasses

import pytest

from pytikv.model import Ref, ReferenceViolation, RowError, Sequence, Table, UniqueViolation
from tests.model.queries.conftest import db, new_prefix
from tests.support.crowds import TRIP_S, in_simulation, sim

__all__ = ["db", "new_prefix", "sim"]

MODES = [{}, {"isolation": "SI"}, {"isolation": "RC"}, {"pessimistic": True}]


@dataclasses.dataclass
class User:
    email: str
    visits: int = 0
    boss: int | None = None
    id: int = 0


@pytest.fixture
def users(db, new_prefix):
    table = Table(
        "user", User, key="id", unique=["email"], index=["boss"], prefix=new_prefix(), refs={"boss": Ref("user")}
    )
    table.put_many(db, [User("a", id=1), User("b", id=2)])
    return table


@pytest.mark.parametrize("mode", MODES, ids=str)
@pytest.mark.parametrize("by", [None, "email"])
def test_the_results_have_the_order_of_the_records(db, users, by, mode):
    records = [User("c", 5, id=3), User("b", 5, id=2), User("d", 5, id=4), User("a", 5, id=1)]
    stored = db.run(lambda txn: users.upsert_many(txn, records, by=by, update={"visits": users.c.visits + 1}), **mode)
    assert [(user.id, user.visits) for user in stored] == [(3, 5), (2, 1), (4, 5), (1, 1)]
    assert users.get_many(db, [3, 2, 4, 1]) == stored
    assert users.upsert_many(db, iter(records), by=by, update=[]) == stored
    assert users.upsert_many(db, []) == []


@pytest.mark.parametrize("mode", MODES, ids=str)
def test_an_update_can_free_a_value_for_an_insert_and_refer_to_it(db, users, mode):
    records = [User("a", id=3), User("c", boss=3, id=1)]
    assert db.run(lambda txn: users.upsert_many(txn, records), **mode) == records
    assert [users.by(db, email=email) for email in "ac"] == records


@pytest.mark.parametrize("mode", MODES, ids=str)
def test_a_refused_record_leaves_the_transaction_as_it_was(db, users, mode):
    refused = [
        ([User("c", id=1), User("b", id=3)], {}, UniqueViolation),
        ([User("c", id=1), User("c", id=3)], {}, UniqueViolation),
        ([User("c", boss=9, id=1), User("d", id=3)], {}, ReferenceViolation),
        ([User("c", id=1), User("d", id=1)], {}, RowError),
        ([User("a", 1, id=3), User("a", 2, id=4)], {"by": "email", "update": ["visits"]}, RowError),
    ]
    with db.begin(**mode) as txn:
        for records, keywords, error in refused:
            with pytest.raises(error):
                users.upsert_many(txn, records, **keywords)
    assert users.get_many(db, [1, 2, 3]) == [User("a", id=1), User("b", id=2), None]


@in_simulation
async def test_requests_do_not_grow_with_the_records_and_only_new_rows_take_ids(sim):
    db, users = await sim.connect(watched=True), Table("user", User, key="id", unique=["email"], ids=Sequence("user"))
    await users.insert_many(db, [User(f"old {number}") for number in range(20)])
    sim.requests()
    records = [User(f"{age} {number}", 1) for number in range(20) for age in ("old", "new")]
    stored = await users.upsert_many(db, records, by="email", update=["visits"])
    assert sim.requests() == {"KvBatchGet": 3, "KvPrewrite": 1}
    assert [user.id for user in stored] == [id for old in range(1, 21) for id in (old, 20 + old)]
    await users.upsert_many(db, [*stored, User("last", id=99)])
    assert sim.requests() == {"KvBatchGet": 1, "KvPrewrite": 1}


@pytest.mark.parametrize("mode", MODES, ids=str)
@in_simulation
async def test_round_trips_do_not_grow_with_the_records(sim, mode):
    db, users = await sim.connect(), Table("user", User, key="id", unique=["email"])
    await users.put(db, User("first", id=0))
    seconds = []
    for ids in (range(1, 4), range(4, 34)):
        async with db.begin(**mode) as txn:
            records = [User(str(id), id=id) for id in ids]
            seconds.append(await sim.seconds_of(users.upsert_many(txn, records, by="email", update=["visits"])))
    assert round(seconds[1] / TRIP_S) <= round(seconds[0] / TRIP_S)
