"""Ids for stores, regions and peers: unique in a cluster and never reused.

Ids are reserved in steps of 1000, and the end of a reservation is persisted before its ids are used. Unused ids are
lost at a restart. Source: PD pkg/id/id.go (step, first id 1, the result is the last of a block). Without I/O and not
thread-safe: the owner saves the end that `needs_end` returns, then calls `end_saved`.
"""

from __future__ import annotations

from typing import Final

STEP: Final = 1000


class IdAllocator:
    """Allocates consecutive ids. `saved_end` is the last persisted end of a reservation."""

    __slots__ = ("_end", "last")

    def __init__(self, saved_end: int = 0) -> None:
        self.last = saved_end
        """The last allocated id; after a restart, the end of the last reservation."""
        self._end = saved_end

    def needs_end(self, count: int) -> int | None:
        """Return the end to persist before `count` ids can be allocated, or None if enough are reserved."""
        missing = self.last + count - self._end
        return None if missing <= 0 else self._end + -(-missing // STEP) * STEP

    def end_saved(self, end: int) -> None:
        """Report that `end` has been persisted."""
        self._end = max(self._end, end)

    def allocate(self, count: int = 1) -> int:
        """Allocate `count` ids and return the last. Raises ValueError if too few are reserved."""
        if count < 1 or self.last + count > self._end:
            raise ValueError(f"fewer than {count} ids are reserved")
        self.last += count
        return self.last
