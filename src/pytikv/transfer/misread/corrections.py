"""Correct the cells of a sheet that python-calamine misreads.

* An error such as `#DIV/0!`, or a formula without a saved result, comes as an empty cell. A load would take that for
  None or for the default of a field.
* A number in a format for codes, such as `00000`, comes without its leading zeros.
* In the formats of Excel, a date before 1900 is a negative number, and comes as a time of day.
* In `.xlsb`, a text with mixed fonts comes as an empty cell, unless it is among the shared strings.
* In `.ods`, a duration that is no time of day comes as a text, and a calculated 08:50 as 08:49:59.999999.
"""

from __future__ import annotations

import datetime
from typing import Any, BinaryIO, Final

from pytikv.transfer.cells import Code
from pytikv.transfer.misread import ods, xls, xlsb, xlsx
from pytikv.transfer.misread.values import TOO_EARLY

_FINDERS: Final = {"xlsx": xlsx.find, "xlsb": xlsb.find, "xls": xls.find, "ods": ods.find}


class Corrections:
    """The misread cells of a sheet that calamine has read from `file`. A damaged file may raise any Exception."""

    def __init__(self, file: BinaryIO, format: str, sheet: Any) -> None:
        self._rows: dict[int, list[tuple[int, object]]] = {}
        for row, column, held in _FINDERS[format](file, sheet):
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
