"""Calls that are easy to write, and must do what they say or raise."""

import dataclasses
from datetime import UTC, datetime

import pytest

import pytikv
from pytikv.client.regions.features import Feature
from pytikv.model import RowError, Table
from pytikv.model.batch import multi_get
from pytikv.model.patterns import Counter
from tests.model.rows.batch_writes import failing_batch
from tests.support.rivals import as_rival


@dataclasses.dataclass
class Job:
    id: str
    attempts: int = 0
    priority: str = "normal"
    key: str = ""
    txn: str = ""
    keys: list[bytes] = dataclasses.field(default_factory=list)


@dataclasses.dataclass
class Visit:
    id: int
    city: str
    until: datetime | None = None


@pytest.fixture
def jobs():
    return Table("job", Job, key="id")


def test_run_refuses_an_option_that_is_a_field(driver, jobs):
    db, do = driver.db, driver.do
    do(db.run(jobs.put, Job("a"), attempts=3, priority="high"))
    calls = [
        lambda: db.run(jobs.update, "a", attempts=3),
        lambda: db.run(jobs.update, "a", attempts=0),
        lambda: db.run(jobs.update, "a", attempts=None),
        lambda: db.run(jobs.update, "a", priority="high"),
        lambda: db.run(jobs.by, attempts=2),
        lambda: db.run(jobs.by, priority="high"),
    ]
    for call in calls:
        with pytest.raises(pytikv.WrongType, match=r"is a field of the table, but run passes no keywords.*\(db, "):
            do(call())
    assert do(db.run(jobs.update, "a")) == do(db.run(jobs.update, "a", pessimistic=True)) == Job("a")
    assert do(db.run(jobs.select().first, attempts=None)) == Job("a")
    assert do(jobs.update(db, "a", attempts=3)).attempts == 3


def test_update_sets_fields_that_are_called_like_its_arguments(db, jobs):
    jobs.put(db, Job("a"))
    assert jobs.update(db, "a", key="k", txn="t") == Job("a", key="k", txn="t")
    assert jobs.update(db, key="a", attempts=1).attempts == 1
    assert jobs.update(txn=db, key="a", attempts=2) == Job("a", 2, key="k", txn="t")
    with pytest.raises(pytikv.WrongType, match="update needs the key"):
        jobs.update(db, attempts=3)


@pytest.mark.parametrize("text", ["ab", b"ab"])
def test_a_text_is_no_list(db, jobs, text):
    jobs.put_many(db, [Job("a"), Job("b")])
    with db.begin() as txn:
        calls = [
            *(lambda call=call: call(txn, text) for call in (jobs.get_many, jobs.get_many_for_update)),
            *(lambda call=call: call(txn, text) for call in (jobs.delete_many, jobs.put_many, jobs.insert_many)),
            lambda: jobs.get(txn, "a", fields=text),
            lambda: jobs.get_many(txn, ["a"], fields=text),
            lambda: multi_get(txn, {jobs: text}),
            lambda: multi_get(txn, {jobs: ["a"]}, fields={jobs: text}),
        ]
        for call in calls:
            with pytest.raises(pytikv.WrongType, match=r"must be a list, not b?'ab'"):
                call()
    assert all(jobs.get_many(db, ["a", "b"]))


@pytest.mark.parametrize("exist", [False, True])
def test_a_batch_indexes_a_record_as_it_was_at_put(db, exist):
    new, old = Table("visit", Visit, key="id", index=["city"]), Table("visit", Visit, key="id")
    new.put_many(db, [Visit(0, "Bern") if exist else Visit(9, "Bern")])
    visit = Visit(0, "")
    with db.batch() as batch:
        for visit.id, visit.city in enumerate(["Lima", "Oslo"]):
            batch.put(old, visit)
        visit.city = "Rome"
    assert [row.id for row in new.select(new.c.city.in_(["Lima", "Oslo", "Rome"])).iter(db.snapshot())] == [0, 1]
    assert new.check(db).is_sound


def test_a_batch_judges_the_expiry_of_a_record_as_it_was_at_put(db):
    visits, visit = Table("visit", Visit, key="id", unique=["city"], expires="until"), Visit(2, "Oslo")
    visits.put(db, Visit(1, "Oslo"))
    with failing_batch(db) as batch:
        batch.put(visits, visit)
        visit.until = datetime(2001, 1, 1, tzinfo=UTC)
    assert list(batch.result.errors) == [("visit", 2)]


@pytest.mark.parametrize("options", [{}, {"expires": "until"}, {"groups": {"place": ["city"]}}], ids=str)
def test_get_for_update_waits_as_long_as_it_is_told(db, options):
    visits = Table("visit", Visit, key="id", **options)
    visits.put_many(db, [Visit(1, "Oslo"), Visit(2, "Rome")])
    with db.begin(pessimistic=True) as holder, as_rival(), db.begin(pessimistic=True) as txn:
        visits.get_for_update(holder, 1)
        with pytest.raises(pytikv.KeyLocked):
            visits.get_for_update(txn, 1, wait=0)
        with pytest.raises(pytikv.LockTimeout):
            visits.get_many_for_update(txn, [1], wait=0.01)
        assert visits.get_for_update(txn, 2, wait=0) == Visit(2, "Rome")
    with db.begin() as txn, pytest.raises(pytikv.InvalidArgument, match="wait"):
        visits.get_for_update(txn, 1, wait=-1)


@pytest.mark.parametrize(
    "options", [{"key": "until"}, {"index": ["until"]}, {"expires": "until"}, {"index": ["until"], "keys": "text"}]
)
def test_a_missing_time_zone_is_named(db, options):
    with pytest.raises(RowError, match="time zone: add one, such as tzinfo=UTC"):
        Table("visit", Visit, **{"key": "id", **options}).put(db, Visit(1, "Oslo", datetime(2030, 1, 1)))


def test_a_counter_has_one_value_whatever_its_shards(driver, tikv_has):
    db, do = driver.db, driver.do
    few, many = Counter("sold", shards=1), Counter("sold", shards=1024)
    for counter in [few, *[many] * 20, Counter("sold\0"), Counter("solder")]:
        do(counter.add(db, 2))
    assert do(few.value(db)) == do(many.value(db)) == 42
    kinds = [{}, {"pessimistic": True}]
    if tikv_has(Feature.PIPELINED):
        kinds.append({"pipelined": True, "isolation": "SI", "flush_keys": 1, "flush_bytes": 1})
    for options in kinds:
        txn = driver.begin(**options)
        do(many.add(txn, 1))
        assert do(few.value(txn)) == 43
        do(txn.rollback())
