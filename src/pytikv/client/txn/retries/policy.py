"""Decides whether a transaction is retried, how long it pauses first, and what its last error says. Pure.

An attempt is retried if that is safe (`calls.outcome.may_retry`), and neither the attempts nor the time have run out.
A pause is random, up to a limit that doubles from `BASE_S` to `CAP_S`, so that competing transactions do not collide
again. The `plan` of a retry may shorten the pause or leave it out.
"""

import math
from typing import Final, NamedTuple

BASE_S: Final = 0.004
CAP_S: Final = 0.5
_MOST_DOUBLINGS: Final = 20
_RESERVED_ATTEMPTS: Final = 3
_SPREAD: Final = 1.1
_COMMIT_S: Final = 0.05
_PREWRITE_S: Final = 0.01
_URGENT_DIVISOR: Final = 3


class Policy(NamedTuple):
    """The limits of one call. No limit interrupts a running attempt."""

    attempts: int | None
    """The most attempts, or None for any number."""
    until: float
    """No attempt starts after this time. It may be infinite."""

    def allows_another(self, made: int, now: float) -> bool:
        """Return whether an attempt may follow those that were made."""
        return made != self.attempts and self.until - now >= BASE_S

    def urgent_at(self, began: float) -> float:
        """Return when a call has used a third of its time."""
        return began + (self.until - began) / _URGENT_DIVISOR

    def is_urgent(self, made: int, began: float, now: float) -> bool:
        """Return True if a call has used a third of its time or of its attempts."""
        return now >= self.urgent_at(began) or (self.attempts is not None and _URGENT_DIVISOR * made >= self.attempts)

    def pause_s(self, made: int, now: float, chance: float) -> float:
        """Return the pause before the next attempt. `chance` is a random number from 0 to 1."""
        longest = min(CAP_S, BASE_S * 2 ** min(made - 1, _MOST_DOUBLINGS))
        # The attempt needs some time too.
        return min(float(chance * longest), (self.until - now) / 2)


def has_time_to_queue(deadline: float, now: float, attempt_s: float) -> bool:
    """Return True if a deadline leaves enough time to wait for another call's attempt, and then to make one."""
    return deadline - now >= _RESERVED_ATTEMPTS * attempt_s


def has_time_to_prewrite(deadline: float | None, now: float, attempt_s: float) -> bool:
    """Return False if the deadline would probably cut off a prewrite, whose outcome would then be unknown.

    `attempt_s` is the duration of the attempt so far, which includes at least one round trip.
    """
    return deadline is None or deadline - now >= min(attempt_s, _PREWRITE_S)


def is_nearly_over(deadline: float, now: float, attempt_s: float) -> bool:
    """Return True if little time is left, both in itself and compared with the last attempt."""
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


# --- wording ----------------------------------------------------------------------------------------------------------
# What the last error of a retried transaction says about the attempts before it. Pure.

LOCK_ADVICE: Final = (
    "; to wait for the others instead, read all that the writes depend on with get_for_update, and only then pass "
    "pessimistic=True: with that option, a write after a plain get can lose an update"
)


def slow_attempt_advice(attempt_s: float, *, is_serializable: bool) -> str:
    """Return the advice for a transaction whose attempts are too slow to get retry locks."""
    reason = f"; the last attempt took {attempt_s:.3g} s, which is too long for a retry to lock its rows"
    if is_serializable:
        return f"{reason}. Read the busy rows with get_for_update and pass pessimistic=True"
    return reason + LOCK_ADVICE


def snapshot_advice(keys: int) -> str:
    """Return the advice for a transaction whose reads keep changing. `keys`: how many it has read."""
    return (
        f"; the transaction has read {_counted(keys, 'key')}, and cannot commit while others keep changing what it "
        "has read. If its writes need not depend on the newest state, as for a report, read from db.snapshot() and "
        "use the transaction only for the writes. If they must, read the busy rows with get_for_update and pass "
        "pessimistic=True. To delete a range that keeps getting new keys, pass isolation='SI'"
    )


def turn_advice(turn: str, waited_s: float) -> str:
    """Return the words for a call whose time ran out in a queue."""
    return f"; it has waited {waited_s:.3g} s for its turn at {turn}, behind other transactions"


def never_started(waited_s: float) -> str:
    """Return the words for a call whose time ran out before its first attempt."""
    return (
        f"the transaction has waited {waited_s:.3g} s to begin, and has written nothing: more calls of its function "
        "want one row or range than can commit in that time. With GroupCommit, such calls share their commits"
    )


def add_text(error: BaseException, text: str) -> None:
    """Append to the message of an error."""
    error.args = (f"{error}{text}", *error.args[1:])


def say_gave_up(error: BaseException, attempts: int, seconds: float, advice: str) -> None:
    """Add the number of attempts to the last error."""
    add_text(error, f" (gave up after {_counted(attempts, 'attempt')} in {seconds:.3g} s{advice})")


def say_conflicts(error: BaseException, conflicts: int, seconds: float, last: str, advice: str) -> None:
    """Put the conflicts of earlier attempts in front of a timeout, which names whatever request was under way."""
    text = f"the time ran out after {_counted(conflicts, 'conflict')} in {seconds:.3g} s. The last: {last}. Then: "
    error.args = (f"{text}{error}{advice}", *error.args[1:])


def _counted(count: int, noun: str) -> str:
    return f"1 {noun}" if count == 1 else f"{count:,} {noun}s"
