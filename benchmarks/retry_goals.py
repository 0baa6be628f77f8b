"""The throughput and fairness of retries on contended rows, in virtual time, beside versions 0.5.0 and 0.6.0.

    python benchmarks/retry_goals.py                               # all workloads, with three seeds
    python benchmarks/retry_goals.py --seeds 10 "8 clients, 1 row"

The real client and server run in the simulation, where a round trip takes 1 ms, so the figures do not depend on the
machine. The earlier versions come from git. Rates are means over the seeds, and waits are the longest of any seed.

The exit code is 1 if a workload commits less than 85 % of what the better of those versions does, or if a call of
`run` fails or waits more than 2 s, or if a writer of another kind commits nothing.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import harness
import stores
from instructions import source_at
from on_tikv import print_head, print_row

_RELEASES = {"0.5.0": "60330ad3d806e240f318fb4c5d83fda8c6cf385c", "0.6.0": "90dfce7fda6849aa205fca1c37e6d9275dc2c381"}
_TODAY = "today"
_LEAST_RATIO = 0.85
_LONGEST_WAIT_S = 2.0

Runs = Sequence[Mapping[str, Any]]


def measure(source: Path, seeds: int, workloads: Sequence[str]) -> Runs:
    """Return the figures of each workload and seed, for the package in the folder `source`."""
    command = [sys.executable, str(Path(__file__).parent / "workers/contended_rows.py"), str(seeds), *workloads]
    done = subprocess.run(command, env=os.environ | {"PYTHONPATH": str(source)}, capture_output=True, check=False)
    if done.returncode:
        raise harness.Unavailable(f"the simulation failed: {done.stderr.decode()[-300:]}")
    return [json.loads(line) for line in done.stdout.splitlines()]


def summary(runs: Runs, name: str) -> dict[str, float]:
    """Combine the seeds of one workload."""
    own = [run for run in runs if run["name"] == name]
    means = {key: statistics.mean(run[key] for run in own) for key in ("rate", "outsider_rate")}
    longest = {key: max(run[key] for run in own) for key in ("longest_s", "outsider_longest_s", "failures")}
    return means | longest | {"least_outsider_rate": min(run["outsider_rate"] for run in own)}


def missed_goals(name: str, by_version: Mapping[str, Mapping[str, float]]) -> list[str]:
    """Return the goals that today's version misses in one workload."""
    today, faults = by_version[_TODAY], []
    best = max(by_version[version]["rate"] for version in _RELEASES)
    if today["rate"] < _LEAST_RATIO * best:
        faults.append(f"{name}: only {today['rate'] / best:.0%} of the better release's commits")
    outsider_s = 0.0 if name.startswith("begin") else today["outsider_longest_s"]
    if max(today["longest_s"], outsider_s) > _LONGEST_WAIT_S:
        faults.append(f"{name}: a call of run has waited more than {_LONGEST_WAIT_S:.0f} s")
    if today["failures"]:
        faults.append(f"{name}: a call has failed")
    if today["outsider_longest_s"] and not today["least_outsider_rate"]:
        faults.append(f"{name}: the further writer has committed nothing")
    return faults


def report(runs: Mapping[str, Runs]) -> list[str]:
    """Print the tables for the runs of each version, and return the missed goals."""
    names = dict.fromkeys(run["name"] for run in runs[_TODAY])
    table = {name: {version: summary(some, name) for version, some in runs.items()} for name in names}
    print_head(*(f"{version}: commits a second, longest wait" for version in runs))
    for name, row in table.items():
        print_row([name, *(f"{one['rate']:.0f}, {one['longest_s']:.1f} s" for one in row.values())])
    print_head(*(f"{version}: the further writer alone" for version in runs))
    for name, row in table.items():
        if row[_TODAY]["outsider_longest_s"]:
            cells = [f"{one['outsider_rate']:.1f}, {one['outsider_longest_s']:.1f} s" for one in row.values()]
            print_row([f"{name}, alone", *cells])
    return [fault for name, row in table.items() for fault in missed_goals(name, row)]


def main(arguments: list[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("workloads", nargs="*", help="names from workers/contended_rows.py; default: all")
    parser.add_argument("--seeds", type=stores.count, default=3)
    given = parser.parse_args(arguments)
    runs = {}
    for version, commit in _RELEASES.items():
        with source_at(commit) as source:
            runs[version] = measure(source, given.seeds, given.workloads)
    runs[_TODAY] = measure(harness.ROOT / "src", given.seeds, given.workloads)
    if faults := report(runs):
        raise SystemExit("\n".join(f"error: {fault}" for fault in faults))


if __name__ == "__main__":
    try:
        main()
    except harness.Unavailable as error:
        raise SystemExit(f"error: {error}") from None
