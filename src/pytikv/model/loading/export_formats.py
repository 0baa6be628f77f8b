"""What an export needs from a file format, and the text formats. Parquet is in `arrow.parquet`."""

from __future__ import annotations

import contextlib
import copy
import gzip
import shutil
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, BinaryIO, Protocol

from pytikv.model.files.json_objects import ObjectReader
from pytikv.model.files.read_back import ReadBack
from pytikv.model.files.text_rows import TextRows
from pytikv.model.files.written import Written
from pytikv.model.queries.planning.plans import Plan
from pytikv.model.queries.running.executor import RowPages
from pytikv.model.rows.by_key import Reader, Rows
from pytikv.transfer.csv_rows import QuotedText
from pytikv.transfer.csv_writer import CsvWriter


class Files(Protocol):
    """Writes the files of one format. Threads and tasks may share it. Only parts with one `identity` can be joined."""

    suffix: str
    identity: str

    async def write(self, txn: Reader, plan: Plan, out: BinaryIO, goes_on: Callable[[int], bool]) -> Written:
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

    async def write(self, txn: Reader, plan: Plan, out: BinaryIO, goes_on: Callable[[int], bool]) -> Written:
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
