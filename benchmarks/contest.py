"""Comparisons over the network: contenders in separate processes use one server. Returns lines for the table."""

import dataclasses
import statistics
import sys
from collections.abc import Sequence
from pathlib import Path

import harness
from harness import Entry, Unavailable, Worker, interleave
from report import Line


@dataclasses.dataclass(frozen=True)
class Effort:
    """How long to measure."""

    rounds: int
    round_seconds: float
    largest_store: int
    largest_region_cache: int
    import_rows: int


QUICK = Effort(rounds=3, round_seconds=0.25, largest_store=10**5, largest_region_cache=10**6, import_rows=50_000)
FULL = Effort(rounds=9, round_seconds=0.7, largest_store=10**6, largest_region_cache=10**6, import_rows=300_000)


@dataclasses.dataclass(frozen=True)
class Contender:
    """A benchmark worker.

    `peer` names a third-party client. The worker then runs in that client's virtual environment, and receives PD's
    address instead of a URL. `package` is the folder with another version of pytikv.
    """

    name: str
    script: str
    arguments: tuple[str, ...] = ()
    peer: str = ""
    package: Path | None = None

    def start(self, url: str, arrangement: str) -> Worker:
        """Start the worker for a server. Raises Unavailable."""
        python = harness.peers_python(self.peer) if self.peer else sys.executable
        wants_address = self.peer or self.script in ("floor.py", "client_go.go")
        target = url.removeprefix("tikv://") if wants_address else url
        return Worker(
            self.name,
            self.script,
            target,
            *self.arguments,
            python=python,
            arrangement=arrangement,
            package=self.package,
        )


class Network:
    """All workers of one server. For those that cannot run, it keeps the reason."""

    def __init__(
        self, server: harness.Server, contenders: Sequence[Contender], effort: Effort, arrangement: str
    ) -> None:
        self.server, self.effort, self.arrangement = server, effort, arrangement
        self.workers: dict[str, Worker] = {}
        self.missing: dict[str, str] = {}
        for contender in contenders:
            try:
                self.workers[contender.name] = contender.start(server.url, arrangement)
            except Unavailable as error:
                self.missing[contender.name] = str(error)

    def close(self) -> None:
        """Stop the workers."""
        for worker in self.workers.values():
            worker.close()

    def compare(self, *wanted: tuple[str, str], probe: int = 100) -> dict[str, Entry]:
        """Run (worker, case) pairs in rounds. Leaves out those that are missing or fail, and keeps the reason."""
        entries = {}
        for name, case in wanted:
            if name in self.workers:
                label = name if case.startswith("get") else f"{name} {case}"
                entry = Entry(label, self.workers[name], case, probe)
                try:
                    entry.prepare(self.effort.round_seconds)
                except Unavailable as error:
                    self.missing[f"{name}/{case}"] = str(error)
                else:
                    entries[f"{name}/{case}"] = entry
        interleave(list(entries.values()), rounds=self.effort.rounds, round_seconds=self.effort.round_seconds)
        return entries

    def against(
        self,
        entries: dict[str, Entry],
        name: str,
        above: str,
        below: str,
        *,
        unit: str = "x",
        goal: float | None = None,
        lower: bool = False,
        divisor: float = 1.0,
    ) -> Line:
        """Return the line for two compared entries (see `ratio_line`), or a line that says which one is missing."""
        for key in (above, below):
            if key not in entries:
                reason = self.missing.get(key) or self.missing.get(key.partition("/")[0], "not offered")
                return Line(name, skipped=reason, goal=goal, lower_is_better=lower, arrangement=self.arrangement)
        return ratio_line(
            name,
            entries[above],
            entries[below],
            goal=goal,
            unit=unit,
            lower=lower,
            arrangement=self.arrangement,
            divisor=divisor,
        )


def ratio_line(
    name: str,
    above: Entry,
    below: Entry,
    *,
    goal: float | None,
    unit: str = "x",
    lower: bool = True,
    arrangement: str = "",
    divisor: float = 1.0,
) -> Line:
    """Return a line with the time of `above` divided by that of `below` and by `divisor`."""
    ratios = [ratio / divisor for ratio in harness.ratios(above, below)]
    return Line(
        name=name,
        unit=unit,
        value=statistics.median(ratios),
        spread=harness.quartiles(ratios),
        goal=goal,
        lower_is_better=lower,
        detail=f"{above.label} {above.median_us:.1f} us, {below.label} {below.median_us:.1f} us",
        arrangement=arrangement,
        load=harness.load(),
        rounds={entry.label: entry.seconds for entry in (above, below)},
    )
