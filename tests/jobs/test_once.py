"""A job with `once` keeps its record, which travels with its table."""

import functools
import pickle

import pytest

import pytikv
from pytikv.backup import backup, copy, restore
from pytikv.errors import InvalidArgument, WrongType
from pytikv.jobs import JobCancelled
from pytikv.jobs.checkpoints import RESERVED
from pytikv.jobs.stored import StoreLedger, cancel_job
from pytikv.model import Progress, Table
from tests.jobs.counting import call, stored_jobs
from tests.jobs.order_jobs import elsewhere, interrupted
from tests.jobs.orders import Order, raise_by_one
from tests.support.command_line import run, url

__all__ = ["run", "url"]


def filled(db, name="order", **options):
    table = Table(name, Order, key="id", **options)
    table.put_many(db, [Order(id, 0, []) for id in range(30)])
    return table


def backfill(db, table):
    return functools.partial(table.select().allow_scan().backfill, db, raise_by_one, name="raise", once=True)


def raised(db, table):
    return set(table.select().allow_scan().values("raised").all(db))


@pytest.fixture
def db(url, monkeypatch):
    # A restore sleeps for one lease.
    monkeypatch.setattr("pytikv.model.schema.catalog.leases.LEASE_S", 0.05)
    with pytikv.TransactionClient.connect(url) as client:
        yield client


def test_a_finished_job_changes_nothing_until_it_is_forgotten(run, db, caplog):
    table = filled(db)
    job = backfill(db, table)
    assert not job().was_finished
    for result in (job(), job(once=False), pickle.loads(pickle.dumps(job()))):
        assert (result, result.was_finished) == (Progress(0, 0, None), True)
    assert "job 'raise' has already finished" in caplog.text
    with pytest.raises(InvalidArgument, match=r"is finished, and it had other arguments.*remove its call"):
        table.select(id=1).delete_in_steps(db, name="raise", once=True)
    assert (raised(db, table), stored_jobs(db)) == ({1}, [])
    assert "30 rows (finished)" in run("jobs", "ls").out
    assert run("jobs", "forget", "raise", "--yes").out == "forgot the finished job raise\n"
    assert job().changed == 30


def test_a_cancelled_job_raises_and_each_table_has_its_own(run, db):
    first, second = backfill(db, filled(db)), backfill(db, filled(db, "other"))
    interrupted(first, 10)
    interrupted(second, 10)
    assert "is unfinished" in run("jobs", "forget", "raise", "--yes").err
    assert "several tables" in run("jobs", "cancel", "raise", "--yes").err
    run("jobs", "cancel", "raise", "--yes", "--table", "order")
    with pytest.raises(JobCancelled, match="pytikv jobs forget raise"):
        first()
    assert second().changed == 20


def test_a_job_that_gets_once_keeps_its_positions(db):
    job = backfill(db, filled(db))
    interrupted(job, 10, once=False)
    assert (job().changed, job().was_finished, stored_jobs(db)) == (20, True, [])
    with pytest.raises(InvalidArgument, match="needs a name"):
        job(name=None)
    with pytest.raises(WrongType, match="once"):
        job(once="yes")


@pytest.mark.long
def test_a_job_that_got_once_does_not_start_again_from_an_earlier_backup(db, tmp_path, monkeypatch):
    monkeypatch.setattr("pytikv.model.schema.catalog.leases.LEASE_S", 0.05)
    job = backfill(db, filled(db))
    interrupted(job, 10, once=False)
    [stored] = stored_jobs(db)
    backup(db, tmp_path / "saved")
    job()
    restore(tmp_path / "saved", db, tables=["order"], replace=True)
    with pytest.raises(InvalidArgument, match=r"the table was restored.*jobs cancel"):
        job()
    call(db, cancel_job, stored.label.name)
    assert job().changed == 30


@pytest.mark.long
def test_a_job_that_got_once_refuses_an_earlier_release_until_it_is_forgotten(run, db):
    table = filled(db)
    job = backfill(db, table)
    interrupted(job, 10, once=False)
    [stored] = stored_jobs(db)
    before = call(db, lambda core: RESERVED.read_record(core.snapshot(), stored.label.name))
    job()
    with pytest.raises(InvalidArgument, match="is unfinished"):
        call(db, lambda core: StoreLedger(core, before.label, before.identity).load())
    assert run("jobs", "ls", "--json").json()["state"] == "finished"
    run("jobs", "forget", stored.label.name, "--yes")
    assert job().changed == 30


@pytest.mark.long
@pytest.mark.parametrize("options", [{"shards": 2, "prefix": b"p"}, {"keys": "text"}], ids=["tuples", "text"])
@pytest.mark.parametrize("way", ["copy", "table", "renamed"])
def test_the_positions_travel_with_the_table(run, db, tmp_path, options, way):
    name = "before" if way == "renamed" else "order"
    with pytikv.TransactionClient.connect("embedded://:memory:") as source:
        interrupted(backfill(source, filled(source, **options)), 10)
        if way == "copy":
            copy(source, db)
        else:
            backup(source, tmp_path / "saved")
            restore(tmp_path / "saved", db, tables=["order"], rename={"order": name} if way == "renamed" else None)
    table = Table(name, Order, key="id", **options)
    assert run("jobs", "ls", "--json").json()["units"] == 10
    assert (backfill(db, table)().changed, raised(db, table)) == (20, {1})


@pytest.mark.long
def test_a_restore_before_the_last_commit_leaves_the_job_unfinished(db, tmp_path):
    def restore_at_the_end(progress):
        if progress.position is None:
            elsewhere(lambda: restore(tmp_path / "saved", db, tables=["order"], replace=True))

    table = filled(db)
    job = backfill(db, table)
    interrupted(job, 10)
    backup(db, tmp_path / "saved")
    with pytest.raises(JobCancelled, match="was restored while it ran"):
        job(on_progress=restore_at_the_end)
    assert (job().changed, raised(db, table)) == (20, {1})
