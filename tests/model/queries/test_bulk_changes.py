"""`backfill` and `delete_in_steps` judge each row in the transaction that changes it, and change it once."""

import dataclasses

import pytest

from pytikv.client.txn.for_tables.access import core_of
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import WrongType
from pytikv.model import Desc, Index, RowError, Table, UniqueViolation, columns
from tests.support.cases import each_pair, each_value
from tests.support.rivals import as_rival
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
    index = ["rank", Index("id", where=columns(Job).state == "old", name="old")]
    table = Table("job", Job, key="id", index=index, unique=["name"], revision="rev", prefix=new_prefix())
    table.put_many(db, [Job(at, rank=at) for at in range(10)])
    return table


@pytest.mark.parametrize("rank", [100, 5, 0])
def test_a_row_that_moves_ahead_in_the_index_is_updated_once(db, jobs, rank):
    done = jobs.select(jobs.c.rank >= 0).backfill(db, lambda _: {"rank": rank}, batch=3)
    assert (done.rows, done.changed, done.position) == (10, 10, None)
    assert {(job.rank, job.rev) for job in jobs.select().iter(db)} == {(rank, 2)}
    assert jobs.check(db).is_sound


@each_pair(
    pytest.mark.parametrize("batch", [3, 4]),
    pytest.mark.parametrize("by", ["condition", "partial index"]),
    pytest.mark.parametrize("call", ["backfill", "delete_in_steps"]),
)
def test_a_row_that_stops_matching_meanwhile_is_spared(new_place, call, by, batch):
    index = [Index("id", where=columns(Job).state == "old", name="old")] if by == "partial index" else []
    table, place, pending = Table("spared", Job, key="id", index=index), new_place(), [2]
    with place.connect() as db, place.connect() as other:
        table.put_many(db, [Job(at) for at in range(4)])

        def interfere(job):
            if job.id == 2 and pending:
                with as_rival():
                    table.update(other, pending.pop(), state="new")
            return True

        query = table.select(interfere)
        query = query.where(state="old").allow_scan() if by == "condition" else query.using("old")
        function = [lambda _: {"rank": 1}] if call == "backfill" else []
        assert getattr(query, call)(db, *function, batch=batch).changed == 3
        assert [job for job in table.select().iter(db) if job.rank == 0] == [Job(2, "new")]


def test_a_partial_index_is_a_condition(db, jobs):
    jobs.update(db, 3, state="new")
    assert jobs.select().using("old").delete_in_steps(db).changed == 9
    assert [job.id for job in jobs.select().iter(db)] == [3]


def test_a_refused_row_ends_the_call_and_keeps_the_earlier_steps(db, jobs):
    with pytest.raises(UniqueViolation):
        jobs.select(jobs.c.id < 5).backfill(db, lambda _: {"name": "one"}, batch=1)
    assert [job.id for job in jobs.select(name="one").iter(db)] == [0]


@pytest.mark.parametrize(
    ("changes", "options", "error", "text"),
    [
        ([("rank", 1)], {}, WrongType, "dict"),
        ({"colour": 1}, {}, RowError, "has no field 'colour'"),
        ({"rank": "x"}, {}, RowError, "must be int"),
        ({"id": 50}, {}, RowError, "is part of the key"),
        ({"rev": 50}, {}, RowError, "is the revision"),
        ({"rank": 1}, {"batch": 0}, ValueError, "batch"),
        ({"rank": 1}, {"on_progress": 3}, WrongType, "on_progress must be a function"),
    ],
)
def test_bad_calls_change_nothing(db, jobs, changes, options, error, text):
    with pytest.raises(error, match=text):
        jobs.select(jobs.c.id < 5).order_by(Desc("id")).backfill(db, lambda _: changes, **options)
    assert {job.rev for job in jobs.select().iter(db)} == {1}


def test_a_pessimistic_transaction_finds_the_entries_that_its_row_keeps(db, jobs):
    with db.begin(pessimistic=True, isolation="SI") as txn:
        with as_rival():
            jobs.update(db, 1, rank=50, name="moved")
        with txn.savepoint() as savepoint:
            jobs.update(txn, 1, state="new")
            assert jobs.by(txn, name="moved").state == "new"
            assert [job.id for job in jobs.select(jobs.c.rank.in_([1, 50])).iter(txn)] == [1]
            savepoint.rollback()
        assert [jobs.select(rank=rank).count(txn) for rank in (1, 50)] == [1, 0]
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
    query = table.select(where).allow_scan()
    for call in (query.count, query.delete_in_steps, lambda db: query.backfill(db, lambda _: {"rank": 1})):
        with pytest.raises(WrongType, match="where must not be async"):
            do(call(db))
    assert do(table.get(db, 1)) == Job(1)


@dataclasses.dataclass
class Reading:
    id: int
    batch: str = "2"
    scan: int = 3
    index: int = 0


readings = Table("reading", Reading, key="id", index=["scan"])


def test_a_field_may_have_the_name_of_an_option(db):
    readings.put_many(db, [Reading(at) for at in range(3)])
    assert readings.select(id=0, scan=3, batch="2", index=0).allow_scan().using("scan").delete_in_steps(db).changed == 1
    assert readings.select(readings.c.id > 0, readings.c.batch != None).delete_in_steps(db, batch=1).changed == 2  # noqa: E711


@pytest.mark.parametrize(
    "narrowed",
    [lambda query: query.where(lambda job: job.state == "old"), lambda query: query.using("old")],
    ids=["where", "index"],
)
def test_a_locked_row_is_judged_again_by_a_function(db, jobs, monkeypatch, narrowed):
    lock, waiting = AsyncTransaction.batch_get_for_update, [0]

    async def change_first(txn, keys, **options):
        if waiting:
            with as_rival():
                await jobs.update(core_of(db), waiting.pop(), state="new")
        return await lock(txn, keys, **options)

    monkeypatch.setattr(AsyncTransaction, "batch_get_for_update", change_first)
    assert narrowed(jobs.select(jobs.c.id < 2)).delete_in_steps(db, batch=1).changed == 1
    assert [jobs.exists(db, id) for id in (0, 1)] == [True, False]
