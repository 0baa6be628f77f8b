"""Range lock keys: keys that stand for ranges, because a store can lock only keys. No I/O.

A transaction that changes a range that it has read, as with a count and an insert, conflicts with all others that do
so. They all derive the same key from the range. A retry locks that key, and the other commits check it (`retries`).

The key lies at the start of its range, so it is usually in a region that the commit uses anyway. It never gets a value.
If a release changed how the key is derived, its retries would no longer queue with those of other releases.
"""

import zlib
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from pytikv.client.txn.serializable.read_ranges import Range, ReadRange
from pytikv.client.txn.state.buffer import WriteBuffer

SUFFIX: Final = b"\0pytikv/turn"
STAND_IN_SUFFIX: Final = b"\0read" + SUFFIX
_KEPT_BYTES: Final = 256
"""The rest of a longer key is replaced by its checksum, so that the result stays far below a store's limit for keys."""

RangesByLockKey = Mapping[bytes, Range]


def range_lock_key(start: bytes, end: bytes) -> bytes:
    """Return the lock key of a range. Ranges share it if they have the same start, or end with the same prefix."""
    name = start
    # A range such as "the past hour" ends with its prefix, but has a different start in each transaction.
    if end[-1:] > b"\0":
        prefix = end[:-1] + bytes([end[-1] - 1])
        if start.startswith(prefix):
            name = prefix
    return _shortened(name) + SUFFIX


def stand_in_for(key: bytes) -> bytes:
    """Return a key next to `key` that never gets a value: the primary of a retry that locks rows to read them."""
    return _shortened(key) + STAND_IN_SUFFIX


def _shortened(key: bytes) -> bytes:
    if len(key) <= _KEPT_BYTES:
        return key
    return key[:_KEPT_BYTES] + zlib.crc32(key).to_bytes(4)


def changed_ranges(read_ranges: Sequence[ReadRange], buffer: WriteBuffer) -> Iterator[Range]:
    """Yield the ranges that the transaction has read, and whose scan its own writes in `buffer` would change."""
    whole: Range | None = None
    is_changed = False
    for read_range in sorted(read_ranges, key=lambda one: one.start):
        # A long range was read in pieces, whose borders differ between transactions.
        if whole is not None and (not whole[1] or read_range.start <= whole[1]):
            whole = whole[0], _later_end(whole[1], read_range.end)
        else:
            if whole is not None and is_changed:
                yield whole
            whole, is_changed = (read_range.start, read_range.end), False
        is_changed = is_changed or _is_changed(read_range, buffer)
    if whole is not None and is_changed:
        yield whole


def _later_end(one: bytes, other: bytes) -> bytes:
    return max(one, other) if one and other else b""


def _is_changed(read_range: ReadRange, buffer: WriteBuffer) -> bool:
    keys = buffer.sorted_keys()
    end = bisect_left(keys, read_range.end) if read_range.end else len(keys)
    within = keys[bisect_left(keys, read_range.start) : end]
    return bool(within) and read_range.is_changed_by_any(buffer.found_among(within))


def lock_key_for(key: bytes, ranges: RangesByLockKey) -> bytes:
    """Return the lock key of the range that contains a key, or else the key itself."""
    for lock_key, (start, end) in ranges.items():
        if start <= key and (not end or key < end):
            return lock_key
    return key


def are_alike(one: Range, other: Range) -> bool:
    """Return True if two ranges overlap, and neither extends beyond the other at both ends.

    A wide range does not match the ranges inside it, because those need not conflict with each other.
    """
    (first_start, first_end), (second_start, second_end) = sorted([one, other])
    is_inside = first_start < second_start and bool(second_end) and (not first_end or second_end < first_end)
    return not is_inside and (not first_end or second_start < first_end)


def has_any(bounds: Range, keys: Sequence[bytes]) -> bool:
    """Return True if the range `bounds` contains one of the sorted `keys`."""
    at = bisect_left(keys, bounds[0])
    return at < len(keys) and (not bounds[1] or keys[at] < bounds[1])
