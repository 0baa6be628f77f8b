"""The rows of a load: an iterable of records or mappings, a data frame or Arrow stream, or a file."""

from __future__ import annotations

import contextlib
import functools
import itertools
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from pytikv.errors import InvalidArgument, WrongType
from pytikv.model.files.arrow_input import Frame, is_frame, open_frame, open_parquet
from pytikv.model.files.columns import RowReader
from pytikv.model.files.json_objects import ObjectReader
from pytikv.model.files.notations import ColumnForm, Form, date_order, decimal_mark, time_zone
from pytikv.model.files.text_rows import TextRows
from pytikv.model.files.text_values import has_dates, has_numbers
from pytikv.model.files.typed_cells import typed_reader
from pytikv.model.records.classes import Records
from pytikv.transfer.dump_text import read_dump
from pytikv.transfer.formats import WORKBOOKS, input_format
from pytikv.transfer.json_rows import read_json
from pytikv.transfer.readers import BadRow, CsvFile, Source, open_source, read_csv, read_objects
from pytikv.transfer.workbooks import read_sheet

__all__ = ["Numbered", "OpenedRows", "Reading", "RowStream", "row_source"]

Note = Callable[[str], None]
Numbered = tuple[int, Any]
"""A line number and its record."""
Pieces = Iterable[tuple[Sequence[int], Sequence[Sequence[Any]]] | BadRow]
"""Rows by the hundreds: their lines and their cells."""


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


def row_source(records: Records[Any], rows: Any, reading: Reading, note: Note) -> RowStream:
    """Return the source of a table's rows. `note` receives remarks about how it is read."""
    if not isinstance(rows, (str, Path)):
        if is_frame(rows):
            texts = _text_rows(records, reading)
            return RowStream("a data frame", lambda: _opened_frame(texts, rows, reading, note))
        if not isinstance(rows, Iterable):
            raise WrongType(f"rows must be an iterable, a data frame or the name of a file, not {type(rows).__name__}")
        return RowStream("an iterable", lambda: contextlib.nullcontext(_iterated(records, rows)))
    name = str(rows)
    format = input_format(name, reading.format, note)
    if reading.sheet is not None and format not in WORKBOOKS:
        raise InvalidArgument(f"{name} is not a workbook, so it has no sheet {reading.sheet!r}")
    place = os.path.abspath(name) if name != "-" else name
    opened = functools.partial(_opened_file, _text_rows(records, reading), name, format, reading, note)
    return RowStream(place if reading.sheet is None else f"sheet {reading.sheet!r} of {place}", opened)


def _text_rows(records: Records[Any], reading: Reading) -> TextRows[Any]:
    # Numbers in JSON have a decimal point, whatever `decimal` says.
    return TextRows(records, null=reading.null, form=_given_form(reading)._replace(decimal=None))


@contextlib.contextmanager
def _opened_file(texts: TextRows[Any], name: str, format: str, reading: Reading, note: Note) -> Iterator[OpenedRows]:
    if format in WORKBOOKS:
        yield _sheet_rows(texts, name, format, reading, note)
    elif format == "parquet":
        with open_parquet(name) as frame:
            yield _frame_rows(texts, frame, os.path.getsize(name), reading, note)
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
        yield _frame_rows(texts, frame, None, reading, note)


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

    may_be_dump = reading.delimiter in (None, "\t") and reading.null in (None, r"\N")
    dump = read_dump(source, note) if may_be_dump else None
    if dump is not None:
        source, reading = dump, reading._replace(delimiter="\t")
    file = opened(source)
    head = file.head
    for line in head.notes:
        note(line)
    _note_ignored(texts, head.columns, note)
    forms = dict.fromkeys(head.columns, given)
    looks = _column_forms(texts.records, head.columns, given)
    if looks and source.again is not None:
        again = source.again()
        try:
            forms |= _detected(opened(again).records.pieces(), looks, given)
        finally:
            again.close()
    return _read_by_pieces(file.records.pieces(), texts.columns(head.columns, forms, note if dump is None else None))


def _note_ignored(texts: TextRows[Any], columns: Sequence[str], note: Note) -> None:
    known, table = texts.wanted.known, texts.records.table
    for at, name in enumerate(columns, 1):
        if name not in known:
            what = f"column {name!r} is not a field of table {table!r}" if name else f"column {at} has no name"
            note(f"{what} and is ignored")


def _sheet_rows(texts: TextRows[Any], name: str, format: str, reading: Reading, note: Note) -> OpenedRows:
    sheet = read_sheet(name, format, texts.wanted, note, sheet=reading.sheet, columns=reading.columns)
    columns, given = sheet.head.columns, _given_form(reading)
    _note_ignored(texts, columns, note)
    forms = dict.fromkeys(columns, given)
    if looks := _column_forms(texts.records, columns, given):
        forms |= _detected(sheet.pieces(), looks, given)
    reader = typed_reader(texts, columns, forms, note, has_null_texts=True)
    return OpenedRows(_read_by_pieces(sheet.pieces(), reader), sheet.size_bytes, sheet.position)


def _frame_rows(texts: TextRows[Any], frame: Frame, size_bytes: int | None, reading: Reading, note: Note) -> OpenedRows:
    columns = texts.wanted.columns_of(frame.names)
    if twice := [name for name in texts.wanted.known if columns.count(name) > 1]:
        raise InvalidArgument(f"the source has the column {twice[0]!r} twice")
    _note_ignored(texts, columns, note)
    if missing := [name for name in texts.wanted.required if name not in columns]:
        table = texts.records.table
        raise InvalidArgument(
            f"table {table!r} needs the column {missing[0]!r}, but the columns are {', '.join(columns)}"
        )
    forms = dict.fromkeys(columns, _given_form(reading))
    reader = typed_reader(texts, columns, forms, None, has_null_texts=reading.null is not None)
    done = 0

    def pieces() -> Pieces:
        nonlocal done
        for values in frame.read(reader.used):
            rows = list(zip(*(values.get(at, itertools.repeat(None)) for at in range(len(columns))), strict=False))
            done += len(rows)
            yield range(done - len(rows) + 1, done + 1), rows

    return OpenedRows(
        _read_by_pieces(pieces(), reader), size_bytes, lambda: (size_bytes or 0) * done // (frame.rows or 1)
    )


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
    return _converted(read_objects(source.text), reader)


def _members(text: str, reader: ObjectReader[Any]) -> dict[str, Any]:
    """Return the members of an object by field. An invalid object has none here, and the load reports it."""
    try:
        row = read_json(text)
    except (ValueError, RecursionError):
        return {}
    return dict(zip(reader.fields_of(tuple(row)), row.values(), strict=True)) if isinstance(row, dict) else {}


class _UnclearColumn(InvalidArgument):
    """The format of a column is ambiguous. This ends the load, unlike the error of one row."""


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


def _detected(pieces: Pieces, looks: Looks, given: Form) -> dict[str, Form]:
    """Look at the whole file. Return the formats by column. Raises InvalidArgument if a column is ambiguous."""
    for piece in pieces:
        if isinstance(piece, BadRow):
            continue
        texts = list(itertools.zip_longest(*piece[1], fillvalue=""))
        for at, _, look in looks:
            if at < len(texts):
                look.look([cell for cell in texts[at] if isinstance(cell, str)])
    return dict(_forms(looks, given))


def _forms(looks: Looks, given: Form) -> Iterator[tuple[str, Form]]:
    for _, name, look in looks:
        try:
            yield name, look.form()._replace(zone=given.zone)
        except ValueError as error:
            raise _UnclearColumn(f"column {name!r} {error}") from None


def _iterated(records: Records[Any], rows: Iterable[Any]) -> OpenedRows:
    texts: list[TextRows[Any]] = []

    def converted(row: Any) -> Any:
        if not isinstance(row, Mapping):
            return row
        if not texts:
            texts.append(TextRows(records))
        return texts[0].from_mapping(row)

    return OpenedRows(_converted(enumerate(rows, 1), converted), None, lambda: 0)


def _read_by_pieces(pieces: Pieces, reader: RowReader[Any]) -> Iterator[Numbered | BadRow]:
    for piece in pieces:
        if isinstance(piece, BadRow):
            yield piece
            continue
        lines, rows = piece
        found = reader.many(rows)
        if found is None:
            yield from _converted(zip(lines, rows, strict=True), reader.one)
        else:
            yield from zip(lines, found, strict=True)


def _converted(rows: Iterable[Any], convert: Callable[[Any], Any]) -> Iterator[Numbered | BadRow]:
    for row in rows:
        if isinstance(row, BadRow):
            yield row
            continue
        line, content = row
        try:
            yield line, convert(content)
        except _UnclearColumn as error:
            raise InvalidArgument(str(error)) from None
        except InvalidArgument as error:
            yield BadRow(line, str(error))
