"""The timestamp oracle: timestamps always increase, even after kill -9, restarts and clock changes.

A timestamp has 46 bits of Unix milliseconds and 18 bits of a counter. The allocator stores the last timestamp and a
*bound*, which is persisted before it is used. Invariants:

* Every timestamp is greater than all earlier timestamps and has `physical < bound`.
* A bound is used only after it was saved. After a restart, timestamps start at the saved bound, above all earlier
  timestamps.

The clock is only a hint: it moves `physical` forward, never back. When the 2^18 - 1 counters of a millisecond are used
up, `physical` increases by one anyway. The oracle may thus run slightly ahead of the clock, which is harmless.

PD moves `physical` only every `STEP_MS`, and counts in between. So a commit timestamp that a store has calculated often
equals the next start timestamp, which clients and stores must cope with.

If the clock is set back by more than `MAX_STALL_MS`, `physical` goes on at half the clock's speed until the clock has
caught up. PD's time stands still in that case, but then the locks of dead clients would not expire.

The bound is 3 s ahead of the clock and is renewed when less than half of that is left. After a restart, the oracle is
about 3 s ahead at most. Sources: PD pkg/tso/tso.go (saved window, counter from 1), client-go oracle/oracle.go.

Without I/O and not thread-safe. `allocate` raises `BoundReached` if a bound must be saved first: the owner saves the
result of `next_bound`, then calls `bound_saved`.
"""

from typing import Final

from pytikv.types import LOGICAL_BITS

STEP_MS: Final = 50
"""The default of PD's `tso-update-physical-interval`."""
WINDOW_MS: Final = 3_000
_MARGIN_MS: Final = 20
"""How far the bound is above a `physical` that is ahead of the clock. A whole window would add up over restarts."""
MAX_STALL_MS: Final = 10_000
"""How long `physical` may wait for a clock that is behind.

This is longer than the window, so a restart changes nothing.
"""
MAX_COUNT: Final = (1 << LOGICAL_BITS) - 1
"""The maximum number of timestamps in a block: the counters of a millisecond. PD never uses 0."""


class BoundReached(Exception):
    """The next timestamp would reach the saved bound: save `next_bound` first."""


class TsoAllocator:
    """Allocates blocks of timestamps.

    `saved_ms` is the last persisted bound, or 0. `physical` follows the clock once it is `step_ms` behind.
    """

    __slots__ = ("_anchor", "_logical", "_step_ms", "bound_ms", "physical_ms")

    def __init__(self, saved_ms: int = 0, step_ms: int = 1) -> None:
        self._step_ms = step_ms
        self.physical_ms = saved_ms
        """The physical part of the last timestamp."""
        self._logical = 0
        self.bound_ms = saved_ms
        """The saved bound. All timestamps are below this bound."""
        self._anchor = 0, 0
        """The clock and `physical` when the clock was found to be far behind."""

    @property
    def last(self) -> tuple[int, int]:
        """The last timestamp as `(physical_ms, logical)`."""
        return self.physical_ms, self._logical

    def allocate(self, count: int, now_ms: int) -> tuple[int, int]:
        """Allocate `count` timestamps (1 to MAX_COUNT) and return `(physical_ms, last_logical)`.

        The block is `last_logical - count + 1 .. last_logical`. Raises ValueError for another count, and BoundReached
        if a bound must be saved first.
        """
        if not 0 < count <= MAX_COUNT:
            raise ValueError("tso count should be positive" if count <= 0 else f"tso count exceeds {MAX_COUNT}")
        physical_ms, last = self.physical_ms, self._logical + count
        if now_ms < physical_ms:
            now_ms = self._moving(now_ms)
        if now_ms >= physical_ms + self._step_ms:
            physical_ms, last = now_ms, count
        elif last > MAX_COUNT:
            physical_ms, last = physical_ms + 1, count
        if physical_ms >= self.bound_ms:
            raise BoundReached
        self.physical_ms, self._logical = physical_ms, last
        return physical_ms, last

    def _moving(self, now_ms: int) -> int:
        """Return the time that `physical` follows: the clock, or a slower time if the clock is far behind."""
        if self.physical_ms - now_ms <= MAX_STALL_MS:
            return now_ms
        clock_ms, physical_ms = self._anchor
        moved_ms = physical_ms + (now_ms - clock_ms) // 2
        if moved_ms >= self.physical_ms:
            return moved_ms
        # The clock has just been set back.
        self._anchor = now_ms, self.physical_ms
        return self.physical_ms

    def next_bound(self, now_ms: int) -> int | None:
        """Return the bound to save now, or None if more than half of the window is left."""
        now_ms = self._moving(now_ms)
        if self.bound_ms - now_ms >= WINDOW_MS // 2 and self.bound_ms - self.physical_ms > _MARGIN_MS // 2:
            return None
        return max(now_ms + WINDOW_MS, self.physical_ms + _MARGIN_MS)

    def bound_saved(self, bound_ms: int) -> None:
        """Report that `bound_ms` has been persisted."""
        self.bound_ms = max(self.bound_ms, bound_ms)
