"""Times and rates on real TiKV, beside client-go and older versions of pytikv. Prints tables in Markdown.

    python benchmarks/on_tikv.py ~/.tiup                    # a folder with pd-server and tikv-server
    python benchmarks/on_tikv.py tikv://127.0.0.1:2379      # a cluster for tests, with API v1 and without TLS
    python benchmarks/on_tikv.py ~/.tiup --cases 'raw_*in_flight*' --turns 9 --before HEAD~1

With a folder, each part gets a new cluster of one store. With a URL, the parts write under new prefixes and delete
them, but they leave region borders and catalog entries. API v1 must not mix raw and transactional data, so the part
`raw` runs on a URL only if you name it alone.

pytikv's clients have the default options, so their transactions are serializable and their raw writes atomic.
client-go's raw writes are atomic too. Calls in flight have distinct keys, except in the hot row. Times are the medians
of all calls. A ratio compares the mean times of two turns of one round.
"""

import argparse
import contextlib
import dataclasses
import fnmatch
import statistics
import uuid
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import harness
import instructions
import table_rates
from backup_table import table_prefix
from client_go_measures import OURS, SCAN_PAIRS, THEIRS
from contest import Contender
from harness import Entry, Unavailable, Worker

import pytikv
from pytikv.client.arguments import prefix_end
from pytikv.cluster import LocalCluster

_TURN_SECONDS = 0.05
_TURN_IN_FLIGHT_SECONDS = 0.15
"""Longer, because fewer calls are in flight at the end of a turn."""
_LEAST_FOR_P99 = 200
"""A row with fewer calls shows no P99."""
_NO_LOAD_SPLITS = {"qps-threshold": 10**9, "byte-threshold": 10**12, "region-cpu-overload-threshold-ratio": 0.0}
"""TiKV would otherwise split the one region of a row while it is measured."""

Packages = Mapping[str, Path]
"""The folders with older versions of pytikv, by their names."""


class Row(NamedTuple):
    """A case of all workers. `sample` operations show how many fit into a turn."""

    title: str
    case: str
    sample: int
    items: int = 0
    """If given, the row shows a rate, and an operation counts as so many items."""
    is_in_flight: bool = False


def _in_flight(title: str, case: str, sample: int = 320) -> Row:
    return Row(f"{title}, 64 in flight", case, sample, items=1, is_in_flight=True)


def _twice(title: str, suffix: str, *rows: Row) -> tuple[Row, ...]:
    """Return the rows, and then a variant of each."""
    return *rows, *(row._replace(title=f"{row.title}, {title}", case=row.case + suffix) for row in rows)


ROWS = {
    "raw": (
        Row("raw get", "raw_get", 100),
        Row("raw `batch_get` of 100 keys", "raw_batch_get", 20),
        Row("raw scan, pairs", "raw_scan", 1, items=SCAN_PAIRS),
        Row("raw put", "raw_put", 30),
        Row("raw `batch_put` of 100 keys", "raw_batch_put", 20),
        *_twice(
            "100 regions",
            "_scattered",
            _in_flight("raw gets", "raw_in_flight", 1280),
            _in_flight("raw puts", "raw_puts_in_flight", 640),
        ),
    ),
    "transactions": (
        Row("snapshot `batch_get` of 100 keys", "batch_get", 20),
        Row("snapshot scan, pairs", "scan", 1, items=SCAN_PAIRS),
        Row("transaction that reads 1 key", "get", 50),
        Row("transaction of 1 key", "1pc", 30),
        Row("transaction over two regions, 2PC", "2pc", 20),
        Row("transaction of 1,000 keys", "large", 2),
        *_twice(
            "100 regions",
            "_scattered",
            _in_flight("`db.get`", "reads_in_flight"),
            _in_flight("`db.put`", "writes_in_flight"),
            _in_flight("`run` that writes 1 key", "runs_in_flight"),
            _in_flight("`run` that reads and writes 1 key", "updates_in_flight"),
        ),
    ),
    "table-calls": (
        _in_flight("`update` of one hot row", "table_hot_row", 128),
        *_twice(
            "deadline and metrics",
            "_observed",
            _in_flight("`get`", "table_get"),
            _in_flight("`insert`", "table_insert"),
            _in_flight("`update`", "table_update"),
        ),
    ),
}
PARTS = (*ROWS, "tables")


@contextlib.contextmanager
def cluster(target: str, **store_config: Any) -> Iterator[str]:
    """Yield the URL of a new cluster of the binaries in `target`, or `target` if it is a URL."""
    if "://" in target:
        yield target
    else:
        with LocalCluster(stores=1, api_version=1, binaries=target, store_config=store_config, timeout=120) as started:
            yield started.url


def compare_keys(url: str, part: str, rows: Sequence[Row], turns: int, before: Packages) -> Iterator[list[str]]:
    """Yield the cells of rows of the part `raw` or `transactions`. Raises Unavailable."""
    prefix = f"bench_{uuid.uuid4().hex[:8]}/"
    with contextlib.ExitStack() as stack:
        client = stack.enter_context((pytikv.RawClient if part == "raw" else pytikv.TransactionClient).connect(url))
        stack.callback(client.delete_range, prefix.encode(), prefix_end(prefix.encode()))
        if isinstance(client, pytikv.TransactionClient):
            client.split([f"{prefix}b".encode()])
        workers = [_start(stack, url, contender, prefix) for contender in (THEIRS, *_versions(OURS, before))]
        has_scan = any(row.items == SCAN_PAIRS for row in rows)
        workers[1].run("load" if part == "raw" else "load_txn", SCAN_PAIRS if has_scan else 0)
        # The regions are split as late as possible, because they cost the store some work even when they are idle.
        first_scattered = next((row for row in rows if row.case.endswith("_scattered")), None)
        for row in rows:
            if row is first_scattered:
                client.split([f"{prefix}wide_{100 * number:08}".encode() for number in range(100)])
            theirs, ours, *older = _measure(row, workers, turns)
            yield [*_cells(row, ours, theirs), *(_ratio(ours, entry) for entry in older)]


def compare_table_calls(url: str, rows: Sequence[Row], turns: int, before: Packages) -> Iterator[list[str]]:
    """Yield the cells of rows of the part `table-calls`. Each version has a table of its own. Raises Unavailable."""
    with contextlib.ExitStack() as stack:
        db, workers = stack.enter_context(pytikv.TransactionClient.connect(url)), []
        for contender in _versions(Contender(OURS.name, "tables_in_flight.py"), before):
            name = f"bench_{uuid.uuid4().hex[:8]}"
            stack.callback(db.delete_range, table_prefix(name), prefix_end(table_prefix(name)))
            workers.append(_start(stack, url, contender, name))
        for row in rows:
            ours, *older = _measure(row, workers, turns)
            yield [row.title, _median(row, ours), _cpu(row, ours), *(_ratio(ours, entry) for entry in older)]


def _versions(ours: Contender, before: Packages) -> list[Contender]:
    return [ours, *(dataclasses.replace(ours, name=name, package=package) for name, package in before.items())]


def _start(stack: contextlib.ExitStack, url: str, contender: Contender, argument: str) -> Worker:
    worker = dataclasses.replace(contender, arguments=(argument,)).start(url, harness.ALL_CORES)
    return stack.enter_context(contextlib.closing(worker))


def _measure(row: Row, workers: Sequence[Worker], turns: int) -> list[Entry]:
    """Let the workers take turns, each with the same number of operations."""
    seconds = _TURN_IN_FLIGHT_SECONDS if row.is_in_flight else _TURN_SECONDS
    entries = [Entry(worker.name, worker, row.case, row.sample) for worker in workers]
    for entry in entries:
        if "wake" in entry.worker.about.get("cases", ()):
            entry.worker.run("wake", 1)
        entry.prepare(seconds)
    operations = statistics.median_low(entry.operations for entry in entries)
    for entry in entries:
        entry.operations = max(operations, row.sample) if row.is_in_flight else operations
    harness.interleave(entries, rounds=turns, round_seconds=seconds)
    return entries


def _cells(row: Row, ours: Entry, theirs: Entry) -> list[str]:
    times = [_median(row, entry) for entry in (ours, theirs)]
    tails = [_tail(entry) for entry in (ours, theirs)]
    cpu = [_cpu(row, entry) for entry in (ours, theirs)]
    return [row.title, *times, " / ".join(tails) if all(tails) else "", _ratio(ours, theirs), " / ".join(cpu)]


def _ratio(ours: Entry, other: Entry) -> str:
    ratios = harness.ratios(ours, other)
    low, high = harness.quartiles(ratios)
    return f"{statistics.median(ratios):.2f} ({low:.2f}–{high:.2f})"


def _cpu(row: Row, entry: Entry) -> str:
    return duration(statistics.median(entry.cpu_seconds) / (row.items or 1))


def _median(row: Row, entry: Entry) -> str:
    """Return the median of the turns' rates, or of all calls' times."""
    return _figure(statistics.median(entry.seconds if row.items else entry.latencies), row.items)


def _tail(entry: Entry) -> str:
    return duration(harness.p99(entry.latencies)) if len(entry.latencies) >= _LEAST_FOR_P99 else ""


def tables(target: str, rows: int, rounds: int) -> Iterator[list[str]]:
    """Yield the cells of each step with a table: on TiKV, on `pytikv serve`, and in an embedded store on disk."""
    with cluster(target) as url:
        on_tikv = table_rates.measure(url, rows, rounds)
    with harness.our_server() as server:
        served = table_rates.measure(server.url, rows, rounds)
    with harness.scratch() as folder:
        embedded = table_rates.measure(f"embedded://{folder}", rows, rounds)
    for title, cost in on_tikv.items():
        times = [_figure(costs[title].seconds, cost.is_rate) for costs in (on_tikv, served, embedded)]
        yield [title, times[0], duration(cost.cpu_seconds), *times[1:]]


def _figure(seconds: float, items: int) -> str:
    return f"{_two_digits(items / seconds)}/s" if items else duration(seconds)


def duration(seconds: float) -> str:
    return f"{_two_digits(seconds * 1e3)} ms" if seconds >= 1e-3 else f"{_two_digits(seconds * 1e6)} µs"


def _two_digits(number: float) -> str:
    return f"{float(f'{number:.2g}'):,.0f}" if number >= 9.95 else f"{number:#.2g}"


def print_row(cells: Sequence[str]) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def print_head(*titles: str) -> None:
    print()
    print_row(["", *titles])
    print("|---" * (len(titles) + 1) + "|")


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("target", help="a folder with pd-server and tikv-server, or the URL of a cluster")
    parser.add_argument("--parts", nargs="+", choices=PARTS, help="default: all; with a URL, all but raw")
    cases = ", ".join(row.case for rows in ROWS.values() for row in rows)
    parser.add_argument(
        "--cases", nargs="+", metavar="PATTERN", default=[], help=f"only these cases; * matches any text: {cases}"
    )
    parser.add_argument(
        "--before", nargs="+", metavar="VERSION", default=[], help="commits or checkouts of pytikv that take turns too"
    )
    parser.add_argument("--turns", type=int, default=41, help="turns of each client in each row")
    parser.add_argument("--rows", type=int, default=10_000, help="rows of the table")
    parser.add_argument("--rounds", type=int, default=3, help="rounds of each step with the table")
    given = parser.parse_args()
    is_url = "://" in given.target
    given.parts = given.parts or [part for part in PARTS if part != "raw" or not is_url]
    if not given.target:
        parser.error("the target is empty")
    if is_url and "?" in given.target:
        parser.error("the URL must have no options, because client-go would not get them")
    if min(given.turns, given.rounds) < 1 or given.rows < table_rates.MIN_ROWS:
        parser.error(f"--turns and --rounds must be at least 1, and --rows at least {table_rates.MIN_ROWS}")
    for pattern in given.cases:
        if not any(_chosen(part, [pattern]) for part in ROWS if part in given.parts):
            parser.error(f"no case of the parts {', '.join(given.parts)} matches {pattern!r}")
    if is_url and "raw" in given.parts and set(given.parts) != {"raw"}:
        parser.error("API v1 must not mix raw and transactional data: give the part raw a cluster of its own")
    return given


def about(facts: Mapping[str, object]) -> str:
    return ", ".join(f"{name} {value}" for name, value in facts.items())


def _chosen(part: str, patterns: Sequence[str]) -> list[Row]:
    return [row for row in ROWS[part] if any(fnmatch.fnmatchcase(row.case, pattern) for pattern in patterns)]


def _package(stack: contextlib.ExitStack, version: str) -> Path:
    """Return the folder with the pytikv of a checkout or a commit. Raises Unavailable."""
    source = Path(version, "src").resolve()
    return source if (source / "pytikv").is_dir() else stack.enter_context(instructions.source_at(version))


def _print_comparisons(given: argparse.Namespace, before: Packages) -> None:
    rows = {part: chosen for part in ROWS if part in given.parts and (chosen := _chosen(part, given.cases or ["*"]))}
    older = [f"pytikv's time ÷ that of {name}" for name in before]
    if compared := [part for part in rows if part != "table-calls"]:
        both = "pytikv / client-go"
        print_head("pytikv", "client-go", f"P99, {both}", "pytikv's time ÷ client-go's", f"client CPU, {both}", *older)
    for part in compared:
        with cluster(given.target, split=_NO_LOAD_SPLITS) as url:
            for cells in compare_keys(url, part, rows[part], given.turns, before):
                print_row(cells)
    if "table-calls" in rows:
        print_head("pytikv", "client CPU", *older)
        with cluster(given.target, split=_NO_LOAD_SPLITS) as url:
            for cells in compare_table_calls(url, rows["table-calls"], given.turns, before):
                print_row(cells)


def main() -> None:
    given = _arguments()
    print(about({"commit": harness.commit(), **harness.machine(), "load": harness.load()}))
    with contextlib.ExitStack() as stack:
        _print_comparisons(given, {Path(version).name: _package(stack, version) for version in given.before})
    if "tables" in given.parts and not given.cases:
        print_head("TiKV", "client CPU", "`pytikv serve`", "embedded")
        for cells in tables(given.target, given.rows, given.rounds):
            print_row(cells)


if __name__ == "__main__":
    try:
        main()
    except (Unavailable, pytikv.TikvError) as error:
        raise SystemExit(f"error: {error}") from None
