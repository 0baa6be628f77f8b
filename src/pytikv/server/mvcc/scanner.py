"""Read the data of a snapshot at a timestamp: one key, or a range in either direction.

Merges two streams by key: the visible *versions* from the write family, and the *locks*. A key with a blocking lock
yields an error, and the scan continues. A lock of a committed transaction yields its value.

A scan steps through the versions of a key and seeks only after `SEEK_BOUND` records, because stepping is cheaper. So a
scan costs little more than its result if keys have few versions, and does not grow with their number. Upwards, the
versions of a key arrive newest first. Downwards they arrive oldest first, so the last one at or below the timestamp
counts.

Source: TiKV src/storage/mvcc/reader/scanner/{forward,backward}.rs, src/storage/txn/store.rs (Scanner::scan).
"""

import dataclasses
import heapq
import itertools
import math
import operator
import struct
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from pytikv.errors import StorageError
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.engine.interface import CF_DEFAULT, CF_LOCK, CF_WRITE, CommandEngine, ScanTooLarge, Snapshot
from pytikv.server.mvcc.errors import KeyIsLocked, MvccError, WriteConflictError
from pytikv.server.mvcc.keys import TS_BYTES, TS_MAX, data_key, encode_ts, wire_key
from pytikv.server.mvcc.reader import AFTER_ALL, SEEK_BOUND, MvccReader
from pytikv.server.mvcc.records import Lock, LockType, Write, WriteType, decode_write, short_put_value, short_put_values

# --- point getter -----------------------------------------------------------------------------------------------------
# Read the value of one key at a timestamp.
#
# `PointGetter.get` is the hottest read of the store, so it has a *fast path* that asks the engine at most three
# questions: whether there is a lock, the first record at or below the timestamp, and its long value, if any. This
# suffices if there is no lock and the record is a plain PUT or DELETE, which is almost always true. Everything else (a
# lock, a LOCK or ROLLBACK record, a record with other fields, a missing value, another isolation level) takes the *slow
# path*: the whole algorithm on a snapshot of the engine.
#
# The fast path needs no snapshot. The caller has raised max_ts to the timestamp and then checked the memory locks
# (`storage.concurrency`), and the lock family is read before the write family. So if a transaction commits meanwhile,
# either its lock was seen, or the transaction started to write after max_ts was raised and gets a commit_ts above the
# timestamp. If garbage collection removes a needed value meanwhile, the read takes the slow path.
#
# Both paths seek, so the cost does not grow with the number of versions.
#
# Sources: TiKV src/storage/mvcc/reader/point_getter.rs, src/storage/mod.rs (get, the order of the checks).

_pack = struct.Struct(">Q").pack


class Version(NamedTuple):
    """The result of a read."""

    value: bytes
    commit_ts: int
    """0 if the value was read from the lock of a committed transaction."""


class PointGetter:
    """Reads single keys of an engine. Thread-safe."""

    __slots__ = ("_default", "_engine", "_first", "_lock")

    def __init__(self, engine: CommandEngine) -> None:
        self._engine = engine
        self._lock = engine.getter(CF_LOCK)
        self._first = engine.seeker(CF_WRITE)
        self._default = engine.getter(CF_DEFAULT)

    def get(self, key: bytes, ts: int) -> bytes | None:
        """Return the value of the encoded `key` at `ts` under snapshot isolation.

        The caller must have raised max_ts to `ts` and then checked the memory locks. Raises KeyIsLocked, or
        StorageError for damaged data.
        """
        try:
            if self._lock(key) is None:
                found = self._first(key + _pack(TS_MAX - ts))
                if found is None or not found[0].startswith(key):
                    return None
                return short_put_value(found[1]) or self._other_value(key, ts, found[1])
        except MvccError, StorageError:
            raise
        except Exception as error:
            raise self._engine.error(error) from error
        return self._slow_value(key, ts)

    def get_all(self, keys: Sequence[bytes], ts: int) -> list[bytes | None]:
        """Like `get` for each key. The searches share one iterator, and missing neighbours share one search."""
        suffix = _pack(TS_MAX - ts)
        values: list[bytes | None] = []
        try:
            # The iterator shows the state at its creation, so all locks must be read before.
            if self._engine.has_any_lock(keys):
                return [self.get(key, ts) for key in keys]
            first = self._engine.steady_seeker(CF_WRITE)
            # No record is in [low, high).
            low, high, record = b"", b"", b""
            for key in keys:
                wanted = key + suffix
                if not low <= wanted < high:
                    low, (high, record) = wanted, first(wanted) or AFTER_ALL
                if not high.startswith(key):
                    values.append(None)
                else:
                    values.append(short_put_value(record) or self._other_value(key, ts, record))
        except MvccError, StorageError:
            raise
        except Exception as error:
            raise self._engine.error(error) from error
        return values

    def _other_value(self, key: bytes, ts: int, record: bytes) -> bytes | None:
        """Return the value for a record that is not a PUT with a short value."""
        write = _plain_change(record)
        if write is not None:
            if write.write_type is WriteType.DELETE or write.short_value is not None:
                return write.short_value
            value = self._default(data_key(key, write.start_ts))
            if value is not None:
                return value
        return self._slow_value(key, ts)

    def _slow_value(self, key: bytes, ts: int) -> bytes | None:
        version = self.read(key, ts, SNAPSHOT)
        return None if version is None else version.value

    def read(self, key: bytes, ts: int, rules: ReadRules, *, need_commit_ts: bool = False) -> Version | None:
        """Return the version of the encoded `key` that is visible at `ts` under `rules`. See `read_version`."""
        snapshot = self._engine.snapshot()
        try:
            return read_version(MvccReader(snapshot), key, ts, rules, need_commit_ts=need_commit_ts)
        finally:
            snapshot.close()


def _plain_change(record: bytes) -> Write | None:
    """Decode a record. Return it if it is a PUT or DELETE that needs no further checks."""
    try:
        write = decode_write(record)
    except StorageError:
        # The slow path reports the damaged key.
        return None
    return write if write.write_type in (WriteType.PUT, WriteType.DELETE) and write.gc_fence is None else None


def read_version(
    reader: MvccReader, key: bytes, ts: int, rules: ReadRules, *, need_commit_ts: bool = False
) -> Version | None:
    """Return the version of the encoded `key` that is visible at `ts` under `rules`.

    `need_commit_ts`: a lock of a committed transaction is then reported, not read through, because the lock does not
    have the commit_ts. Raises KeyIsLocked, WriteConflictError (RCCheckTS), or StorageError for damaged data.
    """
    lock = reader.load_lock(key) if rules.respects_locks else None
    if lock is not None:
        try:
            check_ts_conflict(lock, key, ts, rules)
        except KeyIsLocked, WriteConflictError:
            if need_commit_ts or lock.start_ts not in rules.committed_locks:
                raise
            value = reader.locked_value(key, lock)
            return None if value is None else Version(value, 0)
    if rules.rejects_newer_versions:
        newest = reader.seek_write(key, TS_MAX)
        if newest is not None and newest[0] > ts:
            raise newer_version(key, ts, newest[0])
    found = reader.get_write(key, ts, ts)
    return None if found is None else Version(reader.load_value(key, found[1]), found[0])


# --- read rules -------------------------------------------------------------------------------------------------------
# Rules for reading keys that are locked.
#
# *SI* (snapshot isolation): a read is blocked by locks of transactions that may commit at or below its timestamp. These
# started at or below it, will change the value (PUT, DELETE), and have no min_commit_ts above it. A read of the latest
# data (at the greatest timestamp) ignores a lock on its transaction's primary key, because that transaction is not
# committed yet; but an async commit or 1PC may be.
# *RC* (read committed): no lock blocks. *RCCheckTS*: every lock that will change the value fails the read with a write
# conflict, and the client retries with a new timestamp.
#
# `resolved_locks` are transactions that the client knows to be rolled back or to commit later; their locks are ignored.
# `committed_locks` are known to be committed at or below the timestamp; the value is read from the lock. Both contain
# start timestamps.
#
# Source: TiKV components/txn_types/src/lock.rs (check_ts_conflict).

_SI: Final = kvrpcpb.IsolationLevel.SI
_RC: Final = kvrpcpb.IsolationLevel.RC
_RC_CHECK_TS: Final = kvrpcpb.IsolationLevel.RCCheckTS
_RC_REASON: Final = kvrpcpb.WriteConflict.Reason.RcCheckTs
_NONE: Final[frozenset[int]] = frozenset()


@dataclasses.dataclass(frozen=True, slots=True)
class ReadRules:
    """How a request reads locked keys."""

    isolation: kvrpcpb.IsolationLevel = _SI
    resolved_locks: frozenset[int] = _NONE
    committed_locks: frozenset[int] = _NONE

    @classmethod
    def of(cls, context: kvrpcpb.Context) -> ReadRules:
        """Return the rules for a request's context."""
        if not (context.isolation_level or context.resolved_locks or context.committed_locks):
            return SNAPSHOT
        return cls(context.isolation_level, frozenset(context.resolved_locks), frozenset(context.committed_locks))

    @property
    def respects_locks(self) -> bool:
        """Whether locks can block the read."""
        return self.isolation != _RC

    @property
    def rejects_newer_versions(self) -> bool:
        """Whether a version above the timestamp fails the read."""
        return self.isolation == _RC_CHECK_TS


SNAPSHOT: Final = ReadRules()
"""Snapshot isolation, without locks known to the reader."""


def check_ts_conflict(lock: Lock, key: bytes, ts: int, rules: ReadRules) -> None:
    """Raise KeyIsLocked or WriteConflictError if `lock` on the encoded `key` blocks a read at `ts`."""
    if lock.lock_type is not LockType.PUT and lock.lock_type is not LockType.DELETE:
        return
    if rules.isolation == _RC or lock.start_ts in rules.resolved_locks:
        return
    if rules.isolation == _RC_CHECK_TS:
        raise WriteConflictError(ts, lock.start_ts, 0, wire_key(key), lock.primary, _RC_REASON)
    if lock.start_ts > ts or lock.min_commit_ts > ts:
        return
    locked = wire_key(key)
    if ts == TS_MAX and locked == lock.primary and not lock.use_async_commit and not lock.use_one_pc:
        return
    raise KeyIsLocked(lock.info(locked))


def newer_version(key: bytes, ts: int, commit_ts: int) -> WriteConflictError:
    """Return the error of a RCCheckTS read at `ts` that found a version of `key` at the later `commit_ts`."""
    return WriteConflictError(ts, 0, commit_ts, wire_key(key), b"", _RC_REASON)


# --- scanner ----------------------------------------------------------------------------------------------------------

_AFTER_KEY: Final = b"\xff" * TS_BYTES + b"\x00"
"""Appended to a key, this sorts just after its oldest version."""

_Found = tuple[bytes, bytes, bytes]
"""A key in the write family: the encoded key, the encoded commit_ts, and the PUT record. The record is empty if the
version is above the timestamp and the rules reject that."""
_key_of: Final = operator.itemgetter(0)
_record_of: Final = operator.itemgetter(2)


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
        versions = self._versions()
        if lock is None and limit > 1:
            found = list(itertools.islice(versions, limit))
            if (short := short_put_values(list(map(_record_of, found)))) is not None:
                return list(map(_key_of, found)), [] if self.key_only else short
            versions = itertools.chain(found, versions)
        is_before = operator.gt if self.reverse else operator.lt
        keys: list[bytes] = []
        values: list[bytes] = []
        for key, suffix, record in versions:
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
        ts_suffix = self._ts_suffix
        while True:
            for stored, record in self.snapshot.scan(CF_WRITE, start, end):
                key = stored[:-TS_BYTES]
                if key != at:
                    at, walked = key, 0
                    # Usually the newest record of a key is a visible PUT.
                    suffix = stored[-TS_BYTES:]
                    is_done = suffix >= ts_suffix and record[:1] == b"P"
                    if is_done:
                        yield key, suffix, record
                        continue
                walked += 1
                if is_done:
                    if walked < SEEK_BOUND:
                        continue
                    start = key + _AFTER_KEY
                    break
                suffix = stored[-TS_BYTES:]
                if suffix < ts_suffix:  # too new
                    if self.rules.rejects_newer_versions:
                        yield key, suffix, b""
                        return
                    if walked < SEEK_BOUND:
                        continue
                    start = key + ts_suffix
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
