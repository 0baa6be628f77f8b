"""The client's cost of a TPC-C transaction, beside version 0.3.0: CPU time, Python calls, and requests to stores.

    python benchmarks/tpcc_cpu.py                         # starts `pytikv serve`
    python benchmarks/tpcc_cpu.py ~/.tiup                 # starts one real PD and TiKV
    python benchmarks/tpcc_cpu.py --profile tpcc.prof     # also writes a profile, for `python -m pstats`

Both versions run today's program (`shop/on_pytikv.py`) with the same options. The third column has 0.3.0 with the first
form of that program, which wrote the rows of a Delivery one district at a time. All make the same calls in alternating
rounds, one transaction at a time. Python calls include those of C functions. Requests for timestamps are not counted.
"""

import argparse
import contextlib
import shutil
import statistics
import uuid
from collections.abc import Iterator, Sequence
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
_FIRST_PROGRAM = "614617b1"


@contextlib.contextmanager
def start_worker(
    name: str, package: Path, url: str, *arguments: str, script: str = "shop_calls.py"
) -> Iterator[Worker]:
    """Start a worker with a prefix of its own, and delete its tables afterwards."""
    prefix = f"bench_{uuid.uuid4().hex[:8]}/"
    with pytikv.TransactionClient.connect(url) as db:
        try:
            with contextlib.closing(Worker(name, script, url, prefix, *arguments, package=package)) as worker:
                yield worker
        finally:
            db.delete_range(prefix.encode(), prefix_end(prefix.encode()))


@contextlib.contextmanager
def _release_with_first_program() -> Iterator[Path]:
    """Yield a folder with the packages `pytikv` of 0.3.0 and `shop` of `_FIRST_PROGRAM`."""
    with instructions.source_at(BEFORE) as package, instructions.source_at(_FIRST_PROGRAM, "benchmarks/shop") as shop:
        shutil.copytree(shop, package / "shop")
        yield package


def _print_costs(title: str, costs: Sequence[float], digits: int) -> None:
    now, *earlier = costs
    ratios = " / ".join(f"{now / then:.2f}" if then else "-" for then in earlier)
    on_tikv.print_row([title, *(f"{cost:,.{digits}f}" for cost in costs), ratios])


def compare(workers: Sequence[Worker], rounds: int, counted: int) -> None:
    """Print the table. The first worker is compared with the others."""
    on_tikv.print_head(*(worker.name for worker in workers), "now ÷ each of them")
    entries = [Entry(worker.name, worker, "mix", operations=_ROUND_CALLS) for worker in workers]
    harness.interleave(entries, rounds=rounds, round_seconds=0)
    # The rounds have different mixes, so only their mean is the cost of the specified mix.
    _print_costs("client CPU, ms", [statistics.mean(entry.cpu_seconds) * 1e3 for entry in entries], digits=2)
    _print_costs("Python calls", [worker.run("calls", counted)["calls"] / counted for worker in workers], digits=0)

    sent = [worker.run("requests", counted)["requests"] for worker in workers]
    _print_costs("requests", [sum(counts.values()) / counted for counts in sent], digits=2)
    for name in sorted(set().union(*sent)):
        _print_costs(f"of them `{name}`", [counts.get(name, 0) / counted for counts in sent], digits=2)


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
        profile = [] if given.profile is None else [given.profile]
        workers = [stack.enter_context(start_worker("now", harness.ROOT / "src", url, given.seed, *profile))]
        earlier = {"0.3.0": instructions.source_at(BEFORE), "0.3.0, first program": _release_with_first_program()}
        for name, package in earlier.items():
            workers.append(stack.enter_context(start_worker(name, stack.enter_context(package), url, given.seed)))
        compare(workers, given.rounds, given.counted)


if __name__ == "__main__":
    try:
        main()
    except (Unavailable, pytikv.TikvError) as error:
        raise SystemExit(f"error: {error}") from None
