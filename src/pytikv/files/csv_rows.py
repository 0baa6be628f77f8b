"""Parse CSV into records with their line numbers. A record that cannot be parsed becomes a `BadRow`.

An error does not affect later rows: an unclosed quote is reported at its line, and parsing continues on the next line.
Quotes inside quoted cells are doubled, or escaped by a backslash if the whole file does that.

Only an unquoted cell can mean null. A quoted null marker (``""``, ``"NULL"``) is a string, and is returned as
`QuotedText`.

A record that repeats the column names is a bad row, because it usually comes from concatenating files. The records
below it are read in its column order. If real data equals the column names, our exports quote only the first cell, and
such a record is read as data.
"""

import csv
import dataclasses
import functools
import itertools
import math
import operator
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple, TextIO

from pytikv.errors import InvalidArgument
from pytikv.files.stray_quotes import has_bare_quote, is_prose, may_be_joined, shows_purpose

_CHUNK_LINES: Final = 256
FILE_NULLS: Final = frozenset(("", "NULL", r"\N"))
"""The default null markers."""
_AROUND_NAME: Final = '\ufeff" \t'
_BACKSLASH: Final = re.compile(r'\\(["\\\r\n]?)')


def allow_large_cells() -> None:
    """Raise the csv module's process-wide cell limit, because its default of 128 Ki is too small for TiKV's values."""
    csv.field_size_limit(MAX_ROW_CHARS)


def null_markers(null: str | None) -> frozenset[str]:
    """Return the unquoted cells that mean null: only `null` if it is given, or else the default markers."""
    return FILE_NULLS if null is None else frozenset((null,))


Note = Callable[[str], None]
"""A callback that receives warnings for the user about how a file is read."""


class BadRow(NamedTuple):
    """A record that cannot be used. The reason contains no values of the record."""

    line: int
    reason: str


class ShortRow(list[str]):
    """A record that had only `width` cells in the file. The missing cells are filled in as empty strings."""

    width = 0


class QuotedText(str):
    """A cell that equals a null marker or has only blanks, but was quoted, so that it is a string."""

    __slots__ = ()


Chunk = tuple[Sequence[int], Sequence[list[str]]]
"""Consecutive records, as two parallel sequences: the line on which each record ends, and its cells."""


def is_blank(cell: object) -> bool:
    """Return True if a cell is empty or has only blanks, and is not quoted."""
    return type(cell) is str and not cell.strip()


def with_bad_rows(
    chunks: Iterable[Chunk | BadRow], find: Callable[[Chunk], Sequence[int]], reason: str
) -> Iterator[Chunk | BadRow]:
    """Pass on chunks, but replace some of their records by a `BadRow` with `reason`.

    `find` takes a chunk, and returns the ascending indexes of the records to replace.
    """
    for chunk in chunks:
        if isinstance(chunk, BadRow) or not (positions := find(chunk)):
            yield chunk
            continue
        lines, rows = chunk
        start = 0
        for at in (*positions, len(rows)):
            if start < at:
                yield lines[start:at], rows[start:at]
            if at < len(rows):
                yield BadRow(lines[at], reason)
            start = at + 1


REPEATED_HEADER: Final = (
    "the row has the names of the columns, like a second header: remove the line. If it is real data in a CSV file, "
    "quote only its first cell"
)
REORDERED_HEADER: Final = (
    "the row has the names of the columns in another order, like a second header: if files were concatenated, load "
    "them one by one. If this row is skipped, the rows below it are read in its order. If it is real data in a CSV "
    "file, quote only its first cell"
)


class HeaderMatcher:
    """Recognizes records that repeat the header of a file, in any column order.

    `quotes` is the number of quote characters in the original header line.
    """

    def __init__(self, names: Sequence[str], quotes: int = 0) -> None:
        self.quotes = quotes
        # With a single column, a cell that differs from the name only in case is probably data.
        self._fold: Callable[[str], str] = str.casefold if len(names) > 1 else str
        self._in_order = self._folded(names)
        self._names = self._sorted(names)
        self._starts = set(self._in_order)
        self.width = max((at for at, name in enumerate(names, 1) if name), default=0)
        """The number of columns up to the last one with a name."""

    def _folded(self, cells: Sequence[str]) -> list[str]:
        return [self._fold(cell.strip(_AROUND_NAME)) for cell in cells]

    def _sorted(self, cells: Sequence[str]) -> list[str]:
        return sorted(filter(None, self._folded(cells)))

    def is_among(self, records: Sequence[Sequence[str]]) -> bool:
        """Return True if any of `records` consists of the column names. No record may be empty."""
        firsts = map(str.strip, map(_first, records), itertools.repeat(_AROUND_NAME))
        if self._starts.isdisjoint(map(self._fold, firsts)):
            return False
        return any(map(self.is_spelled_by, records))

    def is_spelled_by(self, cells: Sequence[str]) -> bool:
        """Return True if the cells are the column names, in any order."""
        if not cells or self._fold(cells[0].strip(_AROUND_NAME)) not in self._starts:
            return False
        return self._sorted(cells) == self._names

    def is_repeated_by(self, cells: Sequence[str], line: str) -> bool:
        """Return True if a record is a repeated header, judging by its cells and by the quotes in its raw `line`.

        A short record counts if it has nothing but column names.
        """
        if not self.is_spelled_by(cells) and not self._is_begun_by(cells):
            return False
        quotes = line.count('"')
        if quotes in (0, self.quotes) or line.startswith("\ufeff"):
            return True
        # Many tools quote every name of a header. With a single column, our exports quote data in the same way.
        is_bare = all(cell == cell.strip(_AROUND_NAME) for cell in cells)
        return len(cells) > 1 and quotes == 2 * len(cells) and is_bare

    def _is_begun_by(self, cells: Sequence[str]) -> bool:
        if not 1 < len(cells) < self.width:
            return False
        names = set(self._folded(cells)) - {""}
        return len(names) == len(cells) and names <= self._starts

    def order_of(self, cells: Sequence[str], line: int) -> list[int] | None:
        """Return the index of each original column in a repeated header, or None if the order is the same.

        Raises InvalidArgument if the repeated header has other columns, because the rows below it would be misread.
        """
        names = self._folded(cells)
        if all(one == other for one, other in zip(names, self._in_order, strict=False)):
            return None
        names += [""] * (len(self._in_order) - len(names))
        if sorted(names) != sorted(self._in_order):
            raise InvalidArgument(
                f"line {line} looks like a second header, with different columns: if files were concatenated, load "
                f"them one by one"
            )
        places = {name: iter([at for at, one in enumerate(names) if one == name]) for name in names}
        return [next(places[name]) for name in self._in_order]


class _Reader:
    """Wraps `csv.reader`, and keeps the raw lines of the current record in `kept` so that they can be parsed again."""

    def __init__(self, lines: Iterator[str], delimiter: str, *, by_backslash: bool, skips_spaces: bool) -> None:
        allow_large_cells()
        self._lines = lines
        self._again: list[str] = []  # lines to read again, in reverse order
        self._options: dict[str, Any] = {"delimiter": delimiter, "skipinitialspace": skips_spaces, "strict": True}
        self._by_backslash = by_backslash
        if by_backslash:
            self._options["escapechar"] = "\\"
        self.kept: list[str] = []

    def records(self) -> Iterator[list[str]]:
        """Return an iterator over the remaining records. After a csv.Error, call `push_back` and get a new iterator."""
        return csv.reader(self._feed(), **self._options)

    def _feed(self) -> Iterator[str]:
        keep = self.kept.append
        while self._again:
            line = self._again.pop()
            keep(line)
            yield _only_quotes_escaped(line) if self._by_backslash else line
        for line in self._lines:
            keep(line)
            yield _only_quotes_escaped(line) if self._by_backslash else line

    def push_back(self, lines: Sequence[str]) -> None:
        """Put lines back, so that they are read next."""
        self._again.extend(reversed(lines))

    def take(self, count: int) -> list[str]:
        """Return the next lines, at most `count`, and fewer if they are long."""
        taken = [self._again.pop() for _ in range(min(count, len(self._again)))]
        return taken or first_lines(self._lines, count)

    def one_a_line(self, lines: list[str], width: int) -> list[list[str]] | None:
        """Parse `lines` on the fast path. Return None unless each line is a complete record with `width` cells.

        This is only for files without padding and backslash escapes.
        """
        try:
            records = self._split(lines) or list(csv.reader(lines, **self._options))
        except csv.Error:
            return None
        if len(records) != len(lines) or set(map(len, records)) != {width}:
            return None
        is_clear = all(map(str.strip, map(_first, records))) or all("".join(cells).strip() for cells in records)
        return records if is_clear or width == 1 else None

    def _split(self, lines: list[str]) -> list[list[str]] | None:
        """Split lines without quotes, several times faster than `csv.reader`. None: they need that reader."""
        if '"' in "".join(lines):
            return None
        bare = [line.rstrip("\r\n") for line in lines]
        text = "".join(bare)
        if not all(bare) or "\n" in text or "\r" in text:
            return None
        delimiter = self._options["delimiter"]
        return [line.split(delimiter) for line in bare]


_first: Final = operator.itemgetter(0)


def _only_quotes_escaped(line: str) -> str:
    r"""Double each backslash that is not before a quote, a backslash or a line end, such as the one in `\N`."""
    if "\\" in line:
        return _BACKSLASH.sub(lambda match: match[0] if match[1] else r"\\", line)
    return line


@dataclasses.dataclass
class CsvRecords:
    """Parses the lines of a CSV file after its header.

    Blank records are skipped unless they have a quoted cell. Reading raises InvalidArgument if the input ends within a
    record, or if a repeated header has other columns.

    Attributes:
        width: The number of columns. A shorter record is padded with empty cells.
        min_width: A record with fewer cells is a bad row.
        line: The number of lines before the next record.
        by_backslash: Whether quotes are escaped by backslashes.
        is_padded: Whether to strip spaces from the cells.
        nulls: The null markers. If quoted, these and the empty string are returned as `QuotedText`.
        is_pipe: Whether to yield each record before reading the next line, which may block.
        trusts_quotes: Returns whether the file's quotes vouch for a record that they may have joined, given whether
            that record `is_prose`. If not, it is a bad row.
    """

    lines: Iterator[str]
    delimiter: str
    width: int
    min_width: int = 0
    line: int = 0
    by_backslash: bool = False
    is_padded: bool = False
    nulls: frozenset[str] = frozenset()
    is_pipe: bool = False
    trusts_quotes: Callable[[bool], bool] = lambda for_prose: False
    header: HeaderMatcher = dataclasses.field(default_factory=lambda: HeaderMatcher(()))

    def __post_init__(self) -> None:
        self._reader = _Reader(self.lines, self.delimiter, by_backslash=self.by_backslash, skips_spaces=self.is_padded)
        self._is_usual = not self.by_backslash and not self.is_padded
        self._told_apart = self.nulls | {""}
        self._order: list[int] | None = None
        """The index of each column in the latest repeated header, if its order differs from the first header's."""

    def chunks(self) -> Iterator[Chunk | BadRow]:
        """Yield the records in chunks. Irregular records, such as those of several lines, get a chunk each."""
        if self.is_pipe:
            yield from self._one_by_one(math.inf)
            return
        while lines := self._reader.take(_CHUNK_LINES):
            records = self._reader.one_a_line(lines, self.width) if self._is_usual and not self._order else None
            if records is None or self.header.is_among(records):
                self._reader.push_back(lines)
                yield from self._one_by_one(self.line + len(lines))
                continue
            if '"' in "".join(lines):
                records = [self._with_nulls(cells, [line]) for cells, line in zip(records, lines, strict=True)]
            first = self.line + 1
            self.line += len(lines)
            yield range(first, self.line + 1), records

    def _one_by_one(self, end: float) -> Iterator[Chunk | BadRow]:
        """Yield single records, up to and including the one that contains line `end`. This is the slow path."""
        reader, kept = self._reader, self._reader.kept
        while self.line < end:
            try:
                for found in reader.records():
                    cells = _without_empty_end(found, self.width)
                    if self._is_joined(cells, kept):
                        break
                    self.line += len(kept)
                    yield from self._record(cells, kept)
                    kept.clear()
                    if self.line >= end:
                        return
                else:
                    return
                reason, spoiled = _OPEN_QUOTE, _opening_line(kept)
            except csv.Error as error:
                if str(error) == _END_OF_DATA and len(kept) == 1 and not kept[0].endswith(("\n", "\r")):
                    raise _cut_off(self.line + 1, "an open quote") from None
                is_open = len(kept) > 1 or str(error) == _END_OF_DATA
                reason = _OPEN_QUOTE if is_open else str(error)
                spoiled = _opening_line(kept, to_the_end=str(error) == _END_OF_DATA)
            self.line += spoiled
            yield BadRow(self.line, reason)
            reader.push_back(kept[spoiled:])
            kept.clear()

    def _is_joined(self, cells: list[str], lines: Sequence[str]) -> bool:
        """Return True if a multi-line record seems to be several records that an unclosed quote has merged."""
        if len(lines) == 1 or len(cells) == self.width:
            return False
        return "".join(lines).count(self.delimiter) >= self.width

    def _record(self, cells: list[str], lines: Sequence[str]) -> Iterator[Chunk | BadRow]:
        """Check a parsed record, and yield it as a chunk or a `BadRow`. Yield nothing if it is blank."""
        width = self.width
        has_quoted_text = '"' in lines[0] and (self.nulls or any(cells))
        if not ("".join(cells).strip() or (cells and width == 1) or has_quoted_text):
            return
        if len(cells) < (self.header.width or width) and not lines[-1].endswith(("\n", "\r")):
            raise _cut_off(self.line, f"{len(cells)} of {width} fields")
        if self.header.is_repeated_by(cells, lines[0]):
            self._order = self.header.order_of(cells, self.line)
            yield BadRow(self.line, REORDERED_HEADER if self._order else REPEATED_HEADER)
        elif not (self.header.width if self._order else self.min_width) <= len(cells) <= width:
            yield BadRow(self.line, f"{len(cells)} fields, but the header has {width}")
        elif len(lines) > 1 and self._has_stray_quotes(cells, lines):
            yield BadRow(self.line, f"lines {self.line - len(lines) + 1} to {self.line} {_JOINED}")
        else:
            cells = self._with_nulls(cells, lines)
            if self.is_padded:
                cells = [cell if type(cell) is QuotedText else cell.strip() for cell in cells]
            if len(cells) < width:
                short = ShortRow(cells + [""] * (width - len(cells)))
                cells, short.width = short, len(cells)
            if self._order:
                cells = [cells[at] for at in self._order]
            yield (self.line,), (cells,)

    def _has_stray_quotes(self, cells: list[str], lines: Sequence[str]) -> bool:
        written = _as_written(cells, lines, self.delimiter)
        # In a padded file, a space follows the separators of rows too.
        for_prose = not self.is_padded and is_prose(written, self.delimiter)
        is_doubtful = may_be_joined(written, self.delimiter, self._told_apart, for_prose=for_prose)
        return is_doubtful and not self.trusts_quotes(for_prose)

    def _with_nulls(self, cells: list[str], lines: Sequence[str]) -> list[str]:
        """Turn quoted null markers and blanks into `QuotedText`. The raw `lines` show which cells were quoted."""
        if '"' not in lines[0] or (self._told_apart.isdisjoint(cells) and not any(map(str.isspace, cells))):
            return cells
        found = _cell_pattern(self.delimiter).finditer("".join(lines))
        return [
            QuotedText(cell) if match[1] is not None and (cell in self._told_apart or cell.isspace()) else cell
            for cell, match in zip(cells, found, strict=False)
        ]


_END_OF_DATA: Final = "unexpected end of data"  # message of the csv module
_OPEN_QUOTE: Final = "a quote is opened here and not closed at the end of the cell"
_JOINED: Final = (
    "look like rows, but a quote in the first and one in the last join them into one. If these quotes are text, double "
    "them and put their cells in quotes. If they enclose one cell, pass format='csv' and pass escapes='none'"
)


def _cut_off(line: int, sign: str) -> InvalidArgument:
    return InvalidArgument(
        f"the file seems to be cut off: its last line, {line}, has {sign} and no line end. If the file is complete, "
        "add the line end"
    )


def _opening_line(kept: list[str], *, to_the_end: bool = False) -> int:
    """Return the number, from 1, of the line in `kept` that opens the unclosed quote.

    `to_the_end` says that the quote was still open at the end of the file.
    """
    opened, is_open, found = 1, False, len(kept)
    for number, text in enumerate(kept, 1):
        count = text.count('"')
        if is_open and count:
            found = opened
        if count:
            opened = number
        is_open ^= count % 2 == 1
    return opened if to_the_end else found


def _without_empty_end(cells: list[str], width: int) -> list[str]:
    """Remove empty cells beyond the header, which spreadsheets write."""
    return cells[:width] if not any(cells[width:]) else cells


@functools.cache
def _cell_pattern(delimiter: str) -> re.Pattern[str]:
    end = re.escape(delimiter)
    return re.compile(rf'(?: *"([^"]*(?:""[^"]*)*)"|[^{end}\r\n]*)(?:{end}|\r?\n|\Z)')


def _as_written(cells: Sequence[str], lines: Sequence[str], delimiter: str) -> list[str]:
    """Return the `cells` of a record with the quotes that they have in its raw `lines`."""
    found = _cell_pattern(delimiter).finditer("".join(lines).rstrip("\r\n"))
    return [cell if match[1] is None else f'"{match[1]}"' for cell, match in zip(cells, found, strict=False)]


def quotes_on_purpose(
    lines: Iterable[str], delimiter: str, width: int, nulls: frozenset[str], *, has_quoted_header: bool, for_prose: bool
) -> bool:
    """Return True if the header or a record shows that the writer quotes on purpose, and no record shows otherwise."""
    reader = _Reader(iter(lines), delimiter, by_backslash=False, skips_spaces=False)
    is_shown = has_quoted_header
    try:
        for found in reader.records():
            if '"' in reader.kept[0]:
                written = _as_written(_without_empty_end(found, width), reader.kept, delimiter)
                if has_bare_quote(written):
                    return False
                if not is_shown and len(written) == width:
                    is_shown = shows_purpose(written, delimiter, nulls | {""}, for_prose=for_prose)
            reader.kept.clear()
    except csv.Error as error:
        # The sample of a stream may end within a cell.
        return is_shown and str(error) == _END_OF_DATA
    return is_shown


def escapes_by_backslash(lines: Iterable[str], delimiter: str, width: int) -> bool:
    r"""Return True if the file escapes quotes as ``\"``, judging by whether some record can only be parsed so."""
    reader = _Reader(iter(lines), delimiter, by_backslash=False, skips_spaces=False)
    while True:
        try:
            for _ in reader.records():
                reader.kept.clear()
            return False
        except csv.Error:
            if _fits_by_backslash(reader.kept, delimiter, width):
                return True
            reader.kept.clear()


def _fits_by_backslash(lines: list[str], delimiter: str, width: int) -> bool:
    other = _Reader(iter(lines), delimiter, by_backslash=True, skips_spaces=False)
    try:
        return len(next(other.records())) == width and any('\\"' in line for line in other.kept)
    except csv.Error, StopIteration:
        return False


# --- lines ------------------------------------------------------------------------------------------------------------
# Read lines with a limit on their length, so that a file without line breaks cannot exhaust memory.

MAX_ROW_CHARS: Final = 64 << 20
"""The longest line, CSV cell or JSON object. It corresponds to the size limit of a gRPC message."""
_CHUNK_CHARS: Final = 1 << 20


def too_long(what: str) -> InvalidArgument:
    """Return the error for a line or a record that exceeds `MAX_ROW_CHARS`. `what` names it in the message."""
    return InvalidArgument(f"{what} has more than {MAX_ROW_CHARS:,} characters, which is the limit for a row")


def bounded_lines(text: TextIO, first: int = 1) -> Iterator[str]:
    """Yield the remaining lines, whose numbers begin at `first`. Raises InvalidArgument for one that is too long."""
    number = first
    while line := text.readline(MAX_ROW_CHARS + 1):
        if len(line) > MAX_ROW_CHARS:
            raise too_long(f"line {number}")
        yield line
        number += 1


def first_lines(lines: Iterator[str], count: int) -> list[str]:
    """Return the next `count` lines, or fewer if they are long."""
    taken: list[str] = []
    chars = 0
    for line in itertools.islice(lines, count):
        taken.append(line)
        chars += len(line)
        if chars > _CHUNK_CHARS:
            break
    return taken
