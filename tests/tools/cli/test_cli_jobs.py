"""`pytikv jobs` lists, limits and cancels what a store has of unfinished jobs."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import pytikv
from pytikv.jobs.errors import JobCancelled
from pytikv.jobs.parts import Label
from pytikv.jobs.stored import JobStatus
from pytikv.tools.cli import jobs
from tests.jobs import counting
from tests.support.command_line import run, url

__all__ = ["run", "url"]


@pytest.fixture
def db(url):
    """A store with a job that was interrupted after 20 of 60 rows."""

    def stop(tally):
        if tally.counts["rows"] >= 20:
            raise KeyboardInterrupt

    with pytikv.TransactionClient.connect(url) as db:
        counting.fill(db)
        with pytest.raises(KeyboardInterrupt):
            counting.run(db, on_progress=stop)
        yield db


def test_ls_shows_the_progress_until_the_job_is_finished(run, db):
    record = run("jobs", "ls", "--json").json()
    assert (record["name"], record["kind"], record["units"], record["unit"]) == ("count", "test", 20, "rows")
    assert "20 rows" in run("jobs", "ls").out
    counting.run(db)
    assert run("jobs", "ls", "--json").out == ""


@pytest.mark.parametrize(
    ("unit", "idle", "cells"),
    [
        ("rows", 1, ["2,500 rows (25%)", "100 rows/s", "50 rows/s", "0:02:30", "0:00:01 ago"]),
        ("bytes", 1, ["2.5 kB (25%)", "100 B/s", "50 B/s", "0:02:30", "0:00:01 ago"]),
        ("rows", 3700, ["2,500 rows (25%)", "-", "50 rows/s", "-", "1:01:40 ago"]),
    ],
)
def test_only_a_job_that_runs_has_a_speed_and_a_time_left(unit, idle, cells):
    status = JobStatus(Label("name", "kind", unit=unit), 4, 1, 2500, 7500, 100.0, 50.0, 5000.0, idle)
    assert jobs._row(status) == ["name", *cells]


def test_limit_sets_and_lifts_the_rate(run, db):
    assert run("jobs", "limit", "count", "2k").out == "job count is limited to 2,000 rows/s\n"
    assert run("jobs", "ls", "--json").json()["rate"] == 2000
    assert run("jobs", "limit", "count", "none", "--json").json() == {"name": "count", "rate": None, "unit": "rows"}
    assert run("jobs", "ls", "--json").json()["rate"] is None


@pytest.mark.parametrize(
    ("words", "code", "text"),
    [
        (["limit", "count", "fast"], 2, "RATE must be a number"),
        (["limit", "count", "0"], 2, "at least 1 row per second"),
        (["limit", "count", "20MB"], 2, "counts rows, not bytes"),
        (["limit", "other", "5"], 1, "no unfinished job 'other'"),
        (["cancel", "other", "--yes"], 1, "no unfinished job 'other'"),
        (["cancel", "count"], 2, "--yes"),
    ],
)
def test_a_refused_command_changes_nothing(run, db, words, code, text):
    done = run("jobs", *words)
    assert (done.code, text in done.err) == (code, True), done.err
    assert run("jobs", "ls", "--json").json()["rate"] is None


def test_cancel_stops_a_running_job(run, db):
    def cancel(tally):
        said.append(run("jobs", "cancel", "count", "--yes").out)

    said = []
    with pytest.raises(JobCancelled), ThreadPoolExecutor(1) as other:
        counting.run(db, on_progress=lambda tally: other.submit(cancel, tally).result())
    assert said == ["cancelled job count after 25 rows\n"]
    assert (sum(counting.counters(db)), run("jobs", "ls", "--json").out) == (25, "")
