"""Decide whether a call may continue from stored positions, wherever they are kept. No I/O.

A position belongs to one life of its table, to the options that give its rows their meaning, and to the job's identity.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from pytikv.errors import InvalidArgument
from pytikv.jobs.parts import Life, Record


class Restart(NamedTuple):
    """When a job may start again by itself. Otherwise its call is refused with `advice`.

    Attributes:
        advice: What the user can do.
        in_new_life: Whether it may after a restore or a truncation, and in another store.
        with_other_identity: Whether it may take the place of a job with other arguments or data.
        fixed_options: The options after whose change it may not, because it would not undo its earlier work.
    """

    advice: str = ""
    in_new_life: bool = True
    with_other_identity: bool = True
    fixed_options: Collection[str] = ()


def changed_life(then: Life | None, now: Life | None) -> str:
    """Say what has happened to a table, or return "". The positions of pytikv 0.4 have no life, and fit any."""
    if then is None or now is None or then == now:
        return ""
    if then.store != now.store:
        return "the table is in another store"
    if then.restored != now.restored:
        return "the table was restored"
    return "the table was truncated or dropped"


def reason_to_restart(stored: Record, wanted: Record, restart: Restart, what: str) -> str:
    """Return why a call must start again, or "" if it continues. Raises InvalidArgument, which begins with `what`."""
    is_other = (stored.label.kind, stored.identity) != (wanted.label.kind, wanted.identity)
    may_replace = restart.with_other_identity or not is_other
    if reason := changed_life(stored.life, wanted.life):
        is_allowed = restart.in_new_life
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
    """Describe each change, by the name of its option."""
    if stored.options is None or wanted.options is None:
        return {}
    changed = {}
    for name in sorted({*stored.options, *wanted.options}):
        before, after = stored.options.get(name), wanted.options.get(name)
        if before != after:
            changed[name] = f"{name} has changed from {before} to {after}"
    return changed
