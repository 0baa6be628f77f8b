"""Which turns a transaction needs, by what its last attempt has read and written. Pure.

A transaction needs turns only where it has failed, or where others are queuing. It needs such a turn *alone* if it
changes the row or the range, and *shares* it if it only reads there. So readers never exclude each other, and neither
do transactions that insert into a range without reading it.
"""

from __future__ import annotations

import operator
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from pytikv.client.txn.serializable.conflicts import shown_range
from pytikv.client.txn.serializable.parts import Part, is_same_part
from pytikv.client.txn.serializable.stretches import Kind, Stretch
from pytikv.errors import format_key

MAX_TURNS: Final = 64
MAX_RANGES: Final = 32
"""A larger transaction takes only some of its turns, and compares only some of its ranges with those of others."""
_LAST_BYTE: Final = b"\xff"


class Turn(NamedTuple):
    """A row, if `end` is None, or the range `[start, end)`. An empty end means no limit."""

    start: bytes
    end: bytes | None = None
    parts: frozenset[Part] | None = None
    """The fields of a row, if only they matter. Each choice of fields is a turn of its own."""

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
        start, end = self.start, self.end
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
    written: Sequence[bytes] | None = None
    """Its sorted keys. None: it may write anywhere in the ranges that it needs alone."""

    def each(self) -> Iterator[tuple[Turn, bool]]:
        """Yield each turn, and whether it is needed alone."""
        for turn in self.alone:
            yield turn, True
        for turn in self.shared:
            yield turn, False

    def bounded(self) -> Needs:
        """Return all rows and the first ranges, because each range is compared with all others."""
        rows = [turn for turn in self.alone if turn.end is None]
        ranges = [turn for turn in self.alone if turn.end is not None]
        return Needs((*rows, *ranges[:MAX_RANGES]), self.shared[:MAX_RANGES], self.written)

    def writes_into(self, turn: Turn) -> bool:
        """Tell whether the transaction may write into a range that overlaps one of its own."""
        return self.written is None or bool(turn.keys_in(self.written))

    def meets(self, other: Needs) -> bool:
        """Tell whether two transactions need the same row, or overlapping ranges, alone."""
        ranges = [turn for turn in other.alone if turn.end is not None]
        return not set(self.alone).isdisjoint(other.alone) or any(map(Needs(self.alone).covers, ranges))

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


def needs_after(failures: Sequence[Turn], footprint: Needs, contested: Collection[Turn]) -> Needs:
    """Return the turns for the next attempt. `failures`: where the call has failed, the latest first."""
    failed = Needs(tuple(failures))
    # The borders of a range may differ between attempts, so an earlier failure counts with the present borders.
    turns = [failures[0], *(turn for turn in failures if turn.end is None)]
    turns += [turn for turn, _ in footprint.bounded().each() if turn in contested or failed.covers(turn)]
    turns = list(dict.fromkeys(turns))[:MAX_TURNS]
    changed = set(footprint.alone)
    alone = tuple([turn for turn in turns if turn in changed])
    return Needs(alone, tuple([turn for turn in turns if turn not in changed]), footprint.written)
