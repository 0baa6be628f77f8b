"""Builds, backfills and checks with several jobs and a rate, and how they continue after an interruption."""

import asyncio
import dataclasses
import functools
import itertools

import pytest

import pytikv
from pytikv.errors import InvalidArgument, WrongType
from pytikv.model import Progress, SchemaError, Table, UniqueViolation
from pytikv.model.schema.catalog.leases import LEASE_S
from tests.support.cases import each_value
from tests.support.stopped_jobs import stop_after
from tests.support.table_parts import index_range_of, layout_of, row_key_of
from tests.support.two_clients import simulated

_prefixes = itertools.count()


@dataclasses.dataclass
class Person:
    id: int
    email: str
    age: int


PEOPLE = [Person(at, f"e{at}", at % 3) for at in range(100)]


@pytest.fixture(scope="module")
def db(new_module_place):
    with pytikv.TransactionClient.connect(new_module_place().url) as client:
        yield client


@pytest.fixture
def declare():
    prefix = b"%04d" % next(_prefixes)
    return lambda **options: Table("person", Person, key="id", prefix=prefix, **options)


def older(row):
    return {"age": row.age + 10}


def backfill(table, db, **options):
    return table.select().backfill(db, older, **options)


@pytest.mark.long(on_tikv=True)
@each_value(
    pytest.mark.parametrize("options", [{}, {"shards": 3}, {"keys": "text"}], ids=["plain", "shards", "text"]),
    pytest.mark.parametrize(("jobs", "batch"), [(4, 7), (3, 10), (2, 30), (64, 256)]),
)
def test_jobs_see_each_row_once(db, declare, options, jobs, batch):
    declare(**options).put_many(db, PEOPLE)
    table, seen = declare(unique=["email"], **options), []
    assert table.build_index(db, "email", jobs=jobs, batch=batch, on_progress=seen.append) == Progress(100, 100, None)
    positions = [one.position for one in seen]
    assert positions == [*sorted(positions[:-1]), None]
    assert backfill(table, db, jobs=jobs, batch=batch) == Progress(100, 100, None)
    report = table.check(db, jobs=jobs, batch=batch)
    assert (report.rows, report.entries, report.problems, report.skipped) == (100, 100, [], [])


@pytest.mark.long(on_tikv=True)
def test_jobs_repair_and_count_all_damage(db, declare):
    table = declare(index=["age"])
    table.put_many(db, PEOPLE)
    layout = layout_of(table)
    with db.begin() as txn:
        for row in PEOPLE[::10]:
            txn.delete(layout.entries(row, layout.encoded(row.id), (row.id,))[0].key)
            txn.delete(row_key_of(table, row.id + 1))
    report = table.check(db, repair=True, jobs=4, batch=5)
    assert (report.found, report.repaired) == (20, 20)
    assert table.check(db).problems == []


@pytest.mark.parametrize("other", [1, 5, 12, 99])
def test_a_duplicate_is_found_in_any_range(db, declare, other):
    declare().put_many(db, [*PEOPLE, Person(other, "e0", 0)])
    with pytest.raises(UniqueViolation, match="'e0'"):
        declare(unique=["email"]).build_index(db, "email", jobs=4, batch=5)


@pytest.mark.long(on_tikv=True)
@each_value(
    pytest.mark.parametrize(("first", "second"), [(4, 1), (1, 4), (4, 2)]),
    pytest.mark.parametrize("error", [InterruptedError, KeyboardInterrupt]),
)
def test_work_continues_with_any_number_of_jobs(db, declare, first, second, error):
    declare().put_many(db, PEOPLE)
    table = declare(index=["age"])
    with pytest.raises(error):
        table.build_index(db, "age", jobs=first, batch=5, on_progress=stop_after(50, error))
    assert 0 < table.build_index(db, "age", jobs=second, batch=5).rows < 100
    name = f"older-{table.schema.prefix.decode()}"
    with pytest.raises(error):
        backfill(table, db, name=name, once=True, jobs=first, batch=5, on_progress=stop_after(50, error))
    assert 0 < backfill(table, db, name=name, once=True, jobs=second, batch=5).rows < 100
    assert table.select().all(db.snapshot()) == [dataclasses.replace(row, **older(row)) for row in PEOPLE]
    assert table.check(db).problems == []


@pytest.mark.parametrize(
    ("options", "error", "says"),
    [
        ({"jobs": 0}, InvalidArgument, "jobs must be between 1 and 64"),
        ({"jobs": True}, WrongType, "jobs must be an int"),
        ({"rate": 0}, InvalidArgument, "rate must be at least 1 row"),
        ({"rate": float("nan")}, InvalidArgument, "rate must be at least 1 row"),
        ({"rate": "9"}, WrongType, "rate must be a number of rows"),
    ],
)
def test_bad_options(db, declare, options, error, says):
    table = declare(index=["age"])
    for call in (
        table.check,
        functools.partial(backfill, table),
        lambda db, **options: table.build_index(db, "age", **options),
    ):
        with pytest.raises(error, match=says):
            call(db, **options)


@pytest.mark.long
@pytest.mark.parametrize("jobs", [1, 4])
def test_the_rate_holds_for_all_jobs_together(declare, jobs):
    async def test(rt, db, _):
        await declare().put_many(db, PEOPLE)
        table, times = declare(index=["age"]), []
        for call in (lambda db, **options: table.build_index(db, "age", **options), functools.partial(backfill, table)):
            times.clear()
            await call(db, jobs=jobs, rate=8, on_progress=lambda at: times.append((rt.now(), at.rows)))
            assert all(rows <= 8 * (now - times[0][0] + 1.1) for now, rows in times)
            assert times[-1][0] - times[0][0] < 100 / 8 + 1
        start = rt.now()
        await table.check(db, jobs=jobs, rate=8)
        assert 200 / 8 - 2 < rt.now() - start < 200 / 8 + 2  # rows and entries

    simulated(test)


@pytest.mark.long
def test_jobs_wait_for_the_store_at_the_same_time(declare):
    """The simulated clock counts only the time that messages take."""

    async def test(rt, db, _):
        await declare().put_many(db, [Person(at, f"e{at}", 0) for at in range(160)])
        seconds = {}
        for jobs, name in ((1, "age"), (8, "email")):
            table, start = declare(index=["age", "email"][: 1 + (jobs > 1)]), rt.now()
            await table.build_index(db, name, jobs=jobs, batch=2)
            built = rt.now()
            await backfill(table, db, jobs=jobs, batch=2)
            filled = rt.now()
            await table.check(db, jobs=jobs, batch=2)
            seconds[jobs] = [
                built - start - LEASE_S,
                filled - built,
                (rt.now() - filled) / (1 + len(table.schema.indexes)),
            ]
        speedups = [one / many for one, many in zip(seconds[1], seconds[8], strict=True)]
        assert min(speedups) > 3

    simulated(test)


@pytest.mark.long
def test_a_cancelled_build_has_stored_its_position(declare):
    async def test(rt, db, _):
        await declare().put_many(db, PEOPLE)
        table = declare(index=["age"])
        with pytest.raises(TimeoutError):
            await rt.with_deadline(table.build_index(db, "age", jobs=4, rate=8), rt.now() + 9)
        assert 0 < (await table.build_index(db, "age", jobs=2)).rows < 70
        assert (await table.check(db)).problems == []

    simulated(test)


@pytest.mark.long
def test_jobs_leave_no_entry_of_an_index_that_is_dropped_meanwhile(declare):
    async def test(rt, db, other):
        plain, table = declare(), declare(index=["age"])
        await plain.put_many(db, PEOPLE)

        async def build():
            with pytest.raises(SchemaError, match="was not built"):
                await table.build_index(db, "age", jobs=4, rate=8)

        async def drop():
            await rt.sleep(5)
            await plain.drop_index(other, "age")

        await rt.gather(build(), drop())
        assert [pair async for pair in db.snapshot().scan(*index_range_of(table, "age"))] == []

    simulated(test)


@pytest.mark.long(on_tikv=True)
def test_asyncio(new_place, declare):
    async def run():
        async with await pytikv.AsyncTransactionClient.connect(new_place().url) as db:
            await declare().put_many(db, PEOPLE)
            table, options = declare(unique=["email"]), {"jobs": 4, "batch": 5, "rate": 1e6}
            with pytest.raises(InterruptedError):
                await table.build_index(db, "email", on_progress=stop_after(50), **options)
            await table.build_index(db, "email", **options)
            return await backfill(table, db, **options), await table.check(db, **options)

    filled, report = asyncio.run(run())
    assert (filled.changed, report.entries, report.problems) == (100, 100, [])


@pytest.mark.parametrize(("batch", "text"), [(0, "batch must be"), (5, "has no rows that expire")])
def test_a_wrong_sweep_is_refused_before_it_is_awaited(declare, batch, text):
    async def test(rt, db, _):
        with pytest.raises(InvalidArgument, match=text):
            declare().sweep(db, batch=batch).close()

    simulated(test)
