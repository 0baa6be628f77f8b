"""Which turns a transaction needs, by what its last attempt has read and written. Pure.

A transaction needs a turn *alone* at each range that it reads and writes into, and at each busy row that it writes. It
*shares* the turn at a range that it only reads, and at a row that it only reads and that has made it fail. So readers
never exclude each other, and neither do transactions that insert into a range without reading it.
"""

from __future__ import annotations

import itertools
import operator
from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from pytikv.client.txn.serializable.conflicts import shown_range
from pytikv.client.txn.serializable.parts import is_same_part
from pytikv.client.txn.serializable.stretches import Kind, Stretch
from pytikv.errors import format_key

MAX_ROWS: Final = 64
MAX_RANGES: Final = 32
"""A larger transaction takes the turns of some of its rows and ranges, and the one at which it has failed."""
_LAST_BYTE: Final = b"\xff"


class Turn(NamedTuple):
    """A row, if `end` is None, or the range `[start, end)`. An empty end means no limit."""

    start: bytes
    end: bytes | None = None

    def __str__(self) -> str:
        if self.end is None:
            return f"key {format_key(self.start)}"
        return shown_range(self.start, self.end)

    def has(self, key: bytes) -> bool:
        """Tell whether a key lies in this range."""
        return self.start <= key and (not self.end or key < self.end)

    def overlaps(self, other: Turn) -> bool:
        """Tell whether this range and another one have a key in common."""
        return self.has(other.start) or other.has(self.start)

    def keys_in(self, keys: Sequence[bytes]) -> Sequence[bytes]:
        """Return those of some sorted keys that lie in this range."""
        return keys[bisect_left(keys, self.start) : bisect_left(keys, self.end) if self.end else len(keys)]

    def prefix(self) -> bytes:
        """Return the longest prefix of all keys of this turn. Ranges that differ only in their borders share it."""
        start, end = self
        if end is None:
            return start
        for length in range(len(start), 0, -1):
            stem = start[:length].rstrip(_LAST_BYTE)
            if not stem or (end and end <= stem[:-1] + bytes([stem[-1] + 1])):
                return start[:length]
        return b""


class Needs(NamedTuple):
    """The turns that a transaction needs `alone`, and those that it can share with others."""

    alone: tuple[Turn, ...] = ()
    shared: tuple[Turn, ...] = ()

    def covers(self, turn: Turn) -> bool:
        """Tell whether these turns keep others away from a row or from a part of a range."""
        own = self.alone + self.shared
        if turn.end is None:
            return turn in own
        return any(one.end is not None and one.overlaps(turn) for one in own)


def needs_of_ranges(
    stretches: Iterable[Stretch], written: Sequence[bytes], value_of: Callable[[bytes], bytes | None]
) -> Needs:
    """Return the turns for the ranges that were read. `written` is sorted; `value_of` is None for a deletion."""
    ranges: list[tuple[Turn, bool]] = []
    for stretch in sorted(stretches, key=operator.attrgetter("start")):
        turn = Turn(stretch.start, stretch.end)
        is_changed = _is_changed(stretch, turn.keys_in(written), value_of)
        # A long range was read in pieces, whose borders differ between transactions.
        if ranges and (ranges[-1][0].has(turn.start) or ranges[-1][0].end == turn.start):
            before, was_changed = ranges.pop()
            end = max(before.end, stretch.end) if before.end and stretch.end else b""
            turn, is_changed = Turn(before.start, end), is_changed or was_changed
        ranges.append((turn, is_changed))
    alone = tuple([turn for turn, is_changed in ranges if is_changed])
    return Needs(alone, tuple([turn for turn, is_changed in ranges if not is_changed]))


def _is_changed(stretch: Stretch, keys: Sequence[bytes], value_of: Callable[[bytes], bytes | None]) -> bool:
    """Tell whether the writes of some keys in a stretch change what another transaction would read there."""
    if not isinstance(stretch.pairs, list):
        return bool(keys)
    for key in keys:
        at = bisect_left(stretch.pairs, (key,))
        was_present = at < len(stretch.pairs) and stretch.pairs[at][0] == key
        old = stretch.pairs[at][1] if was_present else None
        if not _is_alike(stretch.kind, old, value_of(key)):
            return True
    return False


def _is_alike(kind: Kind, old: bytes | None, new: bytes | None) -> bool:
    if old is None or new is None:
        return old is new
    if kind.part is not None:
        return is_same_part(kind.part, old, new)
    # A count does not depend on values.
    return kind.keys_only or old == new


def cause_of(key: bytes, is_range: bool, ranges: Needs) -> Turn:
    """Return the turn at which a transaction has failed. `is_range`: it had read `key` as a part of a range."""
    candidates = ranges.alone + ranges.shared if is_range else ranges.alone
    return next((turn for turn in candidates if turn.has(key)), Turn(key))


def needs_after(cause: Turn, ranges: Needs, written: Sequence[bytes], busy_rows: Iterable[Turn]) -> Needs:
    """Return the turns for the next attempt. `busy_rows`: those at which this call or others have failed."""
    alone: dict[Turn, None] = {}
    shared: dict[Turn, None] = {}
    rows = itertools.islice(busy_rows, MAX_ROWS)
    for turn in (cause, *ranges.alone[:MAX_RANGES], *ranges.shared[:MAX_RANGES], *rows):
        (alone if is_written(turn, ranges, written) else shared)[turn] = None
    return Needs(tuple(alone), tuple(shared))


def is_written(turn: Turn, ranges: Needs, written: Sequence[bytes]) -> bool:
    """Tell whether a transaction needs a turn alone."""
    if turn.end is not None:
        return turn in ranges.alone
    at = bisect_left(written, turn.start)
    return at < len(written) and written[at] == turn.start
