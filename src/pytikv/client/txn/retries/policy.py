"""Decides whether a transaction is retried, and how long it pauses first. Pure.

An attempt is retried if that is safe (`calls.outcome.may_retry`), and neither the attempts nor the time have run out.
A pause is random, up to a limit that doubles from `BASE_S`
to `CAP_S`, so that failed transactions do not meet again. One that waits for a turn (`turns`) needs no pause.
"""

from __future__ import annotations

import math
from typing import Final, NamedTuple

BASE_S: Final = 0.004
CAP_S: Final = 0.5
_MOST_DOUBLINGS: Final = 20
_RESERVED_ATTEMPTS: Final = 3
_SPREAD: Final = 1.1
_COMMIT_S: Final = 0.05


class Policy(NamedTuple):
    """The limits of one call. No limit interrupts a running attempt."""

    attempts: int | None
    """The most attempts, or None for any number."""
    until: float
    """No attempt starts after this time. It may be infinite."""

    def allows_another(self, made: int, now: float) -> bool:
        """Return whether an attempt may follow those that were made."""
        return made != self.attempts and self.until - now >= BASE_S

    def pause_s(self, made: int, now: float, chance: float) -> float:
        """Return the pause before the next attempt. `chance` is a random number from 0 to 1."""
        longest = min(CAP_S, BASE_S * 2 ** min(made - 1, _MOST_DOUBLINGS))
        # The attempt needs some time too.
        return min(float(chance * longest), (self.until - now) / 2)


def has_time_to_queue(deadline: float, now: float, attempt_s: float) -> bool:
    """Tell whether a deadline leaves enough time to wait for another call's attempt, and then to make one."""
    return deadline - now >= _RESERVED_ATTEMPTS * attempt_s


def is_nearly_over(deadline: float, now: float, attempt_s: float) -> bool:
    """Tell whether little time is left, both in itself and compared with the last attempt."""
    return deadline - now < min(CAP_S, _RESERVED_ATTEMPTS * attempt_s)


def early_start(deadline: float, now: float, attempt_s: float) -> float:
    """Return when a call with time for an attempt, but not for a queue, begins without a turn. Otherwise infinity."""
    spare_s = deadline - now - attempt_s
    if spare_s <= 0 or has_time_to_queue(deadline, now, attempt_s):
        return math.inf
    return now + spare_s / 4


def last_start(deadline: float, now: float, attempt_s: float) -> float:
    """Return how long a call may wait for a turn if a deadline would interrupt its attempt.

    In an overloaded queue each call gets its turn at the last moment, so without a reserve none would commit.
    `attempt_s` is the length of the attempt before, which may have ended without its commit.
    """
    # The commit is most of a quick attempt, and little of a slow one.
    reserve_s = min(_RESERVED_ATTEMPTS * attempt_s, _SPREAD * attempt_s + _COMMIT_S)
    return deadline - min(reserve_s, (deadline - now) / 2)
