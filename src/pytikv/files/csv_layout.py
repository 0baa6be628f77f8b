"""Detect the separator, the header and the padding of a CSV file from its first lines. No I/O.

Files may begin with a `sep=` line, blank lines or a title above the header. Names may differ in case and have spaces
around them. `find_head` tries the usual separators and looks for the first record with the columns that are needed.
"""

from __future__ import annotations

import collections
import csv
import itertools
import re
import unicodedata
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from pytikv.errors import InvalidArgument
from pytikv.files.csv_rows import BadRow, Chunk, Note, with_bad_rows

DELIMITERS: Final = (",", ";", "\t", "|")
_SEPARATOR_LINE: Final = re.compile(r'"?sep=(.)"?,*\s*', re.IGNORECASE)
_QUOTED: Final = re.compile(r'"[^"]*"')
MAX_ABOVE: Final = 20  # records above the header
MAX_LISTED: Final = 20  # names in a message
_NAMED: Final = {"\t": "tab", " ": "space"}


class ExpectedColumns(NamedTuple):
    """The columns that a reader can use, those that it needs, and pairs of an alias and the column that it names.

    `respell` gets all columns of a header, and may match further ones.
    """

    known: tuple[str, ...] = ()
    required: tuple[str, ...] = ()
    aliases: tuple[tuple[str, str], ...] = ()
    respell: Callable[[Sequence[str]], tuple[str, ...]] = tuple

    def columns_of(self, names: Sequence[str]) -> tuple[str, ...]:
        """Return the reader's names for the columns of a file. A column's own name takes precedence over an alias."""
        columns = match_names(names, self.known)
        given = set(columns)
        aliases = {alias: name for alias, name in self.aliases if name not in given}
        return tuple(aliases.get(name, name) for name in columns)

    def header_of(self, names: Sequence[str]) -> tuple[str, ...]:
        """Like `columns_of`, for a whole header, whose names may have other spellings."""
        return self.respell(self.columns_of(names))

    def searches(self) -> tuple[ExpectedColumns, ExpectedColumns]:
        """Return what to look for in turn. A header that fits as it is wins over one with other spellings."""
        return self._replace(respell=tuple), self

    def is_met_by(self, columns: Sequence[str]) -> bool:
        """Tell whether a header has the needed columns."""
        found = set(columns)
        return found.issuperset(self.required) and (not self.known or not found.isdisjoint(self.known))


class CsvLayout(NamedTuple):
    """How to read the records.

    Attributes:
        delimiter: The separator. Empty for a sheet.
        names: Names of the columns in the file, without spaces around them. Empty for a column without a name.
        columns: The same names, but in the reader's spelling if they match one of its columns.
        lines: Number of lines before the first record.
        is_padded: Whether cells have extra spaces around them.
        above: The records above the header, each with its line.
        quotes: Number of quotes in the header.
        is_bare: Whether the file begins with only the names, their separators and a line feed, as an export does.
    """

    delimiter: str
    names: tuple[str, ...]
    columns: tuple[str, ...]
    lines: int = 0
    is_padded: bool = False
    above: tuple[tuple[int, Sequence[str]], ...] = ()
    quotes: int = 0
    is_bare: bool = False


def detect_layout(sample: Sequence[str], wanted: ExpectedColumns, delimiters: Sequence[str] = DELIMITERS) -> CsvLayout:
    """Return how to read the file that begins with the lines `sample`. `delimiters`: separators to try, best first.

    If no record has the needed columns, the first one is the header, with the separator that gives most columns. So
    the caller can say what is missing. Raises InvalidArgument if there is no header or if it contains a name twice.
    """
    above = 0
    if sample and (told := _SEPARATOR_LINE.fullmatch(sample[0])):
        above, delimiters = 1, [told[1]] if len(delimiters) > 1 else delimiters
    for asked in (*wanted.searches(), ExpectedColumns()):
        heads = list(filter(None, (_head(sample, above, delimiter, asked) for delimiter in delimiters)))
        if heads:
            break
    else:
        raise InvalidArgument("the input is empty: its first line must name the columns")
    known = set(asked.known)
    best = max(heads, key=lambda head: len(known.intersection(head.columns)) if known else len(head.names))
    _check_unique_columns(best)
    return _respelled(best, wanted)


def layout_without_header(
    sample: Sequence[str], columns: Sequence[str], delimiters: Sequence[str] = DELIMITERS
) -> CsvLayout:
    """Return how to read a file without a header. The caller names the columns.

    The separator is the one that gives this number of cells most often. Raises InvalidArgument if another one does as
    well, or splits more records.
    """
    width = len(columns)
    scores = {one: _score(sample, one, width) for one in delimiters}
    best = max(delimiters, key=scores.__getitem__)
    _, split = scores[best]
    rivals = [one for one, score in scores.items() if score == scores[best] or score[1] > split]
    if len(rivals) > 1 and width > 1 and split:
        both = " or ".join(repr(_NAMED.get(one, one)) for one in rivals)
        raise InvalidArgument(f"the separator may be {both}: pass delimiter=...")
    return CsvLayout(best, tuple(columns), tuple(columns))


def detect_sheet_layout(rows: Sequence[tuple[int, Sequence[str]]], wanted: ExpectedColumns) -> CsvLayout:
    """Like `find_head`, for the first rows of a sheet that are not empty, each with its number."""
    if not rows:
        raise InvalidArgument("the sheet is empty: its first row must name the columns")
    numbered = list(enumerate(cells for _, cells in rows))
    at = next((at for one in wanted.searches() for at, cells in numbered if one.is_met_by(one.header_of(cells))), 0)
    line, cells = rows[at]
    head = _named(cells, "", line, wanted)
    _check_unique_columns(head)
    return head._replace(above=tuple(rows[:at]))


def is_numbered(cells: Sequence[str], *, is_filled: bool) -> bool:
    """Return True if a record of unknown types looks like a row: it is filled, or has a whole number and more."""
    values = _values(cells)
    return is_filled or (len(values) > 1 and values[0].isdigit())


def check_rows_above_header(head: CsvLayout, note: Note, is_row: Callable[..., bool] = is_numbered) -> list[BadRow]:
    """Report the titles above a header, and return an error for each record that `is_row` takes for data.

    `is_row` gets a cell for each column, and `is_filled`: whether the layout suggests a row.
    """
    width = len(head.names)
    reason = (
        f"it looks like a row, but is above the header in line {head.lines}: move the header to the top, or delete "
        "the line if it is a title"
    )
    bad = []
    for at, (line, cells) in enumerate(head.above):
        may_be_row = min(2, width) <= len(cells) and not any(cells[width:]) and not cells[0].startswith("# ")
        whole = [*cells[:width], *[""] * (width - len(cells))]
        is_filled = _is_filled(whole) and not _has_gap_below(head, at)
        if may_be_row and is_row(whole, is_filled=is_filled):
            bad.append(BadRow(line, reason))
        else:
            note(f"line {line} is above the header and is ignored")
    return bad


def _values(cells: Sequence[str]) -> list[str]:
    return [cell.strip() for cell in cells if cell.strip()]


def _is_filled(cells: Sequence[str]) -> bool:
    """Return True if most cells have a value, or the first value is a whole number. Titles seldom look like this."""
    values = _values(cells)
    return 2 * len(values) > len(cells) or (bool(values) and values[0].isdigit())


def _has_gap_below(head: CsvLayout, at: int) -> bool:
    """Return True if a blank line is between the header and the record number `at` above it."""
    records = [*(cells for _, cells in head.above[at:]), head.names]
    used = sum(1 + "".join(cells).count("\n") for cells in records)
    return head.above[at][0] + used <= head.lines


def _score(sample: Sequence[str], delimiter: str, width: int) -> tuple[float, float]:
    """Return the share of the records that have `width` cells, and the share of those that have several."""
    records = list(filter(None, csv.reader(sample, delimiter=delimiter))) or [[]]
    # In a single column, a separator at the end of a line may be a part of the text.
    fitting = sum(len(cells) == width or (1 < width < len(cells) and not any(cells[width:])) for cells in records)
    split = sum(len(cells) > 1 for cells in records)
    return fitting / len(records), split / len(records)


def _head(sample: Sequence[str], above: int, delimiter: str, wanted: ExpectedColumns) -> CsvLayout | None:
    """Return the first record with the needed columns, or None."""
    reader = csv.reader(sample[above:], delimiter=delimiter, skipinitialspace=True)
    passed: list[tuple[int, Sequence[str]]] = []
    start = above
    for cells in itertools.islice(reader, MAX_ABOVE):
        end = above + reader.line_num
        head = _named(cells, delimiter, end, wanted)
        if any(head.names) and wanted.is_met_by(head.columns):
            bare = _QUOTED.sub('""', "".join(sample[start:end]))
            is_padded = head.is_padded or f"{delimiter} " in bare
            quotes = sample[start].count('"')
            is_bare = sample[0] == delimiter.join(head.names) + "\n"
            return head._replace(is_padded=is_padded, above=tuple(passed), quotes=quotes, is_bare=is_bare)
        if any(head.names):
            passed.append((start + 1, cells))
        start = end
    return None


def _named(cells: Sequence[str], delimiter: str, end: int, wanted: ExpectedColumns) -> CsvLayout:
    names = tuple(cell.strip() for cell in cells)
    return CsvLayout(delimiter, names, wanted.header_of(names), end, is_padded=names != tuple(cells))


def _respelled(head: CsvLayout, wanted: ExpectedColumns) -> CsvLayout:
    columns = wanted.header_of(head.names)
    if columns != wanted.columns_of(head.names):
        refuse_duplicate_columns(head.names, columns, f"line {head.lines} contains")
    return head._replace(columns=columns)


def refuse_duplicate_columns(names: Sequence[str], columns: Sequence[str], subject: str = "the source has") -> None:
    """Raise InvalidArgument if two different names stand for the same of the reader's `columns`."""
    first_names: dict[str, str] = {}
    for name, column in zip(names, columns, strict=True):
        first = first_names.setdefault(column, name)
        if first != name:
            raise InvalidArgument(
                f"{subject} the column {column!r} twice, as {first!r} and {name!r}: remove or rename one of them. "
                "The load of a table can leave one out with drop_columns"
            )


def without_unexpected_header(chunks: Iterator[Chunk | BadRow], columns: Sequence[str]) -> Iterator[Chunk | BadRow]:
    """Yield the records of a source whose `columns` the caller has named. A first one that spells them is bad."""

    def find(chunk: Chunk) -> list[int]:
        letters = [letters_of(str(cell)) for cell in chunk[1][0]]
        return [0] if any(letters) and letters == list(map(letters_of, columns)) else []

    reason = "the row looks like a header: name the columns only if there is none"
    yield from with_bad_rows(itertools.islice(chunks, 1), find, reason)
    yield from chunks


def without_separator_lines(chunks: Iterator[Chunk | BadRow], first_line: str) -> Iterator[Chunk | BadRow]:
    """Return the records of a file. If it begins with `sep=`, a further such line is from a joined file, and bad."""

    def find(chunk: Chunk) -> list[int]:
        starts = [at for at, cells in enumerate(chunk[1]) if cells[0].lstrip("\ufeff").lower() == "sep="]
        return [at for at in starts if not any(chunk[1][at][1:])]

    reason = "the line names a separator: remove it, or load joined files one by one"
    return with_bad_rows(chunks, find, reason) if _SEPARATOR_LINE.fullmatch(first_line) else chunks


def _check_unique_columns(head: CsvLayout) -> None:
    refuse_duplicate_columns(head.names, head.columns, f"line {head.lines} contains")
    for name, count in collections.Counter(head.columns).items():
        if name and count > 1:
            separator = f" (separator {_NAMED.get(head.delimiter, head.delimiter)!r})" if head.delimiter else ""
            raise InvalidArgument(f"line {head.lines} contains the column {name!r} twice{separator}")


def join_names(names: Sequence[str]) -> str:
    """Join the first `MAX_LISTED` names for a message, and count the others."""
    listed = ", ".join(names[:MAX_LISTED])
    more = len(names) - MAX_LISTED
    return f"{listed} and {more:,} more" if more > 0 else listed


def match_names(names: Sequence[str], known: Sequence[str]) -> tuple[str, ...]:
    """Return the names in the spelling of `known` if only the case differs. Exact matches take precedence."""
    exact = set(names) & set(known)
    by_form = {_normalized(name): name for name in known if name not in exact}
    return tuple(name if name in exact else by_form.get(_normalized(name), name) for name in names)


def _normalized(name: str) -> str:
    return unicodedata.normalize("NFC", name.strip()).casefold()


def letters_of(name: str) -> str:
    """Return the letters, marks and digits of a name, in any script and without their case.

    >>> letters_of("Date added"), letters_of("_Größe-2")
    ('dateadded', 'grösse2')
    """
    folded = unicodedata.normalize("NFC", _normalized(name))
    return "".join(one for one in folded if unicodedata.category(one)[0] in "LMN")


# --- stray quotes -----------------------------------------------------------------------------------------------------
# Notice rows of CSV that have become a part of one cell.
#
# In a file that was written without quoting, one text may begin with a quote and a later one end with an inch mark.
# That is valid CSV for a single cell with all lines between them, so it is reported and not refused.

_MAX_NOTES: Final = 10
_LINE_END: Final = re.compile(r"\r\n|\r|\n")
_DIGIT: Final = re.compile(r"\d")


def noting_stray_quotes(chunks: Iterable[Chunk | BadRow], delimiter: str, note: Note) -> Iterator[Chunk | BadRow]:
    """Yield the records of a file, and report the cells whose lines look like rows."""
    count = 0
    for chunk in chunks:
        for first, last in _merged_line_ranges(chunk, delimiter):
            count += 1
            if count <= _MAX_NOTES:
                note(
                    f"lines {first} to {last} look like rows, but a quote in the first and one in the last join them "
                    "into one: if these quotes are text, double them and put their cells in quotes"
                )
        yield chunk
    if count > _MAX_NOTES:
        note(f"{count:,} cells in all have lines that look like rows")


def _merged_line_ranges(chunk: Chunk | BadRow, delimiter: str) -> Iterator[tuple[int, int]]:
    """Yield the first and the last line of each cell that seems to hold rows."""
    # A record of several lines is always a piece of its own.
    if isinstance(chunk, BadRow) or len(chunk[0]) != 1:
        return
    (end,), (cells,) = chunk
    breaks = len(_LINE_END.findall(delimiter.join(cells)))
    if not breaks:
        return
    first = end - breaks
    for at, cell in enumerate(cells):
        lines = _LINE_END.split(cell)
        last = first + len(lines) - 1
        if last > first and _are_rows(lines, cells, at, delimiter):
            yield first, last
        first = last


def _are_rows(lines: Sequence[str], cells: Sequence[str], at: int, delimiter: str) -> bool:
    """Tell whether the lines of the cell number `at` would be rows of the file without its quotes."""
    # Two rows fit only if the cell has the separators of a whole row. So only a cell that long pays for the copies.
    if cells[at].count(delimiter) < len(cells) - 1:
        return False
    rows = [line.split(delimiter) for line in lines]
    rows[0] = [*cells[:at], *rows[0]]
    rows[-1] = [*rows[-1], *cells[at + 1 :]]
    is_numbered = at > 0 and cells[0].isdigit()
    fits = [_fits(row, len(cells), is_numbered=is_numbered) for row in rows if any(row)]
    if len(fits) < 2:
        return False
    # A file without quoting may also have rows that are short, or that have the separator in a text.
    return (fits[0] and fits[-1]) or fits.count(True) > fits.count(False)


def _fits(row: Sequence[str], width: int, *, is_numbered: bool) -> bool:
    # A line of prose may have the right number of commas, but seldom has an id before the first one.
    if is_numbered and row[0] and not _DIGIT.search(row[0]):
        return False
    return len(row) >= width and not any(row[width:])
