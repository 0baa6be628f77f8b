"""What a copy of `maintain` has done and found. Each change that is worth a line of its log becomes an `Event`.

One task at a time changes a `Status`, and the threads of the endpoints read copies of its dicts.
"""

import dataclasses
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from pytikv.client.txn.admin.gc import GcReport
from pytikv.observe.redaction import redacted_text, without_keys
from pytikv.tools.doctor.figures import plural
from pytikv.tools.doctor.findings import Finding, Kind


class Event(NamedTuple):
    """Something that happened. `text` describes it for people, and `facts` for programs."""

    name: str
    text: str
    facts: Mapping[str, Any] = {}


def _for_logs(one: Finding) -> Finding:
    title, advice, *evidence = (without_keys(redacted_text(text)) for text in (one.title, one.advice, *one.evidence))
    return dataclasses.replace(one, title=title, advice=advice, evidence=tuple(evidence))


def _overdue_tasks(found: Sequence[Finding]) -> dict[tuple[Kind, str], Finding]:
    return {(one.kind, one.subject): one for one in found if one.kind is not None}


class Status:
    """The state of one copy. `target` is the store and the keyspace, without secrets."""

    def __init__(self, target: str, tell: Callable[[Event], None]) -> None:
        self.target = target
        self.is_active: bool | None = None
        """Whether this copy has the turn. None until it has asked for it."""
        self.errors: dict[str, str] = {}
        """The error of the last attempt of each task, or an empty text if that has succeeded."""
        self.findings: dict[str, tuple[Finding, ...]] = {}
        """The findings of each check. They are kept while the check fails, so that an outage ends no alert."""
        self.swept_rows: dict[str, int] = {}
        self.safe_point_s: float | None = None
        """The Unix time of the GC safe point, if it has ever moved."""
        self._tell = tell
        self._skipped: dict[str, str] = {}

    def failures(self) -> dict[str, str]:
        """Return the errors of the tasks that are failing."""
        return {task: error for task, error in self.errors.copy().items() if error}

    def all_findings(self) -> list[Finding]:
        """Return the findings of all checks."""
        return [finding for found in self.findings.copy().values() for finding in found]

    def note_turn(self, is_active: bool) -> None:
        """Record whether this copy has the turn."""
        if is_active != self.is_active:
            text = "this copy does the work" if is_active else "this copy stands by"
            self._tell(Event("turn", text, {"active": is_active}))
        self.is_active = is_active

    def note_attempt(self, task: str, error: str = "") -> None:
        """Record how an attempt has ended. An error that repeats itself is reported once."""
        before = self.errors.get(task, "")
        self.errors[task] = error
        if error and error != before:
            self._tell(Event("failure", f"{task} failed: {error}", {"task": task, "error": error}))
        elif before and not error:
            self._tell(Event("recovery", f"{task} works again", {"task": task}))

    def note_skip(self, task: str, reason: str) -> None:
        """Record why a task does nothing, or pass an empty reason if the task does its work."""
        if reason and reason != self._skipped.get(task):
            self._tell(Event("skip", f"{task} is skipped: {reason}", {"task": task, "reason": reason}))
        self._skipped[task] = reason

    def note_collection(self, report: GcReport) -> None:
        """Record a garbage collection."""
        text = f"safe point {report.safe_point.datetime:%Y-%m-%d %H:%M:%S} UTC"
        text += f", {plural(report.resolved_locks, 'lock')} resolved"
        if report.blocker:
            text += f"; held back by {report.blocker}"
        facts = {"safe_point": report.safe_point, "resolved_locks": report.resolved_locks, "blocker": report.blocker}
        self._tell(Event("gc", text, facts))

    def count_swept(self, table: str, rows: int) -> None:
        """Count the rows that a step of a sweep has deleted."""
        self.swept_rows[table] = self.swept_rows.get(table, 0) + rows

    def note_sweep(self, table: str, rows: int) -> None:
        """Record a sweep that has ended."""
        if rows:
            text = f"{plural(rows, 'expired row')} deleted from table {table!r}"
            self._tell(Event("sweep", text, {"table": table, "deleted": rows}))

    def note_findings(self, check: str, found: Sequence[Finding]) -> None:
        """Record the result of a check, and report the findings that have begun or ended."""
        before, now = _overdue_tasks(self.findings.get(check, ())), _overdue_tasks(list(map(_for_logs, found)))
        self.findings[check] = tuple(now.values())
        for key, one in now.items():
            if key not in before:
                self._tell(Event("finding", f"{one.severity.label}: {one.title}; {one.advice}", one.record()))
        for key, one in before.items():
            if key not in now:
                self._tell(Event("cure", f"ended: {one.title}", {"kind": one.kind, "subject": one.subject}))
