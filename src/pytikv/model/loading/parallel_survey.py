"""Let the workers of a load read the files for its `Survey`. The caller only decides."""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence
from concurrent.futures import Executor
from typing import Any, Final

from pytikv.jobs.engine import Job
from pytikv.jobs.ledgers import MemoryLedger
from pytikv.jobs.parts import Part
from pytikv.jobs.turns import Turn
from pytikv.model.files.changed_cells import Comparison
from pytikv.model.files.file_sets import FileSet, PartReader
from pytikv.model.files.folder_survey import Look
from pytikv.model.loading.load_ledger import load_label
from pytikv.model.loading.load_options import Load, release_of
from pytikv.model.table import Table

_CALLER_BYTES: Final = 256 << 10
"""The caller reads a folder up to this size itself, which saves the rounds of tasks."""
_SLOWEST_BYTES_PER_S: Final = 100_000
"""A task reads a whole file, so the caller waits longer for large ones."""


@dataclasses.dataclass(frozen=True)
class _Looking:
    table: Table[Any]
    files: FileSet

    def take(self, turn: Turn) -> None:
        """Implements `Work`: take the look in the part's notes."""
        reader, part = PartReader(self.files, release_of(self.table, lambda _: None)), turn.part
        turn.advance(part._replace(is_done=True), 0, (part.name, reader.take(part.notes["look"])))


async def surveyed_by_workers(
    load: Load, files: FileSet, parts: list[Part], earlier: Sequence[Part], executor: Executor
) -> list[Part]:
    """Like `PartReader.surveyed`. Also raises WorkerFailed."""
    reader = PartReader(files, load.release)
    if sum(part.notes["bytes"] for part in parts) <= _CALLER_BYTES or not reader.must_survey(parts, earlier):
        return reader.surveyed(parts, earlier)
    turn_s = max(part.notes["bytes"] for part in parts) / _SLOWEST_BYTES_PER_S
    survey = reader.survey(parts, load.note)
    survey.decide_dialects(await _take(load, files, survey.looks_for_signs(), executor, turn_s))
    survey.decide_forms(await _take(load, files, survey.looks_for_columns(), executor, turn_s))
    survey.warn_of_changes(await _take(load, files, survey.comparisons, executor, turn_s))
    return reader.with_facts(parts, survey.facts)


async def _take(
    load: Load, files: FileSet, looks: Sequence[Look | Comparison], executor: Executor, turn_s: float
) -> list[Any]:
    async def plan() -> list[Part]:
        return [Part(number, name=look.name, notes={"look": look}) for number, look in enumerate(looks)]

    results: list[tuple[str, Any]] = []
    if looks:
        ledger, work = MemoryLedger(load_label(load.table.schema.place, files.top)), _Looking(load.table, files).take
        job = Job(
            [load.db], ledger, work, plan, executor=executor, writes=False, turn_s=turn_s, on_result=results.append
        )
        await job.run()
    by_name = dict(results)
    return [by_name[look.name] for look in looks]
