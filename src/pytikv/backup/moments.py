"""The past moment that a backup is to save."""

from __future__ import annotations

import datetime
import time
from typing import Final, Literal

from pytikv.backup.stores import Store, patiently
from pytikv.errors import InvalidArgument, SnapshotTooOld, WrongType
from pytikv.types import Timestamp

Moment = int | datetime.datetime

_EPOCH: Final = datetime.datetime.fromtimestamp(0, datetime.UTC)
_EARLIEST: Final = Timestamp.compose(946_684_800_000)
_LATEST: Final = Timestamp.compose(32_503_680_000_000)
"""The years 2000 and 3000. Unix times in seconds, milliseconds or microseconds, read as timestamps, lie before them."""
_CLOCK_LAG_S: Final = 1.0
"""PD's time advances in steps, so a moment that has just passed may still lie in its future."""


def to_timestamp(moment: Moment) -> Timestamp:
    """Return the timestamp of a moment. Raises WrongType and InvalidArgument."""
    if isinstance(moment, datetime.datetime):
        if moment.utcoffset() is None:
            raise InvalidArgument(f"the time {moment} needs a zone: add tzinfo=UTC or +00:00")
        ts = Timestamp.compose((moment - _EPOCH) // datetime.timedelta(milliseconds=1))
    elif isinstance(moment, int) and not isinstance(moment, bool):
        ts = Timestamp(moment)
    else:
        raise WrongType(f"a moment must be a timestamp or a datetime, not {type(moment).__name__}")
    if not _EARLIEST <= ts < _LATEST:
        raise InvalidArgument(f"{moment} is not a timestamp of TiKV or a time between the years 2000 and 3000")
    return ts


def in_log(to: Moment | Literal["latest"]) -> Timestamp | Literal["latest"]:
    """Like `to_timestamp`, for the argument `to`."""
    if isinstance(to, str) and to != "latest":
        raise InvalidArgument(f"to must be a timestamp, a datetime or 'latest', not {to!r}")
    return "latest" if isinstance(to, str) else to_timestamp(to)


def show(ts: int) -> str:
    """Return a timestamp with its time, for messages."""
    return f"{int(ts)} ({Timestamp(ts).datetime:%Y-%m-%d %H:%M:%S} UTC)"


def require_past(store: Store, ts: Timestamp) -> None:
    """Raise InvalidArgument if commits before `ts` may still come."""
    deadline = time.monotonic() + 2 * _CLOCK_LAG_S
    while (now := patiently(store.txn.current_timestamp)) < ts:
        ahead = (ts.physical_ms - now.physical_ms) / 1000
        if ahead > _CLOCK_LAG_S or time.monotonic() > deadline:
            raise InvalidArgument(f"{show(ts)} is in the future: the time of {store} is {show(now)}")
        time.sleep(ahead + 0.002)


def collected(store: Store, ts: Timestamp, *, has_begun: bool) -> SnapshotTooOld:
    """Return the error for a moment that garbage collection has passed."""
    state = patiently(store.txn.gc_state)
    oldest = max(state.txn_safe_point, state.gc_safe_point)
    return SnapshotTooOld(
        f"garbage collection has passed {show(ts)}: the oldest moment that is left is {show(oldest)}. "
        f"Choose that or a later one{', and add --start-over' if has_begun else ''}"
    )
