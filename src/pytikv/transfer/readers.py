"""Read rows from CSV and JSON files, plain, `.gz` or `.zip`, as a stream, or from the sheet of a workbook.

`read_rows` yields a `Row` or a `BadRow` for every record, with the line on which it ends. A bad record does not end the
stream; the loader decides what to do. Only the current record is in memory.

The header of a CSV file names the columns, unless `columns` are given. In JSON, the members of an object are the
columns. Strings are used as they are, numbers and booleans as the file writes them. Arrays and objects can only be
values, not keys.
"""

from __future__ import annotations

import contextlib
import csv
import dataclasses
import itertools
import operator
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple, TextIO

from pytikv.errors import InvalidArgument
from pytikv.transfer.cells import cell_text, check_digits
from pytikv.transfer.csv_head import (
    DELIMITERS,
    Head,
    Wanted,
    find_head,
    head_of_columns,
    match_names,
    unexpected_header,
)
from pytikv.transfer.csv_rows import (
    BadRow,
    CsvRecords,
    Note,
    Piece,
    allow_large_cells,
    escapes_by_backslash,
    first_lines,
)
from pytikv.transfer.json_rows import compact_json, explained, json_text, plain_member, read_json, read_objects
from pytikv.transfer.opening import Source, guess_format, open_source
from pytikv.transfer.stray_quotes import noting_stray_quotes
from pytikv.transfer.template import DECODERS, compile_spec, json_object, spec_columns
from pytikv.transfer.workbooks import Sheet

__all__ = ["BadRow", "Row", "RowSource", "Source", "guess_format", "open_source", "read_rows", "sheet_rows"]

_SAMPLE_LINES: Final = 200
_BOM: Final = "\ufeff"
_first: Final = operator.itemgetter(0)


class Row(NamedTuple):
    """A record to write, with the line on which it ends."""

    line: int
    key: bytes
    value: bytes


@dataclasses.dataclass(frozen=True, slots=True)
class RowSource:
    """How to turn records into rows.

    `key` and `value` are field specs (see `template`). `whole_row` stores the whole row as a JSON object instead of
    `value`. `encoding` None: ``escaped`` for files written by `export`, with columns ``key`` and ``value``, otherwise
    ``text``. `delimiter` None: detect it.
    """

    format: str = "csv"
    key: str = "key"
    value: str = "value"
    whole_row: bool = False
    encoding: str | None = None
    delimiter: str | None = None
    columns: tuple[str, ...] | None = None

    @property
    def text_encoding(self) -> str:
        """The encoding of keys and values."""
        exported = self.key == "key" and self.value == "value" and not self.whole_row
        return self.encoding or ("escaped" if exported else "text")

    def wanted(self) -> Wanted:
        """Return the columns that the field specs use."""
        specs = [self.key] if self.whole_row else [self.key, self.value]
        names = tuple({column: None for spec in specs for column in spec_columns(spec)})
        return Wanted(names, names)


def read_rows(opened: Source, source: RowSource, note: Note = lambda text: None) -> Iterator[Row | BadRow]:
    """Yield a `Row` or a `BadRow` for each record. Raises InvalidArgument immediately if columns are missing.

    `note` receives remarks about how the file is read.
    """
    if opened.note:
        note(opened.note)
    if source.format != "csv":
        return _json_rows(opened.text, source, note)
    null = opened.null
    nulls = frozenset[str]() if null is None else frozenset((null,))
    head, pieces = read_csv(opened, source.wanted(), note, source.delimiter, source.columns, nulls)
    return _csv_rows(head, pieces, source, null, note)


def sheet_rows(sheet: Sheet, source: RowSource, note: Note) -> Iterator[Row | BadRow]:
    """Like `read_rows`, for a sheet. Its cells become texts; see `cell_text`."""
    return _csv_rows(sheet.head, _sheet_texts(sheet, source), source, None, note)


def _sheet_texts(sheet: Sheet, source: RowSource) -> Iterator[Piece | BadRow]:
    head, in_key = sheet.head, spec_columns(source.key)
    used = set(filter(None, head.columns) if source.whole_row else source.wanted().known)

    def text_of(name: str, cell: Any) -> str:
        try:
            if name in in_key:
                check_digits(cell)
            return cell_text(cell) if name in used else ""
        except ValueError as error:
            raise ValueError(f"column {name!r}: {error}") from None

    for lines, rows in sheet.pieces():
        for line, cells in zip(lines, rows, strict=True):
            try:
                yield (line,), (list(map(text_of, head.columns, cells)),)
            except ValueError as error:
                yield BadRow(line, str(error))


class EmptyCells:
    """Reports columns that are empty in some rows and a part of the key. Such rows are written all the same."""

    def __init__(self, columns: Iterable[str], note: Note) -> None:
        self.counts = dict.fromkeys(columns, 0)
        self._note = note

    def found(self, column: str, line: int) -> None:
        """Count an empty cell, and report the first one of its column."""
        if not self.counts[column]:
            self._note(f"line {line}: column {column!r} is empty, but is a part of the key")
        self.counts[column] += 1

    def finish(self) -> None:
        """Report the columns that had several empty cells."""
        for column, count in self.counts.items():
            if count > 1:
                self._note(f"column {column!r} of the key is empty in {count:,} rows")

    def watched(self, head: Head, pieces: Iterable[Piece | BadRow]) -> Iterator[Piece | BadRow]:
        """Yield the records of a file, and report their empty cells."""
        columns = [(at, name) for at, name in enumerate(head.columns) if name in self.counts]
        for piece in pieces:
            if not isinstance(piece, BadRow):
                for at, name in columns:
                    for line in [line for line, cells in zip(*piece, strict=True) if cells[at] == ""]:
                        self.found(name, line)
            yield piece
        self.finish()


def _empty_cells(source: RowSource, note: Note) -> EmptyCells:
    columns = spec_columns(source.key)
    return EmptyCells([] if columns == [source.key] else columns, note)  # the store refuses an empty key


# --- CSV --------------------------------------------------------------------------------------------------------------


def read_csv(
    opened: Source,
    wanted: Wanted,
    note: Note,
    delimiter: str | None,
    columns: Sequence[str] | None,
    nulls: frozenset[str],
    optional: Collection[str] = (),
    after_line: int = 0,
) -> tuple[Head, Iterator[Piece | BadRow]]:
    """Return the header and the records of a CSV file.

    `delimiter` None: detect it. `columns`: names for a file without a header. `nulls`: texts that are returned as
    `QuotedText` if they are quoted. A row that ends before a required column may have been cut off, so it is bad,
    unless that column is `optional`. The records begin after `after_line`, on which one must end. Raises
    InvalidArgument if there are no column names.
    """
    lines = opened.lines()
    # The sample is small, so that the first rows of a pipe are processed soon.
    sample = first_lines(lines, _SAMPLE_LINES)
    head = _head(sample, opened, wanted, opened.delimiter or delimiter, columns)
    for remark in head.notes:
        note(remark)
    needed = [at for at, name in enumerate(head.columns, 1) if name in wanted.required and name not in optional]
    opened.may_escape_quotes = opened.may_escape_quotes and _escapes_by_backslash(opened, sample, head)
    start = max(head.lines, after_line)
    records = CsvRecords(
        itertools.islice(itertools.chain(sample, lines), start, None),
        delimiter=head.delimiter,
        width=len(head.names),
        min_width=max(needed, default=0),
        line=start,
        by_backslash=opened.may_escape_quotes,
        is_padded=head.is_padded,
        nulls=nulls,
        is_pipe=opened.again is None,
    )
    pieces = _noting_headers(head, records.pieces(), note)
    if columns and not after_line:
        pieces = _noting_unexpected_header(head, pieces, note)
    # The quotes in a converted dump are our own.
    if opened.delimiter is None:
        pieces = noting_stray_quotes(pieces, head.delimiter, note)
    if opened.is_null_assumed:
        pieces = _noting_null_word(pieces, note)
    return head, pieces


def _noting_null_word(pieces: Iterator[Piece | BadRow], note: Note) -> Iterator[Piece | BadRow]:
    r"""Yield the records of a dump, and report the word NULL unless `\N` has shown how the dump writes null."""
    for piece in pieces:
        rows = () if isinstance(piece, BadRow) else piece[1]
        has_null = any(cell == r"\N" and type(cell) is str for cells in rows if r"\N" in cells for cell in cells)
        has_word = any("NULL" in cells for cells in rows)
        if has_word and not has_null:
            note("NULL is read as a text: if it means null, as in the output of mysql -B, pass null='NULL'")
        yield piece
        if has_null or has_word:
            break
    yield from pieces


def _head(
    sample: list[str], opened: Source, wanted: Wanted, delimiter: str | None, columns: Sequence[str] | None
) -> Head:
    delimiters: Sequence[str] = DELIMITERS
    if delimiter:
        delimiters = (delimiter,)
    elif opened.name.lower().removesuffix(".gz").endswith(".tsv"):
        delimiters = ("\t", *(one for one in DELIMITERS if one != "\t"))
    allow_large_cells()
    try:
        if columns:
            return head_of_columns(sample, columns, delimiters)
        return find_head(sample, wanted, delimiters)
    except csv.Error as error:
        raise InvalidArgument(f"the first lines cannot be read as CSV: {error}") from None


def _escapes_by_backslash(opened: Source, sample: list[str], head: Head) -> bool:
    if opened.again is None:
        return escapes_by_backslash(sample[head.lines :], head.delimiter, len(head.names))
    with contextlib.closing(opened.again()) as other:
        return escapes_by_backslash(itertools.islice(other.lines(), head.lines, None), head.delimiter, len(head.names))


def _csv_rows(
    head: Head, pieces: Iterable[Piece | BadRow], source: RowSource, null: str | None, note: Note
) -> Iterator[Row | BadRow]:
    # This is no generator itself, so that a missing column is refused at once.
    key_of = compile_spec(source.key, head.columns, null)
    value_of = json_object(head.names, null) if source.whole_row else compile_spec(source.value, head.columns, null)
    decode = DECODERS[source.text_encoding]

    def rows() -> Iterator[Row | BadRow]:
        for piece in _empty_cells(source, note).watched(head, pieces):
            if isinstance(piece, BadRow):
                yield piece
                continue
            for line, cells in zip(*piece, strict=True):
                try:
                    yield Row(line, decode(key_of(cells)), decode(value_of(cells)))
                except ValueError as error:
                    yield BadRow(line, str(error))

    return rows()


def _noting_unexpected_header(head: Head, pieces: Iterator[Piece | BadRow], note: Note) -> Iterator[Piece | BadRow]:
    """Yield the records of a file whose columns the caller has named, and report a first one with these names."""
    for piece in itertools.islice(pieces, 1):
        for line, cells in () if isinstance(piece, BadRow) else itertools.islice(zip(*piece, strict=True), 1):
            # `_noting_headers` reports the exact names.
            for text in () if tuple(cells) == head.names else unexpected_header(line, cells, head.names):
                note(text)
        yield piece
    yield from pieces


def _noting_headers(head: Head, pieces: Iterable[Piece | BadRow], note: Note) -> Iterator[Piece | BadRow]:
    """Yield the records of a file, and report the first one that has the names of the columns, in any order.

    Joined files have such a record. It is not dropped, because an exported row can look the same.
    """
    starts = {start for name in head.names for start in (name, _BOM + name, f'{_BOM}"{name}"')}
    names = sorted(head.names)
    for piece in pieces:
        if not isinstance(piece, BadRow) and not starts.isdisjoint(map(_first, piece[1])):
            for line, cells in zip(*piece, strict=True):
                if sorted(cell.strip(_BOM + '" ') for cell in cells) == names:
                    note(f"line {line} repeats the header, but is read as a row: load joined files one by one")
                    starts.clear()
                    break
        yield piece


# --- JSON -------------------------------------------------------------------------------------------------------------


def _json_rows(text: TextIO, source: RowSource, note: Note) -> Iterator[Row | BadRow]:
    decode = DECODERS[source.text_encoding]
    empty = _empty_cells(source, note)
    key_of = _member_spec(source.key, nested=False)
    value_of = _member_spec(source.value, nested=True)
    for found in read_objects(text):
        if isinstance(found, BadRow):
            yield found
            continue
        line, record = found
        try:
            row = read_json(record)
            if type(row) is not dict:
                raise ValueError("not a JSON object")
            for name in empty.counts:
                if not _member_text(row, name, False):
                    empty.found(name, line)
            yield Row(line, decode(key_of(row)), decode(compact_json(record) if source.whole_row else value_of(row)))
        except (ValueError, RecursionError) as error:
            yield BadRow(line, explained(error))
    empty.finish()


def _member_spec(spec: str, *, nested: bool) -> Callable[[dict[str, Any]], str]:
    """Return a function that applies a field spec to a JSON object. `nested` allows an array or object as the value."""
    names = spec_columns(spec)
    compiled = compile_spec(spec, names)
    alone = nested and names == [spec]
    return lambda row: compiled([_member_text(row, name, alone) for name in names])


def _member_text(row: dict[str, Any], name: str, nested: bool) -> str:
    if name not in row:
        (name,) = match_names([name], tuple(row))
    if name not in row:
        raise ValueError(f"no member {name!r}; the members are: {', '.join(row)}")
    member = plain_member(row[name])
    if isinstance(member, str):
        return member
    if member is None or (not nested and isinstance(member, dict | list)):
        raise ValueError(f"member {name!r} is {'null' if member is None else 'an array or object'}")
    return json_text(member)
