"""Refuse a sheet whose few cells span a huge range, before python-calamine reads it.

The library holds the whole rectangle around the filled cells, at 32 bytes for each cell. One stray blank in the last
row would cost gigabytes, and the library aborts the process if it does not get them.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Final

from pytikv.errors import InvalidArgument

__all__ = ["check_extent"]

_ALWAYS_READ: Final = 8_000_000  # cells of the rectangle, 256 MB
_EMPTY_PER_FILLED: Final = 50


def check_extent(sheet: str, cells: Iterable[tuple[int, int]]) -> None:
    """Raise InvalidArgument if a sheet is large and nearly empty. `cells`: row and column of each filled one."""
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
            f"sheet {sheet!r} is nearly empty, but reaches to row {bottom + 1:,} and column {right + 1:,}, which needs "
            "too much memory: delete the stray cells after its data, which may hold only a blank, or save it as CSV"
        )
