"""Checks the arguments of `watch` before anything is sent."""

import dataclasses
from typing import Final

from pytikv.client.arguments import (
    check_barrier_name,
    check_bytes,
    check_count,
    check_range,
    check_seconds,
    prefix_end,
)
from pytikv.client.unfinished import RECORD_PREFIX, hides_records
from pytikv.client.watch.decisions import check_api_v1
from pytikv.codec.api import KeyCodec
from pytikv.errors import InvalidArgument, WrongType
from pytikv.types import MAX_TIMESTAMP

MIN_BUFFER_BYTES: Final = 4096
_MAX_SOURCE: Final = 255
"""TiKV hides the transactions with a larger `txn_source` from all watchers."""


def check_flag(name: str, value: object) -> None:
    """Raise WrongType unless `value` is True or False."""
    if not isinstance(value, bool):
        raise WrongType(f"{name} must be True or False, not {type(value).__name__}")


def watched_range(
    codec: KeyCodec, prefix: bytes | None, start: bytes | None, end: bytes | None, *, api_v1: bool
) -> tuple[bytes, bytes]:
    """Return the wire keys of a prefix or a range. Raises WrongType, InvalidArgument, UnsupportedByServer."""
    check_flag("api_v1", api_v1)
    low, high = check_range(start, end)
    if prefix is not None:
        check_bytes("prefix", prefix)
        if start is not None or end is not None:
            raise InvalidArgument("watch either a prefix or the range from start to end, not both")
        low, high = prefix, prefix_end(prefix)
    if high and low >= high:
        raise InvalidArgument("the range to watch is empty: start must be below end")
    if not codec.prefix:
        check_api_v1(low, high, is_allowed=api_v1)
    return codec.encode_range(low, high)


@dataclasses.dataclass(frozen=True, slots=True)
class WatchPlan:
    """What to watch, and how. Keys are in wire form; see `AsyncTransactionClient.watch` for the other fields."""

    start_key: bytes
    end_key: bytes
    prefix_bytes: int
    """The length of the keyspace's prefix."""
    timeout_s: float
    start_ts: int | None
    ordered: bool
    buffer_bytes: int
    keep: str | None = None
    keep_ttl: int = 1
    progress: float | None = None
    skip_source: int | None = None
    is_log: bool = False
    """For followers, without `ordered`: changes come in commit order all the same, but a transaction may come in
    portions. What a restore writes comes like any other change."""

    def __post_init__(self) -> None:
        if self.start_ts is not None:
            check_count("start_ts", self.start_ts, low=0, high=MAX_TIMESTAMP)
        check_flag("ordered", self.ordered)
        if self.keep is not None:
            check_barrier_name(self.keep)
        if self.progress is not None and not check_seconds("progress", self.progress):
            raise InvalidArgument("progress must be more than 0 seconds, or None")
        check_count("buffer_bytes", self.buffer_bytes, low=MIN_BUFFER_BYTES)
        if self.skip_source is not None:
            check_count("skip_source", self.skip_source, high=_MAX_SOURCE)

    @property
    def hidden_prefix(self) -> bytes:
        """The wire prefix of the reserved records if a scan of the range would hide them, else empty."""
        start, end = self.start_key[self.prefix_bytes :], self.end_key[self.prefix_bytes :]
        if self.is_log or not hides_records(start, end):
            return b""
        return self.start_key[: self.prefix_bytes] + RECORD_PREFIX
