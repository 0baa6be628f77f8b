"""Decide whether a call resumes an unfinished job, restarts it or is refused. No I/O.

Saved positions are valid only for the same generation of the table, the same input options and the same job identity.
"""

from collections.abc import Collection
from typing import NamedTuple

from pytikv.errors import InvalidArgument
from pytikv.jobs.parts import Generation, Record


class Restart(NamedTuple):
    """The cases in which a job that cannot be resumed restarts by itself. In other cases, the call is refused.

    Attributes:
        advice: What the error tells the user to do when the call is refused.
        in_new_generation: Restart after the table was restored or truncated, and in another database.
        with_other_identity: Replace an unfinished job that had other arguments or data.
        fixed_options: Refuse if one of these options has changed, because a restart would not undo the earlier work.
    """

    advice: str = ""
    in_new_generation: bool = True
    with_other_identity: bool = True
    fixed_options: Collection[str] = ()


def describe_new_generation(then: Generation | None, now: Generation | None) -> str:
    """Return a phrase that says what happened to the table between two generations, or "" if they are equal.

    A job that pytikv 0.4 stored has no generation (None), and matches any.
    """
    if then is None or now is None or then == now:
        return ""
    if then.store != now.store:
        return "the table is in another database"
    if then.restored != now.restored:
        return "the table was restored"
    return "the table was truncated or dropped"


def reason_to_restart(stored: Record, wanted: Record, restart: Restart, what: str) -> str:
    """Return the reason why the `stored` job must restart, or "" if the call that `wanted` describes can resume it.

    Raises InvalidArgument if `restart` forbids the restart. `what` is the beginning of that message.
    """
    is_other = (stored.label.kind, stored.identity) != (wanted.label.kind, wanted.identity)
    may_replace = restart.with_other_identity or not is_other
    if reason := describe_new_generation(stored.generation, wanted.generation):
        is_allowed = restart.in_new_generation
    elif options := _changed_options(stored, wanted):
        reason = " and ".join(options.values())
        is_allowed = options.keys().isdisjoint(restart.fixed_options)
    elif is_other:
        reason, is_allowed = "it had other arguments or data", True
    else:
        return ""
    if not is_allowed or not may_replace:
        raise InvalidArgument(f"{what}, and {reason}: {restart.advice}")
    return reason


def _changed_options(stored: Record, wanted: Record) -> dict[str, str]:
    """Return a description of each option that differs, by the option's name."""
    if stored.options is None or wanted.options is None:
        return {}
    changed = {}
    for name in sorted({*stored.options, *wanted.options}):
        before, after = stored.options.get(name), wanted.options.get(name)
        if before != after:
            changed[name] = f"{name} has changed from {before} to {after}"
    return changed
