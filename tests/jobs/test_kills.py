"""Table jobs end with the data of a plain run, despite kills, splits, live writers and a change of version."""

import itertools
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from pytikv.model import Progress
from pytikv.model.schema.catalog import leases
from tests.jobs.counting import stored_jobs
from tests.jobs.killed import JOBS, LEASE_S, fill, final_table, run_job
from tests.jobs.orders import ROWS, Order, orders
from tests.support.paths import ROOT
from tests.support.releases import environment_of
from tests.support.stopped_jobs import Interruption
from tests.support.stored_data import stored_data
from tests.support.table_parts import layout_of


@pytest.fixture(autouse=True)
def short_leases(monkeypatch):
    monkeypatch.setattr(leases, "LEASE_S", LEASE_S)


def write(db, table, number):
    """Make a change whose result is the same before and after each job."""
    if number % 4:
        table.update(db, number * 37 % ROWS, customer=number % 7)
    else:
        table.put(db, Order(1000 + number, number % 7, []))
        table.delete(db, 1000 + number - 12)


def damage(db):
    layout = layout_of(final_table())

    def change_entries(txn):
        txn.batch_delete([key for key, _ in txn.scan(*layout.ranges("customer")[0])][::9])
        for number in range(500, 510):
            (entry,) = layout.entries(Order(number, number % 7, []), layout.encoded(number), (number,))
            txn.put(entry.key, entry.value)

    # The live writer may still be changing the same entries.
    db.run(change_entries, attempts=100)


def disturbed_run(place, run_with_kills):
    """Run all jobs beside a writer that also splits regions. Return the stored data, and the number of writes."""
    table, has_ended = final_table(), threading.Event()
    layout, allowed = layout_of(table), threading.Semaphore(0)

    def write_all():
        for number in itertools.count():
            allowed.acquire()
            if has_ended.is_set():
                return number
            write(db, table, number)
            if place.has_regions and number % 40 == 3:
                row = Order(number * 11 % ROWS, number % 7, [])
                (entry,) = layout.entries(row, layout.encoded(row.id), (row.id,))
                db.split([layout.row_key(layout.encoded(row.id)), entry.key])
            has_ended.wait(0.01)

    with place.connect() as db, ThreadPoolExecutor(1) as writer:
        fill(db)
        writes = writer.submit(write_all)
        try:
            for job in JOBS:
                if job == "check":
                    damage(db)
                run_with_kills(job, lambda: allowed.release(15))
        finally:
            has_ended.set()
            allowed.release()
        count = writes.result()
        assert (stored_jobs(db), table.check(db).problems) == ([], [])
        return stored_data(db, table), count


def plain_run(db, writes):
    fill(db)
    table = final_table()
    for job in JOBS:
        run_job(db, job)
    for number in range(writes):
        write(db, table, number)
    return stored_data(db, table)


@pytest.mark.long
@pytest.mark.own_server("the next test has real kills")
def test_interrupted_jobs_on_threads_end_like_a_plain_run(new_place, db):
    def run_with_errors(job, let_write):
        for options in ({"jobs": 3}, {"executor": pool}):
            let_write()
            with pytest.raises(InterruptedError):
                run_job(client, job, Interruption(1), **options)
        run_job(client, job)

    place = new_place()
    with place.connect() as client, ThreadPoolExecutor(2) as pool:
        pairs, writes = disturbed_run(place, run_with_errors)
    assert pairs == plain_run(db, writes)


@pytest.mark.long(on_tikv=True)
@pytest.mark.timeout(400)
@pytest.mark.process
def test_jobs_whose_caller_and_workers_are_killed_end_like_a_plain_run(new_place, db):
    def run_with_kills(job, let_write):
        # A check has no last report, so the other worker can finish it.
        ends = {"caller": [-signal.SIGKILL], "worker": [3, 0] if job == "check" else [3], "nobody": [0]}
        for victim, codes in ends.items():
            let_write()
            print(job, victim, file=callers.stdin, flush=True)
            assert int(callers.stdout.readline()) in codes, (job, victim)

    place = new_place("served v2", stores=3)
    command = [sys.executable, "-m", "tests.jobs.killed", place.url]
    with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as callers:
        pairs, writes = disturbed_run(place, run_with_kills)
    assert pairs == plain_run(db, writes)


UNFINISHED = """
import contextlib, dataclasses, sys, pytikv, pytikv.model
from pytikv.model.catalog import leases  # its path in that release
leases.LEASE_S = float(sys.argv[2])
Order = dataclasses.make_dataclass("Order", [("id", int), ("customer", int), ("tags", list[str]), ("raised", int, 0)])

def stop(progress):
    if progress.rows >= 50:
        raise InterruptedError

with pytikv.TransactionClient.connect(sys.argv[1]) as db:
    rows = [Order(at, at % 7, []) for at in range(120)]
    for prefix in (b"a", b"b"):
        pytikv.model.Table("order", Order, key="id", prefix=prefix).put_many(db, rows)
        table = pytikv.model.Table("order", Order, key="id", prefix=prefix, index=["customer"])
        with contextlib.suppress(InterruptedError):
            table.build_index(db, "customer", batch=10, on_progress=stop)
"""


@pytest.mark.long
@pytest.mark.process
def test_a_build_that_version_0_3_has_left_unfinished_continues(new_place, tmp_path):
    place = new_place("served v2")
    command = [sys.executable, "-c", UNFINISHED, place.url, str(LEASE_S)]
    subprocess.run(command, cwd=tmp_path, env=environment_of("f4ee9b90", tmp_path), check=True, timeout=120)
    for prefix in (b"a", b"b"):
        table = orders(prefix=prefix, index=["customer"])
        with place.connect() as db, ThreadPoolExecutor(2) as pool:
            assert table.index_states(db) == {"customer": "building"}
            assert table.build_index(db, "customer", batch=10, executor=pool) == Progress(70, 70, None)
            report = table.check(db)
            assert (report.entries, report.problems) == (ROWS, [])
