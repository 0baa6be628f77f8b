"""Reads from an attempt's buffer and read log at which turns it could conflict with others. No I/O."""

from __future__ import annotations

from collections.abc import Sequence

from pytikv.client.txn.operations.writes import TransactionWrites
from pytikv.client.txn.retries.turns.needs import Needs, Turn, needs_of_ranges
from pytikv.client.txn.serializable.stretches import Parts, Seen, Stretch, is_as_seen
from pytikv.errors import ReadConflict, WriteConflict


def footprint_of(writes: TransactionWrites, stretches: Sequence[Stretch]) -> Needs:
    """Return the rows and ranges at which two such attempts conflict, and as `shared` the other ranges that it read."""
    rows = _rows_of(writes)
    if not stretches:
        return Needs(rows)
    buffer = writes.buffer
    written = [key for key in buffer.sorted_keys() if buffer.written(key) is not None]
    ranges = needs_of_ranges(stretches, written, lambda key: buffer.get(key).found)
    return Needs(rows + ranges.alone, ranges.shared, written)


def _rows_of(writes: TransactionWrites) -> tuple[Turn, ...]:
    if writes.locks is None:
        return tuple(map(Turn, writes.buffer.sorted_keys()))
    if writes.log is None:
        return ()
    # Locks order pessimistic writers. These conflict only if they change what they have read before the lock.
    rows = []
    for key, seen in writes.log.used()[0]:
        entry = writes.buffer.written(key)
        if entry is not None and not is_as_seen(seen, entry.found):
            rows.append(_turn_of_read(key, seen))
    return tuple(rows)


def _turn_of_read(key: bytes, seen: Seen) -> Turn:
    if isinstance(seen, Parts):
        return Turn(key, parts=frozenset(seen.digests))
    return Turn(key)


def cause_of(error: WriteConflict, footprint: Needs, reads: Sequence[tuple[bytes, Seen]]) -> Turn | None:
    """Return the turn at which an attempt has failed, or None if the error names no key."""
    key, candidates = error.key, footprint.alone
    # A check that gives way to another commit names only the key, also if it has read a range.
    if isinstance(error, ReadConflict) and (error.key_range is not None or error.conflict_start_ts):
        candidates += footprint.shared
        if error.key_range is not None:
            key = error.key_range[0]
    if key is None:
        return None
    for turn in candidates:
        if turn.end is not None and turn.has(key):
            return turn
    if Turn(key) in footprint.alone:
        return Turn(key)
    return _turn_of_read(key, dict(reads).get(key))
