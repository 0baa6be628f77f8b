"""The work function of an export: each step writes the next rows of a part to one file, called a piece."""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import gzip
import shutil
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, BinaryIO, Final, NamedTuple, Protocol

from pytikv._support.properties import cached_property
from pytikv.errors import InvalidArgument
from pytikv.jobs.parts import JobPart
from pytikv.jobs.turns import Turn
from pytikv.model.files.arrow_input import require_pyarrow
from pytikv.model.files.json_objects import ObjectReader
from pytikv.model.files.read_back import ReadBack
from pytikv.model.files.text_rows import TextRows
from pytikv.model.files.written import Written
from pytikv.model.loading.export_folder import PartFiles, WorkFolder
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.planning.plans import QueryPlan
from pytikv.model.queries.running.executor import RowPages
from pytikv.model.rows.by_key import Reader, Rows
from pytikv.model.storage.layout import Span
from pytikv.model.table import Table
from pytikv.transfer.csv_rows import QuotedText
from pytikv.transfer.csv_writer import CsvWriter
from pytikv.transfer.dumper import replace_atomically

PIECE_ROWS = 20_000
_PIECE_BYTES: Final = 32 << 20


class FileForm(NamedTuple):
    """The arguments of an export that shape its files. Unlike `Files`, they can be sent to a worker."""

    format: str
    types: Mapping[str, Any] | None = None
    delimiter: str = ","
    null: str = ""
    spreadsheet: bool = False
    is_packed: bool = False

    def files(self, rows: Rows[Any]) -> Files:
        """Return the writer of a table's files. Raises InvalidArgument, ConfigError."""
        if self.format != "parquet":
            return self.text_files(rows)
        require_pyarrow("Parquet files")
        from pytikv.model.arrow.parquet import ParquetFiles

        return ParquetFiles(rows, self.types)

    def text_files(self, rows: Rows[Any]) -> TextFiles:
        """Like `files`, for CSV and JSON lines."""
        csv = CsvWriter(self.delimiter, self.null, spreadsheet=self.spreadsheet)
        return TextFiles(rows, self.format, csv, self.null, is_packed=self.is_packed)


def rest_of(table: Table[Any], part: JobPart) -> QueryPlan:
    """Return the plan that reads the rows after the position of a part."""
    whole = table.queries.planner.plan(Query())
    (start, end), size = part.rest, whole.head_size
    return dataclasses.replace(whole, spans=[[Span(start[:size], start[size:], end[size:])]])


@dataclasses.dataclass
class ExportSteps:
    """Exports the parts of a table. With `completes`, the last step of a part joins its pieces."""

    table: Table[Any]
    form: FileForm
    folder: WorkFolder
    completes: bool

    @cached_property
    def _files(self) -> Files:
        return self.form.files(self.table.rows)

    async def work(self, turn: Turn) -> None:
        """Implements `Work`. A turn is one step, because the ledger learns of a worker's steps only after its turn."""
        assert turn.ts is not None
        files = self.folder.of_part(turn.ts, turn.part.number)
        if not self.folder.path.is_dir():
            raise InvalidArgument(
                f"a worker cannot see {self.folder.path}: export to a file system that all workers share"
            )
        files.folder.mkdir(exist_ok=True)
        rows, written = await self._write_piece(turn, files)
        is_done = written.last_key is None
        position = written.last_key or turn.part.end
        part = turn.part.moved(position, is_done=is_done, rows=rows, formulas=written.formulas)
        if is_done and self.completes:
            self._complete(part, files)
        turn.advance(part, rows)

    async def _write_piece(self, turn: Turn, files: PartFiles) -> tuple[int, Written]:
        first, rows = turn.part.counts.get("rows", 0), 0
        most_rows = min(PIECE_ROWS, turn.allowance or PIECE_ROWS)

        def goes_on(count: int) -> bool:
            nonlocal rows
            rows += count
            return rows < most_rows and out.tell() < _PIECE_BYTES

        def publish(temporary: Path, _: Path) -> None:
            if rows:
                temporary.replace(files.piece(first, first + rows))

        plan = rest_of(self.table, turn.part)
        with replace_atomically(files.folder / "piece", publish) as out:
            written = await self._files.write(turn.db.snapshot(turn.ts, cache=False), plan, out, goes_on)
        return rows, written

    def _complete(self, part: JobPart, files: PartFiles) -> None:
        rows = part.counts["rows"]
        with replace_atomically(files.complete(rows)) as out:
            self._files.join(files.pieces(rows), out)


# --- export formats ---------------------------------------------------------------------------------------------------
# What an export needs from a file format, and the text formats. Parquet is in `arrow.parquet`.


class Files(Protocol):
    """Writes the files of one format. Threads and tasks may share it. Only parts with one `identity` can be joined."""

    suffix: str
    identity: str

    async def write(self, txn: Reader, plan: QueryPlan, out: BinaryIO, goes_on: Callable[[int], bool]) -> Written:
        """Write the rows of a plan. After each page, call `goes_on` with its row count, and stop if that is false."""
        ...

    def join(self, parts: Sequence[Path], out: BinaryIO) -> None:
        """Write one complete file with the rows of some parts."""


class TextFiles:
    """The JSON lines or CSV files of one table. Implements `Files`."""

    def __init__(self, rows: Rows[Any], format: str, csv: CsvWriter, null: str, *, is_packed: bool) -> None:
        self.identity = format + csv.variant
        self.suffix = format + (".gz" if is_packed else "")
        self.format = format
        self.csv = csv
        self._rows = rows
        self._is_json = format == "jsonl"
        self._is_packed = is_packed
        self._texts = texts = TextRows(rows.records, null=null)
        self._read_object = ObjectReader(texts, texts.note)
        self._read_cells = texts.columns(texts.header).one
        self._read_back = ReadBack(rows.records, rows.schema.key_fields, format)

    async def write(self, txn: Reader, plan: QueryPlan, out: BinaryIO, goes_on: Callable[[int], bool]) -> Written:
        """Write the lines of some rows, without a header."""
        pages = RowPages(txn, self._rows, plan)
        # Each call counts its own formulas.
        csv = copy.copy(self.csv)
        with gzip.GzipFile(fileobj=out, mode="wb") if self._is_packed else contextlib.nullcontext(out) as data:
            while rows := await pages.next_records():
                data.write(self._lines(rows, csv))
                if not goes_on(len(rows)):
                    return Written(pages.last_key, csv.formulas)
        return Written(None, csv.formulas)

    def _lines(self, rows: list[Any], csv: CsvWriter) -> bytes:
        """Return the lines of some records. Raises RowError if one would not be loaded as it is."""
        sample = self._read_back.sample(rows)
        if self._is_json:
            objects = list(map(self._texts.to_json, rows))
            self._read_back.check(sample, objects, lambda line: self._read_object(line.decode()))
            return b"".join([line + b"\n" for line in objects])
        cells = list(map(self._texts.to_cells, rows))
        self._read_back.check(sample, cells, lambda row: self._read_cells([self._as_read(cell) for cell in row]))
        return "".join(map(csv.line, cells)).encode("utf-8", "surrogateescape")

    def _as_read(self, cell: str | None) -> str:
        if cell is None:
            return self._texts.null
        return QuotedText(cell) if cell in self._texts.nulls else cell

    def join(self, parts: Sequence[Path], out: BinaryIO) -> None:
        """Write the header, and copy the parts behind it."""
        head = b"" if self._is_json else copy.copy(self.csv).header(self._texts.header).encode()
        out.write(gzip.compress(head) if self._is_packed else head)
        for path in parts:
            with path.open("rb") as part:
                shutil.copyfileobj(part, out, 1 << 20)
