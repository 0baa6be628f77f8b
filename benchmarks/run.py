"""Compare pytikv with a bare socket, bare libraries and other clients. `make bench` runs this.

Prints a table and writes two files to benchmarks/results, named after the date and the commit. `--quick` takes about
25 minutes, a full run up to an hour. The table names missing tools and clients.
"""

import argparse
import dataclasses
import time
from collections.abc import Callable

import arrow_measures
import backup_measures
import client_go_measures
import cluster_measures
import contest
import guard_measures
import harness
import instructions
import job_measures
import load_measures
import measures
import model_contention
import model_measures
import observe_measures
import observing
import release_instructions
import report
import resilience_measures
import scan_instructions
import server_instructions
import startup_measures
import sweep_measures
import table_instructions
import txn_measures
import watch_measures
from report import Line


def main() -> int:
    """Run the selected measures. Return 1 if --strict is given and a goal was missed, 2 if --only selects none."""
    arguments = _arguments()
    effort = contest.QUICK if arguments.quick else contest.FULL
    if arguments.huge:
        effort = dataclasses.replace(effort, largest_store=10**7)
    versions: dict[str, str] = {}

    def is_chosen(title: str) -> bool:
        return not arguments.only or any(word in title for word in arguments.only)

    plan = _plan(effort, versions)
    chosen = {title: run for title, run in plan.items() if is_chosen(title)}
    # The rows of this comparison are chosen one by one, and share their server and workers.
    if rows := [row for row in client_go_measures.ROWS if is_chosen(row.name)]:
        chosen["client-go"] = lambda: client_go_measures.measure(effort, rows, versions)
    if not chosen:
        titles = [*plan, *(row.name for row in client_go_measures.ROWS)]
        print(f"no measure has {' or '.join(arguments.only)} in its title; there are: {'; '.join(titles)}")
        return 2
    harness.wait_for_quiet(arguments.quiet_load, arguments.quiet_wait)
    started, load_before, commit = time.monotonic(), harness.load(), harness.commit()
    lines: list[Line] = []
    for title, run in chosen.items():
        print(f"{title} ...", flush=True)
        lines += run()
    report.show(lines)
    about = {
        "commit": commit,
        "commit_at_end": harness.commit(),
        "mode": "quick" if arguments.quick else "full",
        "load_before": load_before,
        "load_after": harness.load(),
        "seconds": round(time.monotonic() - started),
        "machine": harness.machine(),
        "versions": versions,
    }
    if not arguments.only or arguments.save:
        stem = f"{about['machine']['date'][:10]}-{commit.rstrip('+')}" + ("-quick" if arguments.quick else "")
        print(f"written to {report.save(harness.BENCHMARKS / 'results', stem, about, lines)}")
    missed = [line.name for line in lines if line.missed_by] if arguments.strict else []
    for name in missed:
        print(f"goal missed: {name}")
    return 1 if missed else 0


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="short rounds, small stores")
    parser.add_argument(
        "--huge", action="store_true", help="embedded stores up to 10^7 keys (minutes, some GB of disk)"
    )
    parser.add_argument(
        "--only", nargs="*", metavar="WORD", help="only measures whose title contains this word; saves nothing"
    )
    parser.add_argument("--save", action="store_true", help="save the result even with --only")
    parser.add_argument("--strict", action="store_true", help="exit with 1 if a goal is missed")
    parser.add_argument("--quiet-load", type=float, default=0.7, help="wait until the machine's load is below this")
    parser.add_argument("--quiet-wait", type=float, default=60.0, help="the longest wait for the load, in seconds")
    return parser.parse_args()


def _plan(effort: contest.Effort, versions: dict[str, str]) -> dict[str, Callable[[], list[Line]]]:
    def over_network(arrangement: str) -> Callable[[], list[Line]]:
        def run() -> list[Line]:
            try:
                with measures.network(effort, arrangement) as net:
                    versions.update({n: w.about["version"] for n, w in net.workers.items() if "version" in w.about})
                    lines = measures.single_requests(net) + measures.many_in_flight(net) + measures.batches(net)
                    return lines + (measures.idle(net) if arrangement == harness.ALL_CORES else [])
            except harness.Unavailable as error:
                return [Line(f"client, {arrangement}", skipped=str(error))]

        return run

    trips: dict[str, int] = {}

    def round_trips() -> list[Line]:
        lines, counted = txn_measures.round_trips()
        trips.update(counted)
        return lines

    def transactions(arrangement: str) -> Callable[[], list[Line]]:
        def run() -> list[Line]:
            try:
                with txn_measures.network(effort, arrangement) as net:
                    lines = txn_measures.reads(net) + txn_measures.transactions(net, trips)
                    return lines + (txn_measures.begins(net) if arrangement == harness.ALL_CORES else [])
            except harness.Unavailable as error:
                return [Line(f"transactions, {arrangement}", skipped=str(error))]

        return run

    return {
        f"client, {harness.ONE_CORE}": over_network(harness.ONE_CORE),
        f"client, {harness.ALL_CORES}": over_network(harness.ALL_CORES),
        "embedded": lambda: measures.embedded(effort),
        "region cache": lambda: measures.region_cache(effort),
        "our server": lambda: measures.our_server(effort),
        "import": lambda: measures.imports(effort),
        "start-up": lambda: startup_measures.measure(effort),
        "round trips": round_trips,
        f"transactions, {harness.ONE_CORE}": transactions(harness.ONE_CORE),
        f"transactions, {harness.ALL_CORES}": transactions(harness.ALL_CORES),
        "embedded transactions": lambda: txn_measures.embedded(effort),
        "transactions, our server": lambda: txn_measures.our_server(effort),
        "leftover locks": lambda: txn_measures.leftover_locks(effort),
        "tables": lambda: model_measures.measure(effort),
        "tables, instructions for a row": table_instructions.measure,
        "sweep": lambda: sweep_measures.measure(effort),
        "jobs of a table": lambda: job_measures.measure(effort),
        "arrow": lambda: arrow_measures.measure(effort),
        "load": lambda: load_measures.measure(effort),
        "backup": lambda: backup_measures.measure(effort),
        "watch": lambda: watch_measures.measure(effort),
        "everything off": instructions.measure,
        "costs told": server_instructions.measure,
        "since the release": release_instructions.measure,
        "embedded scan": scan_instructions.measure,
        "guards": guard_measures.measure,
        "resilience": resilience_measures.measure,
        "cluster": lambda: cluster_measures.measure(effort),
        "observing": observing.measure,
        "metrics": observe_measures.measure,
        "contention": lambda: model_contention.lines(effort),
    }


if __name__ == "__main__":
    raise SystemExit(main())
