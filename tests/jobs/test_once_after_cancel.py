"""A call with `once` changes no row twice, whatever has happened to the job before it got `once`."""

import functools

import pytest

import pytikv
from pytikv.jobs import JobCancelled
from tests.jobs.orders import Order, orders, raise_by_one
from tests.support.command_line import run, url

__all__ = ["run", "url"]


def stop(progress):
    if progress.rows:
        raise InterruptedError


@pytest.fixture
def db(url):
    with pytikv.connect(url) as client:
        yield client


@pytest.fixture
def cancelled(db, run):
    """The call of a job that was cancelled after two of six rows."""
    orders().put_many(db, [Order(id, 0, []) for id in range(6)])
    job = functools.partial(orders().select().backfill, db, raise_by_one, name="raise", batch=2)
    with pytest.raises(InterruptedError):
        job(on_progress=stop)
    run("jobs", "cancel", "raise", "--yes")
    return job


def test_a_cancelled_job_that_gets_once_is_refused_until_it_is_forgotten(db, run, cancelled):
    for once in (True, True, False):
        with pytest.raises(JobCancelled, match="pytikv jobs forget raise"):
            cancelled(once=once)
    assert orders().select().allow_scan().values("raised").all(db) == [1, 1, 0, 0, 0, 0]
    assert "2 rows (cancelled)" in run("jobs", "ls").out
    run("jobs", "forget", "raise", "--yes")
    assert cancelled(once=True).changed == 6


def test_without_once_it_starts_again(cancelled):
    assert cancelled().changed == 6


def test_a_job_of_another_kind_may_take_its_name(db, cancelled):
    assert orders().select().allow_scan().delete_in_steps(db, name="raise", once=True).changed == 6


def test_truncate_frees_its_name(db, cancelled):
    orders().truncate(db)
    orders().put(db, Order(1, 0, []))
    assert cancelled(once=True).changed == 1
