"""A check with a name continues after an interruption, and its report is that of a check without one."""

import dataclasses
from concurrent.futures import ThreadPoolExecutor

import pytest

from pytikv.errors import InvalidArgument, WrongType
from pytikv.jobs.errors import JobCancelled
from pytikv.model import Index, Table
from pytikv.model.schema.catalog import leases
from pytikv.model.upkeep import checks
from tests.jobs.counting import stored_jobs
from tests.support.executors import Elsewhere
from tests.support.stopped_jobs import Interruption
from tests.support.table_parts import encoded_key_of, layout_of, row_key_of


@dataclasses.dataclass
class Member:
    id: int
    age: int
    badge: int


MEMBERS = [Member(number, number % 7, 100 + number) for number in range(40)]


def members(**options):
    return Table("member", Member, key="id", **{"index": ["age"], "unique": ["badge"]} | options)


def entries_of(table, member):
    entries = layout_of(table).entries(member, encoded_key_of(table, member), (member.id,))
    return {entry.index_name: entry for entry in entries}


@pytest.fixture
def db(new_place, monkeypatch):
    monkeypatch.setattr(leases, "LEASE_S", 0.1)
    with new_place("served v2").connect() as client:
        yield client


@pytest.fixture
def table(db):
    table = members()
    table.put_many(db, MEMBERS)
    return table


@pytest.fixture
def damaged(db, table):
    with db.begin() as txn:
        txn.delete(entries_of(table, MEMBERS[1])["age"].key)
        txn.put(entries_of(table, MEMBERS[2])["badge"].key, entries_of(table, MEMBERS[3])["badge"].value)
        txn.put(row_key_of(table, 30), b"\1\0{}")
        for entry in entries_of(table, Member(50, 3, 99)).values():
            txn.put(entry.key, entry.value)
    return table


def interrupt(db, table, reports, **options):
    with pytest.raises(InterruptedError):
        table.check(db, batch=8, name="nightly", on_progress=Interruption(reports), **options)


def continued(db, table, **options):
    """Return the report of a check that gets only three steps further with each call, and the number of calls."""
    for calls in range(1, 40):
        try:
            return table.check(db, batch=8, name="nightly", on_progress=Interruption(3), **options), calls
        except InterruptedError:
            assert [job.label.name for job in stored_jobs(db)] == ["check:member.nightly"]
    pytest.fail("the check gets no further")


def in_order(report):
    return dataclasses.replace(report, problems=sorted(report.problems, key=lambda problem: problem.key))


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("how", ["alone", "jobs", "threads", "repeated turns"])
def test_the_report_covers_all_calls_and_counts_each_problem_once(db, damaged, how):
    whole = damaged.check(db)
    assert {problem.kind for problem in whole.problems} == {"missing", "wrong", "unreadable", "dangling"}
    with ThreadPoolExecutor(3) as pool:
        ways = {"alone": {}, "jobs": {"jobs": 3}, "threads": {"executor": pool}}
        report, calls = continued(db, damaged, **ways.get(how, {"executor": Elsewhere(times=2)}))
    assert (in_order(report), stored_jobs(db)) == (in_order(whole), [])
    assert calls > 1


@pytest.mark.long(on_tikv=True)
def test_repairs_before_an_interruption_are_reported(db, damaged):
    report, _ = continued(db, damaged, repair=True)
    assert [problem.kind for problem in report.problems][:3] == ["missing", "wrong", "unreadable"]
    assert report.repaired == report.found - 1
    assert [problem.kind for problem in damaged.check(db).problems] == ["unreadable"]


def test_a_check_without_a_name_writes_nothing_and_always_checks_everything(db, table):
    interrupt(db, table, 2)
    db.run(lambda txn: txn.delete(entries_of(table, MEMBERS[0])["age"].key))
    before = list(db.snapshot().scan(None, None))
    with pytest.raises(InterruptedError):
        table.check(db, batch=8, on_progress=Interruption(2))
    assert (table.check(db).found, list(db.snapshot().scan(None, None))) == (1, before)


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("change", ["finished", "repair", "index", "truncate"])
def test_the_check_starts_again_if_its_earlier_findings_do_not_answer_the_call(db, table, change):
    interrupt(db, table, 2)
    if change == "finished":
        table.check(db, name="nightly")
    elif change == "index":
        members(index=[]).drop_index(db, "age")
        table.build_index(db, "age")
    elif change == "truncate":
        table.truncate(db)
        table.put_many(db, MEMBERS)
    db.run(lambda txn: txn.delete(entries_of(table, MEMBERS[0])["age"].key))
    assert table.check(db, name="nightly", repair=change == "repair").found == 1


@pytest.mark.long(on_tikv=True)
def test_the_stored_findings_are_bounded(db, monkeypatch):
    table = members(index=[Index("age", covering=["badge"])], unique=[])
    table.put_many(db, [Member(number, 0, 0) for number in range(130)])
    db.run(lambda txn: txn.batch_delete([key for key, _ in txn.scan(*layout_of(table).ranges("age")[0])]))
    report = table.check(db, name="nightly", batch=16, jobs=3)
    assert (report.found, len(set(report.problems))) == (130, 100)
    monkeypatch.setattr(checks, "_LIST_BYTES", 1000)
    report = table.check(db, name="nightly", batch=16)
    assert report.found == 130
    assert 0 < len(report.problems) < 10


@pytest.mark.long(on_tikv=True)
def test_a_caller_whose_check_another_has_finished_gets_no_empty_report(db, damaged):
    def finish_elsewhere(progress):
        rival.submit(damaged.check, db, name="nightly").result()

    with ThreadPoolExecutor(1) as rival, pytest.raises(JobCancelled, match="another process has finished") as raised:
        damaged.check(db, batch=8, name="nightly", on_progress=finish_elsewhere)
    assert raised.value.code == "JobCancelled"


def test_a_wrong_name_or_a_position_beside_it_is_refused(db, table):
    with pytest.raises(WrongType, match="name must be a string"):
        table.check(db, name=1)
    with pytest.raises(InvalidArgument, match="is not a valid name"):
        table.check(db, name="a b")
    with pytest.raises(InvalidArgument, match="cannot take after="):
        table.check(db, name="nightly", after=b"x")
