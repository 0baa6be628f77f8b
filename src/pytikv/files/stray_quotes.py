r"""Detect the CSV rows that two stray quotes have joined into one record. No I/O.

In a file that was written without quoting, one value may begin with a quote, and a later one may end with an inch mark:

    1,pipe,"wide
    2,hose,long
    3,tube,12"

That is valid CSV for one record, whose last cell has three lines. So a reader refuses a record whose lines look like
rows, unless it has further quotes, which show that its writer quotes on purpose. Our own writer adds such quotes.
"""

import re
from collections.abc import Sequence
from typing import Final

_LINE_END: Final = re.compile(r"\r\n|\r|\n")
_DIGIT: Final = re.compile(r"\d")


def may_be_joined(cells: Sequence[str], text: str, delimiter: str) -> bool:
    """Return True if a record may be several rows that stray quotes have joined. `text` is the record as written."""
    if text.count('"') != 2:
        return False
    return any(_has_rows(cells, at, delimiter) for at in range(len(cells)))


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
