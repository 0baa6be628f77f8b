"""Compare two reports and tell whether the differences are more than noise. No I/O.

The noise of a figure is estimated from the intervals of its run. A change is *significant* if the middle halves (first
to third quartile) of both runs do not overlap, and each has at least 4 intervals. This is done for operations per
second and for P99. The P50, P99 and P99.9 of the whole run are also shown, without such a test.
"""

import dataclasses
import statistics
from collections.abc import Sequence
from typing import Final

from pytikv.tools.bench.report import Report

_INTERVALS_MIN: Final = 4
_WHOLE_RUN: Final = ("p50_us", "p99_us", "p99.9_us")


@dataclasses.dataclass(frozen=True, slots=True)
class Delta:
    """One figure in both runs."""

    operation: str
    figure: str
    before: float
    after: float
    more_is_better: bool
    is_significant: bool

    @property
    def change(self) -> float | None:
        """The relative change, 0.1 for 10 % more. None if the first value is 0."""
        return (self.after - self.before) / self.before if self.before else None

    @property
    def loss(self) -> float:
        """How much worse the second run is, relatively. Negative if it is better."""
        change = self.change or 0.0
        return -change if self.more_is_better else change


def differences(before: Report, after: Report) -> list[str]:
    """Return the options that differ, which make the runs hard to compare."""
    pairs = [("workload", before.workload, after.workload), ("api", before.api, after.api)]
    for part in ("load", "options", "machine"):
        one, other = getattr(before, part), getattr(after, part)
        pairs += [(name, one.get(name), other.get(name)) for name in dict.fromkeys([*one, *other])]
    return [f"{name}: {old} and {new}" for name, old, new in pairs if old != new]


def compared(before: Report, after: Report) -> list[Delta]:
    """Return the figures of the operations that are in both runs."""
    found = []
    for name, old in before.operations.items():
        new = after.operations.get(name)
        if new is None:
            continue
        is_significant = _are_apart(name, "per_second", before, after)
        found.append(Delta(name, "per_second", old.per_second, new.per_second, True, is_significant))
        which = "response" if old.response and new.response else "service"
        one, other = getattr(old, which), getattr(new, which)
        for figure in _WHOLE_RUN:
            if figure not in one or figure not in other:
                continue
            is_significant = figure == "p99_us" and _are_apart(name, figure, before, after)
            found.append(Delta(name, figure, one[figure], other[figure], False, is_significant))
    return found


def regressions(deltas: Sequence[Delta], limit: float) -> list[Delta]:
    """Return the significant changes for the worse that exceed `limit` (0.1 is 10 %)."""
    return [delta for delta in deltas if delta.is_significant and delta.loss > limit]


def _are_apart(name: str, figure: str, before: Report, after: Report) -> bool:
    one: list[float] = [getattr(interval, figure)[name] for interval in before.intervals]
    other: list[float] = [getattr(interval, figure)[name] for interval in after.intervals]
    if min(len(one), len(other)) < _INTERVALS_MIN:
        return False
    low, _, high = statistics.quantiles(one, n=4)
    other_low, _, other_high = statistics.quantiles(other, n=4)
    return high < other_low or other_high < low
