"""Time, client CPU and retries of serializable transactions beside snapshot isolation.

    python benchmarks/serializable.py                          # pytikv's own server
    python benchmarks/serializable.py ~/.tiup                  # a folder with pd-server and tikv-server
    python benchmarks/serializable.py tikv://127.0.0.1:2379    # a cluster for tests
    python benchmarks/serializable.py --memory 1000000         # only the memory of a scan of so many pairs

The first table has one blocking transaction at a time. In the second, `--workers` tasks each count the pairs of one of
some ranges and then insert or delete one, so fewer ranges mean more contention. Snapshot isolation retries only
equal deletes, and breaks the limit that the tasks keep. Rounds of the two levels alternate, and the median counts. All
keys lie under a new prefix, which is deleted at the end.

`--memory` gives the peak RSS of a new process for each level, which scans the pairs and writes one. It needs Linux.
"""

import argparse
import asyncio
import contextlib
import dataclasses
import multiprocessing
import pathlib
import random
import re
import statistics
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor

import harness
import on_tikv
from on_tikv import duration

import pytikv
from pytikv.client.arguments import prefix_end

LEVELS = ("SI", "serializable")
RANGES = (1024, 16, 1)
_PAIRS = 1000
_LIMIT = 10
_FILL_PAIRS = 20_000
_LONG_TIMEOUT_S = 600
_VALUE = b"v" * 100


@dataclasses.dataclass
class Round:
    """The sums of one round at one level."""

    commits: int = 0
    attempts: int = 0
    failures: int = 0
    seconds: float = 0.0
    cpu_seconds: float = 0.0


@contextlib.contextmanager
def timed(rounds: list[Round]) -> Iterator[Round]:
    """Add a round, and measure the block."""
    rounds.append(Round())
    began, cpu_began = time.perf_counter(), time.process_time()
    yield rounds[-1]
    rounds[-1].seconds, rounds[-1].cpu_seconds = time.perf_counter() - began, time.process_time() - cpu_began


def each(rounds: Sequence[Round], figure: str) -> float:
    """Return the median of a figure for one commit."""
    return float(statistics.median(getattr(one, figure) / max(1, one.commits) for one in rounds))


def bodies(prefix: bytes) -> dict[str, Callable[[pytikv.Transaction], object]]:
    """Return the transactions of the first table."""
    keys, out = [prefix + b"k%04d" % number for number in range(_PAIRS)], prefix + b"out"

    def then_write(read: Callable[[pytikv.Transaction], object]) -> Callable[[pytikv.Transaction], object]:
        return lambda txn: (read(txn), txn.put(out, _VALUE))

    return {
        "get a key": lambda txn: txn.get(keys[0]),
        "get a key and write it": then_write(lambda txn: txn.get(out)),
        "get a key, write another": then_write(lambda txn: txn.get(keys[0])),
        "scan 10 pairs, write one": then_write(lambda txn: list(txn.scan(keys[0], keys[10]))),
        "scan 1,000 pairs, write one": then_write(lambda txn: list(txn.scan_prefix(prefix + b"k"))),
        "get 1,000 keys, write one": then_write(lambda txn: txn.batch_get(keys)),
    }


def alone(db: pytikv.TransactionClient, prefix: bytes, given: argparse.Namespace) -> Iterator[list[str]]:
    """Yield the rows of the first table."""
    db.run(lambda txn: txn.batch_put({prefix + b"k%04d" % number: _VALUE for number in range(_PAIRS)}))
    for title, body in bodies(prefix).items():
        rounds: dict[str, list[Round]] = {level: [] for level in LEVELS}
        for _ in range(given.rounds):
            for level in LEVELS:
                view, until = db.with_options(isolation=level), time.perf_counter() + given.seconds / 4
                with timed(rounds[level]) as sums:
                    while time.perf_counter() < until:
                        view.run(body)
                        sums.commits += 1
        yield [title, *(_both(rounds, figure) for figure in ("seconds", "cpu_seconds"))]


def _both(rounds: dict[str, list[Round]], figure: str) -> str:
    plain, checked = (each(rounds[level], figure) for level in LEVELS)
    return f"{duration(plain)} / {duration(checked)} ({checked / plain:.1f}×)"


async def book(txn: pytikv.AsyncTransaction, head: bytes, rng: random.Random, sums: Round) -> None:
    """Add a pair to a range, or remove one if the range is full."""
    sums.attempts += 1
    keys = [key async for key, _ in txn.scan_prefix(head)]
    if len(keys) < _LIMIT:
        await txn.put(head + b"%x" % rng.getrandbits(48), _VALUE)
    else:
        await txn.delete(rng.choice(keys))


async def crowd(
    db: pytikv.AsyncTransactionClient, heads: Sequence[bytes], sums: Round, given: argparse.Namespace
) -> None:
    """Let all workers book until the round is over."""
    until = time.perf_counter() + given.seconds

    async def work(rng: random.Random) -> None:
        while time.perf_counter() < until:
            try:
                await db.run(book, rng.choice(heads), rng, sums)
                sums.commits += 1
            except pytikv.TransactionError:
                sums.failures += 1

    await asyncio.gather(*(work(random.Random()) for _ in range(given.workers)))


async def contended(url: str, prefix: bytes, given: argparse.Namespace) -> list[list[str]]:
    """Return the rows of the second table."""
    rows = []
    async with pytikv.AsyncTransactionClient.connect(url) as db:
        for ranges in RANGES:
            rounds: dict[str, list[Round]] = {level: [] for level in LEVELS}
            for number in range(given.rounds):
                for level in LEVELS:
                    # Deleted keys would slow the scans of later rounds.
                    heads = [prefix + f"r/{ranges}/{level}/{number}/{at}/".encode() for at in range(ranges)]
                    with timed(rounds[level]) as sums:
                        await crowd(db.with_options(isolation=level), heads, sums, given)
            rates = " / ".join(f"{1 / each(rounds[level], 'seconds'):,.0f}" for level in LEVELS)
            retries = " / ".join(f"{each(rounds[level], 'attempts') - 1:.2f}" for level in LEVELS)
            failures = " / ".join(str(sum(one.failures for one in rounds[level])) for level in LEVELS)
            rows.append([f"{ranges:,}", rates, _both(rounds, "cpu_seconds"), retries, failures])
    return rows


def peak_of_scan(url: str, prefix: bytes, level: str) -> int:
    """Scan all pairs and write one. Return the peak RSS of this process in bytes."""
    with pytikv.TransactionClient.connect(url, timeout=_LONG_TIMEOUT_S) as db, db.begin(isolation=level) as txn:
        txn.put(prefix + b"out", b"%d" % sum(1 for _ in txn.scan_prefix(prefix + b"k")))
    # `ru_maxrss` would include the peak of the parent process.
    [kib] = re.findall(r"VmHWM:\s*(\d+)", pathlib.Path("/proc/self/status").read_text())
    return int(kib) * 1024


def memory(db: pytikv.TransactionClient, url: str, prefix: bytes, pairs: int) -> list[str]:
    """Return the row of the table of memory."""
    for first in range(0, pairs, _FILL_PAIRS):
        with db.begin() as txn:
            numbers = range(first, min(pairs, first + _FILL_PAIRS))
            txn.batch_put({prefix + b"k%07d" % number: b"%040d" % number for number in numbers})
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn"), max_tasks_per_child=1) as pool:
        plain, checked = (pool.submit(peak_of_scan, url, prefix, level).result() / 1e6 for level in LEVELS)
    return [f"scan {pairs:,} pairs, write one", f"{plain:.1f} MB / {checked:.1f} MB ({checked - plain:+.1f} MB)"]


def show(titles: Sequence[str], rows: Sequence[Sequence[str]]) -> None:
    """Print a table in Markdown."""
    for cells in (titles, ["---"] * len(titles), *rows):
        print(f"| {' | '.join(cells)} |")
    print(flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("target", nargs="?", help="a folder with pd-server and tikv-server, or a URL")
    parser.add_argument("--workers", type=int, default=16)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2.0, help="of a round with workers; the others take a quarter")
    parser.add_argument("--memory", type=int, metavar="PAIRS", help="measure only the memory of a large scan")
    given = parser.parse_args()
    numbers = (given.workers, given.rounds, given.seconds, given.memory)
    if given.target == "" or any(number is not None and number <= 0 for number in numbers):
        parser.error("the target must not be empty, and the numbers must be positive")
    prefix = f"bench_{uuid.uuid4().hex[:8]}/".encode()
    with contextlib.ExitStack() as stack:
        if given.target is None:
            url = stack.enter_context(harness.our_server()).url
        else:
            url = stack.enter_context(on_tikv.cluster(given.target))
        db = stack.enter_context(pytikv.TransactionClient.connect(url))
        stack.callback(db.delete_range, prefix, prefix_end(prefix))
        print(f"Each cell: SI / serializable. Load of the machine: {harness.load():.1f}\n")
        if given.memory is not None:
            show(["transaction", "peak RSS of the client"], [memory(db, url, prefix, given.memory)])
            return
        show(["transaction", "time", "client CPU"], list(alone(db, prefix, given)))
        titles = ["ranges", "commits a second", "client CPU for a commit", "retries for a commit", "gave up"]
        show(titles, asyncio.run(contended(url, prefix, given)))


if __name__ == "__main__":
    main()
