"""A blocking watch on `pytikv serve`: its latency, its rate, and what it costs the other calls of its client.

The server and the writer (`workers/watch_writer.py`) have processes of their own. Values have 100 bytes.

* *Latency*: from just before a transaction of one key commits, until the loop has its change, so with the commit.
* *Live rate*: the writer commits transactions of 1,000 keys as fast as it can. The server does the writes too, so the
  writer's rate without a watch is the limit.
* *Catching up*: a new ordered watch reads the same changes from the store's history.
* *Other calls*: one thread makes gets, each in a new snapshot, while another thread reads the watch. The comparison is
  the same gets beside the same writes, with no watch anywhere. So it includes the server's work for the watch. A second
  comparison has the same watch in another process (`workers/watch_reader.py`), so only the client's part remains.
"""

import collections
import contextlib
import itertools
import statistics
import struct
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import harness
from contest import Effort
from harness import Worker
from report import Line

import pytikv

_RATE_GOAL = 20_000
_FLOOD = 30_000
_STEADY_RATE = 1_000
_CALLS_S = 1.1
"""A round of gets is longer than the interval of resolved timestamps, so an ordered watch delivers during it."""
_PATIENCE_S = 120.0


class Setup(NamedTuple):
    """The measured client, the writer, the other watcher, and threads that wait for the writer or read a watch."""

    db: pytikv.TransactionClient
    writer: Worker
    reader: Worker
    threads: ThreadPoolExecutor


class Timing(NamedTuple):
    """The elapsed time and this process's CPU time for one change or call, and the part of other threads in it."""

    seconds: float
    cpu_seconds: float
    background_seconds: float


class Case(NamedTuple):
    """What runs beside the gets."""

    writes: bool
    watch: str = ""
    """The kind of watch: "ordered", "unordered", or empty for none."""
    is_elsewhere: bool = False
    """Whether another process has the watch."""


def measure(effort: Effort) -> list[Line]:
    """Run all measures of watches."""
    try:
        with _setup() as setup:
            lines = [_latency(setup, effort, ordered=False), _latency(setup, effort, ordered=True)]
            lines += _other_calls(setup, effort)
        return lines + _rates(effort)
    except harness.Unavailable as error:
        return [Line("watch", skipped=str(error))]


@contextlib.contextmanager
def _setup() -> Iterator[Setup]:
    with (
        harness.our_server(api_version=2) as server,
        pytikv.TransactionClient.connect(server.url) as db,
        contextlib.closing(Worker("watch writer", "watch_writer.py", server.url)) as writer,
        contextlib.closing(Worker("watch reader", "watch_reader.py", server.url)) as reader,
        ThreadPoolExecutor(2) as threads,
    ):
        yield Setup(db, writer, reader, threads)


@contextlib.contextmanager
def _subscribed(db: pytikv.TransactionClient, prefix: bytes, *, ordered: bool) -> Iterator[pytikv.Watch]:
    """Open a watch and wait until its scan is over."""
    with db.watch(prefix, ordered=ordered) as watch:
        with pytikv.deadline(_PATIENCE_S):
            while watch.lag.reason == "scan":
                watch.poll(0.005)
        yield watch


def _timed(work: Callable[[], int]) -> Timing:
    """Run `work`, which returns how many changes or calls it had."""
    clocks = time.perf_counter, time.process_time, time.thread_time
    began = [clock() for clock in clocks]
    count = work()
    seconds, cpu_seconds, own = ((clock() - then) / count for clock, then in zip(clocks, began, strict=True))
    return Timing(seconds, cpu_seconds, cpu_seconds - own)


def _read(watch: pytikv.Watch, count: int) -> int:
    with pytikv.deadline(_PATIENCE_S):
        collections.deque(itertools.islice(watch, count), 0)
    return count


def _latency(setup: Setup, effort: Effort, *, ordered: bool) -> Line:
    count = effort.rounds * 70
    with _subscribed(setup.db, b"single", ordered=ordered) as watch, pytikv.deadline(_PATIENCE_S):
        writing = setup.threads.submit(setup.writer.run, "single", count)
        stamps = (struct.unpack_from("d", change.value or b"")[0] for change in itertools.islice(watch, count))
        delays_ms = [(time.monotonic() - stamp) * 1000 for stamp in stamps]
        writing.result()
    median, tail = statistics.median(delays_ms), statistics.quantiles(delays_ms, n=100, method="inclusive")[-1]
    # An ordered change waits for the next resolved timestamp, so only the slowest changes show the whole delay.
    name, value, goal = ("ordered, p99", tail, 1500) if ordered else ("unordered, median", median, 5)
    detail = f"median {median:.1f} ms, p99 {tail:.1f} ms, of {count} commits"
    return Line(f"watch latency, {name}", "ms", value, goal, detail=detail, load=harness.load())


def _rates(effort: Effort) -> list[Line]:
    rounds = []
    for _ in range(max(2, effort.rounds // 2)):
        # A new server has no changes of earlier rounds that a scan would have to skip.
        with _setup() as setup:
            rounds.append(_flood(setup))
    live, history, unwatched = zip(*rounds, strict=True)
    limit = f"; the writer commits {1 / statistics.median(unwatched):,.0f} a second without a watch"
    return [_rate("live, unordered", live, limit), _rate("catching up, ordered", history, "")]


def _flood(setup: Setup) -> tuple[Timing, Timing, float]:
    """Return the time for a live change, for a change of the history, and for a write that nobody watches."""
    db, start_ts = setup.db, setup.db.current_timestamp()
    with _subscribed(db, b"flood", ordered=False) as watch:
        writing = setup.threads.submit(setup.writer.run, "flood", _FLOOD)
        live = _timed(lambda: _read(watch, _FLOOD))
        writing.result()

    def catch_up() -> int:
        with db.watch(b"flood", start_ts=start_ts) as watch:
            return _read(watch, _FLOOD)

    return live, _timed(catch_up), setup.writer.run("flood", _FLOOD)["seconds"] / _FLOOD


def _rate(name: str, timings: tuple[Timing, ...], note: str) -> Line:
    rates = [1 / timing.seconds for timing in timings]
    cpu_us = statistics.median(timing.cpu_seconds for timing in timings) * 1e6
    return Line(
        f"watch rate, {name}",
        "changes/s",
        statistics.median(rates),
        _RATE_GOAL,
        lower_is_better=False,
        detail=f"{cpu_us:.1f} us of the client's CPU a change{note}",
        spread=harness.quartiles(rates),
        load=harness.load(),
    )


def _other_calls(setup: Setup, effort: Effort) -> list[Line]:
    with setup.db.begin() as txn:
        txn.put(b"other", bytes(100))
    busy = f"watch of {_STEADY_RATE:,} changes a second in 100 transactions"
    pairs = {"an idle watch": (Case(False, "ordered"), Case(False))}
    for kind in ("ordered", "unordered"):
        pairs[f"an {kind} {busy}"] = Case(True, kind), Case(True)
        pairs[f"that {kind} watch, against one in another process"] = Case(True, kind), Case(True, kind, True)
    timings: dict[Case, list[Timing]] = {case: [] for pair in pairs.values() for case in pair}
    for number in range(effort.rounds):
        for case in reversed(timings) if number % 2 else timings:
            timings[case].append(_gets_beside(setup, case))
    return [_slowdown(name, timings[watched], timings[other]) for name, (watched, other) in pairs.items()]


def _gets_beside(setup: Setup, case: Case) -> Timing:
    db, threads = setup.db, setup.threads

    def gets() -> int:
        count, end = 0, time.perf_counter() + _CALLS_S
        while time.perf_counter() < end:
            db.snapshot().get(b"other")
            count += 1
        return count

    tasks = []
    with contextlib.ExitStack() as stack:
        if case.is_elsewhere:
            setup.reader.run(case.watch, 1)
            stack.callback(setup.reader.run, "close", 1)
        elif case.watch:
            watch = stack.enter_context(_subscribed(db, b"steady", ordered=case.watch == "ordered"))
            tasks.append(threads.submit(lambda: len(collections.deque(watch, 0))))
        if case.writes:
            tasks.append(threads.submit(lambda: len(setup.writer.run("steady", round(_STEADY_RATE * _CALLS_S)))))
        timing = _timed(gets)
    for task in tasks:
        task.result()
    return timing


def _slowdown(name: str, watched: list[Timing], plain: list[Timing]) -> Line:
    ratios = [one.seconds / other.seconds for one, other in zip(watched, plain, strict=True)]
    with_watch, without = (statistics.median(one.seconds for one in some) for some in (watched, plain))
    share = statistics.median(one.background_seconds / one.seconds for one in watched)
    detail = f"{with_watch * 1e6:.0f} us against {without * 1e6:.0f} us; the watch's threads use {share:.1%} of a core"
    spread = harness.quartiles(ratios)
    return Line(
        f"a get beside {name}", "x", statistics.median(ratios), 1.05, detail=detail, spread=spread, load=harness.load()
    )
