"""Scan a range of a snapshot at a timestamp, upwards or downwards.

Merges two streams by key: the visible *versions* from the write family, and the *locks*. A key with a blocking lock
yields an error, and the scan continues. A lock of a committed transaction yields its value.

A scan steps through the versions of a key and seeks only after `SEEK_BOUND` records, because stepping is cheaper. So a
scan costs little more than its result if keys have few versions, and does not grow with their number. Upwards, the
versions of a key arrive newest first. Downwards they arrive oldest first, so the last one at or below the timestamp
counts.

Source: TiKV src/storage/mvcc/reader/scanner/{forward,backward}.rs, src/storage/txn/store.rs (Scanner::scan).
"""

from __future__ import annotations

import dataclasses
import heapq
import math
import operator
from collections.abc import Iterator
from typing import Final, NamedTuple

from pytikv.server.engine.interface import CF_LOCK, CF_WRITE, ScanTooLarge, Snapshot
from pytikv.server.mvcc.errors import KeyIsLocked, WriteConflictError
from pytikv.server.mvcc.keys import TS_BYTES, TS_MAX, data_key, encode_ts
from pytikv.server.mvcc.read_rules import SNAPSHOT, ReadRules, check_ts_conflict, newer_version
from pytikv.server.mvcc.reader import SEEK_BOUND, MvccReader
from pytikv.server.mvcc.records import Write, short_put_value

_AFTER_KEY: Final = b"\xff" * TS_BYTES + b"\x00"
"""Appended to a key, this sorts just after its oldest version."""

_Found = tuple[bytes, bytes, bytes]
"""A key in the write family: the encoded key, the encoded commit_ts, and the PUT record. The record is empty if the
version is above the timestamp and the rules reject that."""


class Entry(NamedTuple):
    """One key in the result of a scan."""

    key: bytes
    """The encoded key."""
    value: bytes
    """Empty if only keys were requested."""
    error: KeyIsLocked | None = None
    """Set if a lock blocks the key."""


@dataclasses.dataclass(eq=False)
class Scanner:
    """Scans `[start, end)` (encoded keys) of a snapshot at one timestamp. Not thread-safe."""

    snapshot: Snapshot
    start: bytes
    end: bytes
    ts: int
    rules: ReadRules = SNAPSHOT
    key_only: bool = False
    reverse: bool = False
    max_bytes: float = math.inf
    """How many more bytes of long values may be loaded. After that, the next one raises ScanTooLarge."""

    def __post_init__(self) -> None:
        self._reader = MvccReader(self.snapshot)
        self._ts_suffix = encode_ts(self.ts)

    def scan(self, limit: int, sample_step: int = 0) -> list[Entry]:
        """Return up to `limit` entries. With `sample_step`, return only every n-th readable key.

        Raises WriteConflictError (RCCheckTS), or StorageError for damaged data.
        """
        found: list[Entry] = []
        if limit <= 0 or (self.end and self.start >= self.end):
            return found
        readable = 0
        for entry in self.entries():
            if sample_step and entry.error is None:
                readable += 1
                if (readable - 1) % sample_step:
                    continue
            found.append(entry)
            if len(found) >= limit:
                break
        return found

    def columns(self, limit: int) -> tuple[list[bytes], list[bytes]] | None:
        """Return the encoded keys and the values of up to `limit` entries, in half the time of `scan`.

        None: there is a lock among them, so `scan` is needed. Raises like `scan`.
        """
        lock = next(self._locks(), None)
        is_before = operator.gt if self.reverse else operator.lt
        keys: list[bytes] = []
        values: list[bytes] = []
        for key, suffix, record in self._versions():
            if lock is not None and not is_before(key, lock[0]):
                return None
            value = short_put_value(record)
            if value is None:
                entry = self._entry(key, suffix, record)
                if entry is None:
                    continue
                value = entry.value
            keys.append(key)
            values.append(value)
            limit -= 1
            if limit <= 0:
                break
        else:
            if lock is not None:
                return None
        return keys, [] if self.key_only else values

    def entries(self) -> Iterator[Entry]:
        """Iterate over all entries. Raises like `scan`."""
        locks = ((key, b"", data) for key, data in self._locks())
        replaced: bytes | None = None
        # The merge is stable, so a lock, which has no suffix, comes before the version of its key.
        for key, suffix, data in heapq.merge(locks, self._versions(), key=operator.itemgetter(0), reverse=self.reverse):
            if suffix:
                entry = None if key == replaced else self._entry(key, suffix, data)
                if entry is not None:
                    yield entry
            elif (from_lock := self._from_lock(key, data)) is not None:
                replaced = key
                yield from from_lock

    # --- locks --------------------------------------------------------------------------------------------------------

    def _locks(self) -> Iterator[tuple[bytes, bytes]]:
        if not self.rules.respects_locks:
            return iter(())
        return self.snapshot.scan(CF_LOCK, self.start, self.end, reverse=self.reverse)

    def _from_lock(self, key: bytes, data: bytes) -> tuple[Entry, ...] | None:
        """Return the entries that replace a locked key's version, or None if the lock does not block."""
        lock = self._reader.decode_lock(key, data)
        try:
            check_ts_conflict(lock, key, self.ts, self.rules)
        except (KeyIsLocked, WriteConflictError) as error:
            if lock.start_ts in self.rules.committed_locks:
                value = self._reader.locked_value(key, lock)
                return () if value is None else (Entry(key, b"" if self.key_only else value),)
            if not isinstance(error, KeyIsLocked):
                raise
            return (Entry(key, b"", error),)
        return None

    # --- versions -----------------------------------------------------------------------------------------------------

    def _entry(self, key: bytes, suffix: bytes, record: bytes) -> Entry | None:
        value = short_put_value(record)
        if value is not None:
            return Entry(key, b"" if self.key_only else value)
        if not record:
            raise newer_version(key, self.ts, TS_MAX - int.from_bytes(suffix, "big"))
        write = self._decode(key, suffix, record)
        if write.is_fenced_at(self.ts):
            return None
        if self.key_only:
            return Entry(key, b"")
        if self.max_bytes < 0:
            raise ScanTooLarge
        value = self._reader.load_value(key, write)
        self.max_bytes -= len(value)
        return Entry(key, value)

    def _decode(self, key: bytes, suffix: bytes, record: bytes) -> Write:
        return self._reader.decode_write(key, TS_MAX - int.from_bytes(suffix, "big"), record)

    def _versions(self) -> Iterator[_Found]:
        return self._downwards() if self.reverse else self._upwards(self.start, self.end)

    def _upwards(self, start: bytes, end: bytes) -> Iterator[_Found]:
        at, walked, is_done = b"", 0, False  # the current key, its records so far, and whether its result is known
        while True:
            for stored, record in self.snapshot.scan(CF_WRITE, start, end):
                key = stored[:-TS_BYTES]
                if key != at:
                    at, walked, is_done = key, 0, False
                walked += 1
                if is_done:
                    if walked < SEEK_BOUND:
                        continue
                    start = key + _AFTER_KEY
                    break
                suffix = stored[-TS_BYTES:]
                if suffix < self._ts_suffix:  # too new
                    if self.rules.rejects_newer_versions:
                        yield key, suffix, b""
                        return
                    if walked < SEEK_BOUND:
                        continue
                    start = key + self._ts_suffix
                    break
                kind = record[:1]
                if kind == b"P":
                    yield key, suffix, record
                    walked, is_done = 0, True
                elif kind == b"D":
                    walked, is_done = 0, True
                else:
                    jump = self._older(key, suffix, record)
                    is_done = jump == b""
                    if jump:
                        start = jump
                        break
            else:
                return

    def _older(self, key: bytes, suffix: bytes, record: bytes) -> bytes | None:
        """Return where to continue below a LOCK or ROLLBACK: None: next record; empty: next key; else: that key."""
        write = self._decode(key, suffix, record)
        if write.versions_to_last_change and not write.last_change_ts:
            return b""
        if write.versions_to_last_change < SEEK_BOUND:
            return None
        return data_key(key, write.last_change_ts)

    def _downwards(self) -> Iterator[_Found]:
        end = self.end
        at, walked, is_done = b"", 0, False
        best: _Found | None = None  # the newest change of the current key so far that is not too new
        while True:
            for stored, record in self.snapshot.scan(CF_WRITE, self.start, end, reverse=True):
                key = stored[:-TS_BYTES]
                if key != at:
                    if best is not None:
                        yield best
                    at, walked, is_done, best = key, 0, False, None
                walked += 1
                suffix = stored[-TS_BYTES:]
                if not is_done and suffix < self._ts_suffix:
                    if self.rules.rejects_newer_versions:
                        yield key, suffix, b""
                        return
                    if best is not None:
                        yield best
                    walked, is_done, best = 0, True, None
                elif not is_done and walked > SEEK_BOUND:
                    yield from self._upwards(self._newest_wanted(key), key + _AFTER_KEY)
                    best = None
                    break
                elif is_done:
                    if walked >= SEEK_BOUND:
                        break
                elif record[:1] == b"P":
                    best = (key, suffix, record)
                elif record[:1] == b"D":
                    best = None
                else:
                    # The record is decoded only to detect damage.
                    self._decode(key, suffix, record)
            else:
                if best is not None:
                    yield best
                return
            end = at

    def _newest_wanted(self, key: bytes) -> bytes:
        return key if self.rules.rejects_newer_versions else key + self._ts_suffix
