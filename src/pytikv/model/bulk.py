# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""Load many rows into a table, from iterables, data frames, Arrow streams or files.

    report = load(db, flights, "flights.csv.zip", null="NA", checkpoint="flights.state")
    report.rows, report.errors, report.notes

Rows are written in *waves* of `max_bytes`, index entries included. The rows of a wave are sorted and divided among
`concurrency` transactions. The next wave begins when all of them have a response. This limits memory to one wave, and
with `keep_last`, the last good row of a key wins. New rows are inserted without reading (see `batch`). The table can be
used during the load, since every row is written in a transaction.

*Acknowledged* is the number of rows, from the start of the source, that were written or reported. `checkpoint` names a
file that stores this number after each wave, so that the same call continues there after a crash. Rows that are written
twice do no harm. The keys of the rows go into a second file, `.NAME.keys`, so that the continued load finds a repeated
key without reading the earlier rows. Both files are removed when the load is complete. A text file or a
workbook may be corrected in between, but the load stops if the rows that it would skip have changed.

*References within the table.* A row whose parent is missing *waits*, in a temporary file if there are many, until the
source has ended. The waiting rows are then written parents first (`transfer.load.waiting_rows`), and only then is a
missing parent an error. While a row waits, the acknowledged number does not grow.

*Errors.* Rows that do not fit the class or that the table refuses (UniqueViolation) are reported with their line (with
their number, from 1, for an iterable) and skipped, up to `max_errors`. One more stops the load, and so does an error of
the database. A load that stops raises IncompleteWrite, whose `result` is the report. One that has skipped rows logs a
warning. Ctrl-C is raised as usual; the checkpoint then holds the last complete wave.

*Data loss.* A load also stops before it drops a column, resets a stored value that its source lacks, or replaces a row
of its source by a later one with the same key. `drop_columns`, `reset_fields` and `keep_last` allow that.

*Notes.* What may be a mistake, such as a field that has no column, is in `notes`, and is logged as a warning.

*Ids and revisions.* A row replaces the stored one whatever its revision is, and gets a higher revision than that. If
the table has `ids`, its sequence is moved past the ids of each wave, or gives the rows their ids if they have none.

*Workers.* With an `executor`, the load is a job whose parts are the files (`formats.sources.file_sets`). Each worker
writes waves as described above, and sends its report and its keys to the caller (`transfer.load.parallel_load`). The
positions of the parts are in the `checkpoint`, or without one in the database.

*Pre-split.* `split=n` first reads the whole source to take a sample. It then splits the regions of the table, rows and
each index, into n parts of about equal size, so that all stores have work from the first wave on. An embedded store has
no regions to split.
"""

import dataclasses
import functools
import os
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable, Iterator, Mapping
from concurrent.futures import Executor
from pathlib import Path
from typing import Any, Final, NamedTuple, Protocol, overload

from pytikv.client.arguments import check_count
from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, core_of, runtime_of
from pytikv.client.txn.state.nesting import check_write
from pytikv.errors import InvalidArgument, TikvError, WrongType
from pytikv.jobs.arguments import check_rate
from pytikv.jobs.fence import read_fence
from pytikv.jobs.stored import forget_job
from pytikv.model.errors import read_only
from pytikv.model.formats.conversion.field_mapping import Allowed
from pytikv.model.formats.sources.file_sets import PartReader, find_files
from pytikv.model.formats.sources.row_source import FileOptions, RowStream, row_source
from pytikv.model.storage.dispatch import in_client, listed
from pytikv.model.table import ReflectedTable, Table
from pytikv.model.transfer.load.load_ledger import LoadLedger, ResumeConditions, load_label, parts_in
from pytikv.model.transfer.load.load_options import LoadContext, LoadOptions
from pytikv.model.transfer.load.load_report import LoadReport, OnLoad, Refused, warn_of
from pytikv.model.transfer.load.loader import Loader
from pytikv.model.transfer.load.parallel_load import (
    ParallelLoad,
    prescan_on_workers,
    refuse_order_dependence,
    stored_state,
)
from pytikv.model.transfer.load.part_stream import CheckpointedStream, PartSource, PartStream

__all__ = ["LoadReport", "Refused", "load"]


WAVE_BYTES: Final = 192 << 10  # on a cluster, two transactions for each of the eight that run at once
CONCURRENCY: Final = 8
_MAX_SPLIT: Final = 1024


class ArrowStream(Protocol):
    """An object that offers an Arrow stream, as the frames of pandas and Polars and the relations of DuckDB do."""

    def __arrow_c_stream__(self) -> object: ...


@overload  # generated
def load[R](
    db: TransactionClient,
    table: Table[R],
    rows: Iterable[R] | Iterable[Mapping[str, Any]] | ArrowStream | str | Path,
    *,
    format: str | None = None,
    delimiter: str | None = None,
    columns: tuple[str, ...] | None = None,
    null: str | None = None,
    escapes: str | None = None,
    encoding: str | None = None,
    decimal: str | None = None,
    date_format: str | None = None,
    time_zone: str | None = None,
    sheet: str | None = None,
    spreadsheet: bool = True,
    max_errors: int = 0,
    checkpoint: str | Path | None = None,
    split: int = 0,
    max_bytes: int = WAVE_BYTES,
    concurrency: int = CONCURRENCY,
    on_progress: OnLoad | None = None,
    drop_columns: bool | Collection[str] = False,
    reset_fields: bool | Collection[str] = False,
    keep_last: bool = False,
    defer_fields: Collection[str] = (),
    executor: Executor | None = None,
    rate: float | None = None,
) -> LoadReport: ...
@overload
def load[R](
    db: AsyncTransactionClient,
    table: Table[R],
    rows: Iterable[R] | Iterable[Mapping[str, Any]] | ArrowStream | str | Path,
    *,
    format: str | None = None,
    delimiter: str | None = None,
    columns: tuple[str, ...] | None = None,
    null: str | None = None,
    escapes: str | None = None,
    encoding: str | None = None,
    decimal: str | None = None,
    date_format: str | None = None,
    time_zone: str | None = None,
    sheet: str | None = None,
    spreadsheet: bool = True,
    max_errors: int = 0,
    checkpoint: str | Path | None = None,
    split: int = 0,
    max_bytes: int = WAVE_BYTES,
    concurrency: int = CONCURRENCY,
    on_progress: OnLoad | None = None,
    drop_columns: bool | Collection[str] = False,
    reset_fields: bool | Collection[str] = False,
    keep_last: bool = False,
    defer_fields: Collection[str] = (),
    executor: Executor | None = None,
    rate: float | None = None,
) -> Coroutine[Any, Any, LoadReport]: ...
def load(
    db: Any,
    table: Table[Any],
    rows: Any,
    *,
    format: str | None = None,
    delimiter: str | None = None,
    columns: tuple[str, ...] | None = None,
    null: str | None = None,
    escapes: str | None = None,
    encoding: str | None = None,
    decimal: str | None = None,
    date_format: str | None = None,
    time_zone: str | None = None,
    sheet: str | None = None,
    spreadsheet: bool = True,
    max_errors: int = 0,
    checkpoint: str | Path | None = None,
    split: int = 0,
    max_bytes: int = WAVE_BYTES,
    concurrency: int = CONCURRENCY,
    on_progress: OnLoad | None = None,
    drop_columns: bool | Collection[str] = False,
    reset_fields: bool | Collection[str] = False,
    keep_last: bool = False,
    defer_fields: Collection[str] = (),
    executor: Executor | None = None,
    rate: float | None = None,
) -> Any:
    """Write rows into a table, replacing rows with the same keys. The written rows stay if the load stops.

    Args:
        rows: Records, mappings by field name, a data frame, an Arrow stream, a folder of Parquet or text files, or the
            name of a file in a `format`. A text file may be packed as `.gz` or `.zip`; `-` is standard input.
        format: "csv", "jsonl", "parquet", "xlsx", "xlsb", "xls", "ods", or "dump", as `COPY` writes it. None: detected.
        delimiter: Separator in CSV or a dump. None: detected, or a tab for "dump".
        columns: Names of the columns, for CSV or a sheet without a header.
        null: The only string that means None in CSV; "" is the empty cell. None: an empty cell, `NULL` or `\\N`.
        escapes: "backslash" if a backslash begins an escape, as in MySQL's CSV, or "none". None: detected.
        encoding: Character encoding, such as "cp1252" or "utf-16". None: UTF-8, with or without a BOM.
        decimal: Decimal mark, `.` or `,`. None: detected per column.
        date_format: `DD/MM/YYYY` or `MM/DD/YYYY`, or with `YY` for the years 1969 to 2068. None: detected per column.
        time_zone: Zone of the times that name none: `Europe/Berlin`, `+01:00`. Without one, they cannot be in keys.
        sheet: Name or number (from 1) of the sheet in a workbook. None: the only one with the needed columns.
        spreadsheet: Whether to remove the apostrophe that `export` puts before a formula in CSV.
        max_errors: Number of bad rows to skip, in all runs of a continued load together.
        checkpoint: File that stores the progress, so that the same call continues. The rows must have their ids.
        split: Number of regions to create before loading, 0 for none. The rows are then read twice.
        max_bytes: Size of the rows that are written together.
        concurrency: Number of transactions at once, 1 to 1024.
        on_progress: Function that is called with the report as it grows.
        drop_columns: Columns that match no field and may be left out, such as "note" or "address.floor", or True.
        reset_fields: Fields that may lose their stored values if the source lacks them, such as "address.zip", or True.
            Naming the field of `updated=` lets the load move the time of an unchanged row back.
        keep_last: Whether the source may have several rows with one key, of which the last is kept.
        defer_fields: Referring fields to write as None, also in stored rows. Load again after loading the parents.
        executor: Its workers load files and row groups of Parquet in any order, so not with `keep_last`, new ids or a
            table that refers to itself. They must see the same paths. The same call continues after an interruption.
        rate: The most rows per second, of all workers together. None: no limit.

    Raises:
        IncompleteWrite: The load stopped at a bad row, an error, or to prevent data loss. `result` is the report.
        InvalidArgument: The columns do not fit the class, or the load allows no `checkpoint` or no `executor`.
        WorkerFailed: A worker has died.
        ConfigError: The format needs an extra that is not installed. An unreadable file raises OSError.
    """
    reading = FileOptions(format, delimiter, columns, null, encoding, decimal, date_format, time_zone, sheet, escapes)
    reading = reading if spreadsheet else reading._replace(spreadsheet=False)
    options = LoadOptions(drop_columns, reset_fields, keep_last, defer_fields, max_errors, max_bytes, concurrency, null)
    return _load(db, table, rows, reading, options, _RunControl(checkpoint, split, on_progress, executor, rate))


class _RunControl(NamedTuple):
    """The arguments of `load` that control how it runs, as opposed to how rows are read and written."""

    checkpoint: str | Path | None
    split: int
    on_progress: OnLoad | None
    executor: Executor | None
    rate: float | None

    @property
    def progress_file(self) -> Path | None:
        return None if self.checkpoint is None else Path(self.checkpoint)


def _load(
    db: Any, table: Table[Any], rows: Any, reading: FileOptions, options: LoadOptions, control: _RunControl
) -> Any:
    _check_arguments(db, table, rows, options.max_errors, control.split)
    check_rate(control.rate, "rows")
    if isinstance(reading.columns, (set, frozenset)):
        raise WrongType("columns must be a tuple in the order of the file, and a set has no order")
    report = LoadReport()
    shared = LoadContext(core_of(db), table, _checked(options), report, functools.partial(warn_of, report, table.name))
    if control.executor is not None:
        return _load_in_parallel(db, shared, rows, reading, control)
    if _has_parts(rows, control.progress_file):
        return _load_files(db, shared, str(rows), reading, control)

    source = row_source(shared.field_mapping, rows, reading)

    async def resume(path: Path, conditions: ResumeConditions) -> CheckpointedStream:
        parts = PartSource.of_stream(source)
        ledger = LoadLedger(path, shared, source.name, conditions)
        return CheckpointedStream(parts, ledger, await ledger.find(parts.parts, by_number=source.is_text), table.rows)

    return _load_in_caller(db, shared, reading, control, source, resume)


async def _resume_conditions(shared: LoadContext, reading: FileOptions) -> ResumeConditions:
    ts = int(await shared.db.current_timestamp())
    fence = await read_fence(shared.db, shared.scope, ts)
    return ResumeConditions.of(shared, reading, fence, ts)


def _load_in_caller(
    db: Any,
    shared: LoadContext,
    reading: FileOptions,
    control: _RunControl,
    source: RowStream,
    resume: Callable[[Path, ResumeConditions], Awaitable[CheckpointedStream]],
    replaced_job: str = "",
) -> Any:
    """Load `source` in this process. With a checkpoint file, `resume` returns the part that is left to do."""

    async def prepare() -> Loader | None:
        if replaced_job:
            await forget_job(shared.db, replaced_job)
        if control.progress_file is None:
            return Loader(shared, source, None, control.split, control.on_progress, control.rate)
        conditions = None
        try:
            conditions = await _resume_conditions(shared, reading)
            state = await resume(control.progress_file, conditions)
        except TikvError as error:
            # A checkpoint file that does not fit is a wrong argument. Errors of the database belong in the report.
            if conditions is not None and isinstance(error, InvalidArgument):
                raise
            shared.report.error = error
            shared.finisher.conclude()
            return None
        return Loader(shared, state.source, state, control.split, control.on_progress, control.rate, conditions.fence)

    async def run() -> LoadReport:
        loader = await prepare()
        return shared.report if loader is None else await loader.run()

    if not isinstance(db, TransactionClient):
        return run()
    loader = runtime_of(db).run(prepare())
    return shared.report if loader is None else loader.run_blocking(db)


def _checked(options: LoadOptions) -> LoadOptions:
    """Return the options with tuples in place of other collections. Raises WrongType, InvalidArgument."""
    check_count("max_bytes", options.max_bytes)
    check_count("concurrency", options.concurrency, low=1, high=1024)
    return dataclasses.replace(
        options,
        drop_columns=_allowed("drop_columns", options.drop_columns),
        reset_fields=_allowed("reset_fields", options.reset_fields),
        defer_fields=listed("defer_fields", options.defer_fields),
    )


def _has_parts(rows: object, checkpoint: Path | None) -> bool:
    """Return True if `rows` names a folder, or a file that is loaded with a `checkpoint`."""
    if not isinstance(rows, (str, Path)) or str(rows) == "-":
        return False
    return os.path.isdir(rows) or (checkpoint is not None and os.path.isfile(rows))


def _load_files(db: Any, shared: LoadContext, name: str, reading: FileOptions, control: _RunControl) -> Any:
    files, found = find_files(name, reading, shared.field_mapping)
    reader, place = PartReader(files, shared.field_mapping), shared.table.schema.place
    label = load_label(place, files.top)
    prescanned = reader.prescanned(reader.parts(found), parts_in(control.progress_file, label))
    parts = PartSource.of_files(files, reader, prescanned, has_digest=files.is_continued_by_number)

    async def resume(path: Path, conditions: ResumeConditions) -> CheckpointedStream:
        ledger = LoadLedger(path, shared, files, conditions)
        earlier = await ledger.find(parts.parts, by_number=files.is_continued_by_number)
        return CheckpointedStream(parts, ledger, earlier, shared.table.rows)

    # This load takes the place of one that workers have left unfinished.
    replaced_job = label.name if files.is_folder else ""
    return _load_in_caller(db, shared, reading, control, PartStream(parts).source, resume, replaced_job)


def _load_in_parallel(db: Any, shared: LoadContext, rows: Any, reading: FileOptions, control: _RunControl) -> Any:
    if not isinstance(rows, (str, Path)) or str(rows) == "-" or (os.path.exists(rows) and not _is_stored(rows)):
        raise InvalidArgument(
            "a load with an executor needs a file or a folder, because the workers read the rows themselves"
        )
    refuse_order_dependence(shared)
    files, found = find_files(str(rows), reading, shared.field_mapping)
    new, label = PartReader(files, shared.field_mapping).parts(found), load_label(shared.table.schema.place, files.top)

    async def run(_: object) -> LoadReport:
        assert control.executor is not None
        conditions, ledger = await _resume_conditions(shared, reading), None
        # A stored schema may have references that the class does not declare.
        await shared.table.rows.on(shared.db.snapshot())
        refuse_order_dependence(shared)
        stored = await stored_state(await shared.db.snapshot(cache=False), label.name)
        earlier = parts_in(control.progress_file, label) if stored is None else stored.parts
        parts = await prescan_on_workers(shared, files, new, earlier, control.executor)
        if control.progress_file is not None:
            ledger = LoadLedger(control.progress_file, shared, files, conditions)
            await ledger.find(parts)
        job = ParallelLoad(
            shared, conditions, files, parts, ledger, control.executor, control.split, control.on_progress, control.rate
        )
        return await job.run()

    return in_client(db, run)


def _is_stored(path: str | Path) -> bool:
    return os.path.isfile(path) or os.path.isdir(path)


def _check_arguments(db: object, table: Table[Any], rows: object, max_errors: int, split: int) -> None:
    check_count("max_errors", max_errors, low=0)
    check_count("split", split, low=0, high=_MAX_SPLIT)
    if isinstance(table, ReflectedTable):
        raise read_only(table.name)
    if split and isinstance(rows, Iterator):
        raise InvalidArgument("split reads the rows twice: give it a list or a file, not an iterator")
    if not isinstance(db, (TransactionClient, AsyncTransactionClient)):
        raise WrongType(f"the first argument must be a transaction client, not {type(db).__name__}")
    check_write(backend_of(core_of(db)), "load", table.name)


def _allowed(name: str, given: Allowed) -> Allowed:
    return given if isinstance(given, bool) else listed(name, given)
