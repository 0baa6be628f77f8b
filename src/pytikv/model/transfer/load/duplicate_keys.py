"""Detect keys that occur in more than one step of a load.

Files are often sorted, so the key ranges of their steps do not overlap. The keys of a step therefore stay compressed
until the range of another step overlaps theirs. Only then are they unpacked, and looked up one by one.
"""

import bisect
import io
import operator
import struct
import zlib
from collections.abc import Iterable
from typing import Final, NamedTuple

from pytikv.files.spilling import SpillList, SpillMap

_COUNT: Final = struct.Struct(">I")


class PackedKeys(NamedTuple):
    """The distinct keys of a step in compressed form, with their `number` and the lowest and the highest key.

    `packed` is compressed with zlib. It has the number of keys, the length of each, and then the keys.
    """

    number: int = 0
    low: bytes = b""
    high: bytes = b""
    packed: bytes = b""


def pack_keys(keys: Iterable[bytes]) -> PackedKeys:
    """Remove duplicates from `keys`, and compress them for sending to the caller and for the key log."""
    distinct = dict.fromkeys(keys)
    if not distinct:
        return PackedKeys()
    lengths = struct.pack(f">I{len(distinct)}I", len(distinct), *map(len, distinct))
    return PackedKeys(len(distinct), min(distinct), max(distinct), zlib.compress(lengths + b"".join(distinct), 1))


def unpack_keys(packed: bytes) -> list[bytes]:
    """Decompress the keys of a step, and return them as a list."""
    if not packed:
        return []
    data = io.BytesIO(zlib.decompress(packed))
    (count,) = _COUNT.unpack(data.read(_COUNT.size))
    lengths = struct.unpack(f">{count}I", data.read(count * _COUNT.size))
    return list(map(data.read, lengths))


class _Range(NamedTuple):
    low: bytes
    high: bytes
    steps: range
    """The indexes of the steps whose keys lie in this range and are still compressed.

    It is empty once those keys have been unpacked.
    """


_LOW: Final = operator.attrgetter("low")
_HIGH: Final = operator.attrgetter("high")


class DuplicateKeys(NamedTuple):
    """The keys of a step that earlier steps also had: their count (`keys`), one example, and its `earlier` part."""

    keys: int
    key: bytes
    earlier: int


class DuplicateDetector:
    """Remembers the keys of all steps in bounded memory, to find duplicates.

    Raises TikvError if a temporary file cannot be written.
    """

    def __init__(self) -> None:
        self._ranges: list[_Range] = []
        """The key ranges of the steps so far, ascending and without overlaps."""
        self._steps: SpillList[tuple[int, bytes]] = SpillList()
        self._parts = SpillMap()
        """Maps each unpacked key to the number of the part in which it occurred."""
        self._last_part = -1

    def __contains__(self, key: object) -> bool:
        if not isinstance(key, bytes):
            return False
        self._unpack(self._overlapped(key, key))
        return self._parts.get(key) is not None

    def add(self, part: int, keys: PackedKeys) -> DuplicateKeys | None:
        """Add the keys of a step of `part`. Return the duplicates with earlier steps, or None if there are none."""
        if not keys.number:
            return None
        at = self._overlapped(keys.low, keys.high)
        if not at:
            self._add_packed(at.start, part, keys)
            return None

        self._unpack(at)
        low, high = min(keys.low, self._ranges[at[0]].low), max(keys.high, self._ranges[at[-1]].high)
        self._ranges[at.start : at.stop] = [_Range(low, high, range(0))]

        new, shared = _unpacked(part, keys.packed), None
        if known := self._parts.known(new):
            shared = DuplicateKeys(len(known), min(known), int.from_bytes(self._parts.get(min(known)) or b""))
        self._parts.update(new)
        return shared

    def _overlapped(self, low: bytes, high: bytes) -> range:
        """Return the list positions of the ranges that overlap the keys from `low` to `high`."""
        return range(
            bisect.bisect_left(self._ranges, low, key=_HIGH), bisect.bisect_right(self._ranges, high, key=_LOW)
        )

    def _add_packed(self, at: int, part: int, keys: PackedKeys) -> None:
        step = len(self._steps)
        self._steps.append((part, keys.packed))
        # Consecutive steps of a sorted part extend one range, so that the list of ranges stays short.
        for beside in range(max(at - 1, 0), min(at + 1, len(self._ranges))):
            one = self._ranges[beside]
            if part == self._last_part and step - 1 in one.steps:
                steps = range(one.steps.start, step + 1)
                self._ranges[beside] = _Range(min(one.low, keys.low), max(one.high, keys.high), steps)
                return
        self._ranges.insert(at, _Range(keys.low, keys.high, range(step, step + 1)))
        self._last_part = part

    def _unpack(self, indexes: range) -> None:
        for at in indexes:
            for step in self._ranges[at].steps:
                self._parts.update(_unpacked(*self._steps[step]))
            self._ranges[at] = self._ranges[at]._replace(steps=range(0))

    def close(self) -> None:
        """Forget the keys, and delete the temporary files."""
        self._ranges.clear()
        self._steps.close()
        self._parts.close()


def _unpacked(part: int, packed: bytes) -> dict[bytes, bytes]:
    return dict.fromkeys(unpack_keys(packed), part.to_bytes(4))
