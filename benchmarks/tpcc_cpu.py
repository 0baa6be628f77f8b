"""The client's cost of a TPC-C transaction, beside version 0.3.0: CPU time, Python calls, and requests to stores.

    python benchmarks/tpcc_cpu.py                         # starts `pytikv serve`
    python benchmarks/tpcc_cpu.py ~/.tiup                 # starts one real PD and TiKV
    python benchmarks/tpcc_cpu.py --profile tpcc.prof     # also writes a profile, for `python -m pstats`

Both versions run today's program (`shop/on_pytikv.py`) with a strict client, and make the same calls in alternating
rounds, one transaction at a time. The calls include those of C functions. Requests for timestamps are not counted.
"""

from __future__ import annotations

import argparse
import contextlib
import statistics
import uuid
from collections.abc import Iterator
from pathlib import Path

import harness
import instructions
import on_tikv
import stores
from harness import Entry, Unavailable, Worker
from load_cpu import BEFORE

import pytikv
from pytikv.client.arguments import prefix_end

_ROUND_CALLS = 25


@contextlib.contextmanager
def _worker(name: str, package: Path, url: str, *arguments: str) -> Iterator[Worker]:
    """Start a worker with a shop of its own, and delete the shop afterwards."""
    prefix = f"bench_{uuid.uuid4().hex[:8]}/"
    with pytikv.TransactionClient.connect(url) as db:
        try:
            with contextlib.closing(Worker(name, "shop_calls.py", url, prefix, *arguments, package=package)) as worker:
                yield worker
        finally:
            db.delete_range(prefix.encode(), prefix_end(prefix.encode()))


def _print_counts(title: str, now: float, then: float, total: int) -> None:
    digits = 0 if then > 100 * total else 2
    ratio = f"{now / then:.2f}" if then else "-"
    on_tikv.print_row([title, f"{now / total:,.{digits}f}", f"{then / total:,.{digits}f}", ratio])


def compare(now: Worker, then: Worker, rounds: int, counted: int) -> None:
    """Print the table."""
    on_tikv.print_head("now", "0.3.0", "now ÷ 0.3.0")
    entries = [Entry(worker.name, worker, "mix", operations=_ROUND_CALLS) for worker in (now, then)]
    harness.interleave(entries, rounds=rounds, round_seconds=0)
    # The rounds have different mixes, so only their mean is the cost of the specified mix.
    ours, before = (statistics.mean(entry.cpu_seconds) for entry in entries)
    on_tikv.print_row(["client CPU", f"{ours * 1e3:.2f} ms", f"{before * 1e3:.2f} ms", f"{ours / before:.2f}"])

    _print_counts("Python calls", now.run("calls", counted)["calls"], then.run("calls", counted)["calls"], counted)
    sent = now.run("requests", counted)["requests"]
    sent_before = then.run("requests", counted)["requests"]
    _print_counts("requests", sum(sent.values()), sum(sent_before.values()), counted)
    for name in sorted({*sent, *sent_before}):
        _print_counts(f"of them `{name}`", sent.get(name, 0), sent_before.get(name, 0), counted)


def main(arguments: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("target", nargs="?", help="a folder with pd-server and tikv-server, or a URL")
    parser.add_argument("--rounds", type=stores.count, default=20, help=f"of {_ROUND_CALLS} transactions each")
    parser.add_argument("--counted", type=stores.count, default=200, help="transactions for each count")
    parser.add_argument("--seed", default="1", help="of the input")
    parser.add_argument("--profile", metavar="FILE", help="write the profile of today's version to this file")
    given = parser.parse_args(arguments)
    print(on_tikv.about({"commit": harness.commit(), **harness.machine(), "load": harness.load()}))
    with contextlib.ExitStack() as stack:
        url = stack.enter_context(stores.started(given.target))
        released = stack.enter_context(instructions.source_at(BEFORE))
        profile = [] if given.profile is None else [given.profile]
        now = stack.enter_context(_worker("now", harness.ROOT / "src", url, given.seed, *profile))
        then = stack.enter_context(_worker("0.3.0", released, url, given.seed))
        compare(now, then, given.rounds, given.counted)


if __name__ == "__main__":
    try:
        main()
    except (Unavailable, pytikv.TikvError) as error:
        raise SystemExit(f"error: {error}") from None
