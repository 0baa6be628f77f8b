# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""Export all rows of a table, as of one timestamp, as JSON lines, CSV or Parquet.

    report = export(db, users, "users.jsonl.gz")

The table is read in parallel parts (see `regions`), each into a file in the working directory `.NAME.export` beside the
target. The parts are then joined, and the target appears only when it is complete. If the target is a directory, each
part becomes a file in it (`00000.jsonl`, ...). Rows are ordered by key within a shard.

An interrupted export leaves the working directory. The same call then reads only the missing parts, at the same
timestamp. A GC barrier keeps that timestamp readable during the export, and for ten minutes after an interruption. If
garbage collection has passed it nevertheless, the call starts again.

A row that `load` would not read back equal stops the export with a RowError. Only types that JSON cannot tell apart
cause this, such as bytes in a field of type Any, which the codec msgpack can store. So does a value that does not fit
its column in Parquet.

Standard output (``-``) is written row by row and cannot be resumed.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import gzip
import json
import shutil
import sys
from collections.abc import Callable, Coroutine, Mapping, Sequence
from pathlib import Path
from typing import Any, BinaryIO, Final, Protocol, cast, overload

from pytikv._pickles import loads_older_pickles
from pytikv.client.arguments import check_count
from pytikv.client.requests.by_region import run_bounded
from pytikv.client.txn.access import backend_of
from pytikv.client.txn.barrier import AsyncHeldBarrier
from pytikv.client.txn.blocking import TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.errors import InvalidArgument, SnapshotTooOld
from pytikv.model.dispatch import on_whole_table
from pytikv.model.errors import RowError
from pytikv.model.files.arrow_input import require_pyarrow
from pytikv.model.files.lines import Lines
from pytikv.model.queries.pages import RowPages
from pytikv.model.queries.plans import Plan
from pytikv.model.regions import TablePart, part_pages, part_plan, table_parts
from pytikv.model.rows.by_key import Reader, Rows
from pytikv.model.table import Table
from pytikv.transfer.csv_writer import BY_NAME, CsvWriter, delimiter_for
from pytikv.transfer.dumper import check_target, exported_file, names_folder, replace_atomically
from pytikv.transfer.formats import output_format

__all__ = ["ExportReport", "export"]

_CONCURRENCY: Final = 4
_MANIFEST: Final = "manifest.json"


@loads_older_pickles
@dataclasses.dataclass(slots=True)
class ExportReport:
    """The result of an export. It is updated during the export.

    Attributes:
        ts: Timestamp of the rows.
        parts: Number of parts.
        done_parts: Number of finished parts, those of an earlier run included.
        rows: Number of exported rows.
        files: The files that were written. Empty for standard output.
        formulas: Number of cells of CSV that a spreadsheet would run as formulas. After an interruption, some may
            be counted twice.
    """

    ts: int
    parts: int
    done_parts: int = 0
    rows: int = 0
    files: list[Path] = dataclasses.field(default_factory=list)
    formulas: int = 0


OnExport = Callable[[ExportReport], None]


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
    concurrency: int = _CONCURRENCY,
    on_progress: OnExport | None = None,
    spreadsheet: bool = False,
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
    concurrency: int = _CONCURRENCY,
    on_progress: OnExport | None = None,
    spreadsheet: bool = False,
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
    concurrency: int = _CONCURRENCY,
    on_progress: OnExport | None = None,
    spreadsheet: bool = False,
) -> Any:
    """Write all rows of a table, as of one timestamp, into a file.

    Args:
        db: The client.
        table: The table.
        target: A file, or a directory for several files, which is created if the name ends in `/`. CSV and JSON are
            compressed if the name ends in `.gz` or `.zip`, and `-` writes them to standard output.
        format: "csv", "jsonl" or "parquet". None: by the name of the file.
        delimiter: Separator in CSV. By default a tab in a `.tsv` file, otherwise a comma.
        null: Text for None in CSV.
        types: Other types for some columns of Parquet, as for `Table.arrow`.
        ts: Timestamp of the data. None: now.
        concurrency: Number of parts that are read at once, 1 to 64.
        on_progress: Function that is called with the report as it grows.
        spreadsheet: Whether to put an apostrophe before each text of CSV that would run as a formula. A load keeps the
            apostrophe, so such a file is no copy of the data.

    Raises:
        InvalidArgument: The target belongs to an unfinished export of other data, or would keep old parts.
        RowError: A value would not be loaded back equal.
        ConfigError: Parquet needs the extra `arrow`.
        SnapshotTooOld: Garbage collection removed data of this timestamp.
        OSError: The file cannot be written.
    """
    check_count("concurrency", concurrency, low=1, high=64)
    name = str(target)
    chosen = output_format(name, format)
    if spreadsheet and chosen != "csv":
        raise InvalidArgument(f"only CSV can be written for a spreadsheet, not {chosen}")
    form: Files
    if chosen == "parquet":
        require_pyarrow("Parquet files")
        from pytikv.model.arrow.parquet import ParquetFiles

        form = ParquetFiles(table.rows, types)
    else:
        if types:
            raise InvalidArgument(f"only Parquet has types of columns, not {chosen}")
        csv = CsvWriter(delimiter_for(name, delimiter), null, spreadsheet=spreadsheet)
        lines = Lines(table.rows.records, table.schema.key_fields, chosen, csv, null)
        if name == "-":
            return on_whole_table(table.schema, "export", db, _to_stdout, table, lines, ts, on_progress)
        form = _TextFiles(table.rows, lines, is_packed=name.lower().endswith(".gz"))
    return on_whole_table(
        table.schema,
        "export",
        db,
        _to_files,
        table,
        form,
        Path(target),
        names_folder(name) or Path(target).is_dir(),
        ts,
        concurrency,
        on_progress,
    )


class Files(Protocol):
    """Writes the files of one format. Only parts with the same `identity` can be joined."""

    suffix: str
    identity: str

    async def write(self, txn: Reader, plan: Plan, out: BinaryIO, tell: Callable[[int], None]) -> None:
        """Write the rows of a part. `tell` is called with the number of rows of each page."""

    def join(self, parts: Sequence[Path], out: BinaryIO) -> None:
        """Write one complete file with the rows of some parts."""


class _TextFiles:
    def __init__(self, rows: Rows[Any], lines: Lines, *, is_packed: bool) -> None:
        self.identity = lines.format + lines.csv.variant
        self.suffix = lines.format + (".gz" if is_packed else "")
        self._rows = rows
        self._lines = lines
        self._is_packed = is_packed

    async def write(self, txn: Reader, plan: Plan, out: BinaryIO, tell: Callable[[int], None]) -> None:
        pages = RowPages(txn, self._rows, plan)
        with gzip.GzipFile(fileobj=out, mode="wb") if self._is_packed else contextlib.nullcontext(out) as data:
            while rows := await pages.next_records():
                data.write(self._lines.of(rows))
                tell(len(rows))

    @property
    def formulas(self) -> int:
        return self._lines.csv.formulas

    def join(self, parts: Sequence[Path], out: BinaryIO) -> None:
        head = self._lines.head()
        out.write(gzip.compress(head) if self._is_packed else head)
        for path in parts:
            with path.open("rb") as part:
                shutil.copyfileobj(part, out, 1 << 20)


async def _to_stdout(
    db: AsyncTransactionClient, table: Table[Any], lines: Lines, ts: int | None, on_progress: OnExport | None
) -> ExportReport:
    if ts is not None:
        await _check_timestamp(db, ts)
    async with AsyncHeldBarrier(db, "export", ts) as held:
        parts = await table_parts(db, table, held)
        report = ExportReport(parts[0].ts, len(parts))
        out = sys.stdout.buffer
        sys.stdout.flush()
        out.write(lines.head())
        for part in parts:
            pages = part_pages(db, table, part)
            while rows := await pages.next_records():
                out.write(lines.of(rows))
                _tell(report, len(rows), on_progress)
            report.done_parts += 1
    out.flush()
    report.formulas = lines.csv.formulas
    return report


# --- files ------------------------------------------------------------------------------------------------------------


@dataclasses.dataclass(slots=True)
class _Work:
    """The working directory of an export: a manifest and one file for each finished part."""

    path: Path
    parts: list[TablePart]
    form: Files
    store: str
    """The cluster and keyspace. In another store, the timestamp of the parts would show other rows or none."""

    def file(self, number: int) -> Path:
        return self.path / f"{number:05}.{self.form.suffix}"


async def _to_files(
    db: AsyncTransactionClient,
    table: Table[Any],
    form: Files,
    target: Path,
    is_directory: bool,
    ts: int | None,
    concurrency: int,
    on_progress: OnExport | None,
) -> ExportReport:
    if ts is not None:
        await _check_timestamp(db, ts)
    _prepare_target(target, is_directory=is_directory)
    work = await _open_work(db, table, form, target, ts)
    report = ExportReport(work.parts[0].ts, len(work.parts))
    manifest = _read_manifest(work.path)
    counts: dict[int, int] = manifest["rows"]
    earlier_formulas = report.formulas = manifest.get("formulas", 0)
    report.rows, report.done_parts = sum(counts.values()), len(counts)

    async def one(number: int) -> None:
        rows = await _write_part(db, table, work, number, lambda count: _tell(report, count, on_progress))
        counts[number] = rows
        report.done_parts += 1
        if isinstance(form, _TextFiles):
            report.formulas = earlier_formulas + form.formulas
        _write_manifest(work, counts, report.formulas)

    missing = [number for number in range(len(work.parts)) if number not in counts]
    refusal: RowError | None = None
    async with AsyncHeldBarrier(db, "export", report.ts, resumable=True):
        try:
            if missing:
                await run_bounded(
                    backend_of(db).rt, [functools.partial(one, number) for number in missing], concurrency
                )
        except RowError as error:
            refusal = error
    if refusal is not None:
        # A correction of the row would not be visible at this timestamp, so the export cannot be resumed.
        shutil.rmtree(work.path)
        raise refusal
    report.files = _publish(work, target) if is_directory else [_join(work, range(len(work.parts)), target)]
    shutil.rmtree(work.path)
    return report


async def _check_timestamp(db: AsyncTransactionClient, ts: int) -> None:
    """Raise InvalidArgument or SnapshotTooOld if the store cannot be read at `ts`."""
    await db.snapshot(ts)
    async with AsyncHeldBarrier(db, "export-check", ts):
        pass


def _prepare_target(target: Path, *, is_directory: bool) -> None:
    # An error about a missing folder should name it, and not the working directory.
    target.parent.stat()
    if is_directory:
        target.mkdir(exist_ok=True)
    else:
        check_target(target)


def _tell(report: ExportReport, count: int, on_progress: OnExport | None) -> None:
    report.rows += count
    if on_progress is not None:
        on_progress(report)


async def _open_work(db: AsyncTransactionClient, table: Table[Any], form: Files, target: Path, ts: int | None) -> _Work:
    """Open the working directory of an earlier run, or create one."""
    path = target.parent / f".{target.name}.export"
    store = f"{db.cluster_id}/{db.config.keyspace or ''}"
    if (path / _MANIFEST).is_file() and await _is_spoiled(db, _read_manifest(path), store):
        shutil.rmtree(path)
    if (path / _MANIFEST).is_file():
        held = _read_manifest(path)
        work = _Work(path, held["parts"], form, store)
        first = work.parts[0]
        same = (first.table, first.fingerprint, held["format"]) == (table.name, table.schema.fingerprint, form.identity)
        if not same or held.get("store", store) != store or (ts is not None and ts != first.ts):
            raise InvalidArgument(f"{path} belongs to an unfinished export of other data: finish or delete it")
        return work
    work = _Work(path, await table_parts(db, table, ts), form, store)
    _refuse_surplus_parts(work, target)
    path.mkdir(exist_ok=True)
    _write_manifest(work, {})
    return work


async def _is_spoiled(db: AsyncTransactionClient, held: dict[str, Any], store: str) -> bool:
    """Tell whether an earlier export from this store can never be finished, because its timestamp cannot be read."""
    if held.get("store", store) != store:
        return False
    try:
        await _check_timestamp(db, held["ts"])
    except (InvalidArgument, SnapshotTooOld):
        return True
    return False


def _refuse_surplus_parts(work: _Work, target: Path) -> None:
    """Raise InvalidArgument if a target directory would keep old parts, which its readers would take for new rows."""
    for path in sorted(target.glob(f"{'[0-9]' * 5}.{work.form.suffix}")):
        if int(path.name[:5]) >= len(work.parts):
            raise InvalidArgument(
                f"{path} is a part of an earlier export that this one would not replace: "
                "delete the old parts, or name another directory"
            )


def _write_manifest(work: _Work, counts: dict[int, int], formulas: int = 0) -> None:
    parts = work.parts
    borders = [[part.head.hex(), part.start.hex(), part.end.hex()] for part in parts]
    state = {
        "store": work.store,
        "table": parts[0].table,
        "fingerprint": parts[0].fingerprint,
        "format": work.form.identity,
        "ts": parts[0].ts,
        "parts": borders,
        "rows": counts,
        "formulas": formulas,
    }
    with replace_atomically(work.path / _MANIFEST) as out:
        out.write(json.dumps(state).encode())


def _read_manifest(path: Path) -> dict[str, Any]:
    try:
        held = json.loads((path / _MANIFEST).read_bytes())
        held["rows"] = {int(number): int(count) for number, count in held["rows"].items()}
        held["parts"] = [
            TablePart(held["table"], held["fingerprint"], held["ts"], *map(bytes.fromhex, borders))
            for borders in held["parts"]
        ]
    except (ValueError, KeyError, TypeError) as error:
        raise InvalidArgument(f"{path / _MANIFEST} is not a valid export manifest: {error}") from None
    return cast("dict[str, Any]", held)


async def _write_part(
    db: AsyncTransactionClient, table: Table[Any], work: _Work, number: int, tell: Callable[[int], None]
) -> int:
    """Export one part into its file. Return the number of rows."""
    part, count = work.parts[number], 0

    def counted(rows: int) -> None:
        nonlocal count
        count += rows
        tell(rows)

    with replace_atomically(work.file(number)) as out:
        await work.form.write(db.snapshot(part.ts), part_plan(table, part), out, counted)
    return count


def _join(work: _Work, numbers: Sequence[int], target: Path) -> Path:
    with exported_file(target) as out:
        work.form.join(list(map(work.file, numbers)), out)
    return target


def _publish(work: _Work, target: Path) -> list[Path]:
    """Write each part as a file into the target directory."""
    return [_join(work, [number], target / work.file(number).name) for number in range(len(work.parts))]
