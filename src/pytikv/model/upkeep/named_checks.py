"""A check with a name, which continues after an interruption.

Each step stores its position together with the numbers of problems that it has found and repaired. The first problems
of all parts are listed in the notes of the job. Once that list is full, no step writes it, so parts do not conflict.

The sums of `checks` are too large to store with each step, so a check with a name reads the row of each entry.
"""

from __future__ import annotations

import functools
import json
from collections.abc import Mapping, Sequence
from typing import Any, Final

from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.jobs.dispatch import Tally
from pytikv.jobs.engine import Job
from pytikv.jobs.errors import JobCancelled
from pytikv.jobs.parts import Part, totals
from pytikv.jobs.slots import Slot
from pytikv.model.description.digests import fields_digest
from pytikv.model.storage.job_ledgers import label_of, stored_ledger
from pytikv.model.storage.passes import Inspection
from pytikv.model.storage.walk import Progress
from pytikv.model.upkeep.checks import KEPT_PROBLEMS, Check, CheckReport, Findings, Problem

_LIST_BYTES: Final = 512 << 10
"""The limit for the stored list of problems. Only the values of covering indexes can be large enough to reach it."""

_Listed = Mapping[str, Any]
"""A problem as values of JSON."""


def _listed(problem: Problem) -> _Listed:
    expected = None if problem.expected is None else problem.expected.hex()
    key = problem.key.hex()
    return {"kind": problem.kind, "index": problem.index, "key": key, "expected": expected, "reason": problem.reason}


def _extended(listed: Sequence[_Listed], problems: Sequence[Problem]) -> list[_Listed]:
    """Return a list of problems with those of some further ones that fit into it."""
    extended, size_bytes = list(listed), len(json.dumps(listed))
    for one in map(_listed, problems[: KEPT_PROBLEMS - len(listed)]):
        own_bytes = len(json.dumps(one))
        if size_bytes + own_bytes <= _LIST_BYTES:
            extended.append(one)
            size_bytes += own_bytes
    return extended


class NamedCheck(Check):
    """One call of a check with a name."""

    _has_finished = False

    async def run_named(self, name: str) -> CheckReport:
        """Start or continue the check. The report covers all its calls. Raises JobCancelled."""
        indexes = await self._prepare(finds_orphans=True)
        self._doubts_all = True
        look = functools.partial(self._look_at_rows, list(indexes))
        passes = [Inspection(self._layout.ranges(None), look, self._repairing)]
        for index in indexes:
            look = functools.partial(self._look_at_entries, index, None)
            passes.append(Inspection(self._layout.ranges(index), look, self._repairing))

        place = self._schema.place
        label = label_of(place, "check", f".{name}", f"table {place.name}")
        # If any of this has changed, the earlier findings answer another question, so the check starts again.
        links = [(link.fields, link.target.place) for link in self._links]
        # Many classes fit one schema, and each may refuse other rows.
        shape = "" if self._of_class is None else fields_digest(self._of_class.records.cls)
        identity = (self._repairs, indexes, links, self._catalog.rules.digest() + shape)
        ledger = await stored_ledger(self._db, place, label, identity)
        await self._walker(related=self._parents).inspect(ledger, passes, self._keep, self._tell_tally, self._finish)
        if not self._has_finished:
            raise JobCancelled(f"another program has finished the job {label.name!r}, and has got its report")
        return self._report

    async def _keep(self, txn: AsyncTransaction, slot: Slot, findings: Findings) -> dict[str, int]:
        problems = findings.problems
        if problems:
            listed = (await slot.read_notes(txn)).get("problems", [])
            if not self._repairs:
                # A wrong entry that names another row is dangling too, but it is one problem.
                known = {one["key"] for one in listed}
                problems = [one for one in problems if one.kind != "dangling" or one.key.hex() not in known]
            if (extended := _extended(listed, problems)) != listed:
                await slot.write_notes(txn, {"problems": extended})
        counts = {"counted": findings.rows, "entries": findings.entries}
        return counts | {"found": len(problems), "repaired": findings.repaired}

    def _tell_tally(self, tally: Tally) -> None:
        # The empty position is that of the start, so it is safe as the `after` of another check.
        if self._on_progress is not None:
            self._on_progress(Progress(tally.counts["counted"], tally.counts["repaired"], b""))

    async def _finish(self, job: Job, parts: list[Part]) -> None:
        notes = (await job.ledger.poll(job.record)).notes
        report, counts = self._report, totals(parts)
        report.rows, report.entries = counts["counted"], counts["entries"]
        report.found, report.repaired = counts["found"], counts["repaired"]
        report.problems = list(map(self._problem, notes.get("problems", [])))
        self._has_finished = True

    def _problem(self, listed: _Listed) -> Problem:
        key = bytes.fromhex(listed["key"])
        expected = None if listed["expected"] is None else bytes.fromhex(listed["expected"])
        row = None if listed["index"] else self._stored.key_to_show(key)
        return Problem(listed["kind"], listed["index"], key, expected, row, listed["reason"])
