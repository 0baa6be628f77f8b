"""Helpers for all workbook formats: corrected cell values, Excel's number encoding, and the size limit of a sheet."""

import datetime
import math
import struct
from collections.abc import Iterable, Iterator
from typing import Any, Final

from pytikv.errors import InvalidArgument
from pytikv.files.cell_fixes.code_formats import CodeFormat
from pytikv.files.cells import Code, Unreadable

Found = Iterator[tuple[int, int, object]]
"""Corrections of cells, each as its row, its column and its right value. Rows and columns count from 0."""

TOO_EARLY: Final = Unreadable(
    "this date", "a date before 1900 (or 1904) cannot be read: store it as text, or save the workbook as .ods"
)
"""The correction for any number up to -1. It is applied only if calamine has read that cell as a time of day."""
ERRORS: Final = {0: "#NULL!", 7: "#DIV/0!", 15: "#VALUE!", 23: "#REF!", 29: "#NAME?", 36: "#NUM!", 42: "#N/A"}
"""The errors of the binary formats (BErr in MS-XLS and MS-XLSB)."""

_ALWAYS_READ: Final = 8_000_000  # cells of the rectangle, 256 MB
_EMPTY_PER_FILLED: Final = 50


def error(text: str | None) -> Unreadable:
    """Return the value of a cell that shows an error."""
    return Unreadable(text or "an error", "the cell has an error instead of a value: correct or clear it")


def of_number(number: float, format: CodeFormat | None) -> object | None:
    """Return the corrected value of a numeric Excel cell with the code `format`, or None if it needs no correction."""
    if number <= -1:
        return TOO_EARLY
    text = None if format is None else format.text(number)
    return None if text is None else Code(number, text)


def rk_number(bits: int) -> float:
    """Decode Excel's RK number: a 30-bit integer or truncated float (bit 1), possibly in hundredths (bit 0)."""
    number: float = bits >> 2 if bits & 2 else struct.unpack("<d", struct.pack("<4xi", bits & ~3))[0]
    return number / 100 if bits & 1 else float(number)


def check_extent(sheet: str, cells: Iterable[tuple[int, int]]) -> None:
    """Raise InvalidArgument if a sheet is huge but nearly empty. `cells` has the position of each non-empty cell.

    Call this before python-calamine reads the sheet. That library allocates the whole rectangle around the non-empty
    cells, at 32 bytes for each cell. One stray space in the last row would cost gigabytes, and the library aborts the
    process if the allocation fails.
    """
    top = left = math.inf
    bottom = right = filled = 0
    for row, column in cells:
        filled += 1
        if row < top:
            top = row
        if row > bottom:
            bottom = row
        if column < left:
            left = column
        if column > right:
            right = column
    if filled and (bottom - top + 1) * (right - left + 1) > max(_ALWAYS_READ, _EMPTY_PER_FILLED * filled):
        raise InvalidArgument(
            f"sheet {sheet!r} is nearly empty, but reaches to row {bottom + 1:,} and column {right + 1:,}, which "
            "needs too much memory: delete the stray cells after its data. Such a cell may contain only a space"
        )


class Corrections:
    """The corrections for one sheet, indexed by row. With a damaged file, the constructor may raise any Exception."""

    def __init__(self, found: Found) -> None:
        self._rows: dict[int, list[tuple[int, object]]] = {}
        for row, column, held in found:
            self._rows.setdefault(row, []).append((column, held))

    def apply(self, row: int, first_column: int, cells: list[Any]) -> None:
        """Correct the cells of a row, which begin at `first_column`."""
        for column, held in self._rows.get(row, ()):
            at = column - first_column
            if 0 <= at < len(cells) and _replaces(held, cells[at]):
                cells[at] = held


def _replaces(held: object, cell: object) -> bool:
    if held is TOO_EARLY:
        return type(cell) is datetime.time
    return type(held) is not Code or type(cell) in (int, float)
