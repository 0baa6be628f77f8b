"""The rows of a load: an iterable of records or mappings, a data frame or Arrow stream, a file or a folder."""

from __future__ import annotations

import contextlib
import functools
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from pytikv.errors import InvalidArgument, WrongType
from pytikv.model.files.arrow_input import is_frame, open_frame
from pytikv.model.files.columns import Numbered, Pieces, UnclearColumn, read_by_pieces, read_each
from pytikv.model.files.frame_rows import FrameRows, ParquetRows
from pytikv.model.files.json_objects import ObjectReader
from pytikv.model.files.notations import ColumnForm, Form, date_order, decimal_mark, time_zone
from pytikv.model.files.parquet_folders import ParquetFile, fingerprint, parquet_files, partitions_above
from pytikv.model.files.text_rows import TextRows
from pytikv.model.files.text_values import has_dates, has_numbers
from pytikv.model.files.typed_cells import typed_reader
from pytikv.model.records.classes import Records
from pytikv.transfer.checkpoint import Checkpoint
from pytikv.transfer.dump_text import read_dump
from pytikv.transfer.formats import WORKBOOKS, input_format
from pytikv.transfer.json_rows import read_json
from pytikv.transfer.readers import BadRow, CsvFile, Source, open_source, read_csv, read_objects
from pytikv.transfer.workbooks import read_sheet

__all__ = ["Numbered", "OpenedRows", "Reading", "RowStream", "row_source"]

Note = Callable[[str], None]


class Reading(NamedTuple):
    """The caller's options for reading a file. An option that is None is detected."""

    format: str | None = None
    delimiter: str | None = None
    columns: tuple[str, ...] | None = None
    null: str | None = None
    encoding: str | None = None
    decimal: str | None = None
    date_format: str | None = None
    time_zone: str | None = None
    sheet: str | None = None


class OpenedRows(NamedTuple):
    """An open source of rows, with the position in its file."""

    rows: Iterator[Numbered | BadRow]
    size_bytes: int | None
    position: Callable[[], int]


class RowStream(NamedTuple):
    """A source of rows. A file can be opened more than once."""

    name: str
    open: Callable[[], contextlib.AbstractContextManager[OpenedRows]]
    file: str | None = None

    def checkpoint(self, path: Path, table: str, note: Note) -> Checkpoint:
        """Return the progress file of a load of these rows into a table."""
        return Checkpoint(path, f"{self.name} into table {table!r}", file=self.file, note=note)


def row_source(records: Records[Any], rows: Any, reading: Reading, note: Note) -> RowStream:
    """Return the source of a table's rows. `note` receives remarks about how it is read."""
    if not isinstance(rows, (str, Path)):
        if is_frame(rows):
            texts = _text_rows(records, reading)
            return RowStream("a data frame", lambda: _opened_frame(texts, rows, reading, note))
        if not isinstance(rows, Iterable):
            raise WrongType(f"rows must be an iterable, a data frame or the name of a file, not {type(rows).__name__}")
        return RowStream("an iterable", lambda: contextlib.nullcontext(_iterated(records, rows)))
    return _file_source(_text_rows(records, reading), str(rows), reading, note)


def _file_source(texts: TextRows[Any], name: str, reading: Reading, note: Note) -> RowStream:
    is_folder = name != "-" and os.path.isdir(name) and reading.format in (None, "parquet")
    format = "parquet" if is_folder else input_format(name, reading.format, note)
    if reading.sheet is not None and format not in WORKBOOKS:
        raise InvalidArgument(f"{name} is not a workbook, so it has no sheet {reading.sheet!r}")
    place = os.path.abspath(name) if name != "-" else name
    if format == "parquet":
        files = parquet_files(name)
        # A checkpoint counts rows, so it must not outlive a change of the folder.
        place = f"{place} (files {fingerprint(files)})" if is_folder else place
        return RowStream(place, functools.partial(_opened_parquet, texts, name, files, reading, note), name)
    for column in texts.wanted.columns_of(list(partitions_above(name)) if name != "-" else []):
        if column in texts.fields:
            note(f"the folder {column}=... is ignored: only Parquet files get columns from the names of folders")
    opened = functools.partial(_opened_file, texts, name, format, reading, note)
    return RowStream(place if reading.sheet is None else f"sheet {reading.sheet!r} of {place}", opened, name)


def _text_rows(records: Records[Any], reading: Reading) -> TextRows[Any]:
    # Numbers in JSON have a decimal point, whatever `decimal` says.
    return TextRows(records, null=reading.null, form=_given_form(reading)._replace(decimal=None))


@contextlib.contextmanager
def _opened_file(texts: TextRows[Any], name: str, format: str, reading: Reading, note: Note) -> Iterator[OpenedRows]:
    if format in WORKBOOKS:
        yield _sheet_rows(texts, name, format, reading, note)
    else:
        with contextlib.closing(open_source(name, reading.encoding)) as source:
            if source.note:
                note(source.note)
            given = _given_form(reading)
            if format == "csv":
                read = _csv_rows(texts, source, reading, given, note)
            else:
                read = _json_rows(texts, source, given, note)
            yield OpenedRows(read, source.size_bytes, source.position)


@contextlib.contextmanager
def _opened_frame(texts: TextRows[Any], rows: Any, reading: Reading, note: Note) -> Iterator[OpenedRows]:
    with open_frame(rows) as frame:
        yield OpenedRows(_frame_rows(texts, reading, note).rows(frame, {}), None, lambda: 0)


@contextlib.contextmanager
def _opened_parquet(
    texts: TextRows[Any], name: str, files: Sequence[ParquetFile], reading: Reading, note: Note
) -> Iterator[OpenedRows]:
    source = ParquetRows(_frame_rows(texts, reading, note), files, partitions_above(name))
    with contextlib.closing(source.rows()) as rows:
        yield OpenedRows(rows, source.size_bytes, source.position)


def _frame_rows(texts: TextRows[Any], reading: Reading, note: Note) -> FrameRows:
    return FrameRows(texts, _given_form(reading), note, has_null_text=reading.null is not None)


def _given_form(reading: Reading) -> Form:
    try:
        return Form(
            decimal_mark(reading.decimal) if reading.decimal else None,
            date_order(reading.date_format) if reading.date_format else None,
            time_zone(reading.time_zone) if reading.time_zone else None,
        )
    except ValueError as error:
        raise InvalidArgument(str(error)) from None


def _csv_rows(
    texts: TextRows[Any], source: Source, reading: Reading, given: Form, note: Note
) -> Iterator[Numbered | BadRow]:
    def opened(text: Source) -> CsvFile:
        return read_csv(text, texts.wanted, delimiter=reading.delimiter, columns=reading.columns, nulls=texts.nulls)

    dump = read_dump(source, note, reading.delimiter) if reading.null in (None, r"\N") else None
    if dump is not None:
        source, reading = dump, reading._replace(delimiter="\t", null=dump.null)
        texts = _text_rows(texts.records, reading)
    file = opened(source)
    head = file.head
    for line in head.notes:
        note(line)
    texts.note_ignored(head.columns, note)
    forms = dict.fromkeys(head.columns, given)
    looks = _column_forms(texts.records, head.columns, given)
    if looks and source.again is not None:
        again = source.again()
        try:
            forms |= _detected(opened(again).records.pieces(), looks, given, note)
        finally:
            again.close()
    return read_by_pieces(file.records.pieces(), texts.columns(head.columns, forms, note))


def _sheet_rows(texts: TextRows[Any], name: str, format: str, reading: Reading, note: Note) -> OpenedRows:
    sheet = read_sheet(name, format, texts.wanted, note, sheet=reading.sheet, columns=reading.columns)
    columns, given = sheet.head.columns, _given_form(reading)
    texts.note_ignored(columns, note)
    forms = dict.fromkeys(columns, given)
    if looks := _column_forms(texts.records, columns, given):
        forms |= _detected(sheet.pieces(), looks, given, note)
    reader = typed_reader(texts, columns, forms, note, has_null_texts=True)
    return OpenedRows(read_by_pieces(sheet.pieces(), reader), sheet.size_bytes, sheet.position)


def _json_rows(texts: TextRows[Any], source: Source, given: Form, note: Note) -> Iterator[Numbered | BadRow]:
    @functools.cache
    def date_forms() -> dict[str, Form]:
        looks = [look for look in _column_forms(texts.records, texts.fields, given) if look[2].has_dates]
        if not looks or source.again is None:
            return {}
        with contextlib.closing(source.again()) as again:
            for found in read_objects(again.text):
                members = {} if isinstance(found, BadRow) else _members(found[1], reader)
                for _, name, look in looks:
                    look.look([members[name]] if isinstance(members.get(name), str) else [])
        return dict(_forms(looks, given))

    reader = ObjectReader(texts, texts.records, note, date_forms)
    return read_each(read_objects(source.text), reader)


def _members(text: str, reader: ObjectReader[Any]) -> dict[str, Any]:
    """Return the members of an object by field. An invalid object has none here, and the load reports it."""
    try:
        row = read_json(text)
    except (ValueError, RecursionError):
        return {}
    return dict(zip(reader.fields_of(tuple(row)), row.values(), strict=True)) if isinstance(row, dict) else {}


Looks = list[tuple[int, str, ColumnForm]]
"""Columns by number and name, each with the detector of its format."""


def _column_forms(records: Records[Any], columns: tuple[str, ...], given: Form) -> Looks:
    """Return the columns whose number or date format must be detected."""
    found: Looks = []
    for at, name in enumerate(columns):
        field = records.fields.get(name)
        if field is None:
            continue
        if has_dates(field) and given.order is None:
            found.append((at, name, ColumnForm(has_dates=True)))
        elif has_numbers(field) and given.decimal is None:
            found.append((at, name, ColumnForm(has_dates=False)))
    return found


def _detected(pieces: Pieces, looks: Looks, given: Form, note: Note) -> dict[str, Form]:
    """Look at the whole file. Return the formats by column. Raises InvalidArgument if a column is ambiguous."""
    for piece in pieces:
        if isinstance(piece, BadRow):
            continue
        for at, _, look in looks:
            look.look([cells[at] for cells in piece[1] if isinstance(cells[at], str)])
    forms = dict(_forms(looks, given))
    has_commas = any(form.decimal == "," for form in forms.values())
    for _, name, look in looks:
        if has_commas and look.pointed and forms[name].decimal is None:
            note(
                f"column {name!r} contains {look.pointed!r}, and other columns have a decimal comma: "
                "if the point separates thousands, pass decimal='comma'"
            )
    return forms


def _forms(looks: Looks, given: Form) -> Iterator[tuple[str, Form]]:
    for _, name, look in looks:
        try:
            yield name, look.form()._replace(zone=given.zone)
        except ValueError as error:
            raise UnclearColumn(f"column {name!r} {error}") from None


def _iterated(records: Records[Any], rows: Iterable[Any]) -> OpenedRows:
    texts: list[TextRows[Any]] = []

    def converted(row: Any) -> Any:
        if not isinstance(row, Mapping):
            return row
        if not texts:
            texts.append(TextRows(records))
        return texts[0].from_mapping(row)

    return OpenedRows(read_each(enumerate(rows, 1), converted), None, lambda: 0)
