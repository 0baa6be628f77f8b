"""Coordinate a load with workers: run the job, merge the reports of its steps, and detect duplicate keys among them.

The positions are in the progress file, or in the database if there is no such file. In the latter case the user has not
asked to resume, so an unfinished job is resumed only if the arguments and the files are unchanged, and a sample of its
rows still exists.
"""

import contextlib
import dataclasses
from collections.abc import Sequence
from concurrent.futures import Executor
from typing import Any, Final, cast

from pytikv.calls.outcome import settle
from pytikv.client.txn.for_tables.access import Reader, backend_of
from pytikv.client.unfinished import RestoreUnfinished
from pytikv.errors import InvalidArgument, TikvError
from pytikv.jobs.checkpoints import RESERVED
from pytikv.jobs.dispatch import CallProgress
from pytikv.jobs.engine import Job
from pytikv.jobs.errors import JobCancelled
from pytikv.jobs.ledgers import Ledger, MemoryLedger, State
from pytikv.jobs.parts import JobPart, totals
from pytikv.jobs.pools import check_workers
from pytikv.jobs.resuming import Restart
from pytikv.jobs.slices import TimeSlice
from pytikv.jobs.stored import StoreLedger, forget_job
from pytikv.model.errors import shown
from pytikv.model.formats.sources.file_sets import FileSet, PartReader, acknowledged_rows, rows_of
from pytikv.model.formats.sources.folder_prescan import DialectComparison, FileScan
from pytikv.model.storage.job_ledgers import stored_ledger
from pytikv.model.storage.layout import given_key
from pytikv.model.table import Table
from pytikv.model.transfer.load.duplicate_keys import DuplicateDetector, DuplicateKeys
from pytikv.model.transfer.load.key_log import EarlierRows, KeyCoverage, StepKeys, stored_keys
from pytikv.model.transfer.load.load_ledger import LoadLedger, ResumeConditions, digest, load_label, restart_note
from pytikv.model.transfer.load.load_options import LoadContext, field_mapping_of
from pytikv.model.transfer.load.load_report import LoadReport, OnLoad
from pytikv.model.transfer.load.load_steps import LONGEST_STEP_S, LoadStep, LoadSteps
from pytikv.model.transfer.load.part_stream import PartSource, PartStream
from pytikv.model.transfer.load.presplit import sample_of, split_keys_of

STEP_ROWS = 1_000_000
"""The most rows in one step. A worker holds their keys in memory."""


class _Stop(Exception):
    """Raised to end the job early. The reason is in the load's report."""


class _RowsDeleted(Exception):
    """Raised if a job in the database cannot be resumed, because rows that it has written were deleted."""


@dataclasses.dataclass
class _PinnedLedger:
    """Wraps a ledger so that the job resumes from the positions in `_found`, even if the ledger has later ones.

    A worker of a killed run may still store a later position, but the caller has the keys only up to `_found`.
    """

    _ledger: Ledger
    _found: State

    def __getattr__(self, name: str) -> Any:
        return getattr(self._ledger, name)

    async def load(self) -> State:
        return self._found

    async def begin(self, state: State, found: State | None) -> State:
        return (await self._ledger.begin(state, found))._replace(parts=state.parts)


async def stored_state(snapshot: Reader, name: str) -> State | None:
    """Return the state of the unfinished load `name` from the database, or None."""
    record = await RESERVED.read_record(snapshot, name)
    return None if record is None else State(record, await RESERVED.read_parts(snapshot, record.run))


def refuse_order_dependence(load: LoadContext) -> None:
    """Raise InvalidArgument if the result of a load depends on the order of its rows, which workers do not keep."""
    if load.options.keep_last:
        raise InvalidArgument(
            "workers load the rows in any order, so keep_last cannot tell which row is the last: leave out keep_last "
            "or executor"
        )
    for link in load.links:
        if link.target.place == link.child:
            raise InvalidArgument(
                f"table {load.table.name!r} refers to itself by {link.name!r}, so a worker could meet a row before "
                "another one has written its parent: leave out executor"
            )


@dataclasses.dataclass
class ParallelLoad:
    """Coordinates one run of a load with an executor. `_parts` are used unless an earlier job is resumed."""

    _load: LoadContext
    _conditions: ResumeConditions
    _files: FileSet
    _parts: list[JobPart]
    _progress: LoadLedger | None
    _executor: Executor
    _split: int
    _on_progress: OnLoad | None
    _rate: float | None

    def __post_init__(self) -> None:
        self._db, self._report = self._load.db, self._load.report
        self._label = load_label(self._load.table.schema.place, self._files.top)
        self._keys = DuplicateDetector()
        self._has_stopped = False
        self._has_shared_key = False
        self._bad_before = 0
        """The number of bad rows that earlier runs have skipped."""
        self._began_s = backend_of(self._db).rt.now()

    async def run(self) -> LoadReport:
        """Load all rows, and return the report."""
        ledger = await self._ledger()
        found = await ledger.load()
        earlier = self._parts if found is None else found.parts
        steps = self._steps(ledger, found)
        job = self._job(steps, ledger if found is None else cast("Ledger", _PinnedLedger(ledger, found)))
        self._begin_report(earlier)
        try:
            with contextlib.closing(self._keys), contextlib.suppress(_Stop):
                await self._prepare(steps, found)
                await self._write(job)
                self._report.is_complete = True
        except _RowsDeleted:
            return await self._start_again()
        except TikvError as error:
            settle(error, self._report.rows)
            raise
        # It is unknown which of the two duplicates was stored. Discard the progress, so that the next run loads all
        # files.
        if self._has_shared_key:
            await self._forget()
        return self._end_report()

    def _steps(self, ledger: Ledger, found: State | None) -> LoadSteps:
        record, options = None, self._load.options
        if found is not None:
            record = found.record
            options = dataclasses.replace(options, max_errors=max(options.max_errors - totals(found.parts)["bad"], 0))
        elif isinstance(ledger, StoreLedger) and ledger.discarded is not None:
            record, reason = ledger.discarded
            self._load.note(restart_note(reason))
        self._conditions = self._conditions._replace(ts=self._conditions.began_ts(record))
        return LoadSteps(self._load.table, self._files, options, found is not None, STEP_ROWS, self._conditions.ts)

    async def _start_again(self) -> LoadReport:
        self._load.note("rows that the unfinished job wrote were deleted since, so all files are loaded again")
        await self._forget()
        return await dataclasses.replace(self).run()

    async def _ledger(self) -> Ledger:
        if self._progress is not None:
            await forget_job(self._db, self._label.name)
            return self._progress
        schema = self._load.table.schema
        shaping = (schema.fingerprint, self._files, tuple(self._load.options.defer_fields))
        identity = digest((shaping, [(part.name, _without_bookmark(part)) for part in self._parts]))
        restart = await self._restart()
        ledger = await stored_ledger(self._db, schema.place, self._label, identity, restart)
        ledger.fence = ledger.fence.relying_on(self._load.scope.related)
        ledger.options = self._conditions.options
        return ledger

    async def _restart(self) -> Restart:
        """Check a job in the database against this run, and discard it if any part must be loaded again.

        Return the rule for starting over if its options differ. Raises InvalidArgument.
        """
        name, snapshot = self._label.name, await self._db.snapshot(cache=False)
        state = await stored_state(snapshot, name)
        if state is None:
            return Restart()
        written = self._stored_rows(snapshot, state)
        reader, how = PartReader(self._files, self._load.field_mapping), f"run `pytikv jobs cancel {name}`"
        restart, reread = await self._conditions.changes(state.record, written, reader, self._parts, how)
        if reread:
            self._load.note(restart_note(reread[min(reread)]))
            self._conditions = self._conditions._replace(ts=self._conditions.began_ts(state.record))
            await self._forget()
        return restart

    def _stored_rows(self, snapshot: Reader, state: State) -> EarlierRows:
        return EarlierRows(self._load, state.parts, lambda: stored_keys(snapshot, state.record.run))

    async def _forget(self) -> None:
        if self._progress is not None:
            self._progress.remove()
        else:
            await forget_job(self._db, self._label.name)

    async def _prepare(self, steps: LoadSteps, found: State | None) -> None:
        """Run the checks that precede the first write.

        Then restore the keys of earlier runs, or pre-split the regions.
        """
        try:
            self._load.loss_guard.check_wave(0)
            self._load.errors_left(self._bad_before)
        except InvalidArgument as error:
            self._report.error = error
            raise _Stop from None
        if found is not None and self._report.skipped:
            await self._reread_keys(steps, found.parts, await self._recall_keys(found))
        elif self._split:
            await check_workers(backend_of(self._db).rt, [self._db], self._executor, steps)
            reader = PartReader(self._files, self._load.field_mapping)
            with PartStream(PartSource.of_files(self._files, reader, self._parts)).source.open() as opened:
                sample = sample_of(opened.rows)
            await self._db.split(split_keys_of(self._load.table, sample, self._split), scatter=True)

    async def _recall_keys(self, found: State) -> KeyCoverage:
        """Feed the key log of earlier runs to the duplicate detector, and return which rows it covers."""
        known = KeyCoverage(found.parts)
        if self._progress is not None:
            for step in self._progress.keys.read():
                self._recall(step, known)
        else:
            written = self._stored_rows(await self._db.snapshot(cache=False), found)
            if (await written.sample()).are_some_deleted:
                raise _RowsDeleted
            async for step in written.steps():
                self._recall(step, known)
        if self._has_stopped:
            raise _Stop
        return known

    def _recall(self, step: StepKeys, known: KeyCoverage) -> None:
        # If a step ran twice, its entries overlap. Keys within that overlap are not real duplicates.
        overlap = known.rows[step.part] - step.first
        if known.admit(step) and (shared := self._keys.add(step.part, step.keys)) and shared.keys > overlap:
            # The earlier run may have been killed before it could detect this duplicate.
            self._stop_at_shared_key(step.part, shared)

    async def _reread_keys(self, steps: LoadSteps, earlier: list[JobPart], known: KeyCoverage) -> None:
        """Have the workers reread the acknowledged rows that the key log lacks, as after a run of pytikv 0.3.0."""
        parts = [_to_reread(at, part, known) for at, part in enumerate(filter(known.missing, earlier))]

        async def plan() -> list[JobPart]:
            return parts

        if parts:
            ledger, work = MemoryLedger(self._label), steps.recall
            await Job([self._db], ledger, work, plan, executor=self._executor, writes=False, on_result=self._take).run()

    def _job(self, steps: LoadSteps, ledger: Ledger) -> Job:
        async def plan() -> list[JobPart]:
            return self._parts

        job = Job(
            [self._db],
            ledger,
            steps.write,
            plan,
            executor=self._executor,
            rate=self._rate,
            slice_s=LONGEST_STEP_S,
            notes={"began_ts": steps.began_ts},
        )
        job.on_result, job.on_progress = self._take, self._tell
        return job

    async def _write(self, job: Job) -> None:
        try:
            await job.run()
        finally:
            self._count(job.tally)

    def _take(self, step: LoadStep) -> None:
        """Merge the result of a step into the report, and check its keys. Raises _Stop if the load must end."""
        report, finisher = self._report, self._load.finisher
        if self._progress is not None:
            self._progress.keys.add(step.keys)
        if step.report is not None:
            report.rows += step.report.rows
            report.errors += step.report.errors
            report.duplicates += step.report.duplicates
            report.error = report.error or step.report.error
            for note in step.report.notes:
                self._load.note(note)
            finisher.advice = step.advice or finisher.advice
            self._load.loss_guard.kept_times += step.kept_times
            bad = self._bad_before + len(report.errors)
            self._has_stopped |= not step.report.is_complete or bad > self._load.options.max_errors
        if shared := self._keys.add(step.keys.part, step.keys.keys):
            report.duplicates += 0 if step.report is None else shared.keys
            self._stop_at_shared_key(step.keys.part, shared)
        if isinstance(report.error, (JobCancelled, RestoreUnfinished)):
            raise report.error
        if self._has_stopped:
            raise _Stop

    def _stop_at_shared_key(self, part: int, shared: DuplicateKeys) -> None:
        key = self._load.table.rows.layout.key_of_row(self._load.row_key(shared.key))
        names = " and ".join(dict.fromkeys(self._parts[number].name for number in sorted((shared.earlier, part))))
        text = (
            f"the source has several rows with the key {shown(given_key(key))}, in {names}, and any of them may be "
            "stored: remove the others, or pass keep_last=True in place of executor"
        )
        self._report.error = self._report.error or InvalidArgument(text)
        self._has_stopped = self._has_shared_key = True

    def _begin_report(self, earlier: list[JobPart]) -> None:
        report, sums = self._report, totals(earlier)
        report.size_bytes = sum(part.notes["bytes"] for part in earlier)
        report.skipped, report.acknowledged = sums["rows"], acknowledged_rows(earlier)
        if report.skipped and self._progress is None:
            self._load.note(f"this run continues the unfinished job {self._label.name!r}, and skips its rows")
        self._bad_before = sums["bad"]

    def _count(self, tally: CallProgress) -> None:
        report = self._report
        report.seconds = backend_of(self._db).rt.now() - self._began_s
        if tally.parts:
            report.acknowledged = acknowledged_rows(tally.parts)
            report.done_bytes = sum(_bytes_read(part) for part in tally.parts)

    def _tell(self, tally: CallProgress) -> None:
        if self._on_progress is not None:
            self._count(tally)
            self._on_progress(self._report)

    def _end_report(self) -> LoadReport:
        report = self._report
        if not self._files.has_own_lines:
            report.errors.sort()
        if report.error is not None:
            settle(report.error, report.rows)
        self._load.note_omitted_ids()
        self._load.finisher.conclude()
        return report


def _without_bookmark(part: JobPart) -> dict[str, Any]:
    """Return the notes that identify a part.

    The bookmark is left out, because the files and the options determine it.
    """
    return {name: value for name, value in part.notes.items() if name != "bookmark"}


def _to_reread(number: int, part: JobPart, known: KeyCoverage) -> JobPart:
    notes = {**part.notes, "number": part.number, "acknowledged": rows_of(part)}
    return JobPart(number, name=part.name, size=part.size, counts={"rows": known.rows[part.number]}, notes=notes)


def _bytes_read(part: JobPart) -> int:
    size_bytes: int = part.notes["bytes"]
    return size_bytes if part.is_done else part.counts.get("bytes", 0)


# --- parallel prescan -------------------------------------------------------------------------------------------------
# Let the workers run the scans of a `FolderPrescan`. The caller only makes the decisions.

_CALLER_BYTES: Final = 256 << 10
"""The caller scans a folder of up to this size itself, because that is faster than three rounds of tasks."""
_SLOWEST_BYTES_PER_S: Final = 100_000
"""The assumed minimum speed of a scan. A task scans a whole file, so its time limit grows with the file."""


@dataclasses.dataclass(frozen=True)
class _PrescanSteps:
    table: Table[Any]
    files: FileSet

    def take(self, time_slice: TimeSlice) -> None:
        """Run the scan that is stored in the part's notes, and report its result. Implements `Work`."""
        reader, part = PartReader(self.files, field_mapping_of(self.table, lambda _: None)), time_slice.part
        time_slice.advance(part._replace(is_done=True), 0, (part.name, reader.take(part.notes["look"])))


async def prescan_on_workers(
    load: LoadContext, files: FileSet, parts: list[JobPart], earlier: Sequence[JobPart], executor: Executor
) -> list[JobPart]:
    """Scan the files of a folder to detect their formats, and return `parts` with the results.

    The workers scan a large folder, and the caller scans a small one. Raises InvalidArgument or WorkerFailed.
    """
    reader = PartReader(files, load.field_mapping)
    if sum(part.notes["bytes"] for part in parts) <= _CALLER_BYTES or not reader.must_prescan(parts, earlier):
        return reader.prescanned(parts, earlier)
    slice_s = max(part.notes["bytes"] for part in parts) / _SLOWEST_BYTES_PER_S
    prescan = reader.prescan(parts, load.note)
    prescan.decide_dialects(await _take(load, files, prescan.dialect_scans(), executor, slice_s))
    prescan.decide_forms(await _take(load, files, prescan.format_scans(), executor, slice_s))
    prescan.refuse_changes(await _take(load, files, prescan.comparisons, executor, slice_s))
    return reader.with_facts(parts, prescan.facts)


async def _take(
    load: LoadContext, files: FileSet, looks: Sequence[FileScan | DialectComparison], executor: Executor, slice_s: float
) -> list[Any]:
    async def plan() -> list[JobPart]:
        return [JobPart(number, name=look.name, notes={"look": look}) for number, look in enumerate(looks)]

    results: list[tuple[str, Any]] = []
    if looks:
        ledger, work = (
            MemoryLedger(load_label(load.table.schema.place, files.top)),
            _PrescanSteps(load.table, files).take,
        )
        job = Job(
            [load.db], ledger, work, plan, executor=executor, writes=False, slice_s=slice_s, on_result=results.append
        )
        await job.run()
    by_name = dict(results)
    return [by_name[look.name] for look in looks]
