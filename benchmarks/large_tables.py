"""The CPU time of a table's jobs for each row: beside version 0.3.0, and in a pool. It hardly depends on other load.

    python benchmarks/large_tables.py [--rows 20000] [--rounds 3]    one process, beside 0.3.0
    python benchmarks/large_tables.py --processes 16 [--jobs build]  a pool, beside one process
    python benchmarks/large_tables.py --processes 16 --delay 100     the time of a build if the store is the limit
    python benchmarks/large_tables.py --profile build

Rows have 400 bytes, an expiry time and, after the build, two indexes. Without --url, the store is the neutral server.
The start of a worker is that of Python and its imports. Connecting and loading the table count as part of each job.
"""

import argparse
import contextlib
import cProfile
import multiprocessing
import pstats
import statistics
import time
from concurrent.futures import ProcessPoolExecutor

import harness
import instructions
import psutil
from workers.table_jobs import JOBS, new_jobs

import pytikv

BEFORE = "f4ee9b90"


class Interrupted(Exception):
    pass


def beside_last_release(url, rows, rounds, names):
    """Print the medians of alternating rounds."""
    taken = {name: ([], []) for name in names}
    with contextlib.ExitStack() as stack:
        packages = {"0.3.0": stack.enter_context(instructions.source_at(BEFORE)), "now": harness.ROOT / "src"}
        workers = [harness.Worker(name, "table_jobs.py", url, package=package) for name, package in packages.items()]
        for worker in workers:
            stack.callback(worker.close)
            # The first calls import modules.
            worker.run("fill", 2)
            worker.run("backfill", 2)
        for _ in range(rounds):
            for name in ("fill", *names):
                for worker, seconds in zip(workers, taken.get(name, ([], [])), strict=True):
                    seconds.append(worker.run(name, rows)["cpu_seconds"])
    print("| job | µs a row | in 0.3.0 | ratio |")
    for name, (then, now) in taken.items():
        ratio = statistics.median(after / before for after, before in zip(now, then, strict=True))
        now_us, then_us = (statistics.median(seconds) / rows * 1e6 for seconds in (now, then))
        print(f"| {name} | {now_us:.0f} | {then_us:.0f} | {ratio:.2f} |")


def workers_cpu_s():
    return sum(sum(psutil.Process(one.pid).cpu_times()[:2]) for one in multiprocessing.active_children())


def cpu_s(job, **options):
    """Return the CPU time of the caller and that of its workers."""
    own, others = time.process_time(), workers_cpu_s()
    job(**options)
    return time.process_time() - own, workers_cpu_s() - others


def import_jobs(url):
    """Import all that jobs need, which a long job does once. Much of it is imported by the first call."""
    import pytikv.model.upkeep.maintenance

    with pytikv.TransactionClient.connect(url, timeout=120) as db:
        new_jobs(db, 2)["backfill"]()


def start_worker(url, all_started):
    import_jobs(url)
    all_started.wait(600)


@contextlib.contextmanager
def started_pool(url, count):
    context = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(count, context, start_worker, [url, context.Barrier(count)]) as pool:
        list(pool.map(abs, range(count)))
        yield pool


def beside_one_process(db, rows, processes, names):
    alone, shared = new_jobs(db, rows), new_jobs(db, rows)
    with started_pool(db.url, processes) as pool:
        start_s = workers_cpu_s()
        print(f"A worker takes {start_s / processes:.2f} s to start.")
        print(f"| job | µs a row alone | {processes} processes | with their start | share of the caller |")
        for name in names:
            alone_s, _ = cpu_s(alone[name])
            caller_s, workers_s = cpu_s(shared[name], executor=pool)
            all_s = caller_s + workers_s
            ratios = f"{all_s / alone_s:.2f} times | {(all_s + start_s) / alone_s:.2f} times"
            print(f"| {name} | {alone_s / rows * 1e6:.0f} | {ratios} | {caller_s / all_s:.1%} |")


def continued_build(db, rows):
    def interrupt(progress):
        if progress.rows >= 0.9 * rows:
            raise Interrupted

    build, began = new_jobs(db, rows)["build"], time.process_time()
    with contextlib.suppress(Interrupted):
        build(on_progress=interrupt)
    before_s = time.process_time() - began
    print(f"After an interruption at 90 %, the rest of a build costs {cpu_s(build)[0] / before_s:.0%} of the start.")


def profile(db, rows, wanted):
    for name, job in new_jobs(db, rows).items():
        if name == wanted:
            profiler = cProfile.Profile(time.process_time)
            profiler.runcall(job)
            pstats.Stats(profiler).sort_stats("tottime").print_stats(45)
            return
        job()


def waiting_build(db, rows, processes):
    """Time a build from its first step on, which leaves out the wait for other programs."""
    rates = []
    for count in (1, processes):
        seen = []
        build = new_jobs(db, rows if count > 1 else rows // processes)["build"]
        with started_pool(db.url, count) as pool:
            build(executor=pool, on_progress=lambda at, seen=seen: seen.append((time.monotonic(), at.rows)))
        (first_s, first_rows), (last_s, last_rows) = seen[count - 1], seen[-2]
        rates.append((last_rows - first_rows) / (last_s - first_s))
    print(f"{rates[0]:,.0f} rows/s with 1 worker, {rates[1]:,.0f} with {processes}: {rates[1] / rates[0]:.1f} times")


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--rows", type=int, default=20_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--jobs", nargs="+", choices=JOBS, default=JOBS, help="the build always runs")
    parser.add_argument("--processes", type=int, default=0)
    parser.add_argument("--url")
    parser.add_argument("--delay", type=int, default=0, help="milliseconds before each response")
    parser.add_argument("--profile", choices=JOBS)
    given = parser.parse_args()
    names = [name for name in JOBS if name in given.jobs or name == "build"]
    with contextlib.ExitStack() as stack:
        url = given.url or stack.enter_context(harness.neutral_server(txn=True, delay_ms=given.delay)).url
        import_jobs(url)
        db = stack.enter_context(pytikv.TransactionClient.connect(url, timeout=120))
        if given.profile:
            profile(db, given.rows, given.profile)
        elif given.delay:
            waiting_build(db, given.rows, given.processes)
        elif given.processes:
            beside_one_process(db, given.rows, given.processes, names)
        else:
            beside_last_release(url, given.rows, given.rounds, names)
            continued_build(db, given.rows)


if __name__ == "__main__":
    main()
