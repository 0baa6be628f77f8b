r"""Detect the CSV rows that two stray quotes have joined into one record. No I/O.

In a file that was written without quoting, one value may begin with a quote, and a later one may end with an inch mark:

    1,pipe,"wide
    2,hose,long
    3,tube,12"

That is valid CSV for one record, whose last cell has three lines. So a reader refuses a record whose lines look like
rows, unless this record or the rest of the file shows that the writer quotes on purpose. Our own writer shows it in
the record.

The functions take the cells of a record as they are written, with their quotes.
"""

import re
from collections.abc import Collection, Sequence
from typing import Final

_LINE_END: Final = re.compile(r"\r\n|\r|\n")
_DIGIT: Final = re.compile(r"\d")


def may_be_joined(written: Sequence[str], delimiter: str, nulls: Collection[str], *, for_prose: bool = False) -> bool:
    """Return True if a record, judged on its own, may be several rows that stray quotes have joined."""
    cells = list(map(_content, written))
    if not any(_has_rows(cells, at, delimiter) for at in range(len(cells))):
        return False
    return has_bare_quote(written) or not shows_purpose(written, delimiter, nulls, for_prose=for_prose)


def has_bare_quote(written: Sequence[str]) -> bool:
    """Return True if a cell has a quote but is not enclosed in quotes. A writer of CSV never does that."""
    return any('"' in cell and not cell.startswith('"') for cell in written)


def is_prose(written: Sequence[str], delimiter: str) -> bool:
    """Return True if a space follows each separator within the cells of several lines, as it does in an address."""
    text = "".join(filter(_LINE_END.search, written))
    return 0 < text.count(delimiter) == text.count(delimiter + " ")


def shows_purpose(written: Sequence[str], delimiter: str, nulls: Collection[str], *, for_prose: bool) -> bool:
    """Return True if a record encloses all its values in quotes, or one that needs them and is not like rows.

    One needless pair of quotes shows nothing, because it may be a part of the value, as in the title `"Heroes"`.
    People quote a separator and yet leave other quotes alone, so that counts only `for_prose`; see `is_prose`.
    """
    cells = list(map(_content, written))
    enclosed = [at for at, cell in enumerate(written) if cell.startswith('"')]
    if len(enclosed) > 1 and len(enclosed) == sum(cell not in nulls for cell in written):
        return True
    if any('"' in cells[at] for at in enclosed):
        return True
    needing_quotes = [at for at in enclosed if _LINE_END.search(cells[at]) or (for_prose and delimiter in cells[at])]
    return not all(_has_rows(cells, at, delimiter) for at in needing_quotes)


def _content(written: str) -> str:
    return written[1:-1] if written.startswith('"') else written


def _has_rows(cells: Sequence[str], at: int, delimiter: str) -> bool:
    """Return True if the lines of `cells[at]` would be valid rows if the quotes around that cell were ignored."""
    # Two joined rows put at least a whole row's separators into the cell. This cheap test avoids the copies below.
    if cells[at].count(delimiter) < len(cells) - 1:
        return False
    rows = [line.split(delimiter) for line in _LINE_END.split(cells[at])]
    rows[0] = [*cells[:at], *rows[0]]
    rows[-1] = [*rows[-1], *cells[at + 1 :]]
    is_numbered = at > 0 and cells[0].isdigit()
    fits = [_fits(row, len(cells), is_numbered=is_numbered) for row in rows if any(row)]
    if len(fits) < 2:
        return False
    # A file without quoting may also have short rows, or separators within values, so not every row has to fit.
    return (fits[0] and fits[-1]) or fits.count(True) > fits.count(False)


def _fits(row: Sequence[str], width: int, *, is_numbered: bool) -> bool:
    # A line of prose may have the right number of commas, but seldom has an id before the first one.
    if is_numbered and row[0] and not _DIGIT.search(row[0]):
        return False
    return len(row) >= width and not any(row[width:])
