"""What the last error of a retried transaction says about the attempts before it. Pure."""

from __future__ import annotations

from typing import Final

LOCK_ADVICE: Final = (
    "; to wait for the others instead, read all that the writes depend on with get_for_update, and only then pass "
    "pessimistic=True: with that option, a write after a plain get can lose an update"
)


def snapshot_advice(keys: int) -> str:
    """Return the advice for a transaction whose reads keep changing. `keys`: how many it has read."""
    return (
        f"; the transaction has read {_counted(keys, 'key')}, and cannot commit while others keep changing what it "
        "has read. If its writes need not depend on the newest state, as for a report, read from db.snapshot() and "
        "use the transaction only for the writes. If they must, read the busy rows with get_for_update and pass "
        "pessimistic=True"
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
