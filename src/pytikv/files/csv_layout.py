"""Detect the separator, the header and the padding of a CSV file from its first lines. No I/O.

A file may have a `sep=` line, blank lines or a title above its header. Column names may differ in case and have spaces
around them. `detect_layout` tries the usual separators, and takes the first record that has the required columns as the
header.
"""

import collections
import csv
import functools
import itertools
import re
import unicodedata
from collections.abc import Callable, Iterator, Sequence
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
    """The columns that a reader expects. They are used to recognize the header of a file.

    Attributes:
        known: All columns that the reader can use.
        required: The columns that the file must have.
        aliases: Pairs of an alias and the known column that it stands for.
        respell: Takes a whole header, and replaces other spellings, such as `Date added`, by the known names.
    """

    known: tuple[str, ...] = ()
    required: tuple[str, ...] = ()
    aliases: tuple[tuple[str, str], ...] = ()
    respell: Callable[[Sequence[str]], tuple[str, ...]] = tuple

    def columns_of(self, names: Sequence[str]) -> tuple[str, ...]:
        """Map column names to the known names, by case and by alias. A column's own name wins over an alias."""
        columns = match_names(names, self.known)
        given = set(columns)
        aliases = {alias: name for alias, name in self.aliases if name not in given}
        return tuple(aliases.get(name, name) for name in columns)

    def header_of(self, names: Sequence[str]) -> tuple[str, ...]:
        """Like `columns_of`, but also match other spellings with `respell`. `names` must be a whole header."""
        return self.respell(self.columns_of(names))

    def searches(self) -> tuple[ExpectedColumns, ExpectedColumns]:
        """Return the expectations to try in order when searching for the header: without `respell`, then with it."""
        return self._replace(respell=tuple), self

    def is_met_by(self, columns: Sequence[str]) -> bool:
        """Return True if `columns` has all required columns, and at least one known column if any are known."""
        found = set(columns)
        return found.issuperset(self.required) and (not self.known or not found.isdisjoint(self.known))


class CsvLayout(NamedTuple):
    """The layout of a CSV file or a sheet, as detected from its first lines.

    Attributes:
        delimiter: The separator. Empty for a sheet.
        names: The column names in the file, stripped of spaces. A column without a name has an empty string.
        columns: The same names, mapped to the expected columns where they match one.
        lines: The number of lines before the first data record.
        is_padded: Whether cells have extra spaces around them.
        above: The records above the header, each with its line number.
        quotes: The number of quote characters in the header line.
    """

    delimiter: str
    names: tuple[str, ...]
    columns: tuple[str, ...]
    lines: int = 0
    is_padded: bool = False
    above: tuple[tuple[int, Sequence[str]], ...] = ()
    quotes: int = 0


def detect_layout(sample: Sequence[str], wanted: ExpectedColumns, delimiters: Sequence[str] = DELIMITERS) -> CsvLayout:
    """Detect the layout of a file from its first lines, `sample`. `delimiters` are tried in order of preference.

    If no record has the required columns, the first record is the header, with the separator that gives the most
    columns. The caller can then report which columns are missing. Raises InvalidArgument if there is no header, or if
    it contains a name twice.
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
    """Detect the separator of a file that has no header, given the names of its `columns`.

    The separator that most often gives one cell for each column wins. Raises InvalidArgument if another separator does
    equally well, or splits more of the records.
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
    """Like `detect_layout`, for a sheet. `rows` has its first non-empty rows, each with its row number."""
    if not rows:
        raise InvalidArgument("the sheet is empty: its first row must name the columns")
    numbered = list(enumerate(cells for _, cells in rows))
    at = next((at for one in wanted.searches() for at, cells in numbered if one.is_met_by(one.header_of(cells))), 0)
    line, cells = rows[at]
    head = _named(cells, "", line, wanted)
    _check_unique_columns(head)
    return head._replace(above=tuple(rows[:at]))


def is_numbered(cells: Sequence[str], *, is_filled: bool) -> bool:
    """Guess whether a record above the header is data, when the column types are unknown.

    It is data if `is_filled` is set, or if it has several values and the first is a whole number.
    """
    values = _values(cells)
    return is_filled or (len(values) > 1 and values[0].isdigit())


def check_rows_above_header(head: CsvLayout, note: Note, is_row: Callable[..., bool] = is_numbered) -> list[BadRow]:
    """Return a `BadRow` for each record above the header that looks like data, and note that the others are ignored.

    `is_row` makes the decision. It gets one cell for each column, and `is_filled`, which is True if the record is
    directly above the header, and has mostly non-empty cells or begins with a whole number.
    """
    width = len(head.names)
    reason = (
        f"the line looks like a row, but is above the header in line {head.lines}: move the header to the top, or "
        "delete the line if it is a title"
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
    """Return True if there is a blank line between the record `head.above[at]` and the header."""
    records = [*(cells for _, cells in head.above[at:]), head.names]
    used = sum(1 + "".join(cells).count("\n") for cells in records)
    return head.above[at][0] + used <= head.lines


def _score(sample: Sequence[str], delimiter: str, width: int) -> tuple[float, float]:
    """Return the fraction of records that `delimiter` splits into `width` cells, and the fraction that it splits."""
    records = list(filter(None, csv.reader(sample, delimiter=delimiter))) or [[]]
    # Trailing empty cells are tolerated, except with a single column, where the separator may be part of the value.
    fitting = sum(len(cells) == width or (1 < width < len(cells) and not any(cells[width:])) for cells in records)
    split = sum(len(cells) > 1 for cells in records)
    return fitting / len(records), split / len(records)


def _head(sample: Sequence[str], above: int, delimiter: str, wanted: ExpectedColumns) -> CsvLayout | None:
    """Return the layout whose header is the first record with the required columns, or None if there is none."""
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
            return head._replace(is_padded=is_padded, above=tuple(passed), quotes=quotes)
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
    """Raise InvalidArgument if two different `names` were mapped to the same entry of `columns`.

    `subject` begins the error message.
    """
    first_names: dict[str, str] = {}
    for name, column in zip(names, columns, strict=True):
        first = first_names.setdefault(column, name)
        if first != name:
            raise InvalidArgument(
                f"{subject} the column {column!r} twice, as {first!r} and {name!r}: remove or rename one of them. "
                "When loading a table, drop_columns can ignore one"
            )


def without_unexpected_header(chunks: Iterator[Chunk | BadRow], columns: Sequence[str]) -> Iterator[Chunk | BadRow]:
    """Pass on the chunks of a file that should have no header, but reject a first record that repeats `columns`."""

    def find(chunk: Chunk) -> list[int]:
        letters = [letters_of(str(cell)) for cell in chunk[1][0]]
        return [0] if any(letters) and letters == list(map(letters_of, columns)) else []

    reason = "the row looks like a header: name the columns only if the file has no header"
    yield from with_bad_rows(itertools.islice(chunks, 1), find, reason)
    yield from chunks


def without_separator_lines(chunks: Iterator[Chunk | BadRow], first_line: str) -> Iterator[Chunk | BadRow]:
    """Reject further `sep=` lines in a file that begins with one. They come from concatenating several files."""

    def find(chunk: Chunk) -> list[int]:
        starts = [at for at, cells in enumerate(chunk[1]) if cells[0].lstrip("\ufeff").lower() == "sep="]
        return [at for at in starts if not any(chunk[1][at][1:])]

    reason = "the line names a separator, as at the start of a file: if files were concatenated, load them one by one"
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
    """Replace each name by the `known` name that differs from it only in case. Exact matches take precedence."""
    exact = set(names) & set(known)
    by_form = {form: name for form, name in _with_forms(tuple(known)) if name not in exact}
    return tuple(name if name in exact else by_form.get(_normalized(name), name) for name in names)


# The search for the header matches many lines against the same names.
@functools.lru_cache(16)
def _with_forms(names: tuple[str, ...]) -> list[tuple[str, str]]:
    return [(_normalized(name), name) for name in names]


def _normalized(name: str) -> str:
    return unicodedata.normalize("NFC", name.strip()).casefold()


def letters_of(name: str) -> str:
    """Return only the letters, combining marks and digits of a name, case-folded, for loose comparison.

    >>> letters_of("Date added"), letters_of("_Größe-2")
    ('dateadded', 'grösse2')
    """
    folded = unicodedata.normalize("NFC", _normalized(name))
    return "".join(one for one in folded if unicodedata.category(one)[0] in "LMN")
