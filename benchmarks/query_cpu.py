"""The client's CPU time for everyday queries and for the transactions of TPC-C, beside version 0.5.0.

    python benchmarks/query_cpu.py              # starts `pytikv serve`
    python benchmarks/query_cpu.py ~/.tiup      # starts one real PD and TiKV

Both versions make the same calls with the same options, in alternating rounds. A ratio is the median of the rounds'
ratios. For TPC-C it is the ratio of the sums, because only all rounds together have the specified mix.
"""

import argparse
import contextlib
import statistics
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import harness
import instructions
import on_tikv
import stores
from harness import Entry, Unavailable, Worker
from tpcc_cpu import start_worker

import pytikv

_BEFORE = "c1b470bf"
_QUERIES = {
    "five": "five rows by an index",
    "count": "a count of 50",
    "two_indexes": "five rows, with two usable indexes",
    "page": "a page of 25",
}
_CALLERS = {"one thread": "0", "32 tasks": "32"}
_ROUND_QUERIES = 192
_ROUND_TRANSACTIONS = 25


@contextlib.contextmanager
def workers_of(versions: Mapping[str, Path], script: str, url: str, *arguments: str) -> Iterator[list[Worker]]:
    with contextlib.ExitStack() as stack:
        starts = [start_worker(name, package, url, *arguments, script=script) for name, package in versions.items()]
        yield [stack.enter_context(start) for start in starts]


def _rounds(workers: Sequence[Worker], case: str, operations: int, rounds: int) -> list[list[float]]:
    """Return the CPU time of an operation, for each worker and round."""
    entries = [Entry(worker.name, worker, case, operations=operations) for worker in workers]
    harness.interleave(entries, rounds=rounds, round_seconds=0)
    return [entry.cpu_seconds for entry in entries]


def print_queries(workers: Sequence[Worker], callers: str, rounds: int) -> None:
    for case, title in _QUERIES.items():
        now, before = _rounds(workers, case, _ROUND_QUERIES, rounds)
        ratio = statistics.median([one / other for one, other in zip(now, before, strict=True)])
        times = [on_tikv.duration(statistics.median(seconds)) for seconds in (now, before)]
        on_tikv.print_row([f"{title}, {callers}", *times, f"{ratio:.2f}"])


def _print_tpcc(workers: Sequence[Worker], rounds: int) -> None:
    now, before = map(statistics.mean, _rounds(workers, "mix_ahead", _ROUND_TRANSACTIONS, rounds))
    on_tikv.print_row(["TPC-C, reading ahead", on_tikv.duration(now), on_tikv.duration(before), f"{now / before:.2f}"])


def main(arguments: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("target", nargs="?", help="a folder with pd-server and tikv-server, or a URL")
    parser.add_argument("--rounds", type=stores.count, default=20)
    parser.add_argument("--only", choices=["queries", "tpcc"])
    given = parser.parse_args(arguments)
    print(on_tikv.about({"commit": harness.commit(), **harness.machine(), "load": harness.load()}))
    with stores.started(given.target) as url, instructions.source_at(_BEFORE) as before:
        versions = {"now": harness.ROOT / "src", "0.5.0": before}
        on_tikv.print_head(*versions, "ratio")
        if given.only != "tpcc":
            for callers, tasks in _CALLERS.items():
                with workers_of(versions, "query_calls.py", url, tasks) as workers:
                    print_queries(workers, callers, given.rounds)
        if given.only != "queries":
            with workers_of(versions, "shop_calls.py", url, "1") as workers:
                _print_tpcc(workers, given.rounds)


if __name__ == "__main__":
    try:
        main()
    except (Unavailable, pytikv.TikvError) as error:
        raise SystemExit(f"error: {error}") from None
