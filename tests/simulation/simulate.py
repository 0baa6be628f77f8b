"""`python -m tests.simulate`: run the simulations with many seeds, and print failing seeds.

    python -m tests.simulate --seeds 1000                       # seeds 0 to 999 of every kind
    python -m tests.simulate --kind txn --seeds 1000            # only transactions
    python -m tests.simulate --kind txn --cpu-seconds 3600      # fresh seeds for an hour of CPU
    python -m tests.simulate --kind txn --seed 42 --history     # repeat one, with its history
    python -m tests.simulate --kind overload --svg goodput.svg  # a chart of goodput under overload

Kinds: `raw` data and `txn` (transactions) on one server; `fleet`: raw data on several stores, with protected clients;
`raft`: one Raft group; `cluster-raw` and `cluster-txn`: data on stores that replicate; `watch` and
`cluster-watch`: watches beside the transactions of `txn` and `cluster-txn`; `zones-raw` and `zones-txn`: clusters with
cut links and slow stores, and clients that forward and divert; `serial` and `cluster-serial`: serializable
transactions beside those of other levels; `sharing`: dozens of tasks on one client; `overload`.

Seeds run in parallel processes (`--jobs`), on all cores by default. The exit code is 1 if a seed failed. Ctrl-C stops
the run with exit code 130, and the summary says how to continue (`--start`).
"""

import argparse
import contextlib
import functools
import gc
import json
import multiprocessing
import os
import pathlib
import random
import signal
import sys
import time
import traceback
from collections import Counter
from collections.abc import Callable, Generator, Mapping, Sequence
from typing import Final, NamedTuple

from tests.simulation import overload
from tests.simulation.cluster_simulation import run_cluster_raw, run_cluster_txn
from tests.simulation.fleet_simulation import run_fleet
from tests.simulation.raft_simulation import run_raft
from tests.simulation.raw_simulation import run_raw
from tests.simulation.serial_simulation import run_cluster_serial, run_serial
from tests.simulation.simulated import Outcome
from tests.simulation.txn_simulation import run_txn
from tests.simulation.watch_simulation import run_cluster_watch, run_watch
from tests.simulation.zones_simulation import run_zones_raw, run_zones_txn

_COMMAND: Final = "python -m tests.simulate"
_SEEDS = 200
_MOST_SEEDS_A_SECOND: Final = 100
_SHOWN = 20
_BAR = 30
_INTERRUPTED: Final = 130

KINDS: Final[dict[str, Callable[[int], Outcome]]] = {
    "raw": run_raw,
    "txn": run_txn,
    "fleet": run_fleet,
    "raft": run_raft,
    "cluster-raw": run_cluster_raw,
    "cluster-txn": run_cluster_txn,
    "watch": run_watch,
    "cluster-watch": run_cluster_watch,
    "zones-raw": run_zones_raw,
    "zones-txn": run_zones_txn,
    "serial": run_serial,
    "cluster-serial": run_cluster_serial,
}
_OVERLOAD: Final = "overload"
_COLLECTED_TOGETHER: Final = 16
_LOG_EVERY_S: Final = 60.0

Job = tuple[str, int]
Kinds = Mapping[str, Callable[[int], Outcome]]


class _Result(NamedTuple):
    job: Job
    ok: bool
    text: str
    counts: dict[str, int]
    cpu_s: float


def main(
    arguments: list[str] | None = None, *, kinds: Kinds = KINDS, command: str = _COMMAND, rates: Sequence[str] = ()
) -> int:
    """Run the command line. A failed seed is printed with the `command` that repeats it.

    The summary of a single kind also shows the counts named in `rates` per second of CPU.
    """
    options = _parser(kinds, command).parse_args(arguments)
    if options.kind == _OVERLOAD:
        return overload.show(options.seed or 0, as_json=options.json, svg=options.svg)
    chosen = list(kinds) if options.kind == "all" else [options.kind]
    if options.seed is not None:
        return max(_show(kind, kinds[kind](options.seed), history=options.history) for kind in chosen)
    jobs = [(kind, seed) for seed in _seeds(options, len(chosen)) for kind in chosen]
    report = _Report(jobs, command, options.cpu_seconds, is_live=sys.stderr.isatty() and not options.json)
    try:
        with contextlib.closing(_all(kinds, jobs, options.jobs)) as results:
            for result in results:
                report.add(result)
                if report.share_done == 1 or (options.fail_fast and report.failed):
                    break
    except KeyboardInterrupt:
        report.summarize(as_json=options.json)
        return _INTERRUPTED
    report.summarize(as_json=options.json)
    if len(chosen) == 1 and not options.json:
        report.print_rates(rates)
    return 1 if report.failed else 0


def _seeds(options: argparse.Namespace, kinds: int) -> range:
    if options.cpu_seconds is None:
        start = options.start or 0
        return range(start, start + options.seeds)
    start = random.randrange(10**9) if options.start is None else options.start
    _say(f"first seed: {start}")
    # These are more seeds than fit into the time.
    return range(start, start + 1 + int(options.cpu_seconds * _MOST_SEEDS_A_SECOND / kinds))


def _parser(kinds: Kinds, command: str) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog=command, description="Simulate clusters and clients under faults.")
    parser.add_argument(
        "--kind", choices=[*kinds, "all", _OVERLOAD], default="all", help="what to simulate (default: all)"
    )
    parser.add_argument("--seeds", type=int, default=_SEEDS, help=f"number of seeds of each kind (default: {_SEEDS})")
    parser.add_argument("--start", type=int, help="first seed (default: 0, or a random one with --cpu-seconds)")
    parser.add_argument("--cpu-seconds", type=float, help="instead of --seeds: run seeds for so much CPU time in all")
    parser.add_argument("--fail-fast", action="store_true", help="stop at the first seed that fails")
    parser.add_argument("--seed", type=int, help="run only this seed and print what happened")
    parser.add_argument("--history", action="store_true", help="with --seed: print the history as JSON lines")
    parser.add_argument("--jobs", type=int, default=os.cpu_count() or 1, help="number of processes")
    parser.add_argument("--json", action="store_true", help="print the summary as JSON")
    parser.add_argument("--svg", type=pathlib.Path, help="with --kind overload: write a chart to this file")
    return parser


def _all(kinds: Kinds, jobs: list[Job], processes: int) -> Generator[_Result]:
    run = functools.partial(_one, kinds)
    if processes == 1 or len(jobs) == 1:
        yield from map(run, jobs)
        return
    # The child processes inherit this, so that only the parent handles Ctrl-C.
    handler = signal.signal(signal.SIGINT, signal.SIG_IGN)
    try:
        pool = multiprocessing.get_context("spawn").Pool(processes)
    finally:
        signal.signal(signal.SIGINT, handler)
    with pool:
        yield from pool.imap_unordered(run, jobs, chunksize=4)


def _one(kinds: Kinds, job: Job) -> _Result:
    kind, seed = job
    began = time.process_time()
    outcome = kinds[kind](seed)
    # Each run leaves reference cycles.
    if not seed % _COLLECTED_TOGETHER:
        gc.collect()
    figures = outcome.counts() | {f"fault: {name}": count for name, count in outcome.faults.items()}
    counts = {f"{kind} {name}": count for name, count in figures.items()}
    return _Result(job, outcome.ok, outcome.describe(), counts, time.process_time() - began)


def _show(kind: str, outcome: Outcome, *, history: bool) -> int:
    _say(f"{kind} {outcome.describe()}")
    _say(f"{outcome.options}, faults {outcome.faults}, digest {outcome.digest}")
    if outcome.error is not None:
        traceback.print_exception(outcome.error)
    if history:
        for line in outcome.history_lines():
            sys.stdout.write(line + "\n")
    return 0 if outcome.ok else 1


class _Report:
    """The results so far. Shows the progress on the terminal if `is_live`, otherwise as a line every minute."""

    def __init__(self, jobs: list[Job], command: str, most_cpu_s: float | None, *, is_live: bool) -> None:
        self._command = command
        self._most_cpu_s = most_cpu_s
        self._cpu_s = 0.0
        self.failed: list[Job] = []
        self._left = dict.fromkeys(jobs)
        self._total = len(jobs)
        self._totals: Counter[str] = Counter()
        self._is_live = is_live
        self._started = self._logged = time.perf_counter()

    @property
    def share_done(self) -> float:
        if self._most_cpu_s:
            return min(1.0, self._cpu_s / self._most_cpu_s)
        return 1 - len(self._left) / self._total

    def add(self, result: _Result) -> None:
        """Count a result. Print a failure and how to repeat it."""
        job, ok, text, counts, cpu_s = result
        self._cpu_s += cpu_s
        del self._left[job]
        self._totals.update(counts)
        if not ok:
            self.failed.append(job)
            _say(("\r" if self._is_live else "") + f"{job[0]} {text}")
            _say(f"replay: {self._command} --kind {job[0]} --seed {job[1]}")
        if self._is_live:
            self._draw()
        elif (now := time.perf_counter()) - self._logged >= _LOG_EVERY_S:
            self._logged = now
            _say(self._state())

    def _draw(self) -> None:
        bar = "#" * int(_BAR * self.share_done)
        sys.stderr.write(f"\r[{bar:<{_BAR}}] {self._state()}" + ("" if self.share_done < 1 else "\n"))
        sys.stderr.flush()

    def _state(self) -> str:
        done, seconds = self._progress()
        extent = f"in {self._cpu_s:.0f} s of CPU" if self._most_cpu_s else f"of {self._total}"
        return f"{done} {extent}, {len(self.failed)} failed, {done / seconds:.1f} seeds a second"

    def _progress(self) -> tuple[int, float]:
        """Return the number of finished runs and the time in seconds."""
        return self._total - len(self._left), max(time.perf_counter() - self._started, 1e-9)

    def summarize(self, *, as_json: bool) -> None:
        """Print the summary. If seeds are left, the summary contains the first of them."""
        done, seconds = self._progress()
        failed, next_seed = sorted(self.failed), min((seed for _, seed in self._left), default=None)
        if as_json:
            record = {
                "seeds": done,
                "failed": [{"kind": kind, "seed": seed} for kind, seed in failed],
                "next_seed": next_seed,
                "totals": dict(sorted(self._totals.items())),
                "seconds": seconds,
                "cpu_seconds": self._cpu_s,
                "seeds_per_second": done / seconds,
            }
            sys.stdout.write(json.dumps(record) + "\n")
            return
        counts = ", ".join(f"{name} {count:,}" for name, count in sorted(self._totals.items()))
        more = ", ..." if len(failed) > _SHOWN else ""
        shown = ", ".join(f"{kind} {seed}" for kind, seed in failed[:_SHOWN]) + more
        verdict = f"{len(failed)} FAILED: seeds {shown}" if failed else "all right"
        sys.stdout.write(f"{done} seeds in {seconds:.1f} s, {done / seconds:.1f} a second: {verdict}; {counts}\n")
        if next_seed is not None:
            sys.stdout.write(f"stopped after {self._cpu_s:.0f} s of CPU; continue with --start {next_seed}\n")

    def print_rates(self, names: Sequence[str]) -> None:
        for name in filter(self._totals.get, names):
            sys.stdout.write(f"{self._totals[name] / max(self._cpu_s, 1e-9):.0f} {name} per second of CPU\n")


def _say(text: str) -> None:
    sys.stderr.write(text + "\n")
