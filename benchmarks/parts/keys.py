"""Raw keys and transactions beside client-go. `workers/key_calls.py` and `client_go/main.go` make the same calls."""

import contextlib
import re
import statistics
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import cells
import servers
import turns
from harness import Worker, go_worker, python_worker
from turns import Entry

import pytikv
from parts import Figures, Setup

TITLES = (
    "",
    "pytikv",
    "client-go",
    "P99, pytikv / client-go",
    "pytikv's time ÷ client-go's",
    "client CPU, pytikv / client-go",
)
NO_LOAD_SPLITS = {"qps-threshold": 10**9, "byte-threshold": 10**12, "region-cpu-overload-threshold-ratio": 0.0}
"""TiKV would otherwise split the one region of a row while it is measured."""

_SCAN_PAIRS = 100_000
_SCATTERED = "_scattered"
_TURN_SECONDS = 0.05
_TURN_IN_FLIGHT_SECONDS = 0.15
"""Longer, because fewer calls are in flight at the end of a turn."""
_LEAST_FOR_P99 = 200
"""A row with fewer calls shows no P99."""
_HEADLINES = {
    "raw_in_flight": "raw gets",
    "raw_puts_in_flight": "raw puts",
    "reads_in_flight": "`db.get`",
    "writes_in_flight": "`db.put`",
    "runs_in_flight": "transactions that write 1 key, with `run`",
}

Packages = Mapping[str, Path]
"""The folders with other versions of pytikv, by their names."""


class Row(NamedTuple):
    """A case of all workers. `sample` operations show how many fit into a turn."""

    title: str
    case: str
    sample: int
    items: int = 0
    """If given, the row shows a rate, and an operation counts as so many items."""
    is_in_flight: bool = False


def in_flight(title: str, case: str, sample: int = 320) -> Row:
    return Row(f"{title}, 64 in flight", case, sample, items=1, is_in_flight=True)


def with_variants(title: str, suffix: str, *rows: Row) -> tuple[Row, ...]:
    """Return the rows, and then a variant of each."""
    return *rows, *(row._replace(title=f"{row.title}, {title}", case=row.case + suffix) for row in rows)


ROWS = {
    "raw": (
        Row("raw get", "raw_get", 100),
        Row("raw `batch_get` of 100 keys", "raw_batch_get", 20),
        Row("raw scan, pairs", "raw_scan", 1, items=_SCAN_PAIRS),
        Row("raw put", "raw_put", 30),
        Row("raw `batch_put` of 100 keys", "raw_batch_put", 20),
        *with_variants(
            "100 regions",
            _SCATTERED,
            in_flight("raw gets", "raw_in_flight", 1280),
            in_flight("raw puts", "raw_puts_in_flight", 640),
        ),
    ),
    "transactions": (
        Row("snapshot `batch_get` of 100 keys", "batch_get", 20),
        Row("snapshot scan, pairs", "scan", 1, items=_SCAN_PAIRS),
        Row("transaction that reads 1 key", "get", 50),
        Row("transaction of 1 key", "1pc", 30),
        Row("transaction over two regions, 2PC", "2pc", 20),
        Row("transaction of 1,000 keys", "large", 2),
        *with_variants(
            "100 regions",
            _SCATTERED,
            in_flight("`db.get`", "reads_in_flight"),
            in_flight("`db.put`", "writes_in_flight"),
            in_flight("`run` that writes 1 key", "runs_in_flight"),
            in_flight("`run` that reads and writes 1 key", "updates_in_flight"),
        ),
    ),
}
"""API v1 must not mix raw and transactional data, so each kind gets its own cluster."""


class Result(NamedTuple):
    """The turns of all workers in one row."""

    row: Row
    theirs: Entry
    ours: Entry
    older: list[Entry]

    def cells(self) -> list[str]:
        both = (self.ours, self.theirs)
        has_p99 = all(len(entry.latencies) >= _LEAST_FOR_P99 for entry in both)
        return [
            self.row.title,
            *(median(self.row, entry) for entry in both),
            " / ".join(cells.p99(entry.latencies) for entry in both) if has_p99 else "",
            ratio(self.ours, self.theirs),
            " / ".join(cpu(self.row, entry) for entry in both),
            *(ratio(self.ours, entry) for entry in self.older),
        ]


def measure(setup: Setup) -> Figures:
    results: list[Result] = []
    for kind, rows in ROWS.items():
        results += compare(setup.binaries, kind, rows, setup.size(11, tiny=1), before={})
    table = cells.table(TITLES, [result.cells() for result in results])
    version = _client_go(results[0].theirs.worker.about["version"])
    return Figures({"keys": table, "keys-headline": _headline(results)}, (version,))


def compare(binaries: str | None, kind: str, rows: Sequence[Row], rounds: int, before: Packages) -> Iterator[Result]:
    """Start a cluster, and yield the results of some rows of one kind."""
    client_go = go_worker()
    with contextlib.ExitStack() as stack:
        url = stack.enter_context(servers.tikv(binaries, split=NO_LOAD_SPLITS))
        client = stack.enter_context((pytikv.RawClient if kind == "raw" else pytikv.TransactionClient).connect(url))
        if kind != "raw":
            # The two keys of a 2PC lie on either side.
            client.split([b"b"])
        workers = [stack.enter_context(Worker("client-go", *client_go, url.removeprefix("tikv://")))]
        for name, package in {"pytikv": None, **before}.items():
            workers.append(stack.enter_context(Worker(name, *python_worker("key_calls.py"), url, package=package)))
        has_scan = any(row.items == _SCAN_PAIRS for row in rows)
        workers[1].run("load" if kind == "raw" else "load_txn", _SCAN_PAIRS if has_scan else 0)

        # The regions are split as late as possible, because they cost the store some work even when they are idle.
        first_scattered = next((row for row in rows if row.case.endswith(_SCATTERED)), None)
        for row in rows:
            if row is first_scattered:
                client.split([b"wide_%08d" % (100 * number) for number in range(100)])
            theirs, ours, *older = take_turns(row, workers, rounds)
            yield Result(row, theirs, ours, older)


def take_turns(row: Row, workers: Sequence[Worker], rounds: int) -> list[Entry]:
    """Let the workers take turns, each with the same number of operations."""
    seconds = _TURN_IN_FLIGHT_SECONDS if row.is_in_flight else _TURN_SECONDS
    estimates = []
    for worker in workers:
        if "wake" in worker.about.get("cases", ()):
            worker.run("wake", 1)
        estimates.append(turns.operations_in(seconds, worker, row.case, row.sample))
    least = row.sample if row.is_in_flight else row.sample // 10
    entries = [Entry(worker, row.case, max(statistics.median_low(estimates), least)) for worker in workers]
    turns.interleave(entries, rounds)
    return entries


def median(row: Row, entry: Entry) -> str:
    """Return the median of the turns' rates, or of all calls' times."""
    if row.items:
        return cells.rate(row.items / statistics.median(entry.seconds))
    return cells.duration(statistics.median(entry.latencies))


def cpu(row: Row, entry: Entry) -> str:
    return cells.duration(statistics.median(entry.cpu_seconds) / (row.items or 1))


def ratio(ours: Entry, other: Entry) -> str:
    low, middle, high = turns.ratio_quartiles(ours, other)
    return f"{middle:.2f} ({low:.2f}–{high:.2f})"


def _headline(results: Sequence[Result]) -> str:
    ratios = {result.row.case: turns.ratio_quartiles(result.ours, result.theirs)[1] for result in results}
    titles = ("pytikv's time ÷ that of client-go, with 64 calls in flight", "keys in one region", "keys in 100 regions")
    rows = [[title, f"{ratios[case]:.2f}", f"{ratios[case + _SCATTERED]:.2f}"] for case, title in _HEADLINES.items()]
    lone = [ratios[result.row.case] for result in results if not result.row.is_in_flight]
    summary = f"With one call at a time, pytikv takes {min(lone):.2f} to {max(lone):.2f} of client-go's time."
    return f"{cells.table(titles, rows)}\n\n{summary}"


def _client_go(version: str) -> str:
    """Name a commit of client-go by its date, which Go has put into the version."""
    found = re.search(r"(\d{4})(\d\d)(\d\d)\d{6}-", version)
    return f"client-go of {'-'.join(found.groups())}" if found else f"client-go {version}"
