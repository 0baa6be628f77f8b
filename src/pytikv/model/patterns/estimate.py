"""Decides whether the transactions of a range of keys lock or take turns, for `Adaptive`. No I/O and no clock."""

from __future__ import annotations

import dataclasses
from typing import Final

_BLOCK: Final = 32  # transactions that measure a strategy
_RETRIES: Final = 2  # in `benchmarks/model_contention.py --programs 16`, locks are faster from about here on
_QUEUE: Final = 4  # a shorter queue has little to gain from locks
_GAIN: Final = 1.25  # locks must be faster by more than the noise of a busy machine
_KEEP: Final = 20  # a decision holds this many times as long as its measurement took


@dataclasses.dataclass(slots=True, eq=False)
class Range:
    """A range of keys. `is_pessimistic` says whether new transactions lock instead of taking turns.

    * Two retries on average, since transactions of other programs write the same keys: lock.
    * Four others waiting on average: measure a block of transactions that take turns and one that locks, and keep the
      faster strategy. Time without any transaction does not count.

    Both decisions hold for 20 times the time that they took, so the slower strategy costs little.
    """

    is_pessimistic: bool = False
    _running: int = 0
    _locking: int = 0
    _changed_s: float = 0.0
    _keep_s: float = 0.0
    _turns_s: float = 0.0
    _busy_s: float = 0.0
    _ended: int = 0
    _retries: int = 0
    _waiting: int = 0

    def _choose(self, is_pessimistic: bool, *, keep_s: float = 0.0, turns_s: float = 0.0) -> None:
        """Begin a block. `turns_s` is the duration of a block that took turns, for comparison."""
        self.is_pessimistic = is_pessimistic
        self._keep_s = keep_s
        self._turns_s = turns_s
        self._count_again()

    def _count_again(self) -> None:
        self._busy_s = 0.0
        self._ended = self._retries = self._waiting = 0

    @property
    def must_lock(self) -> bool:
        """Whether the next attempt must lock. It must while others lock, or it would conflict with them."""
        return self.is_pessimistic or self._locking > 0

    def begin(self, now_s: float) -> bool:
        """Note the beginning of a transaction. Return `is_pessimistic`."""
        if not self._running:
            self._changed_s = now_s
        self._running += 1
        self._locking += self.is_pessimistic
        return self.is_pessimistic

    def end(self, now_s: float, was_pessimistic: bool, retries: int, waiting: int) -> None:
        """Note the end of a transaction. `was_pessimistic`: what `begin` returned."""
        self._running -= 1
        self._locking -= was_pessimistic
        self._busy_s += now_s - self._changed_s
        self._changed_s = now_s
        if was_pessimistic is not self.is_pessimistic:  # transactions of the last block are still running
            self._count_again()
            return
        self._ended += 1
        self._retries += retries
        self._waiting += waiting
        if self._retries >= _RETRIES * max(self._ended, _BLOCK):
            self._choose(True, keep_s=_KEEP * self._busy_s)
        elif self._ended >= _BLOCK and self._busy_s >= self._keep_s:
            self._end_block(self._busy_s * _BLOCK / self._ended)

    def _end_block(self, block_s: float) -> None:
        if self._turns_s:
            is_faster = block_s * _GAIN < self._turns_s
            self._choose(is_faster, keep_s=_KEEP * (block_s + self._turns_s))
        elif not self._keep_s and self._waiting >= _QUEUE * self._ended:
            self._choose(True, turns_s=block_s)
        else:
            self._choose(False)
