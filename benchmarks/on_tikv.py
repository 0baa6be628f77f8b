"""Times and rates on real TiKV, beside client-go. Prints the tables of docs/reference/performance.md.

    python benchmarks/on_tikv.py ~/.tiup                    # a folder with pd-server and tikv-server
    python benchmarks/on_tikv.py tikv://127.0.0.1:2379      # a cluster for tests, with API v1 and without TLS

With a folder, each part gets a new cluster of one store. With a URL, the parts write under new prefixes and delete
them, but they leave a region border and catalog entries. API v1 must not mix raw and transactional data, so the part
`raw` runs on a URL only if you name it alone.

pytikv's clients have the default options, so their transactions are serializable and their raw writes atomic.
client-go's raw writes are atomic too. Times are the medians of all calls. A ratio compares the mean times of two turns
that follow each other.
"""

import argparse
import contextlib
import dataclasses
import statistics
import uuid
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

import harness
import table_rates
from client_go_measures import OURS, THEIRS
from harness import Entry, Unavailable

import pytikv
from pytikv.client.arguments import prefix_end
from pytikv.cluster import LocalCluster

_TURN_SECONDS = 0.05
_LEAST_FOR_P99 = 200
"""A row with fewer calls shows no P99."""


class Row(NamedTuple):
    """A case of both workers. `sample` operations show how many fit into a turn."""

    title: str
    case: str
    sample: int
    items: int = 0
    """If given, the row shows a rate, and an operation counts as so many items."""


ROWS = {
    "raw": (
        Row("raw get", "raw_get", 100),
        Row("raw `batch_get` of 100 keys", "raw_batch_get", 20),
        Row("raw gets, 64 in flight", "raw_in_flight", 1280, items=1),
        Row("raw scan, pairs", "raw_scan", 1, items=100_000),
        Row("raw put", "raw_put", 30),
        Row("raw `batch_put` of 100 keys", "raw_batch_put", 20),
    ),
    "transactions": (
        Row("snapshot `batch_get` of 100 keys", "batch_get", 20),
        Row("snapshot scan, pairs", "scan", 1, items=100_000),
        Row("transaction that reads 1 key", "get", 50),
        Row("transaction of 1 key", "1pc", 30),
        Row("transaction over two regions, 2PC", "2pc", 20),
        Row("transaction of 1,000 keys", "large", 2),
        Row("transactions of 1 key, 64 in flight", "txns_in_flight", 320, items=1),
    ),
}
PARTS = (*ROWS, "tables")


@contextlib.contextmanager
def cluster(target: str) -> Iterator[str]:
    """Yield the URL of a new cluster of the binaries in `target`, or `target` if it is a URL."""
    if "://" in target:
        yield target
    else:
        with LocalCluster(stores=1, api_version=1, binaries=target, timeout=120) as started:
            yield started.url


def compare(url: str, part: str, turns: int) -> Iterator[list[str]]:
    """Yield the cells of each row of a part. Raises Unavailable."""
    prefix = f"bench_{uuid.uuid4().hex[:8]}/"
    with contextlib.ExitStack() as stack:
        client = stack.enter_context((pytikv.RawClient if part == "raw" else pytikv.TransactionClient).connect(url))
        stack.callback(client.delete_range, prefix.encode(), prefix_end(prefix.encode()))
        if isinstance(client, pytikv.TransactionClient):
            client.split([f"{prefix}b".encode()])
        workers = []
        for contender in (OURS, THEIRS):
            worker = dataclasses.replace(contender, arguments=(prefix,)).start(url, harness.ALL_CORES)
            workers.append(stack.enter_context(contextlib.closing(worker)))
        workers[0].run("load" if part == "raw" else "load_txn", 1)
        for row in ROWS[part]:
            entries = [Entry(worker.name, worker, row.case, row.sample) for worker in workers]
            harness.interleave(entries, rounds=turns, round_seconds=_TURN_SECONDS)
            yield _cells(row, *entries)


def _cells(row: Row, ours: Entry, theirs: Entry) -> list[str]:
    ratios = harness.ratios(ours, theirs)
    low, high = harness.quartiles(ratios)
    times = [_median(row, entry) for entry in (ours, theirs)]
    tails = [_tail(entry) for entry in (ours, theirs)]
    cpu = [duration(statistics.median(entry.cpu_seconds) / (row.items or 1)) for entry in (ours, theirs)]
    ratio = f"{statistics.median(ratios):.2f} ({low:.2f}–{high:.2f})"
    return [row.title, *times, " / ".join(tails) if all(tails) else "", ratio, " / ".join(cpu)]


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
    if is_url and "raw" in given.parts and set(given.parts) != {"raw"}:
        parser.error("API v1 must not mix raw and transactional data: give the part raw a cluster of its own")
    return given


def about(facts: Mapping[str, object]) -> str:
    return ", ".join(f"{name} {value}" for name, value in facts.items())


def main() -> None:
    given = _arguments()
    print(about({"commit": harness.commit(), **harness.machine(), "load": harness.load()}))
    if compared := [part for part in ROWS if part in given.parts]:
        both = "pytikv / client-go"
        print_head("pytikv", "client-go", f"P99, {both}", "pytikv's time ÷ client-go's", f"client CPU, {both}")
    for part in compared:
        with cluster(given.target) as url:
            for cells in compare(url, part, given.turns):
                print_row(cells)
    if "tables" in given.parts:
        print_head("TiKV", "client CPU", "`pytikv serve`", "embedded")
        for cells in tables(given.target, given.rows, given.rounds):
            print_row(cells)


if __name__ == "__main__":
    try:
        main()
    except (Unavailable, pytikv.TikvError) as error:
        raise SystemExit(f"error: {error}") from None
