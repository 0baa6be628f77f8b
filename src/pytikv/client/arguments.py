"""Checks the arguments of calls before anything is sent. Errors name the argument and never show values.

Keys and values must be `bytes`: text has no single encoding, and a mutable buffer could change during a retry. The
empty key is allowed. Length limits are checked by the stores, and for raw keys by `client.raw.long_keys`.
"""

import math
from collections.abc import Iterable, Mapping
from datetime import timedelta
from itertools import repeat
from operator import countOf
from typing import Any, Final

from pytikv.calls.iterators import take_all
from pytikv.codec.api import prefix_end as prefix_end
from pytikv.errors import InvalidArgument, WrongType
from pytikv.types import NO_EXPIRY, KeyRange, Timestamp

MAX_SCAN_PAGE: Final = 10_240
MAX_BARRIER_TTL_S: Final = (1 << 62) - 1
_MAX_TTL: Final = (1 << 63) - 1
_OF_TRANSACTIONS: Final = ("lock", "write")
_PER_SECOND: Final = {"seconds": 1, "milliseconds": 10**3, "microseconds": 10**6, "nanoseconds": 10**9}


def check_bytes(name: str, value: object) -> None:
    """Raise WrongType unless `value` is bytes."""
    if not isinstance(value, bytes):
        raise WrongType(f"{name} must be bytes, not {_kind(value)}")


def refuse_unix_time(ts: int, now_s: float) -> None:
    """Raise InvalidArgument if `ts` is near the present as a Unix time. As a timestamp it is decades away."""
    for unit, per_second in _PER_SECOND.items():
        if now_s / 2 < ts / per_second < now_s * 2:
            meant = Timestamp.compose(ts * 1000 // per_second)
            raise InvalidArgument(
                f"{ts} looks like a Unix time in {unit}, but a timestamp of TiKV is needed. "
                f"That moment has the timestamp {int(meant)}"
            )


def check_key(key: object) -> None:
    """Raise WrongType unless `key` is bytes."""
    if not isinstance(key, bytes):
        raise WrongType(f"a key must be bytes, not {_kind(key)}")


def check_value(value: object) -> None:
    """Raise WrongType unless `value` is bytes."""
    if not isinstance(value, bytes):
        raise WrongType(f"a value must be bytes, not {_kind(value)}")


def check_ttl(ttl: object) -> int:
    """Return the TTL in seconds as the protocol has it, with 0 for no expiry. Raises WrongType, InvalidArgument."""
    if ttl is None or ttl is NO_EXPIRY:
        return 0
    if isinstance(ttl, bool) or not isinstance(ttl, int):
        if not isinstance(ttl, timedelta):
            raise WrongType(f"ttl must be whole seconds as an int, a timedelta, or None, not {_kind(ttl)}")
        ttl = _whole_seconds(ttl)
    if ttl == 0:
        # This is usually the computed time of a key that is about to expire, and the store would keep it for ever.
        raise InvalidArgument(
            "ttl must be at least 1 second, not 0. Nothing was written: skip or delete a key whose time is over, or "
            "pass ttl=pytikv.NO_EXPIRY for a key that never expires"
        )
    if not 0 < ttl <= _MAX_TTL:
        raise InvalidArgument(f"ttl must be between 1 and 2**63 - 1 seconds, not {ttl}")
    return ttl


def check_barrier_ttl(name: str, ttl: object) -> int:
    """Return the TTL of a GC barrier in seconds. Raises WrongType, InvalidArgument."""
    if isinstance(ttl, timedelta):
        ttl = _whole_seconds(ttl)
    elif isinstance(ttl, bool) or not isinstance(ttl, int):
        raise WrongType(f"{name} must be an int of seconds or a timedelta, not {_kind(ttl)}")
    return check_count(name, ttl, high=MAX_BARRIER_TTL_S)


def _whole_seconds(duration: timedelta) -> int:
    """Round up, so that nothing expires early."""
    # Subclasses, such as that of pendulum, have their own arithmetic.
    seconds, rest = timedelta.__divmod__(duration, timedelta(seconds=1))
    return seconds + 1 if rest else seconds


def check_count(name: str, value: object, *, low: int = 1, high: int | None = None) -> int:
    """Return an integer. Raises WrongType, and InvalidArgument if the value is out of range."""
    if isinstance(value, bool) or not isinstance(value, int):
        raise WrongType(f"{name} must be an int, not {_kind(value)}")
    if value < low or (high is not None and value > high):
        bound = f"at least {low}" if high is None else f"between {low} and {high}"
        raise InvalidArgument(f"{name} must be {bound}, not {value}")
    return value


def check_seconds(name: str, value: object, *, high: float = math.inf) -> float:
    """Return a number of seconds, 0 or more. Raises WrongType, and InvalidArgument if the value is out of range."""
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise WrongType(f"{name} must be a number of seconds, not {_kind(value)}")
    if not 0 <= value <= high:
        bound = "at least 0" if high == math.inf else f"between 0 and {high:g}"
        raise InvalidArgument(f"{name} must be {bound} seconds, not {value}")
    return float(value)


def check_range(start: object, end: object) -> tuple[bytes, bytes]:
    """Return a range, with `b""` for None (no limit). A start above the end is an empty range, not an error."""
    if start is not None and type(start) is not bytes:
        _check_start(start)
    if end is not None:
        check_bytes("end", end)
    return start or b"", end or b""  # type: ignore[return-value]  # check_bytes has checked both


def _check_start(start: object) -> None:
    if isinstance(start, KeyRange):
        raise WrongType("start must be bytes, not KeyRange: pass both bounds, as in scan(*space.range())")
    check_bytes("start", start)


def range_to_delete(start: object, end: object) -> tuple[bytes, bytes]:
    """Like `check_range`, but raise InvalidArgument for an empty end and for swapped bounds."""
    low, high = check_range(start, end)
    if end is not None and not high:
        raise InvalidArgument("the end of the range is empty. Nothing was deleted: to delete all later keys, pass None")
    if high and low > high:
        raise InvalidArgument("the start of the range is above its end. Nothing was deleted: pass the lower key first")
    return low, high


def prefix_to_delete(prefix: bytes) -> tuple[bytes, bytes | None]:
    """Return the bounds for `delete_prefix`. Raises WrongType, and InvalidArgument if the prefix is empty."""
    check_bytes("prefix", prefix)
    if not prefix:
        raise InvalidArgument(
            "an empty prefix would delete all keys: if that is intended, call delete_range(None, None)"
        )
    return prefix, prefix_end(prefix) or None


def check_keys(keys: object) -> list[bytes]:
    """Return the distinct keys of a batch, in the given order. Raises WrongType."""
    # The check for an abstract class is slow, and a list needs none.
    if type(keys) is list:
        found = keys[:]
    elif isinstance(keys, Iterable) and not isinstance(keys, (bytes, bytearray, memoryview, str)):
        found = take_all(keys)
    else:
        raise WrongType(f"keys must be an iterable of bytes, not {_kind(keys)}")
    # In the usual case, all keys are bytes, and this check is a single pass in C.
    if countOf(map(type, found), bytes) != len(found):
        for key in found:
            check_key(key)
    return found if len(set(found)) == len(found) else list(dict.fromkeys(found))


def check_pairs(pairs: object, ttl: object) -> list[tuple[bytes, bytes, int]]:
    """Return the pairs of a batch_put as (key, value, ttl in seconds). The last pair of a key counts.

    Raises WrongType, and InvalidArgument if both a pair and the batch have a TTL.
    """
    common = check_ttl(ttl)
    if isinstance(pairs, Mapping):
        entries: list[Any] = list(pairs.items())
    elif isinstance(pairs, Iterable) and not isinstance(pairs, (bytes, bytearray, memoryview, str)):
        entries = take_all(pairs)
    else:
        raise WrongType(f"pairs must be a mapping or an iterable of (key, value[, ttl]), not {_kind(pairs)}")
    # In the usual case, all entries are pairs of bytes, and these checks run in C.
    if set(map(type, entries)) == {tuple} and set(map(len, entries)) == {2}:
        keys, values = zip(*entries, strict=True)
        if set(map(type, keys)) == {bytes} == set(map(type, values)):
            last = dict(entries)
            return list(zip(last, last.values(), repeat(common)))
    return _check_each(entries, ttl, common)


def _check_each(entries: list[Any], ttl: object, common: int) -> list[tuple[bytes, bytes, int]]:
    found: dict[bytes, tuple[bytes, bytes, int]] = {}
    for entry in entries:
        if not isinstance(entry, (tuple, list)) or not 2 <= len(entry) <= 3:
            raise WrongType(f"a pair must be (key, value) or (key, value, ttl), not {_kind(entry)}")
        key, value = entry[0], entry[1]
        check_key(key)
        check_value(value)
        own = common
        if len(entry) == 3:
            if ttl is not None:
                raise InvalidArgument("give one ttl for the batch or a ttl in each pair, not both")
            own = check_ttl(entry[2])
        found[key] = (key, value, own)
    return list(found.values())


def check_barrier_name(name: object) -> None:
    """Raise WrongType or InvalidArgument unless PD accepts `name` for a GC barrier."""
    if not isinstance(name, str):
        raise WrongType(f"the name of a barrier must be a string, not {type(name).__name__}")
    # PD before 9.0 makes the name part of a path, and all versions use `gc_worker` for the safe point itself.
    if name.strip("/") in ("", "gc_worker") or {".", ".."} & set(name.split("/")):
        raise InvalidArgument(f"{name!r} is not allowed as the name of a barrier")


def _kind(value: object) -> str:
    return "None" if value is None else type(value).__name__


def refused_family(cf: str) -> InvalidArgument | None:
    """Return the error for raw writes to the column family `cf` of TiKV, or None if they are allowed.

    TiKV reads data in `lock` and `write` as parts of transactions, and some such data crashes the region's leader
    (components/resolved_ts/src/cmd.rs).
    """
    if cf not in _OF_TRANSACTIONS:
        return None
    return InvalidArgument(
        f"nothing was written: the column family {cf!r} belongs to transactions, and raw data there could corrupt them "
        "and crash TiKV. You can only read it; leave cf empty to write"
    )
