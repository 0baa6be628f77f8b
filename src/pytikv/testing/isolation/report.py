"""The result of a check: the anomalies that the isolation level forbids, and those that it allows."""

import dataclasses
from typing import Final

from pytikv.testing.isolation.graph import build_graph, find_cycles
from pytikv.testing.isolation.observations import observe
from pytikv.testing.isolation.timestamps import check_timestamps
from pytikv.testing.isolation.txns import Finding, Level, TxnHistory, TxnStatus

_SHOWN: Final = 8


class NotIsolated(AssertionError):
    """Raised by `IsolationReport.raise_for_violation`. The message describes each anomaly with its transactions."""


@dataclasses.dataclass(frozen=True, slots=True)
class IsolationReport:
    """The result for one isolation level. `allowed`: anomalies that the level does not forbid, such as write skew."""

    level: Level
    txns: int
    committed: int
    violations: tuple[Finding, ...]
    allowed: tuple[Finding, ...]

    @property
    def ok(self) -> bool:
        """Whether no forbidden anomaly was found."""
        return not self.violations

    def describe(self) -> str:
        """Describe the violations with their transactions, or return one line if there are none."""
        words = self.level.name.lower().replace("_", " ")
        if self.ok:
            found = "".join(f", {finding.anomaly.title} found" for finding in self.allowed[:_SHOWN])
            return f"{words}: {self.committed} of {self.txns} transactions committed{found}"
        shown = [finding.describe() for finding in self.violations[:_SHOWN]]
        if len(self.violations) > _SHOWN:
            shown.append(f"... and {len(self.violations) - _SHOWN} more")
        return "\n".join([f"not {words}: {len(self.violations)} anomalies in {self.txns} transactions", *shown])

    def raise_for_violation(self) -> None:
        """Raise NotIsolated if a forbidden anomaly was found."""
        if not self.ok:
            raise NotIsolated(self.describe())


def check_isolation(
    history: TxnHistory, *, level: Level = Level.SNAPSHOT_ISOLATION, timestamps: bool = True, real_time: bool = True
) -> IsolationReport:
    """Check a history. Some thousand transactions take about a second.

    Args:
        history: The recorded transactions.
        level: The isolation level to check.
        timestamps: Whether to compare reads with start_ts and commit_ts, if they were recorded.
        real_time: Whether a transaction that began after another transaction ended must also be ordered after it
            (strict isolation).

    Raises:
        ValueError: A value was written to a key twice.
    """
    seen = observe(history)
    found = [*seen.findings, *find_cycles(build_graph(history, seen, real_time=real_time))]
    if timestamps:
        found += check_timestamps(history, seen)
    violations = tuple(finding for finding in found if finding.anomaly.forbidden_from <= level)
    allowed = tuple(finding for finding in found if finding.anomaly.forbidden_from > level)
    committed = sum(txn.status is TxnStatus.COMMITTED for txn in history)
    return IsolationReport(level, len(history), committed, violations, allowed)
