"""Format the rows of an export as lines of JSON or CSV. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from pytikv.model.files.json_objects import ObjectReader
from pytikv.model.files.read_back import ReadBack
from pytikv.model.files.text_rows import TextRows
from pytikv.model.records.classes import Records
from pytikv.transfer.csv_rows import QuotedText
from pytikv.transfer.csv_writer import CsvWriter


class Lines:
    """Formats the records of one table. `key` has the fields that name a row in an error."""

    def __init__(self, records: Records[Any], key: Sequence[str], format: str, csv: CsvWriter, null: str) -> None:
        self.format = format
        self.csv = csv
        self._texts = texts = TextRows(records, null=null)
        self._read_object = ObjectReader(texts, records, lambda note: None)
        self._read_cells = texts.columns(texts.header).one
        self._read_back = ReadBack(records, key, format)

    def head(self) -> bytes:
        """Return the start of a file."""
        return b"" if self.format == "jsonl" else self.csv.header(self._texts.header).encode()

    def of(self, rows: list[Any]) -> bytes:
        """Return the lines of some records. Raises RowError if one would not be loaded as it is."""
        sample = self._read_back.sample(rows)
        if self.format == "jsonl":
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
