"""Chooses the core, which `make test` runs, and writes it to `tests/core.txt`.

One run of the tests without the mark `long` records the branches and the cost of each case. The case that reaches the
most new branches in a second is then added to the core, until the time is used up. A branch counts a second time when
a test of its own package reaches it, because such a test is more likely to check the result.
"""

import argparse
import array
import heapq
import itertools
import subprocess
import sys
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from tests.support import branch_recorder, core
from tests.support.branch_recorder import Case, Cost, Preparation
from tests.support.paths import ROOT

STORED = ROOT / "tests" / "core.txt"
SHARE = 0.07
"""The core's part of the recorded time. Unlike a number of seconds, it gives the same core on a faster machine."""
_PRESENT_BONUS = 1.5
"""Times are noisy. A case of the present core ranks this much higher, so that a new ranking changes few lines."""


class Candidate(NamedTuple):
    id: str
    seconds: float
    needs: Sequence[str]
    """The names of the preparations that it shares with other cases."""
    branches: Sequence[int]
    """As in `Case.branches`."""
    is_required: bool = False


class Choice:
    """The cases that are chosen so far, with their time and their branches."""

    def __init__(self, preparations: Mapping[str, float]) -> None:
        self.ids: list[str] = []
        self.seconds = 0.0
        self.branches: set[int] = set()
        self._unpaid = dict(preparations)

    def price(self, case: Candidate) -> float:
        return case.seconds + sum(self._unpaid.get(name, 0.0) for name in case.needs)

    def unreached(self, branches: Sequence[int]) -> Sequence[int]:
        return array.array("I", itertools.filterfalse(self.branches.__contains__, branches))

    def gain(self, unreached: Sequence[int]) -> int:
        """Count the branches, and twice those that are new both to their own package's tests and to all others."""
        return len(unreached) + sum(branch - 1 not in self.branches for branch in unreached if branch & 1)

    def add(self, case: Candidate) -> list[str]:
        """Add a case, and return the preparations that no earlier case has needed."""
        self.ids.append(case.id)
        self.seconds += self.price(case)
        self.branches.update(case.branches, (branch & ~1 for branch in case.branches))
        return [name for name in case.needs if self._unpaid.pop(name, None) is not None]


def choose(
    cases: Sequence[Candidate], preparations: Mapping[str, float], seconds: float, present: Collection[str] = ()
) -> Choice:
    """Return the required cases, and the most useful others that fit into `seconds` with them."""
    choice = Choice(preparations)
    users = defaultdict[str, list[int]](list)
    for at, case in enumerate(cases):
        for name in case.needs:
            users[name].append(at)
        if case.is_required:
            choice.add(case)

    # Most branches of a case are soon reached by others. Forgetting them makes its next ranking quick.
    unreached = [case.branches for case in cases]

    def rank(at: int) -> tuple[float, int]:
        unreached[at] = choice.unreached(unreached[at])
        bonus = _PRESENT_BONUS if cases[at].id in present else 1.0
        return -bonus * choice.gain(unreached[at]) / choice.price(cases[at]), at

    # A gain can only shrink, so it is enough to compute it again for the first case in the queue.
    queue = sorted(map(rank, range(len(cases))))
    while queue:
        known = heapq.heappop(queue)
        at = known[1]
        if choice.seconds + choice.price(cases[at]) > seconds:
            continue
        current = rank(at)
        if not unreached[at]:
            continue
        if current > known:
            heapq.heappush(queue, current)
            continue
        # The cases that share a preparation with this one have become cheaper.
        for name in choice.add(cases[at]):
            for user in users[name]:
                heapq.heappush(queue, rank(user))
    return choice


def priced(records: Sequence[Case | Preparation]) -> tuple[list[Candidate], dict[str, float]]:
    """Return the recorded cases, and the seconds of each preparation.

    A case costs its CPU time, or half of its duration if it mostly waits. Durations are scaled to an idle machine.
    """
    total = sum((record.cost for record in records), Cost())
    slowdown = total.wall_s / total.cpu_s

    def seconds(cost: Cost) -> float:
        return max(cost.cpu_s, cost.wall_s / slowdown / 2)

    cases, preparations = [], {}
    for record in records:
        if isinstance(record, Case):
            cases.append(Candidate(record.id, seconds(record.cost), record.needs, record.branches, record.is_required))
        else:
            preparations[record.name] = min(seconds(record.cost), preparations.get(record.name, float("inf")))
    return sorted(cases, key=lambda case: case.id), preparations


def entries_for(chosen: Iterable[str], files: Iterable[str]) -> dict[str, core.Entry]:
    entries = {file: core.Entry() for file in files if (ROOT / file).exists()}
    for file, _, case in (id.partition("::") for id in chosen):
        if file in entries:
            entries[file].cases.append(case)
    for file, entry in entries.items():
        in_core = {core.digest(core.name_of(case)) for case in entry.cases}
        entry.left_out = set(map(core.digest, core.tests_in(ROOT / file))) - in_core
    return entries


def record(folder: Path, workers: str) -> int:
    """Run the tests with the recorder, and return the exit code of pytest."""
    for old in folder.glob("*.pickle"):
        old.unlink()
    folder.mkdir(parents=True, exist_ok=True)
    pytest = [sys.executable, "-m", "pytest", "tests"]
    # Compiling a file must not count as the cost of collecting it.
    subprocess.run([*pytest, "--collect-only", "-qqq"], cwd=ROOT, check=True)
    recorder = ["-ptests.support.branch_recorder", f"--record-branches={folder.resolve()}"]
    return subprocess.run([*pytest, *recorder, f"-n{workers}", "--dist=worksteal", "-rfE"], cwd=ROOT).returncode


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.rank", description=__doc__)
    parser.add_argument("--share", type=float, default=SHARE, help="the core's part of the recorded time")
    parser.add_argument("--recording", type=Path, default=ROOT / ".cache" / "ranking", help="the folder of the records")
    parser.add_argument("--reuse", action="store_true", help="rank the last recording again, and run no tests")
    parser.add_argument("--workers", default="auto")
    options = parser.parse_args()
    if not options.reuse and record(options.recording, options.workers):
        sys.exit("The tests have failed. Repair them, or pass --reuse to rank the cases that have passed.")

    cases, preparations = priced(list(branch_recorder.read(options.recording)))
    everything = Choice(preparations)
    for case in cases:
        everything.add(case)
    stored = core.parse(STORED.read_text("utf-8"))
    present = {f"{file}::{case}" for file, entry in stored.items() for case in entry.cases}
    choice = choose(cases, preparations, options.share * everything.seconds, present)
    files = [name for name in preparations if name.endswith(".py")]
    STORED.write_text(core.render(entries_for(choice.ids, files)), "utf-8")
    for title, one in (("recorded", everything), ("core", choice)):
        branches = sum(branch % 2 == 0 for branch in one.branches)
        print(f"{title:>8}: {len(one.ids):6,} cases, {one.seconds:5.0f} s, {branches:7,} branches")


if __name__ == "__main__":
    main()
