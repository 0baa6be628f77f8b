"""The jobs of a table, and a program that runs each in a process which is killed or loses a worker.

    python -m tests.jobs.killed URL

Each line of its input names a job and a victim: "caller", "worker" or "nobody". It prints the caller's exit code.
"""

import multiprocessing
import os
import signal
import sys
from concurrent.futures import ProcessPoolExecutor

import pytikv
from pytikv.client.txn.writes import plan
from pytikv.jobs import WorkerFailed
from pytikv.model.schema.catalog import leases
from tests.jobs.orders import ROWS, orders, raise_by_one, some_orders

LEASE_S = 0.1
JOBS = ["build", "backfill", "delete", "check"]
FORK = multiprocessing.get_context("fork")


def final_table():
    return orders(index=["customer"])


def fill(db, rows=ROWS):
    orders().put_many(db, some_orders()[:rows])


def run_job(db, job, on_progress=None, **options):
    table, options = final_table(), options | {"batch": 10, "on_progress": on_progress}
    if job == "build":
        table.build_index(db, "customer", **options)
    elif job == "backfill":
        table.select(table.c.id < ROWS).backfill(db, raise_by_one, name="raise", **options)
    elif job == "delete":
        table.select(table.c.id >= 40, table.c.id < 100).delete_in_steps(db, name="thin", **options)
    else:
        assert table.check(db, repair=True, name="whole", **options).is_sound


def call(url, job, victim):
    def kill(progress):
        if victim == "caller":
            os.killpg(os.getpid(), signal.SIGKILL)
        if victim == "worker" and workers:
            workers.pop().kill()
        # The other worker may finish the job before the pool notices the death.
        if victim == "worker" and progress.position is None:
            raise WorkerFailed("the job must not end")

    # The kill of the caller takes its workers along, in the middle of their steps.
    os.setpgid(0, 0)
    with ProcessPoolExecutor(2, FORK) as pool:
        pool.submit(int).result()
        workers = multiprocessing.active_children()[:1]
        with pytikv.TransactionClient.connect(url) as db:
            try:
                run_job(db, job, kill, executor=pool, rate=None if victim == "nobody" else 200)
            except WorkerFailed:
                sys.exit(3)


def main(url):
    # Otherwise each call would wait for seconds until the locks of the killed one expire.
    leases.LEASE_S, plan.BASE_TTL_MS = LEASE_S, 500
    # After these calls, the forked processes need not import anything.
    pytikv.TransactionClient.connect(url).close()
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        fill(db, 3)
        for job in JOBS:
            run_job(db, job)
    for line in sys.stdin:
        caller = FORK.Process(target=call, args=[url, *line.split()])
        caller.start()
        caller.join()
        print(caller.exitcode, flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
