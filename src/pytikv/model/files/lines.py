"""Format the rows of an export as lines of JSON or CSV, and check that they would be loaded as they are. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from pytikv.model.errors import RowError, shown
from pytikv.model.files.json_objects import ObjectReader
from pytikv.model.files.text_rows import TextRows
from pytikv.model.records.classes import Records
from pytikv.model.records.equality import comparer_of
from pytikv.model.records.framing import VERSION
from pytikv.transfer.csv_rows import QuotedText
from pytikv.transfer.csv_writer import CsvWriter


class Lines:
    """Formats the records of one table. `key` has the fields that name a row in an error."""

    def __init__(self, records: Records[Any], key: Sequence[str], format: str, csv: CsvWriter, null: str) -> None:
        self.format = format
        self.csv = csv
        self._texts = texts = TextRows(records, null=null)
        self._read_object = ObjectReader(texts, lambda note: None)
        self._read_cells = texts.columns(texts.header).one
        self._read_back = ReadBack(records, key, format)

    def head(self) -> bytes:
        """Return the start of a file."""
        if self.format == "jsonl":
            return b""
        return self.csv.header(self._texts.header).encode()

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


class ReadBack:
    """Checks the records of one table. `key` has the fields that name a row in an error."""

    def __init__(self, records: Records[Any], key: Sequence[str], format: str) -> None:
        self._records = records
        self._key = key
        self._format = format
        self._is_deep = records.is_deep

    def sample(self, records: list[Any]) -> list[Any]:
        """Return the records at the start of a page that must be checked. Raises RowError."""
        if self._records.kind == "reflected" and self._format != "jsonl":
            # A row of another version is exported as it is stored, and the load judges it.
            self._refuse_missing([row for row in records if VERSION not in row])
        # Messages check themselves, and reflected rows have no class to be loaded into.
        if self._records.kind in ("protobuf", "reflected"):
            return []
        # Plain values always fit. One row of each page shows whether the class's constructor changes them.
        return records if self._is_deep else records[:1]

    def _refuse_missing(self, rows: list[Any]) -> None:
        """Raise RowError if a row lacks a field whose empty cell would be loaded as a value, not as the default."""
        for name, field in self._records.fields.items():
            if {str, type(None)}.isdisjoint(field.classes or ()):
                continue
            if lacking := [row for row in rows if name not in row]:
                why = "the row lacks it, which an empty cell cannot express: add --tables, or use the format jsonl"
                raise self._refused(lacking[0], name, why)

    def check(self, sample: list[Any], written: Iterable[Any], read: Callable[[Any], Any]) -> None:
        """Raise RowError unless `read` returns each record from what was written for it."""
        for record, form in zip(sample, written, strict=False):
            try:
                back = read(form)
            except RowError as error:
                raise self._refused(record, error.field, str(error)) from None
            comparer = comparer_of(self._records.cls)
            change = None if comparer.is_equal(record, back) else comparer.change(record, back)
            if change is not None:
                why = f"{shown(change.given)} would be loaded as {shown(change.back)}"
                raise self._refused(record, change.name, why)

    def _refused(self, record: Any, name: str, why: str) -> RowError:
        key = ", ".join(shown(self._records.get(record, field)) for field in self._key)
        return self._records.error(f"cannot be exported as {self._format} in the row with the key {key}: {why}", name)
