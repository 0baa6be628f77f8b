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
import logging
import shutil
import sys
from collections.abc import Callable, Coroutine, Mapping, Sequence
from pathlib import Path
from typing import Any, BinaryIO, Final, Protocol, overload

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
from pytikv.model.files.json_objects import ObjectReader
from pytikv.model.files.read_back import ReadBack
from pytikv.model.files.text_rows import TextRows
from pytikv.model.queries.pages import RowPages
from pytikv.model.queries.plans import Plan
from pytikv.model.regions import TablePart, part_plan, table_parts
from pytikv.model.rows.by_key import Reader, Rows
from pytikv.model.table import Table
from pytikv.transfer.csv_rows import QuotedText
from pytikv.transfer.csv_writer import BY_NAME, CsvWriter, delimiter_for, formulas_note
from pytikv.transfer.dumper import check_target, exported_file, names_folder, replace_atomically
from pytikv.transfer.formats import output_format

__all__ = ["ExportReport", "export"]

logger: Final = logging.getLogger("pytikv.export")

_CONCURRENCY: Final = 4
_MANIFEST: Final = "manifest.json"
_CONTINUED: Final = (
    "this run continued an unfinished export, so the rows are as they were when that one began: "
    "export again for the present rows"
)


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
        form = _TextFiles(table.rows, chosen, csv, null, is_packed=name.lower().endswith(".gz"))
        if name == "-":
            return on_whole_table(table.schema, "export", db, _to_stdout, table, form, ts, on_progress)
    job = _FileExport(table, form, Path(target), names_folder(name) or Path(target).is_dir(), on_progress)
    return on_whole_table(table.schema, "export", db, job.run, ts, concurrency)


class Files(Protocol):
    """Writes the files of one format. Only parts with the same `identity` can be joined."""

    suffix: str
    identity: str

    async def write(self, txn: Reader, plan: Plan, out: BinaryIO, tell: Callable[[int], None]) -> None:
        """Write the rows of a part. `tell` is called with the number of rows of each page."""

    def join(self, parts: Sequence[Path], out: BinaryIO) -> None:
        """Write one complete file with the rows of some parts."""


class _TextFiles:
    """The JSON lines or CSV files of one table. Implements `Files`."""

    def __init__(self, rows: Rows[Any], format: str, csv: CsvWriter, null: str, *, is_packed: bool) -> None:
        self.identity = format + csv.variant
        self.suffix = format + (".gz" if is_packed else "")
        self.csv = csv
        self._rows = rows
        self._is_json = format == "jsonl"
        self._is_packed = is_packed
        self._texts = texts = TextRows(rows.records, null=null)
        self._read_object = ObjectReader(texts, texts.note)
        self._read_cells = texts.columns(texts.header).one
        self._read_back = ReadBack(rows.records, rows.schema.key_fields, format)

    async def write(self, txn: Reader, plan: Plan, out: BinaryIO, tell: Callable[[int], None]) -> None:
        pages = RowPages(txn, self._rows, plan)
        with gzip.GzipFile(fileobj=out, mode="wb") if self._is_packed else contextlib.nullcontext(out) as data:
            while rows := await pages.next_records():
                data.write(self._lines(rows))
                tell(len(rows))

    def _lines(self, rows: list[Any]) -> bytes:
        """Return the lines of some records. Raises RowError if one would not be loaded as it is."""
        sample = self._read_back.sample(rows)
        if self._is_json:
            objects = list(map(self._texts.to_json, rows))
            self._read_back.check(sample, objects, lambda line: self._read_object(line.decode()))
            return b"".join([line + b"\n" for line in objects])
        cells = list(map(self._texts.to_cells, rows))
        self._read_back.check(sample, cells, lambda row: self._read_cells([self._as_read(cell) for cell in row]))
        return "".join(map(self.csv.line, cells)).encode("utf-8", "surrogateescape")

    def _as_read(self, cell: str | None) -> str:
        if cell is None:
            return self._texts.null
        return QuotedText(cell) if cell in self._texts.nulls else cell

    def join(self, parts: Sequence[Path], out: BinaryIO) -> None:
        head = b"" if self._is_json else self.csv.header(self._texts.header).encode()
        out.write(gzip.compress(head) if self._is_packed else head)
        for path in parts:
            with path.open("rb") as part:
                shutil.copyfileobj(part, out, 1 << 20)


async def _to_stdout(
    db: AsyncTransactionClient, table: Table[Any], form: _TextFiles, ts: int | None, on_progress: OnExport | None
) -> ExportReport:
    if ts is not None:
        await _check_timestamp(db, ts)
    async with AsyncHeldBarrier(db, "export", ts) as held:
        parts = await table_parts(db, table, held)
        report = ExportReport(parts[0].ts, len(parts))
        out = sys.stdout.buffer
        sys.stdout.flush()
        form.join([], out)  # only the header
        tell = functools.partial(_tell, report, on_progress)
        for part in parts:
            await form.write(db.snapshot(part.ts), part_plan(table, part), out, tell)
            report.done_parts += 1
    out.flush()
    report.formulas = form.csv.formulas
    return _with_notes(report, table, has_old_rows=False)


def _with_notes(report: ExportReport, table: Table[Any], *, has_old_rows: bool) -> ExportReport:
    """Add the notes to the report of a finished export, and log them."""
    if has_old_rows:
        report.notes.append(_CONTINUED)
    if report.formulas:
        report.notes.append(formulas_note(report.formulas))
    for note in report.notes:
        logger.warning("the export of table %r: %s", table.name, note)
    return report


async def _check_timestamp(db: AsyncTransactionClient, ts: int) -> None:
    """Raise InvalidArgument or SnapshotTooOld if the store cannot be read at `ts`."""
    await db.snapshot(ts)
    async with AsyncHeldBarrier(db, "export-check", ts):
        pass


def _tell(report: ExportReport, on_progress: OnExport | None, count: int) -> None:
    report.rows += count
    if on_progress is not None:
        on_progress(report)


# --- files ------------------------------------------------------------------------------------------------------------


@dataclasses.dataclass(slots=True)
class _Manifest:
    """What an export consists of, and how far it is."""

    store: str
    """The cluster and keyspace. In another store, the timestamp of the parts would show other rows or none."""
    format: str
    parts: list[TablePart]
    rows: dict[int, int] = dataclasses.field(default_factory=dict)
    """The number of rows of each finished part."""
    formulas: int = 0
    is_continued: bool = False
    """Whether an earlier run has begun the export."""

    def write(self, path: Path) -> None:
        first = self.parts[0]
        state = {
            "store": self.store,
            "table": first.table,
            "fingerprint": first.fingerprint,
            "format": self.format,
            "ts": first.ts,
            "parts": [[part.head.hex(), part.start.hex(), part.end.hex()] for part in self.parts],
            "rows": self.rows,
            "formulas": self.formulas,
        }
        with replace_atomically(path) as out:
            out.write(json.dumps(state).encode())


def _read_manifest(path: Path, store: str) -> _Manifest:
    """Read a manifest. One of an earlier version names no store, and counts as one of `store`."""
    try:
        held = json.loads(path.read_bytes())
        rows = {int(number): int(count) for number, count in held["rows"].items()}
        common = (held["table"], held["fingerprint"], held["ts"])
        parts = [TablePart(*common, *map(bytes.fromhex, borders)) for borders in held["parts"]]
        return _Manifest(
            held.get("store", store), held["format"], parts, rows, held.get("formulas", 0), is_continued=True
        )
    except (ValueError, KeyError, TypeError) as error:
        raise InvalidArgument(f"{path} is not a valid export manifest: {error}") from None


@dataclasses.dataclass
class _FileExport:
    """One export into files. Its working directory has a manifest and one file for each finished part."""

    _table: Table[Any]
    _form: Files
    _target: Path
    _is_folder: bool
    _on_progress: OnExport | None

    def __post_init__(self) -> None:
        self._work = self._target.parent / f".{self._target.name}.export"

    async def run(self, db: AsyncTransactionClient, ts: int | None, concurrency: int) -> ExportReport:
        if ts is not None:
            await _check_timestamp(db, ts)
        self._prepare_target()
        manifest = await self._open(db, ts)
        numbers, done = range(len(manifest.parts)), manifest.rows
        report = ExportReport(manifest.parts[0].ts, len(numbers), len(done), sum(done.values()))
        report.formulas = manifest.formulas
        if refusal := await self._write_missing(db, manifest, report, concurrency):
            # A correction of the row would not be visible at this timestamp, so the export cannot be resumed.
            shutil.rmtree(self._work)
            raise refusal
        if self._is_folder:
            report.files = [self._join([number], self._target / self._file(number).name) for number in numbers]
        else:
            report.files = [self._join(numbers, self._target)]
        shutil.rmtree(self._work)
        return _with_notes(report, self._table, has_old_rows=manifest.is_continued and ts is None)

    def _prepare_target(self) -> None:
        # An error about a missing folder should name it, and not the working directory.
        self._target.parent.stat()
        if self._is_folder:
            self._target.mkdir(exist_ok=True)
        else:
            check_target(self._target)

    async def _open(self, db: AsyncTransactionClient, ts: int | None) -> _Manifest:
        """Open the working directory of an earlier run, or create one."""
        table, path = self._table, self._work / _MANIFEST
        store = f"{db.cluster_id}/{db.config.keyspace or ''}"
        if path.is_file():
            held = _read_manifest(path, store)
            first = held.parts[0]
            if held.store != store or not await _is_spoiled(db, first.ts):
                wanted = (store, self._form.identity, table.name, table.schema.fingerprint)
                if (held.store, held.format, first.table, first.fingerprint) == wanted and ts in (None, first.ts):
                    return held
                raise InvalidArgument(
                    f"{self._work} belongs to an unfinished export of other data: finish or delete it"
                )
            shutil.rmtree(self._work)
        manifest = _Manifest(store, self._form.identity, await table_parts(db, table, ts))
        self._refuse_surplus_parts(len(manifest.parts))
        self._work.mkdir(exist_ok=True)
        manifest.write(path)
        return manifest

    def _refuse_surplus_parts(self, parts: int) -> None:
        """Raise InvalidArgument if a target directory would keep old parts, which readers would take for new rows."""
        for path in sorted(self._target.glob(f"{'[0-9]' * 5}.{self._form.suffix}")):
            if int(path.name[:5]) >= parts:
                raise InvalidArgument(
                    f"{path} is a part of an earlier export that this one would not replace: "
                    "delete the old parts, or name another directory"
                )

    async def _write_missing(
        self, db: AsyncTransactionClient, manifest: _Manifest, report: ExportReport, concurrency: int
    ) -> RowError | None:
        """Export the parts that have no file yet. Return the error about a row that cannot be exported."""
        earlier_formulas = manifest.formulas

        async def one(number: int) -> None:
            manifest.rows[number] = await self._write_part(db, manifest.parts[number], self._file(number), report)
            report.done_parts += 1
            if isinstance(self._form, _TextFiles):
                manifest.formulas = report.formulas = earlier_formulas + self._form.csv.formulas
            manifest.write(self._work / _MANIFEST)

        jobs = [functools.partial(one, number) for number in range(report.parts) if number not in manifest.rows]
        async with AsyncHeldBarrier(db, "export", report.ts, resumable=True):
            try:
                if jobs:
                    await run_bounded(backend_of(db).rt, jobs, concurrency)
            except RowError as error:
                return error
        return None

    async def _write_part(self, db: AsyncTransactionClient, part: TablePart, path: Path, report: ExportReport) -> int:
        """Export one part into its file. Return the number of rows."""
        count = 0

        def counted(rows: int) -> None:
            nonlocal count
            count += rows
            _tell(report, self._on_progress, rows)

        with replace_atomically(path) as out:
            await self._form.write(db.snapshot(part.ts), part_plan(self._table, part), out, counted)
        return count

    def _file(self, number: int) -> Path:
        return self._work / f"{number:05}.{self._form.suffix}"

    def _join(self, numbers: Sequence[int], target: Path) -> Path:
        with exported_file(target) as out:
            self._form.join(list(map(self._file, numbers)), out)
        return target


async def _is_spoiled(db: AsyncTransactionClient, ts: int) -> bool:
    """Tell whether an earlier export from this store can never be finished, because its timestamp cannot be read."""
    try:
        await _check_timestamp(db, ts)
    except (InvalidArgument, SnapshotTooOld):
        return True
    return False
