"""What the finders of all formats share: the values of misread cells, and how Excel stores numbers. No I/O."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final

from pytikv.transfer.cells import Code, Unreadable
from pytikv.transfer.misread.code_formats import CodeFormat

__all__ = ["ERRORS", "TOO_EARLY", "Found", "error", "of_number", "rk_number"]

Found = Iterator[tuple[int, int, object]]
"""The row, the column and the value of cells. Rows and columns count from 0."""

TOO_EARLY: Final = Unreadable(
    "this date", "a date before 1900 (or 1904) cannot be read: store it as text, or save the workbook as .ods"
)
"""Stands for any number up to -1. Only calamine knows whether its cell has the format of a date."""
ERRORS: Final = {0: "#NULL!", 7: "#DIV/0!", 15: "#VALUE!", 23: "#REF!", 29: "#NAME?", 36: "#NUM!", 42: "#N/A"}
"""The errors of the binary formats (BErr in MS-XLS and MS-XLSB)."""


def error(text: str | None) -> Unreadable:
    """Return the value of a cell that shows an error."""
    return Unreadable(text or "an error", "the cell has no valid value: correct or clear it")


def of_number(number: float, format: CodeFormat | None) -> object | None:
    """Return the correction of a number of Excel, or None if it needs none. `format`: that of its cell."""
    if number <= -1:
        return TOO_EARLY
    text = None if format is None else format.text(number)
    return None if text is None else Code(number, text)


def rk_number(bits: int) -> float:
    """Decode an integer or the upper 30 bits of a float. The two lowest bits say which, and if it is hundredths."""
    number: float = bits >> 2 if bits & 2 else struct.unpack("<d", struct.pack("<4xi", bits & ~3))[0]
    return number / 100 if bits & 1 else float(number)
