# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""Export all rows of a table, as of one timestamp, as JSON lines, CSV or Parquet.

    report = export(db, users, "users.jsonl.gz")

The table is read in parallel parts (see `regions`), by the caller or by the workers of an `executor`. Each part is
written in pieces into the working directory `.NAME.export` beside the target. The pieces are then joined, and the
target appears only when it is complete. If the target is a directory, each part becomes a file in it (`00000.jsonl`,
...). Rows are ordered by key within a shard. An export writes nothing to the database.

An interrupted export leaves the working directory. The same call then reads only the missing pieces, at the same
timestamp. A GC barrier keeps that timestamp readable during the export, and for ten minutes after an interruption. If
garbage collection has passed it nevertheless, the call starts again.

A row that `load` would not read back equal stops the export with a RowError. Only types that JSON cannot tell apart
cause this, such as bytes in a field of type Any, which the codec msgpack can store. So does a value that does not fit
its column in Parquet.

Standard output (``-``) is written row by row and cannot be resumed.
"""

from collections.abc import Coroutine, Mapping
from concurrent.futures import Executor
from pathlib import Path
from typing import Any, Final, overload

from pytikv.client.arguments import check_count
from pytikv.client.txn.blocking.client import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.errors import InvalidArgument
from pytikv.files.csv_writer import BY_NAME, delimiter_for
from pytikv.files.formats import output_format
from pytikv.files.raw_export import names_folder
from pytikv.jobs.arguments import check_rate
from pytikv.model.storage.dispatch import on_whole_table
from pytikv.model.table import Table
from pytikv.model.transfer.export.export_steps import FileFormat
from pytikv.model.transfer.export.exporter import ExportReport, FileExport, OnExport, export_to_stdout

__all__ = ["ExportReport", "export"]

CONCURRENCY: Final = 4


@overload  # generated
def export(
    db: TransactionClient,
    table: Table[Any],
    target: str | Path,
    *,
    format: str | None = None,
    delimiter: str = BY_NAME,
    null: str = "",
    types: Mapping[str, Any] | None = None,
    ts: int | None = None,
    concurrency: int = CONCURRENCY,
    on_progress: OnExport | None = None,
    spreadsheet: bool = True,
    executor: Executor | None = None,
    rate: float | None = None,
) -> ExportReport: ...
@overload
def export(
    db: AsyncTransactionClient,
    table: Table[Any],
    target: str | Path,
    *,
    format: str | None = None,
    delimiter: str = BY_NAME,
    null: str = "",
    types: Mapping[str, Any] | None = None,
    ts: int | None = None,
    concurrency: int = CONCURRENCY,
    on_progress: OnExport | None = None,
    spreadsheet: bool = True,
    executor: Executor | None = None,
    rate: float | None = None,
) -> Coroutine[Any, Any, ExportReport]: ...
def export(
    db: Any,
    table: Table[Any],
    target: str | Path,
    *,
    format: str | None = None,
    delimiter: str = BY_NAME,
    null: str = "",
    types: Mapping[str, Any] | None = None,
    ts: int | None = None,
    concurrency: int = CONCURRENCY,
    on_progress: OnExport | None = None,
    spreadsheet: bool = True,
    executor: Executor | None = None,
    rate: float | None = None,
) -> Any:
    """Write all rows of a table, as of one timestamp, into a file.

    Args:
        db: The client.
        table: The table.
        target: A file, or a directory for several files, which is created if the name ends in `/`. CSV and JSON are
            compressed if the name ends in `.gz` or `.zip`, and `-` writes them to standard output.
        format: "csv", "jsonl" or "parquet". None: by the name of the file.
        delimiter: Separator in CSV. By default a tab in a `.tsv` file, otherwise a comma.
        null: The string that stands for None in CSV.
        types: Other types for some columns of Parquet, as for `Select.arrow`.
        ts: Timestamp of the data. None: now.
        concurrency: Number of parts that are read at once, 1 to 64.
        on_progress: Function that is called with the report as it grows.
        spreadsheet: Whether to put an apostrophe before each CSV cell that would run as a formula. `load` removes it
            again. Pass False for a file that another program reads.
        executor: Runs the parts, in place of `concurrency`. Its workers must see the directory that contains the
            target, under the same path.
        rate: The most rows per second, of all parts together. None: no limit.

    Raises:
        InvalidArgument: The target belongs to an unfinished export of other data, or would keep old parts.
        RowError: A value would not be loaded back equal.
        ConfigError: Parquet needs the extra `arrow`.
        SnapshotTooOld: Garbage collection removed data of this timestamp.
        WorkerFailed: A worker has died. The same call continues.
        OSError: The file cannot be written.
    """
    check_count("concurrency", concurrency, low=1, high=64)
    check_rate(rate, "rows")
    name = str(target)
    chosen = output_format(name, format)
    if types and chosen != "parquet":
        raise InvalidArgument(f"only Parquet files store column types: leave out types= for the format {chosen}")
    if executor is not None and name == "-":
        raise InvalidArgument("workers cannot write to standard output: name a file, or leave out executor")
    form = FileFormat(chosen, types, delimiter_for(name, delimiter), null, spreadsheet, name.lower().endswith(".gz"))
    if name == "-":
        files = form.text_files(table.rows)
        arguments = (table, files, ts, rate, on_progress)
        return on_whole_table(table.schema, "export", db, export_to_stdout, *arguments, writes=False)
    job = FileExport(table, form, Path(target), names_folder(name) or Path(target).is_dir(), rate, on_progress)
    return on_whole_table(table.schema, "export", db, job.run, ts, concurrency, executor, writes=False)
