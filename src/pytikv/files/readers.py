"""Read raw key-value pairs from CSV files, JSON files and sheets. Table loads share the CSV and JSON parts.

`read_rows` yields a `Row` or a `BadRow` for every record, with the line on which it ends. A bad row does not end the
iteration; the caller decides what to do. The file is streamed, so memory does not grow with its size.

The header of a CSV file names the columns, unless `columns` are given. In JSON, the members of an object are the
columns. Strings are used as they are, and numbers and booleans as the file writes them. Arrays and objects can be
values, but not keys.
"""

import contextlib
import csv
import dataclasses
import functools
import itertools
import json
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple, TextIO

from pytikv.errors import InvalidArgument
from pytikv.files.cells import cell_text, check_digits
from pytikv.files.csv_layout import (
    DELIMITERS,
    CsvLayout,
    ExpectedColumns,
    check_rows_above_header,
    detect_layout,
    join_names,
    layout_without_header,
    match_names,
    without_separator_lines,
    without_unexpected_header,
)
from pytikv.files.csv_rows import (
    MAX_ROW_CHARS,
    BadRow,
    Chunk,
    CsvRecords,
    HeaderMatcher,
    Note,
    allow_large_cells,
    bounded_lines,
    escapes_by_backslash,
    first_lines,
    is_blank,
    quotes_on_purpose,
    too_long,
    with_bad_rows,
)
from pytikv.files.escape import has_escapes
from pytikv.files.formulas import unescape_formulas
from pytikv.files.json_values import compact_json, json_text, plain_member, read_json
from pytikv.files.opening import Source, guess_format, open_source
from pytikv.files.template import DECODERS, ENCODED_AS, EXPIRES, compile_spec, json_object, spec_columns
from pytikv.files.workbooks import Sheet

__all__ = ["BadRow", "PairOptions", "Row", "Source", "guess_format", "open_source", "read_rows", "sheet_rows"]

_SAMPLE_LINES: Final = 200
_UNIX_TIME: Final = re.compile(r"[1-9][0-9]{0,19}")
EMPTY_KEY: Final = 'the key is empty: give the row a key, or remove it. In CSV, an empty string is written as ""'


class Row(NamedTuple):
    """A key-value pair to write, with the line on which its record ends. `expires` is a Unix time, or 0 for never."""

    line: int
    key: bytes
    value: bytes
    expires: int = 0


@dataclasses.dataclass(frozen=True, slots=True)
class PairOptions:
    """The options that turn the records of a file into key-value pairs.

    Attributes:
        key: The field spec of the key; see `template`.
        value: The field spec of the value.
        whole_row: Whether to store the whole record as a JSON object, in place of `value`.
        encoding: How strings become bytes. By default ``escaped`` if the field specs are those of our own exports, and
            otherwise ``text``.
        delimiter: The separator, or None to detect it.
        columns: The column names of a file without a header.
        with_expiry: Whether to read the column `EXPIRES` of our own exports.
        spreadsheet: Whether to undo the escaping of formulas in CSV. The encoding ``escaped`` does not need that.
    """

    format: str = "csv"
    key: str = "key"
    value: str = "value"
    whole_row: bool = False
    encoding: str | None = None
    delimiter: str | None = None
    columns: tuple[str, ...] | None = None
    with_expiry: bool = True
    spreadsheet: bool = True

    @property
    def text_encoding(self) -> str:
        """The encoding of keys and values."""
        exported = self.key == "key" and self.value == "value" and not self.whole_row
        return self.encoding or ("escaped" if exported else "text")

    def wanted(self) -> ExpectedColumns:
        """Return the columns that the field specs use."""
        specs = [self.key] if self.whole_row else [self.key, self.value]
        names = tuple({column: None for spec in specs for column in spec_columns(spec)})
        return ExpectedColumns(names, names)


def read_rows(opened: Source, source: PairOptions, note: Note = lambda text: None) -> Iterator[Row | BadRow]:
    """Yield a `Row` or a `BadRow` for each record. Raises InvalidArgument immediately if columns are missing."""
    if source.format != "csv":
        return _json_rows(opened.text, source, note)
    null = opened.null
    nulls = frozenset[str]() if null is None else frozenset((null,))
    head, chunks = read_csv(opened, source.wanted(), note, source.delimiter, source.columns, nulls)
    if source.spreadsheet and source.text_encoding != "escaped" and opened.delimiter is None:
        chunks = unescape_formulas(chunks, nulls, note)
    return _csv_rows(head, chunks, source, null, note)


def sheet_rows(sheet: Sheet, source: PairOptions, note: Note) -> Iterator[Row | BadRow]:
    """Like `read_rows`, for a sheet. Its typed cells are converted to strings with `cell_text`."""
    return _csv_rows(sheet.head, _sheet_texts(sheet, source), source, None, note)


def _sheet_texts(sheet: Sheet, source: PairOptions) -> Iterator[Chunk | BadRow]:
    head, in_key = sheet.head, spec_columns(source.key)
    used = set(filter(None, head.columns) if source.whole_row else (*source.wanted().known, EXPIRES, ENCODED_AS))

    def text_of(name: str, cell: Any) -> str:
        try:
            if name in in_key:
                check_digits(cell)
            return cell_text(cell) if name in used else ""
        except ValueError as error:
            raise ValueError(f"column {name!r}: {error}") from None

    for chunk in sheet.chunks():
        if isinstance(chunk, BadRow):
            yield chunk
            continue
        for line, cells in zip(*chunk, strict=True):
            try:
                yield (line,), (list(map(text_of, head.columns, cells)),)
            except ValueError as error:
                yield BadRow(line, str(error))


class EmptyKeyCells:
    """Warns about empty cells in the columns of a composite key. Such rows are still written."""

    def __init__(self, columns: Iterable[str], note: Note) -> None:
        self.counts = dict.fromkeys(columns, 0)
        self._note = note

    def found(self, column: str, line: int) -> None:
        """Count an empty cell, and warn if it is the first one in its column."""
        if not self.counts[column]:
            self._note(f"line {line}: column {column!r} is empty, but is a part of the key")
        self.counts[column] += 1

    def finish(self) -> None:
        """Warn with the total for each column that had more than one empty cell."""
        for column, count in self.counts.items():
            if count > 1:
                self._note(f"column {column!r} of the key is empty in {count:,} rows")

    def watched(self, head: CsvLayout, chunks: Iterable[Any]) -> Iterator[Any]:
        """Pass on the chunks of a file, and warn about their empty key cells."""
        columns = [(at, name) for at, name in enumerate(head.columns) if name in self.counts]
        for chunk in chunks:
            if not isinstance(chunk, BadRow):
                for at, name in columns:
                    for line in [line for line, cells in zip(*chunk, strict=True) if cells[at] == ""]:
                        self.found(name, line)
            yield chunk
        self.finish()


def _expiry(cell: object) -> int:
    """Parse a cell of the column `EXPIRES` as a Unix time, or 0 if it is empty. Raises ValueError."""
    if cell is None or cell == "":
        return 0
    if not _UNIX_TIME.fullmatch(str(cell)):
        raise ValueError(f"{EXPIRES!r} must be a Unix time in whole seconds, or empty. --no-expiry ignores it")
    return int(str(cell))


def _is_export(columns: Collection[str]) -> bool:
    """Return True if these are the columns of `pytikv export`. Only then are `EXPIRES` and `ENCODED_AS` special."""
    return "key" in columns and "value" in columns


def _check_encoding(cell: object, source: PairOptions) -> None:
    """Raise ValueError if a cell of `ENCODED_AS` names another encoding than `source`, unless that is ``text``."""
    if source.encoding != "text" and cell != source.text_encoding and isinstance(cell, str) and cell in DECODERS:
        raise ValueError(f"the row was exported with --encoding {cell}: pass that option here too")


def _may_have_escapes(columns: Collection[str], source: PairOptions) -> bool:
    """Return True if a file has only the columns of an export, but would by default be read as ``text``."""
    is_text_assumed = source.encoding is None and source.text_encoding == "text" and not source.whole_row
    return is_text_assumed and _is_export(columns) and {*columns} <= {"key", "value", EXPIRES}


def _refuse_escapes(cells: Iterable[object]) -> None:
    """Raise ValueError if a cell has other bytes in the encoding ``escaped`` than in ``text``."""
    if any(isinstance(cell, str) and has_escapes(cell) for cell in cells):
        raise ValueError(
            "the row has a backslash escape: pass --encoding escaped if pytikv has exported the file, or else "
            "--encoding text"
        )


def _empty_cells(source: PairOptions, note: Note) -> EmptyKeyCells:
    columns = spec_columns(source.key)
    return EmptyKeyCells([] if columns == [source.key] else columns, note)  # the store refuses an empty key


# --- CSV --------------------------------------------------------------------------------------------------------------


def read_csv(
    opened: Source,
    wanted: ExpectedColumns,
    note: Note,
    delimiter: str | None,
    columns: Sequence[str] | None,
    nulls: frozenset[str],
    optional: Collection[str] = (),
    after_line: int = 0,
) -> tuple[CsvLayout, Iterator[Chunk | BadRow]]:
    """Detect the layout of a CSV file, and return it with an iterator over the records.

    The caller must pass the layout to `check_rows_above_header`. Raises InvalidArgument if there are no column names.

    Args:
        delimiter: The separator, or None to detect it.
        columns: The column names of a file without a header.
        nulls: The null markers. If quoted, they are returned as `QuotedText`.
        optional: The required columns that a short record may lack. A record that ends before any other required column
            may have been cut off, so it is a bad row.
        after_line: Skip this many lines. A record must end on the last of them.
    """
    lines = opened.lines()
    # The sample is small, so that the first rows of a pipe are processed soon.
    sample = first_lines(lines, _SAMPLE_LINES)
    head = _head(sample, opened, wanted, opened.delimiter or delimiter, columns)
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
        trusts_quotes=functools.cache(functools.partial(_trusts_quotes, opened, sample, head, nulls)),
        header=HeaderMatcher(head.names, head.quotes),
    )
    chunks = without_separator_lines(records.chunks(), "".join(sample[:1]))
    if columns and not after_line:
        chunks = without_unexpected_header(chunks, columns)
    if opened.is_null_assumed:
        chunks = _noting_null_word(chunks, note)
    return head, chunks


def _noting_null_word(chunks: Iterator[Chunk | BadRow], note: Note) -> Iterator[Chunk | BadRow]:
    r"""Pass on the chunks of a dump, and warn if the word NULL occurs before any `\N`, because it may mean null."""
    for chunk in chunks:
        rows = () if isinstance(chunk, BadRow) else chunk[1]
        has_null = any(cell == r"\N" and type(cell) is str for cells in rows if r"\N" in cells for cell in cells)
        has_word = any("NULL" in cells for cells in rows)
        if has_word and not has_null:
            note("NULL is read as a string: if it means null, as in the output of mysql -B, pass null='NULL'")
        yield chunk
        if has_null or has_word:
            break
    yield from chunks


def _head(
    sample: list[str], opened: Source, wanted: ExpectedColumns, delimiter: str | None, columns: Sequence[str] | None
) -> CsvLayout:
    delimiters: Sequence[str] = DELIMITERS
    if delimiter:
        delimiters = (delimiter,)
    elif opened.name.lower().removesuffix(".gz").endswith(".tsv"):
        delimiters = ("\t", *(one for one in DELIMITERS if one != "\t"))
    allow_large_cells()
    try:
        if columns:
            return layout_without_header(sample, columns, delimiters)
        return detect_layout(sample, wanted, delimiters)
    except csv.Error as error:
        raise InvalidArgument(f"the first lines cannot be read as CSV: {error}") from None


@contextlib.contextmanager
def _evidence(opened: Source, sample: list[str], head: CsvLayout) -> Iterator[Iterable[str]]:
    """Provide all lines below the header, wherever a load continues. Of a stream, provide only the sample."""
    if opened.again is None:
        yield sample[head.lines :]
        return
    with contextlib.closing(opened.again()) as other:
        yield itertools.islice(other.lines(), head.lines, None)


def _escapes_by_backslash(opened: Source, sample: list[str], head: CsvLayout) -> bool:
    with _evidence(opened, sample, head) as lines:
        return escapes_by_backslash(lines, head.delimiter, len(head.names))


def _trusts_quotes(opened: Source, sample: list[str], head: CsvLayout, nulls: frozenset[str], for_prose: bool) -> bool:
    """Return True if quotes always enclose a cell. This may take a pass over the file, so ask only in doubt."""
    if opened.trusts_quotes or opened.may_escape_quotes:
        return True
    has_quoted_header = head.quotes >= 2 * sum(map(bool, head.names))
    with _evidence(opened, sample, head) as lines:
        return quotes_on_purpose(
            lines, head.delimiter, len(head.names), nulls, has_quoted_header=has_quoted_header, for_prose=for_prose
        )


def _csv_rows(
    head: CsvLayout, chunks: Iterable[Chunk | BadRow], source: PairOptions, null: str | None, note: Note
) -> Iterator[Row | BadRow]:
    # This function is not a generator itself, so that a missing column raises before the first row is requested.
    key_of = compile_spec(source.key, head.columns, null)
    value_of = json_object(head.names, null) if source.whole_row else compile_spec(source.value, head.columns, null)
    decode = DECODERS[source.text_encoding]
    special = {name: at for at, name in enumerate(head.columns)} if _is_export(head.columns) else {}
    expires_at = special.get(EXPIRES) if source.with_expiry else None
    encoding_at = special.get(ENCODED_AS)
    may_have_escapes = _may_have_escapes(head.columns, source)
    chunks = itertools.chain(check_rows_above_header(head, note), chunks)
    in_key = [head.columns.index(name) for name in spec_columns(source.key)]

    def empty_keys(chunk: Chunk) -> list[int]:
        doubtful = [at for at, cells in enumerate(chunk[1]) if not cells[in_key[0]]] if in_key else []
        return [at for at in doubtful if all(is_blank(chunk[1][at][column]) for column in in_key)]

    def rows() -> Iterator[Row | BadRow]:
        for chunk in _empty_cells(source, note).watched(head, with_bad_rows(chunks, empty_keys, EMPTY_KEY)):
            if isinstance(chunk, BadRow):
                yield chunk
                continue
            for line, cells in zip(*chunk, strict=True):
                try:
                    if encoding_at is not None:
                        _check_encoding(cells[encoding_at], source)
                    if may_have_escapes:
                        _refuse_escapes(cells)
                    expires = 0 if expires_at is None or cells[expires_at] == null else _expiry(cells[expires_at])
                    yield Row(line, decode(key_of(cells)), decode(value_of(cells)), expires)
                except ValueError as error:
                    yield BadRow(line, str(error))

    return rows()


# --- JSON -------------------------------------------------------------------------------------------------------------


def _json_rows(text: TextIO, source: PairOptions, note: Note) -> Iterator[Row | BadRow]:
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
            special = row if _is_export(row) else {}
            _check_encoding(special.get(ENCODED_AS), source)
            if _may_have_escapes(special, source):
                _refuse_escapes(special.values())
            expires = _expiry(special.get(EXPIRES)) if source.with_expiry else 0
            key = decode(key_of(row))
            yield Row(line, key, decode(compact_json(record) if source.whole_row else value_of(row)), expires)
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
        raise ValueError(f"no member {name!r}; the members are: {join_names(list(row))}")
    member = plain_member(row[name])
    if isinstance(member, str):
        return member
    if member is None or (not nested and isinstance(member, dict | list)):
        raise ValueError(f"member {name!r} is {'null' if member is None else 'an array or object'}")
    return json_text(member)


# --- json rows --------------------------------------------------------------------------------------------------------
# Read the objects of a JSON file: one per line, spread over several lines, or in an array.
#
# `read_objects` yields the source text of each object, which keeps all digits of its numbers. Files with one object per
# line are not parsed here. In the other layouts, a syntax error ends the reading, because a row could no longer be told
# from an object nested in a row.

_CHUNK_CHARS: Final = 1 << 16
_TAIL: Final = 12  # an incomplete literal or escape is reported up to this many characters before the end
_GAP: Final = re.compile(r"[\s,\]]*(?:\[[\s,\]]*)?")  # between objects, including the brackets of the array
# Only the end of a value is needed, so each object is dropped as soon as it is parsed.
_DECODER: Final = json.JSONDecoder(object_pairs_hook=lambda pairs: None)

Found = tuple[int, str] | BadRow


def read_objects(text: TextIO) -> Iterator[Found]:
    """Yield the last line number and the source text of each JSON object, or a `BadRow`.

    If the file has one object per line, the lines are not validated.
    """
    line, record = _first_line(text)
    if not record:
        return
    first = record.lstrip()[0]
    if first == "[" or len(record) > MAX_ROW_CHARS or (first == "{" and not _is_value(record)):
        yield from _Objects(text, record, line).read()
        return
    yield line, record
    for number, record in enumerate(bounded_lines(text, line + 1), line + 1):
        if not record.isspace():
            yield number, record


def _first_line(text: TextIO) -> tuple[int, str]:
    """Return the number and the text of the first non-blank line. An array or an overlong line is cut short."""
    line = 1
    while (start := text.readline(_CHUNK_CHARS)).isspace():
        line += start.endswith(("\n", "\r"))
    if start.endswith(("\n", "\r")) or start.lstrip().startswith("["):
        return line, start
    return line, start + text.readline(max(1, MAX_ROW_CHARS + 1 - len(start)))


def _is_value(record: str) -> bool:
    try:
        _DECODER.decode(record)
    except ValueError, RecursionError:
        return False
    return True


class _Objects:
    """Reads JSON objects that span several lines or are in an array. `buffer` is the text read so far, from `line`."""

    def __init__(self, text: TextIO, buffer: str, line: int) -> None:
        self._text = text
        self._buffer = buffer
        self._at = 0
        self._line = line  # the line at position `at`
        self._column = 0  # number of characters of its first line that the buffer no longer has
        self._in_array = False

    def read(self) -> Iterator[Found]:
        while self._skip_gap():
            try:
                end = self._end_of_value()
            except InvalidArgument:
                raise
            except (ValueError, RecursionError) as error:
                why = f"line {self._line}: {explained(error)}"
                raise InvalidArgument(f"{why}; correct it, because the rest of the file cannot be parsed") from None
            record = self._buffer[self._at : end]
            self._go_to(end)
            yield (self._line, record) if record[0] == "{" else BadRow(self._line, "not a JSON object")
        if self._in_array:
            yield BadRow(self._line, "the array is not closed, so the file may be incomplete")

    def _go_to(self, at: int) -> None:
        self._line += self._buffer.count("\n", self._at, at)
        self._at = at

    def _more(self) -> bool:
        """Extend the buffer, and return False at the end of the input.

        The unparsed text doubles each time, so that a large object is parsed only a few times.
        """
        left = self._buffer[self._at :]
        if len(left) > MAX_ROW_CHARS:
            raise too_long(f"the value at line {self._line}")
        chunk = self._text.read(min(max(_CHUNK_CHARS, len(left)), MAX_ROW_CHARS + 1 - len(left)))
        if chunk:
            line_start = self._buffer.rfind("\n", 0, self._at) + 1
            self._column = self._at - line_start + (0 if line_start else self._column)
            self._buffer, self._at = left + chunk, 0
        return bool(chunk)

    def _skip_gap(self) -> bool:
        """Go to the next value. Return False at the end of the input."""
        while True:
            if gap := _GAP.match(self._buffer, self._at):
                if "[" in gap[0] or "]" in gap[0]:
                    self._in_array = gap[0].rfind("[") > gap[0].rfind("]")
                self._go_to(gap.end())
            if self._at < len(self._buffer):
                return True
            if not self._more():
                return False

    def _end_of_value(self) -> int:
        """Return the end of the value at the current position. Raises ValueError if it is not JSON."""
        while True:
            try:
                return _DECODER.raw_decode(self._buffer, self._at)[1]
            except json.JSONDecodeError as error:
                is_cut = error.pos >= len(self._buffer) - _TAIL or error.msg.startswith("Unterminated string")
                if not is_cut or not self._more():
                    error.colno += self._column if error.lineno == 1 else 0
                    raise


def explained(error: Exception) -> str:
    """Return the reason for a bad row, given the error from parsing its JSON."""
    if isinstance(error, json.JSONDecodeError):
        return f"not JSON: {error.msg} at column {error.colno}"
    return "nested too deeply" if isinstance(error, RecursionError) else str(error)
