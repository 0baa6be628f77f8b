"""Find the keys that several steps of a parallel load have read.

Files are often sorted, and their ranges of keys do not overlap. So the keys of a step stay packed, in a temporary file,
until the range of another step overlaps theirs. Only then does each key cost a look-up.
"""

from __future__ import annotations

import bisect
import marshal
import operator
from collections.abc import Iterable
from typing import NamedTuple

from pytikv.transfer.large import LargeList, LargeMap


class PackedKeys(NamedTuple):
    """The distinct keys of a step, with the lowest and the highest of them."""

    low: bytes
    high: bytes
    packed: bytes


def pack_keys(keys: Iterable[bytes]) -> PackedKeys | None:
    """Return the keys of a step in the form that its worker sends, or None if there are none."""
    distinct = list(dict.fromkeys(keys))
    if not distinct:
        return None
    return PackedKeys(min(distinct), max(distinct), marshal.dumps(distinct))


class _Range(NamedTuple):
    low: bytes
    high: bytes
    step: int | None
    """The index of the range's packed keys in `SharedKeys._steps`, or None if they were unpacked into `_parts`."""


class Shared(NamedTuple):
    """`keys` counts the keys of a step that earlier steps had too. `key` is one of them, from the part `earlier`."""

    keys: int
    key: bytes
    earlier: int


class SharedKeys:
    """Remembers the keys of all steps in bounded memory. Raises TikvError if a temporary file cannot be written."""

    def __init__(self) -> None:
        self._ranges: list[_Range] = []
        """The key ranges of the steps so far, ascending and without overlaps."""
        self._steps: LargeList[tuple[int, bytes]] = LargeList()
        self._parts = LargeMap()
        """The number of the part that had a key."""

    def add(self, part: int, keys: PackedKeys) -> Shared | None:
        """Add the keys of a step. Return how many of them earlier steps had, with an example, or None if none."""
        first = bisect.bisect_left(self._ranges, keys.low, key=operator.attrgetter("high"))
        end = bisect.bisect_right(self._ranges, keys.high, key=operator.attrgetter("low"))
        overlapped = self._ranges[first:end]
        if not overlapped:
            self._ranges.insert(first, _Range(keys.low, keys.high, len(self._steps)))
            self._steps.append((part, keys.packed))
            return None

        for one in overlapped:
            if one.step is not None:
                self._parts.update(_unpacked(*self._steps[one.step]))
        low, high = min(keys.low, overlapped[0].low), max(keys.high, overlapped[-1].high)
        self._ranges[first:end] = [_Range(low, high, None)]

        new, shared = _unpacked(part, keys.packed), None
        if known := self._parts.known(new):
            shared = Shared(len(known), min(known), int.from_bytes(self._parts.get(min(known)) or b""))
        self._parts.update(new)
        return shared

    def close(self) -> None:
        """Forget the keys, and delete the temporary files."""
        self._steps.close()
        self._parts.close()


def _unpacked(part: int, packed: bytes) -> dict[bytes, bytes]:
    return dict.fromkeys(marshal.loads(packed), part.to_bytes(4))
