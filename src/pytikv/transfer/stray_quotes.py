"""Notice rows of CSV that have become a part of one cell. No I/O.

In a file that was written without quoting, one text may begin with a quote and a later one end with an inch mark. That
is valid CSV for a single cell with all lines between them, so it is reported and not refused.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from pytikv.transfer.csv_rows import BadRow, Note, Piece

_MAX_NOTES: Final = 10
_LINE_END: Final = re.compile(r"\r\n|\r|\n")
_DIGIT: Final = re.compile(r"\d")


def noting_stray_quotes(pieces: Iterable[Piece | BadRow], delimiter: str, note: Note) -> Iterator[Piece | BadRow]:
    """Yield the records of a file, and report the cells whose lines look like rows."""
    count = 0
    for piece in pieces:
        for first, last in _swallowed_lines(piece, delimiter):
            count += 1
            if count <= _MAX_NOTES:
                note(
                    f"lines {first} to {last} look like rows, but a quote in the first and one in the last join them "
                    "into one: if these quotes are text, double them and put their cells in quotes"
                )
        yield piece
    if count > _MAX_NOTES:
        note(f"{count:,} cells in all have lines that look like rows")


def _swallowed_lines(piece: Piece | BadRow, delimiter: str) -> Iterator[tuple[int, int]]:
    """Yield the first and the last line of each cell that seems to hold rows."""
    # A record of several lines is always a piece of its own.
    if isinstance(piece, BadRow) or len(piece[0]) != 1:
        return
    (end,), (cells,) = piece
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
