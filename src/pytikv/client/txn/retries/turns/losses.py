"""What the conflicts of one call tell about its rivals: which rows they write, and whether it has a chance. No I/O."""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from pytikv.errors import WriteConflict
from pytikv.types import LOGICAL_BITS

_COUNTED_ROWS: Final = 32
_UNLUCKY_ATTEMPTS: Final = 16
"""A call with this many conflicts is starving. That is rare among equally fast rivals."""
_UNLUCKY_ROW_ATTEMPTS: Final = 5
"""A call with this many conflicts at one row is starving too."""
_QUICKER: Final = 4
"""Rivals that are faster by this factor nearly always commit first."""
_CLOCK_ERROR_S: Final = 0.1
"""PD's clock moves in steps of 50 ms (`tso-update-physical-interval`), so a few short durations prove nothing."""


class Losses:
    """The conflicts of one call at rows that it writes."""

    def __init__(self) -> None:
        self._by_row: dict[bytes, int] = {}
        """The latest row comes first."""
        self._count = 0
        self._own_s = 0.0
        self._winners_s = 0.0

    def note(self, row: bytes, error: WriteConflict, attempt_s: float) -> None:
        """Count an attempt that has lost at a row."""
        count = self._by_row.pop(row, 0) + 1
        self._by_row = dict([(row, count), *self._by_row.items()][:_COUNTED_ROWS])
        self._count += 1
        # A conflict with a lock has no commit yet.
        if 0 < error.conflict_start_ts < error.conflict_commit_ts:
            self._own_s += attempt_s
            self._winners_s += ((error.conflict_commit_ts - error.conflict_start_ts) >> LOGICAL_BITS) / 1000

    def count_at(self, row: bytes) -> int:
        """Return how often the call has lost at a row."""
        return self._by_row.get(row, 0)

    def is_starving(self) -> bool:
        """Tell whether the call will probably keep losing unless it locks its rows."""
        is_outpaced = self._own_s > _QUICKER * self._winners_s + _CLOCK_ERROR_S
        most_at_one_row = max(self._by_row.values(), default=0)
        return is_outpaced or most_at_one_row >= _UNLUCKY_ROW_ATTEMPTS or self._count >= _UNLUCKY_ATTEMPTS

    def rows_among(self, written: Container[bytes]) -> list[bytes]:
        """Return the written rows at which the call has lost, those with the most losses first."""
        rows = [row for row in self._by_row if row in written]
        return sorted(rows, key=self._by_row.__getitem__, reverse=True)
