"""`table load` and `table export`: tables from and to files."""

from __future__ import annotations

import dataclasses
import functools
import logging
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from pytikv.errors import IncompleteWrite
from pytikv.tools.cli import output
from pytikv.tools.cli.failures import FAILED, INTERRUPTED, USAGE, Failure, fail, for_commands
from pytikv.tools.cli.file_options import FORMAT, CsvFlags, InputFlags, delimiter_of, print_loaded, tell_of_formulas
from pytikv.tools.cli.options import check_at, command
from pytikv.tools.cli.session import transaction_client
from pytikv.tools.cli.table.modules import NameArgument, ReadFlags, TableFlags, declarations, find_table
from pytikv.tools.cli.workers import WorkerFlags

if TYPE_CHECKING:
    from concurrent.futures import Executor
    from contextlib import AbstractContextManager

    from pytikv.model.bulk import LoadReport


_NOT_RESUMABLE = "with --resume FILE, a load can be resumed, unless the table gives the rows their ids"
_SILENT = logging.NullHandler()
_SplitOption = Annotated[
    int, typer.Option(metavar="REGIONS", ge=0, le=1024, description="Number of regions to create before loading.")
]
_RateOption = Annotated[float | None, typer.Option(metavar="ROWS", ge=1, description="Limit for rows per second.")]
_SourceArgument = Annotated[
    str,
    typer.Argument(
        description="File (.parquet, .xlsx, .xlsb, .xls, .ods; .csv, .jsonl, also .gz or .zip) or folder of Parquet or "
        "text files. - reads standard input."
    ),
]


@dataclasses.dataclass(frozen=True)
class CellFlags:
    """How the texts of a file become values. The fields are arguments of `pytikv.model.bulk.load`."""

    null: Annotated[
        str | None, typer.Option(description="The only text that means None. Default: an empty cell, NULL or \\N.")
    ] = None
    encoding: Annotated[
        str | None,
        typer.Option(metavar="NAME", description="Character encoding of the file, such as cp1252. Default: UTF-8."),
    ] = None
    decimal: Annotated[
        str | None,
        typer.Option(metavar="point|comma", description="Decimal mark, point or comma. Default: detected per column."),
    ] = None
    date_format: Annotated[
        str | None,
        typer.Option(
            metavar="FORMAT", description="DD/MM/YYYY or MM/DD/YYYY, also with YY. Default: detected per column."
        ),
    ] = None
    time_zone: Annotated[
        str | None,
        typer.Option(
            metavar="ZONE", description="Time zone of times without an offset: Europe/Berlin or +01:00. Default: none."
        ),
    ] = None


@dataclasses.dataclass(frozen=True)
class LossFlags:
    """What a load may lose."""

    drop_column: Annotated[
        list[str] | None,
        typer.Option(metavar="NAME", description="A column that matches no field, and may be left out."),
    ] = None
    drop_unknown_columns: Annotated[
        bool, typer.Option("--drop-unknown-columns", description="Leave out all columns that match no field.")
    ] = False
    reset_field: Annotated[
        list[str] | None,
        typer.Option(metavar="NAME", description="A field without a column, which may get its default in stored rows."),
    ] = None
    reset_missing_fields: Annotated[
        bool,
        typer.Option(
            "--reset-missing-fields", description="Give all fields without a column their defaults in stored rows."
        ),
    ] = False
    keep_last: Annotated[bool, typer.Option("--keep-last", description="Of the rows with one key, keep the last.")] = (
        False
    )
    defer_field: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME",
            description="A reference field to leave None for now. "
            "Load the file again after its parent rows to fill it.",
        ),
    ] = None

    def arguments(self) -> dict[str, Any]:
        """Return the arguments of `pytikv.model.bulk.load`. Raises Failure for flags that exclude each other."""
        # Names can say more than True does, so neither flag of a pair may override the other.
        if self.drop_column and self.drop_unknown_columns:
            raise Failure("--drop-column cannot be combined with --drop-unknown-columns", code=USAGE)
        if self.reset_field and self.reset_missing_fields:
            raise Failure("--reset-field cannot be combined with --reset-missing-fields", code=USAGE)
        return {
            "drop_columns": self.drop_column or self.drop_unknown_columns,
            "reset_fields": self.reset_field or self.reset_missing_fields,
            "keep_last": self.keep_last,
            "defer_fields": self.defer_field or (),
        }


@command("pytikv table load flight flights.csv.zip --null NA --max-errors 100 --resume state")
def load(
    name: NameArgument,
    file: _SourceArgument,
    format_: Annotated[Literal["csv", "dump", "jsonl", "parquet", "xlsx", "xls", "ods", "xlsb"] | None, FORMAT] = None,
    reading: InputFlags = InputFlags(),
    cells: CellFlags = CellFlags(),
    max_errors: Annotated[int, typer.Option(ge=0, description="Number of bad rows to report and skip.")] = 0,
    split: _SplitOption = 0,
    jobs: Annotated[int, typer.Option(ge=1, le=1024, description="Number of transactions at once.")] = 8,
    rate: _RateOption = None,
    losses: LossFlags = LossFlags(),
    workers: WorkerFlags = WorkerFlags(),
    flags: TableFlags = TableFlags(),
) -> None:
    """Write the rows of a CSV, JSON or Parquet file or a workbook into a table, with all indexes.

    Cells are converted to the types of the table's class.

    A row replaces the whole stored row with its key. Fields without a column get their defaults.

    The load stops before it drops a column, resets a stored value or meets a key twice, unless a flag allows that.

    With --processes or --dask, the files of a folder are loaded at once, and the same command can resume.
    """
    from pytikv.introspection.collector import fewer_collections
    from pytikv.model.bulk import load as load_rows

    # The command prints the report itself. Without a handler, Python would print the load's warning as well.
    logging.getLogger("pytikv.load").addHandler(_SILENT)
    table = find_table(flags.tables, name)
    with (
        fewer_collections(),
        transaction_client(flags.url) as db,
        workers.executor(functools.partial(declarations, flags.tables)) as executor,
        output.task(f"load {name}", known=file != "-") as update,
    ):
        written, is_resumable = 0, reading.resume is not None or executor is not None

        def tell(report: LoadReport) -> None:
            nonlocal written
            written = report.acknowledged
            rows = report.rows + report.skipped
            update(total=report.size_bytes, completed=report.done_bytes, detail=f"{rows:,} rows")

        try:
            report = load_rows(
                db,
                table,
                file,
                format=format_,
                **_layout(reading),
                **vars(cells),
                max_errors=max_errors,
                checkpoint=reading.resume,
                split=split,
                concurrency=jobs,
                on_progress=tell,
                **losses.arguments(),
                executor=executor,
                rate=rate,
            )
        except IncompleteWrite as error:
            report = error.result
        except KeyboardInterrupt:
            _note_interruption(written, is_resumable)
            raise typer.Exit(INTERRUPTED) from None
    _finish(report, resumable=is_resumable, as_json=flags.as_json)


def _layout(reading: InputFlags) -> dict[str, Any]:
    """Return the arguments of `load` that say where the cells of a file are."""
    return {
        "delimiter": delimiter_of(reading.delimiter) if reading.delimiter else None,
        "columns": reading.column_names(),
        "sheet": reading.sheet,
        "escapes": reading.escapes,
        "spreadsheet": reading.spreadsheet,
    }


def _note_interruption(written: int, is_resumable: bool) -> None:
    how = "run the same command again to resume" if is_resumable else _NOT_RESUMABLE
    output.note(f"interrupted: rows up to {written:,} are safely written; {how}")


def _executor(workers: WorkerFlags, flags: TableFlags) -> AbstractContextManager[Executor | None]:
    """Provide the executor. New processes import the tables as the command has."""
    return workers.executor(functools.partial(declarations, flags.tables) if flags.tables else None)


def _finish(report: LoadReport, *, resumable: bool, as_json: bool) -> None:
    notes = list(map(for_commands, report.notes))
    if as_json:
        output.print_json(
            {
                "rows": report.rows,
                "skipped": report.skipped,
                "duplicates": report.duplicates,
                "acknowledged": report.acknowledged,
                "errors": [{"line": line, "reason": for_commands(reason)} for line, reason in report.errors],
                "notes": notes,
                "complete": report.is_complete,
                "seconds": round(report.seconds, 3),
                "rows_per_second": round(report.rows_per_second),
            }
        )
    else:
        for note in notes:
            output.note(note)
        bad = [f"line {line}: {for_commands(reason)}" for line, reason in report.errors]
        print_loaded(report.rows, report.seconds, report.rows_per_second, report.skipped, bad)
        if not report.is_complete:
            how = "; run the same command again to resume" if resumable else ""
            output.note(f"stopped: rows up to {report.acknowledged:,} are safely written{how}")
    if report.error is not None:
        raise typer.Exit(fail(report.error, as_json=as_json))
    if not report.is_complete:
        raise typer.Exit(FAILED)


@command("pytikv table export flight flights.jsonl.gz")
def export(
    name: NameArgument,
    file: Annotated[
        str,
        typer.Argument(
            description="File (.parquet; .csv, .jsonl, also .gz or .zip), directory for several files (DIR/), or -."
        ),
    ],
    format_: Annotated[Literal["csv", "jsonl", "parquet"] | None, FORMAT] = None,
    writing: CsvFlags = CsvFlags(),
    null: Annotated[str, typer.Option(description="Text for None.")] = "",
    types: Annotated[
        list[str] | None,
        typer.Option(
            "--type",
            metavar="FIELD=TYPE",
            description="Parquet type, as in 'price=decimal(12,2)' or 'datetime=timestamp[us]'.",
        ),
    ] = None,
    at: Annotated[
        int | None, typer.Option(metavar="TIMESTAMP", description="Timestamp of the data. Default: now.")
    ] = None,
    jobs: Annotated[int, typer.Option(ge=1, le=64, description="Number of key ranges to read at once.")] = 4,
    rate: _RateOption = None,
    workers: WorkerFlags = WorkerFlags(),
    flags: ReadFlags = ReadFlags(),
) -> None:
    """Write all rows of a table, as of one timestamp, into a file. The file appears only when it is complete.

    If the command is interrupted, run it again to continue.
    """
    from pytikv.files.csv_writer import BY_NAME
    from pytikv.model.export import export as export_rows

    # The command prints the notes itself.
    logging.getLogger("pytikv.export").addHandler(_SILENT)
    check_at(at)
    table = flags.table(name)
    with (
        flags.connect() as db,
        _executor(workers, flags) as executor,
        output.task(f"export {name}", known=True) as update,
    ):
        report = export_rows(
            db,
            table,
            file,
            format=format_,
            delimiter=BY_NAME if writing.delimiter is None else delimiter_of(writing.delimiter),
            spreadsheet=writing.spreadsheet,
            null=null,
            types=_types(types or []),
            ts=at,
            concurrency=jobs,
            executor=executor,
            rate=rate,
            on_progress=lambda now: update(total=now.parts, completed=now.done_parts, detail=f"{now.rows:,} rows"),
        )
    for note in report.notes:
        output.warn(for_commands(note))
    tell_of_formulas(report.formulas, writing)
    files = [str(path) for path in report.files]
    if flags.as_json and file != "-":
        output.print_json({"rows": report.rows, "ts": report.ts, "files": files})
    else:
        where = "standard output" if file == "-" else file if len(files) == 1 else f"{len(files)} files in {file}"
        output.note(f"{output.amount(report.rows, 'row')} written to {where}")


def _types(words: list[str]) -> dict[str, str]:
    if not all("=" in word for word in words):
        raise Failure("--type takes a field and a type, as in --type at=timestamp[us]", code=USAGE)
    return dict(word.split("=", 1) for word in words)
