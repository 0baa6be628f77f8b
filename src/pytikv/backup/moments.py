"""Converts and formats *moments*: points in time that the caller gives as a timestamp or a datetime."""

import datetime
from typing import Final, Literal

from pytikv.errors import InvalidArgument, WrongType
from pytikv.types import Timestamp

Moment = int | datetime.datetime
LogMoment = Moment | Literal["latest", "backup"]

_EPOCH: Final = datetime.datetime.fromtimestamp(0, datetime.UTC)
_EARLIEST: Final = Timestamp.compose(946_684_800_000)
_LATEST: Final = Timestamp.compose(32_503_680_000_000)
"""Accepted moments are between the years 2000 and 3000. So a Unix time that is passed by mistake is rejected."""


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


def show(ts: int) -> str:
    """Format a timestamp for a message, as the number followed by its UTC time."""
    return f"{int(ts)} ({Timestamp(ts).datetime:%Y-%m-%d %H:%M:%S} UTC)"


def check_log_moment(to: LogMoment | None) -> None:
    """Raise WrongType or InvalidArgument unless `to` is None, "latest", "backup" or a valid moment."""
    if to in (None, "latest", "backup"):
        return
    if isinstance(to, str):
        raise InvalidArgument(f"to must be a timestamp, a datetime, 'latest' or 'backup', not {to!r}")
    to_timestamp(to)
