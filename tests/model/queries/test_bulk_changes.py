"""`update_where` and `delete_where` judge each row in the transaction that changes it, and change it once."""

import dataclasses

import pytest

from pytikv.client.txn.for_tables.access import core_of
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import WrongType
from pytikv.model import Desc, Index, RowError, Table, UniqueViolation
from tests.support.cases import each_pair, each_value
from tests.support.table_fixtures import every_driver


@dataclasses.dataclass
class Job:
    id: int
    state: str = "old"
    rank: int = 0
    name: str | None = None
    rev: int = 0


@pytest.fixture
def jobs(db, new_prefix):
    index = ["rank", Index("id", where=lambda job: job.state == "old", name="old")]
    table = Table("job", Job, key="id", index=index, unique=["name"], revision="rev", prefix=new_prefix())
    table.put_many(db, [Job(at, rank=at) for at in range(10)])
    return table


@pytest.mark.parametrize(("rank", "order"), [(100, {}), (5, {}), (0, {"reverse": True})])
def test_a_row_that_moves_ahead_in_the_index_is_updated_once(db, jobs, rank, order):
    done = jobs.update_where(db, {"rank": rank}, jobs.c.rank >= 0, batch=3, **order)
    assert (done.rows, done.changed, done.position) == (10, 10, None)
    assert {(job.rank, job.rev) for job in jobs.query(db)} == {(rank, 2)}
    assert jobs.check(db).is_sound


@pytest.mark.long(after=1, on_tikv=True)
@each_pair(
    pytest.mark.parametrize("batch", [1, 4], ids=["locking", "optimistic"]),
    pytest.mark.parametrize("by", ["condition", "partial index"]),
    pytest.mark.parametrize("call", ["update_where", "delete_where"]),
)
def test_a_row_that_stops_matching_meanwhile_is_spared(new_place, call, by, batch):
    index = [Index("id", where=lambda job: job.state == "old", name="old")]
    table, place, pending = Table("spared", Job, key="id", index=index), new_place(), [2]
    with place.connect() as db, place.connect() as other:
        table.put_many(db, [Job(at) for at in range(4)])

        def interfere(job):
            # With a batch of 1, the step before has looked at the row too, to see whether one follows.
            if job.id == 2 and (batch > 1 or table.get(other, 1) != Job(1)) and pending:
                table.update(other, pending.pop(), state="new")
            return True

        wanted = {"state": "old", "scan": True} if by == "condition" else {"index": "old"}
        changes = [{"rank": 1}] if call == "update_where" else []
        assert getattr(table, call)(db, *changes, where=interfere, batch=batch, **wanted).changed == 3
        assert [job for job in table.query(db) if job.rank == 0] == [Job(2, "new")]


def test_a_partial_index_is_a_condition(db, jobs):
    jobs.update(db, 3, state="new")
    assert jobs.delete_where(db, index="old").changed == 9
    assert [job.id for job in jobs.query(db)] == [3]


def test_a_refused_row_ends_the_call_and_keeps_the_earlier_steps(db, jobs):
    with pytest.raises(UniqueViolation):
        jobs.update_where(db, {"name": "one"}, jobs.c.id < 5, batch=1)
    assert [job.id for job in jobs.query(db, name="one")] == [0]


@pytest.mark.long(after=3, on_tikv=True)
@pytest.mark.parametrize(
    ("changes", "options", "error", "text"),
    [
        ({}, {}, RowError, "at least one change"),
        ([("rank", 1)], {}, WrongType, "a dict of changes before its conditions"),
        ({"colour": 1}, {}, RowError, "has no field 'colour'"),
        ({"rank": "x"}, {}, RowError, "must be int"),
        ({"id": 50}, {}, RowError, "is part of the key"),
        ({"rev": 50}, {}, RowError, "is the revision"),
        ({"rank": 1}, {"limit": 2}, RowError, "neither limit= nor fields="),
        ({"rank": 1}, {"batch": 0}, ValueError, "batch"),
        ({"rank": 1}, {"on_progress": 3}, WrongType, "on_progress must be a function"),
    ],
)
def test_bad_calls_change_nothing(db, jobs, changes, options, error, text):
    with pytest.raises(error, match=text):
        jobs.update_where(db, changes, jobs.c.id < 5, order_by=Desc("id"), **options)
    assert {job.rev for job in jobs.query(db)} == {1}


def test_a_pessimistic_transaction_finds_the_entries_that_its_row_keeps(db, jobs):
    with db.begin(pessimistic=True) as txn:
        jobs.update(db, 1, rank=50, name="moved")
        with txn.savepoint() as savepoint:
            jobs.update(txn, 1, state="new")
            assert jobs.by(txn, name="moved").state == "new"
            assert [job.id for job in jobs.query(txn, jobs.c.rank.in_([1, 50]))] == [1]
            savepoint.rollback()
        assert [jobs.count(txn, rank=rank) for rank in (1, 50)] == [1, 0]
        jobs.update(txn, 1, state="new")
    assert jobs.check(db).is_sound


async def is_old(job):
    return False


@each_value(
    pytest.mark.parametrize("where", [is_old, lambda job: is_old(job)], ids=["async def", "lambda"]), every_driver
)
def test_a_function_that_must_be_awaited_is_no_condition(driver, where):
    table, db, do = Table("awaited", Job, key="id"), driver.db, driver.do
    do(table.put(db, Job(1)))
    for call in (table.count, table.delete_where, lambda db, where: table.update_where(db, {"rank": 1}, where=where)):
        with pytest.raises(WrongType, match="where must not be async"):
            do(call(db, where=where))
    assert do(table.get(db, 1)) == Job(1)


@dataclasses.dataclass
class Reading:
    id: int
    batch: str = "2"
    scan: int = 3
    index: int = 0


readings = Table("reading", Reading, key="id", index=["scan"])


@pytest.mark.parametrize("keyword", [{"batch": 2}, {"scan": "3"}, {"scan": None}, {"index": None}], ids=str)
def test_a_value_of_the_wrong_type_for_a_field_does_not_become_an_option(db, keyword):
    readings.put(db, Reading(1))
    with pytest.raises(RowError, match=r"has the name of an option.*does not guess"):
        readings.delete_where(db, id=1, **keyword)
    assert readings.exists(db, 1)


def test_an_option_with_the_name_of_a_field_can_still_be_given(db):
    readings.put_many(db, [Reading(at) for at in range(3)])
    assert readings.delete_where(db, id=0, scan=True, index="scan").changed == 1
    assert readings.delete_where(db, readings.c.id > 0, readings.c.batch != None, batch=1).changed == 2  # noqa: E711


@pytest.mark.parametrize("query", [{"where": lambda job: job.state == "old"}, {"index": "old"}], ids=["where", "index"])
def test_a_locked_row_is_judged_again_by_a_function(db, jobs, monkeypatch, query):
    lock, waiting = AsyncTransaction.batch_get_for_update, [0]

    async def change_first(txn, keys, **options):
        if waiting:
            await jobs.update(core_of(db), waiting.pop(), state="new")
        return await lock(txn, keys, **options)

    monkeypatch.setattr(AsyncTransaction, "batch_get_for_update", change_first)
    assert jobs.delete_where(db, jobs.c.id < 2, batch=1, **query).changed == 1
    assert [jobs.exists(db, id) for id in (0, 1)] == [True, False]
