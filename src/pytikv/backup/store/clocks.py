"""Compares moments with the clock and the safe point of a store."""

from __future__ import annotations

import time
from typing import Final

from pytikv.backup.errors import BackupError
from pytikv.backup.moments import show
from pytikv.backup.store.stores import Store, patiently
from pytikv.errors import InvalidArgument, SnapshotTooOld
from pytikv.rt.clock import monotonic
from pytikv.types import Timestamp

CLOCK_SKEW_S: Final = 5.0
"""We wait for a target that is behind by less. A restart may put a store's clock 3 seconds ahead."""
_CLOCK_LAG_S: Final = 1.0
"""PD's time advances in steps, so a moment that has just passed may still lie in its future."""


def wait_for_clock(store: Store, ts: Timestamp) -> None:
    """Tables and leases keep timestamps in their values, which must not lie in the target's future."""
    limit = monotonic() + 2 * CLOCK_SKEW_S
    while (now := patiently(store.txn.current_timestamp)) <= ts:
        behind = (ts.physical_ms - now.physical_ms) / 1000
        if behind > CLOCK_SKEW_S or monotonic() > limit:
            raise BackupError(
                f"the clock of {store} is {behind:,.0f} s behind the data, whose values may contain "
                "timestamps: correct the clock, or wait"
            )
        time.sleep(behind + 0.002)


def oldest_moment(store: Store) -> int:
    """Return the timestamp up to which garbage collection may have removed old versions."""
    state = patiently(store.txn.gc_state)
    return max(state.txn_safe_point, state.gc_safe_point)


def require_past(store: Store, ts: Timestamp) -> None:
    """Raise InvalidArgument if commits before `ts` may still come."""
    deadline = monotonic() + 2 * _CLOCK_LAG_S
    while (now := patiently(store.txn.current_timestamp)) < ts:
        ahead = (ts.physical_ms - now.physical_ms) / 1000
        if ahead > _CLOCK_LAG_S or monotonic() > deadline:
            raise InvalidArgument(f"{show(ts)} is in the future: the time of {store} is {show(now)}")
        time.sleep(ahead + 0.002)


def collected(store: Store, ts: Timestamp, *, has_begun: bool) -> SnapshotTooOld:
    """Return the error for a moment that garbage collection has passed."""
    oldest = oldest_moment(store)
    return SnapshotTooOld(
        f"garbage collection has passed {show(ts)}: the oldest moment that is left is {show(oldest)}. "
        f"Choose that or a later one{', and add --start-over' if has_begun else ''}"
    )
