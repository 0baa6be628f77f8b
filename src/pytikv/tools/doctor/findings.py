"""The results of checks: findings with severity, evidence and advice, and the whole report.

Exit codes follow the convention of monitoring plugins: 0 if nothing is worse than `info`, 1 for warnings, 2 for
critical findings. A check that was not possible does not change the exit code.
"""

import dataclasses
import enum
from typing import Any


class Severity(enum.IntEnum):
    """The severity of a finding. Higher numbers are worse."""

    OK = 0
    INFO = 1
    WARNING = 2
    CRITICAL = 3

    @property
    def label(self) -> str:
        return self.name.lower()


class Kind(enum.StrEnum):
    """The kinds of overdue maintenance. The values are metric labels of `maintain`, so they must not change."""

    GC_BEHIND = "gc_behind"
    GC_BARRIER = "gc_barrier"
    DISK_FILLING = "disk_filling"
    EXPIRED_ROWS = "expired_rows"
    INDEX_NOT_READY = "index_not_ready"
    REFERENCE_NOT_READY = "reference_not_ready"
    TABLE_MISMATCH = "table_mismatch"
    JOB_STALLED = "job_stalled"
    RESTORE_STALLED = "restore_stalled"
    FOLLOWER_BEHIND = "follower_behind"
    BACKUP_OLD = "backup_old"
    MIGRATION_UNFINISHED = "migration_unfinished"
    RULE_DIVERGENT = "rule_divergent"


@dataclasses.dataclass(frozen=True, slots=True)
class Finding:
    """One result of a check. `evidence` has the lines that support it, and `advice` says what to do, if anything.

    A finding about overdue maintenance has a `kind`, and a `subject` that identifies it across runs, such as the name
    of a table.
    """

    severity: Severity
    title: str
    evidence: tuple[str, ...] = ()
    advice: str = ""
    kind: Kind | None = None
    subject: str = ""

    def record(self) -> dict[str, Any]:
        return dataclasses.asdict(self) | {"severity": self.severity.label, "evidence": list(map(str, self.evidence))}


@dataclasses.dataclass(frozen=True, slots=True)
class CheckResult:
    """The result of one check. `could_not` says why the check could not run, and is empty if it ran."""

    name: str
    title: str
    findings: tuple[Finding, ...] = ()
    could_not: str = ""
    seconds: float = 0.0

    @property
    def severity(self) -> Severity:
        return max((finding.severity for finding in self.findings), default=Severity.OK)

    def record(self) -> dict[str, Any]:
        return {
            "check": self.name,
            "title": self.title,
            "severity": "unknown" if self.could_not else self.severity.label,
            "could_not": str(self.could_not),
            "seconds": round(self.seconds, 3),
            "findings": [finding.record() for finding in self.findings],
        }


@dataclasses.dataclass(frozen=True, slots=True)
class Report:
    """The results of all checks in order. `target` contains no secrets."""

    target: str
    checks: tuple[CheckResult, ...]

    @property
    def severity(self) -> Severity:
        return max((check.severity for check in self.checks), default=Severity.OK)

    @property
    def exit_code(self) -> int:
        """0 if healthy, 1 for warnings, 2 for critical findings."""
        return max(0, self.severity - Severity.INFO)

    def count(self, severity: Severity) -> int:
        return sum(finding.severity is severity for check in self.checks for finding in check.findings)

    def record(self) -> dict[str, Any]:
        return {
            "target": self.target,
            "severity": self.severity.label,
            "exit_code": self.exit_code,
            "checks": [check.record() for check in self.checks],
        }
