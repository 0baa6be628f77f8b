"""The CPU time of a table's jobs for each row, in one process and in a pool. It hardly depends on other load.

    python benchmarks/large_tables.py [--rows 20000] [--processes 16] [--url URL] [--profile build]
    python benchmarks/large_tables.py --processes 16 --delay 100     the time of a build if the store is the limit

Rows have 400 bytes, an expiry time and, after the build, two indexes. Without --url, the store is the neutral server.
The CPU time of a pool is that of its workers after their start, plus the caller's.
"""

import argparse
import contextlib
import cProfile
import dataclasses
import multiprocessing
import pstats
import time
import uuid
from concurrent.futures import ProcessPoolExecutor
from datetime import UTC, datetime, timedelta

import harness
import psutil

import pytikv
from pytikv.model import Table


@dataclasses.dataclass
class Order:
    id: int
    customer: int
    status: str
    note: str
    ends: datetime
    slug: str | None = None


class Interrupted(Exception):
    pass


def add_slug(order):
    return {"slug": f"order-{order.id}"}


def declare(prefix, **options):
    return Table("order", Order, key="id", expires="ends", prefix=prefix, **options)


def fill(db, rows):
    """Return the prefix of a new table."""
    prefix, ends = uuid.uuid4().hex[:4].encode(), datetime.now(UTC) + timedelta(days=1)
    table = declare(prefix)
    with db.batch() as writer:
        for at in range(rows):
            writer.put(table, Order(at, at % 977, "open", "x" * 290, ends + timedelta(seconds=at)))
    return prefix


def jobs_of(db, prefix):
    """Return the jobs in the order in which they can run."""
    table, newer = declare(prefix, index=["customer"]), declare(prefix, index=["customer"], version=1)
    everything = table.select().allow_scan()
    return {
        "build": lambda **options: table.build_index(db, "customer", **options),
        "check": lambda **options: table.check(db, **options),
        "backfill": lambda **options: everything.backfill(db, add_slug, **options),
        "migrate": lambda **options: newer.migrate(db, **options),
        "delete": lambda **options: newer.select().allow_scan().delete_in_steps(db, **options),
    }


def workers_cpu_s():
    return sum(sum(psutil.Process(one.pid).cpu_times()[:2]) for one in multiprocessing.active_children())


def cpu_s(job, **options):
    """Return the CPU time of the caller and that of its workers."""
    own, others = time.process_time(), workers_cpu_s()
    job(**options)
    return time.process_time() - own, workers_cpu_s() - others


def start_worker():
    import pytikv.client.txn.remote.backend
    import pytikv.model.queries.writing.stepwise
    import pytikv.model.upkeep.maintenance  # noqa: F401 (a long job pays for the imports once)


@contextlib.contextmanager
def started_pool(count):
    with ProcessPoolExecutor(count, multiprocessing.get_context("spawn"), start_worker) as pool:
        list(pool.map(time.sleep, [count / 2] * count))
        yield pool


def compare(db, rows, processes):
    alone = {name: cpu_s(job)[0] for name, job in jobs_of(db, fill(db, rows)).items()}
    print("| job | µs a row |", f"{processes} processes | of that, the caller |" if processes else "")
    pooled = {}
    if processes:
        with started_pool(processes) as pool:
            pooled = {name: cpu_s(job, executor=pool) for name, job in jobs_of(db, fill(db, rows)).items()}
    for name, seconds in alone.items():
        cells = [name, f"{seconds / rows * 1e6:.0f}"]
        if name in pooled:
            cells += [f"{sum(pooled[name]) / seconds:.2f} times", f"{pooled[name][0] / sum(pooled[name]):.1%}"]
        print("|", " | ".join(cells), "|")


def continued_build(db, rows):
    def interrupt(progress):
        if progress.rows >= 0.9 * rows:
            raise Interrupted

    build, began = jobs_of(db, fill(db, rows))["build"], time.process_time()
    with contextlib.suppress(Interrupted):
        build(on_progress=interrupt)
    before_s = time.process_time() - began
    print(f"After an interruption at 90 %, the rest of a build costs {cpu_s(build)[0] / before_s:.0%} of the start.")


def profile(db, rows, wanted):
    for name, job in jobs_of(db, fill(db, rows)).items():
        if name == wanted:
            profiler = cProfile.Profile()
            profiler.runcall(job)
            pstats.Stats(profiler).sort_stats("tottime").print_stats(45)
            return
        job()


def waiting_build(db, rows, processes):
    """Time a build from its first step on, which leaves out the wait for other programs."""
    rates = []
    for count in (1, processes):
        seen = []
        build = jobs_of(db, fill(db, rows if count > 1 else rows // processes))["build"]
        with started_pool(count) as pool:
            build(executor=pool, on_progress=lambda at, seen=seen: seen.append((time.monotonic(), at.rows)))
        (first_s, first_rows), (last_s, last_rows) = seen[count - 1], seen[-2]
        rates.append((last_rows - first_rows) / (last_s - first_s))
    print(f"{rates[0]:,.0f} rows/s with 1 worker, {rates[1]:,.0f} with {processes}: {rates[1] / rates[0]:.1f} times")


def main():
    start_worker()
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--rows", type=int, default=20_000)
    parser.add_argument("--processes", type=int, default=0)
    parser.add_argument("--url")
    parser.add_argument("--delay", type=int, default=0, help="milliseconds before each response")
    parser.add_argument("--profile", choices=["build", "check", "backfill", "migrate", "delete"])
    given = parser.parse_args()
    with contextlib.ExitStack() as stack:
        url = given.url or stack.enter_context(harness.neutral_server(txn=True, delay_ms=given.delay)).url
        db = stack.enter_context(pytikv.TransactionClient.connect(url, strict=True, timeout=120))
        if given.profile:
            profile(db, given.rows, given.profile)
        elif given.delay:
            waiting_build(db, given.rows, given.processes)
        else:
            compare(db, given.rows, given.processes)
            continued_build(db, given.rows)


if __name__ == "__main__":
    main()
