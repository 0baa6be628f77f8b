"""Run an export: read the parts of a table at one timestamp, and write them to files or to standard output."""

import dataclasses
import logging
import operator
from collections.abc import Callable, Sequence
from concurrent.futures import Executor
from pathlib import Path
from typing import Any, Final

from pytikv._support.atomic_files import sync_directory
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.client.txn.for_tables.barrier import AsyncHeldBarrier
from pytikv.errors import InvalidArgument
from pytikv.files.raw_export import check_target, exported_file, standard_output
from pytikv.jobs.dispatch import CallProgress
from pytikv.jobs.engine import Job
from pytikv.jobs.fence import read_fence
from pytikv.jobs.parts import JobPart, totals
from pytikv.jobs.splitting import refine
from pytikv.model.errors import RowError
from pytikv.model.records.framing import BODY
from pytikv.model.regions import TablePart, table_parts
from pytikv.model.rows.by_key import Rows
from pytikv.model.schema.definition.stored_description import fields_digest
from pytikv.model.storage.job_ledgers import scope_of
from pytikv.model.table import Table
from pytikv.model.transfer.export import export_steps
from pytikv.model.transfer.export.export_steps import (
    ExportIdentity,
    ExportLedger,
    ExportSteps,
    FileFormat,
    PartFiles,
    TextFileWriter,
    WorkFolder,
    check_timestamp,
    refuse_range_delete,
    rest_of,
)
from pytikv.model.transfer.load.load_ledger import digest
from pytikv.model.transfer.load.load_options import latest_schema
from pytikv.model.transfer.load.rate_limiter import RateLimiter


async def export_to_stdout(
    db: AsyncTransactionClient,
    table: Table[Any],
    form: TextFileWriter,
    ts: int | None,
    rate: float | None,
    on_progress: OnExport | None,
) -> ExportReport:
    """Write all rows to standard output in one pass. Such an export has no ledger, and cannot be resumed."""
    pace, step_rows = RateLimiter(backend_of(db).rt, rate), 0

    def goes_on(rows: int) -> bool:
        nonlocal step_rows
        report.rows += rows
        step_rows += rows
        if on_progress is not None:
            on_progress(report)
        return pace.allowance is None or step_rows < pace.allowance

    if ts is not None:
        await check_timestamp(db, ts)
    await _readable_rows(db, table)
    async with AsyncHeldBarrier(db, "export", ts) as held:
        scope = scope_of(table.schema.place)
        await read_fence(db, scope, held)
        parts = await table_parts(db, table, held)
        report = ExportReport(parts[0].ts, len(parts))
        out = standard_output(form.format)
        form.join([], out)  # only the header
        for part in _parts_of(parts):
            while not part.is_done:
                await pace.wait()
                step_rows = 0
                written = await form.write(db.snapshot(report.ts), rest_of(table, part), out, goes_on)
                pace.spend(step_rows)
                report.formulas += written.formulas
                part = part.moved(written.last_key, is_done=written.last_key is None)
            report.done_parts += 1
        await refuse_range_delete(db, scope.keys, report.ts)
    out.flush()
    return with_notes(report, table, has_old_rows=False)


async def _readable_rows(db: AsyncTransactionClient, table: Table[Any]) -> Rows[Any]:
    """Return the table's rows as bound to its stored schema. Raises SchemaError if the class cannot read them.

    Call this first, so that a failed export leaves no job and no GC barrier behind.
    """
    rows = await table.rows.on(db.snapshot())
    await rows.catalog.load(backend_of(db))
    return rows


def _parts_of(found: Sequence[TablePart]) -> list[JobPart]:
    return [JobPart(number, one.head + one.start, one.head + one.end) for number, one in enumerate(found)]


class FileExport:
    """Runs one export to a file or a folder as a job. `export_steps` describes its working directory."""

    def __init__(
        self,
        table: Table[Any],
        form: FileFormat,
        target: Path,
        is_folder: bool,
        rate: float | None,
        on_progress: OnExport | None,
    ) -> None:
        self._table = table
        self._form = form
        self._files = form.files(table.rows)
        self._target = target
        self._is_folder = is_folder
        self._rate = rate
        self._on_progress = on_progress
        # Use an absolute path, because a worker may have another current directory.
        self._folder = WorkFolder((target.parent / f".{target.name}.export").absolute(), self._files.suffix)
        self._report = ExportReport(0, 0)

    async def run(
        self, db: AsyncTransactionClient, ts: int | None, concurrency: int, executor: Executor | None
    ) -> ExportReport:
        """Export all rows, resuming an unfinished export if possible, and move the result to the target."""
        if ts is not None:
            await check_timestamp(db, ts)
        rows = await _readable_rows(db, self._table)
        fence = await read_fence(db, scope_of(self._table.schema.place, has_files=True), ts)
        self._prepare_target()
        store = f"{db.cluster_id}/{db.config.keyspace or ''}"
        identity = ExportIdentity(store, self._files.identity, self._table.name, self._table.schema.fingerprint)
        ledger = ExportLedger(db, self._folder, identity, fence, ts, self._refuse_surplus)
        ledger.options = {"the class": _class_digest(rows)}
        job = self._job(db, ledger, ts, concurrency, executor)
        try:
            await job.run()
        except Exception as error:
            if isinstance(error, RowError):
                # A correction of the row would not be visible at this timestamp, so the export cannot be resumed.
                ledger.discard()
            if job.record.ts is not None and not ledger.has_job:
                await ledger.release(job.record)
            raise
        if ledger.restart_reason:
            self._report.notes.append(f"an unfinished export was discarded, because {ledger.restart_reason}")
        return with_notes(self._report, self._table, has_old_rows=job.is_continued and ts is None)

    def _job(
        self, db: AsyncTransactionClient, ledger: ExportLedger, ts: int | None, jobs: int, executor: Executor | None
    ) -> Job:
        async def plan() -> list[JobPart]:
            return _parts_of(await table_parts(db, self._table, job.record.ts))

        async def finer(parts: list[JobPart]) -> list[JobPart]:
            return await refine(db, self._table.rows.layout.ranges(None), parts, export_steps.PIECE_ROWS)

        async def finish(parts: list[JobPart]) -> None:
            assert job.record.ts is not None
            await ledger.refuse_range_delete(job.record.ts)
            self._count(job.record.ts, parts)
            try:
                self._report.files = self._publish(job.record.ts, sorted(parts, key=operator.attrgetter("start")))
            except OSError as error:
                if error.strerror:
                    error.strerror += _KEPT
                raise

        def tell(tally: CallProgress) -> None:
            assert job.record.ts is not None
            if self._on_progress is not None:
                self._count(job.record.ts, tally.parts)
                self._on_progress(self._report)

        work = ExportSteps(self._table, self._form, self._folder, completes=self._is_folder).work
        job = Job(
            [db],
            ledger,
            work,
            plan,
            # Split the parts further only for workers. Otherwise a folder gets one file per region, whatever the
            # concurrency.
            refine=None if executor is None else finer,
            finish=finish,
            executor=executor,
            jobs=jobs,
            rate=self._rate,
            reads_from=db,
            ts=ts,
            writes=False,
            on_progress=None if self._on_progress is None else tell,
        )
        return job

    def _count(self, ts: int, parts: Sequence[JobPart]) -> None:
        report, sums = self._report, totals(parts)
        report.ts, report.rows, report.formulas = ts, sums["rows"], sums["formulas"]
        report.parts, report.done_parts = len(parts), sum(part.is_done for part in parts)

    def _prepare_target(self) -> None:
        # Fail here if the parent folder is missing, so that the error names it and not the working directory.
        self._target.parent.stat()
        if self._is_folder:
            self._target.mkdir(exist_ok=True)
        else:
            check_target(self._target)

    def _refuse_surplus(self, parts: int) -> None:
        """Raise InvalidArgument if the target folder has more numbered files than the `parts` of this export.

        They are from an earlier export, and readers of the folder would take their rows for a part of this one.
        """
        for path in sorted(self._target.glob(f"{'[0-9]' * 5}.{self._files.suffix}")):
            if int(path.name[:5]) >= parts:
                raise InvalidArgument(
                    f"{path} is a part of an earlier export that this one would not replace: "
                    "delete the old parts, or name another directory"
                )

    def _publish(self, ts: int, parts: Sequence[JobPart]) -> list[Path]:
        """Move or join the pieces of `parts` into the target, and return its files.

        It is safe to repeat after a crash.
        """
        written = [(self._folder.of_part(ts, part.number), part.counts.get("rows", 0)) for part in parts]
        if not self._is_folder:
            self._join(written, self._target)
            return [self._target]
        targets = [self._target / f"{number:05}.{self._files.suffix}" for number in range(len(parts))]
        for (files, rows), target in zip(written, targets, strict=True):
            if not _is_moved(files.complete(rows), target):
                self._join([(files, rows)], target)
        sync_directory(self._target)
        return targets

    def _join(self, written: Sequence[tuple[PartFiles, int]], target: Path) -> None:
        with exported_file(target) as out:
            self._files.join([piece for files, rows in written for piece in files.pieces(rows)], out)


def _class_digest(rows: Rows[Any]) -> str:
    """Return a hash of the fields of a table's class, with their types and their order."""
    # The digest of the catalog's rules covers only the stored schema, which many classes fit, so add the fields.
    return digest((list(rows.records.fields), fields_digest(rows.records.cls), rows.catalog.rules.digest()))[:12]


def _is_moved(file: Path, target: Path) -> bool:
    """Try to rename `file` to `target`, and return True if that worked.

    An existing target is not replaced, because it must keep its permissions and links. The caller copies instead.
    """
    if target.is_symlink() or target.exists():
        return False
    try:
        file.rename(target)
    except OSError:
        # The file is missing, or the target is on another file system.
        return False
    return True


# --- export report ----------------------------------------------------------------------------------------------------
# The report of an export: its progress, and its notes for the user.

logger: Final = logging.getLogger("pytikv.export")

_KEPT: Final = "; the exported rows are kept, and the next run of this export writes them without reading them again"
_AS_BYTES: Final = (
    "a row with fields that the schema does not describe, such as extensions and groups, has its bytes in "
    f"{BODY!r}, which a load refuses: export with the table's class for a file that loads"
)
_CONTINUED: Final = (
    "this run continued an unfinished export, so the rows are as they were when that one began: "
    "export again for the present rows"
)


@dataclasses.dataclass(slots=True)
class ExportReport:
    """The result of an export. It is updated during the export.

    Attributes:
        ts: Timestamp of the rows.
        parts: Number of parts.
        done_parts: Number of finished parts, those of an earlier run included.
        rows: Number of exported rows.
        files: The files that were written. Empty for standard output.
        formulas: Number of cells of CSV that got an apostrophe, or with `spreadsheet=False`, that are formulas.
        notes: What a user of the files should know, such as that the rows are old. Each is logged as a warning.
    """

    ts: int
    parts: int
    done_parts: int = 0
    rows: int = 0
    files: list[Path] = dataclasses.field(default_factory=list)
    formulas: int = 0
    notes: list[str] = dataclasses.field(default_factory=list)


OnExport = Callable[[ExportReport], None]


def with_notes(report: ExportReport, table: Table[Any], *, has_old_rows: bool) -> ExportReport:
    """Add the final warnings to the report of a finished export, and log them.

    `has_old_rows` says that the export was resumed, and so shows the table as it was when the first run began.
    """
    if has_old_rows:
        report.notes.append(_CONTINUED)
    if omitted := _omitted_fields(table):
        report.notes.append(
            f"the class omits {', '.join(map(repr, omitted))}, so the export is not a complete copy of the table"
        )
    if table.rows.records.has_own_json and table.rows.records.has_extras:
        report.notes.append(_AS_BYTES)
    for note in report.notes:
        logger.warning("the export of table %r: %s", table.name, note)
    return report


def _omitted_fields(table: Table[Any]) -> list[str]:
    """Return the fields of the stored schema that the class lacks, except those that a migration is dropping."""
    records = table.rows.records
    if records.has_extras or records.is_reflected or (schema := latest_schema(table.rows)) is None:
        return []
    stored = schema.record
    shown = list(map(stored.find, records.fields))
    return [name for name, field in stored.fields.items() if field not in shown and not field.is_dropping]
