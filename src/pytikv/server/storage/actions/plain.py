"""Prewrites and commits of many keys whose state is simple, which is almost always true.

Checking and encoding each key by itself costs ten times as much as reading its state. Here the parts that a
transaction's records share are computed once. The functions give up, without changes, as soon as a key is not simple.
The caller then uses the general code (`prewrite`, `commit`), which would have had the same result here.

*A simple prewrite* is optimistic and writes, deletes or locks keys without assertions. It may also check that further
keys do not exist. The keys have no lock and no record above start_ts, and keys that must not exist have no value.
*A simple lock* is that of a put or delete in such a prewrite.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Sequence
from typing import Final

from pytikv.codec import memcomparable
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.engine.interface import CF_DEFAULT, CF_LOCK, CF_WRITE, WriteBatch
from pytikv.server.mvcc.keys import TS_BYTES, TS_MAX, data_key, encode_ts
from pytikv.server.mvcc.reader import MvccReader
from pytikv.server.mvcc.records import SHORT_VALUE_MAX, Lock, LockType, Write, WriteType, decode_lock, decode_write
from pytikv.server.mvcc.txn import MvccTxn
from pytikv.server.storage.actions.common import NOT_EXIST, next_last_change
from pytikv.server.storage.actions.model import (
    CHECK_NOT_EXISTS,
    INSERT,
    NO_ASSERTION,
    Mutation,
    Publish,
    TransactionProperties,
)

_LOCK: Final = kvrpcpb.Op.Lock
_OPS: Final = frozenset((kvrpcpb.Op.Put, kvrpcpb.Op.Del, _LOCK, INSERT, CHECK_NOT_EXISTS))
_MUST_NOT_EXIST: Final = frozenset((INSERT, CHECK_NOT_EXISTS))
_SIMPLE: Final = (b"P", b"D")
_SHORT_VALUE: Final = ord("v")


# --- prewrite ---------------------------------------------------------------------------------------------------------


def are_free(reader: MvccReader, start_ts: int, mutations: Sequence[Mutation]) -> bool:
    """Return whether the mutations are simple, and nothing on their keys concerns the transaction `start_ts`.

    Between a key and the next record there are no others. So new keys that are neighbours need only one search.
    """
    if reader.has_any_lock([mutation.key for mutation in mutations]):
        return False
    # No key in [low, high) has a record.
    low, (high, record) = b"", (b"", b"")
    border, has_writes = encode_ts(start_ts), False
    for mutation in mutations:
        key, op = mutation.key, mutation.op
        if op not in _OPS or mutation.assertion != NO_ASSERTION:
            return False
        if not low <= key < high:
            low, (high, record) = key, reader.next_record(key)
        if high.startswith(key):
            newest = high[-TS_BYTES:]
            # Newer timestamps sort first.
            if newest < border or (newest == border and _is_rollback(record)):
                return False
            if op in _MUST_NOT_EXIST and reader.get_write(key, TS_MAX, start_ts) is not None:
                return False
        has_writes = has_writes or op != CHECK_NOT_EXISTS
    return has_writes


def without_checks(mutations: Iterable[Mutation]) -> list[Mutation]:
    """Return those simple mutations that leave a record."""
    return [mutation for mutation in mutations if mutation.op != CHECK_NOT_EXISTS]


def changed_keys(mutations: Iterable[Mutation]) -> list[bytes]:
    """Return the keys whose readers must wait for the commit. They need not wait at a key that is only locked."""
    return [mutation.key for mutation in mutations if mutation.op != _LOCK]


def _is_rollback(record: bytes) -> bool:
    write = decode_write(record)
    return write.write_type is WriteType.ROLLBACK or write.has_overlapped_rollback


def commit_records(
    reader: MvccReader, mutations: Sequence[Mutation], start_ts: int, commit_ts: int, txn_source: int
) -> WriteBatch:
    """Return the records of a transaction that commits simple mutations, except checks, in one step (1PC)."""
    batch = WriteBatch()
    before, after = Write(WriteType.PUT, start_ts, txn_source=txn_source).frame()
    suffix = data_key(b"", commit_ts)
    pairs = []
    for one in mutations:
        if one.op == _LOCK:
            write = Write(WriteType.LOCK, start_ts, txn_source=txn_source)
            write.last_change_ts, write.versions_to_last_change = _last_change(reader, one.key, start_ts)
            pairs.append((one.key + suffix, write.encode()))
        else:
            pairs.append((one.key + suffix, _record(batch, one, start_ts, before, after)))
    batch.put_all(CF_WRITE, pairs)
    return batch


def _last_change(reader: MvccReader, key: bytes, start_ts: int) -> tuple[int, int]:
    """Return the position of the newest put or delete, which a key that is only locked keeps in its record."""
    newest = reader.seek_write(key, TS_MAX)
    return NOT_EXIST if newest is None else next_last_change(reader, key, newest, start_ts)


def prewrite_plainly(
    txn: MvccTxn,
    reader: MvccReader,
    props: TransactionProperties,
    mutations: Sequence[Mutation],
    secondaries: tuple[bytes, ...] | None,
    publish: Publish,
) -> int | None:
    """Prewrite `mutations` for two phases or async commit. See `commands.prewrite_all`.

    Return the min_commit_ts of an async commit, otherwise 0; or None if the general code must do the prewrite.
    """
    start_ts = props.start_ts
    if props.is_pessimistic or props.skip_constraint_check or not are_free(reader, start_ts, mutations):
        return None
    mutations = without_checks(mutations)
    keys = [mutation.key for mutation in mutations]
    lock = Lock(
        LockType.PUT,
        props.primary,
        start_ts,
        props.lock_ttl_ms,
        txn_size=props.txn_size,
        min_commit_ts=props.min_commit_ts,
        txn_source=props.txn_source,
    )
    if secondaries is not None:
        lock.use_async_commit = True
        lock.min_commit_ts = max(props.min_commit_ts, start_ts + 1)
        lock.min_commit_ts = publish(changed_keys(mutations), lock)
        if 0 < props.max_commit_ts < lock.min_commit_ts:
            return None
    before, after = lock.frame()
    primary = memcomparable.encode(props.primary) if secondaries else b""
    for mutation in mutations:
        if mutation.op == _LOCK:
            only_lock = dataclasses.replace(lock, lock_type=LockType.LOCK)
            only_lock.last_change_ts, only_lock.versions_to_last_change = _last_change(reader, mutation.key, start_ts)
            record = only_lock.encode()
        else:
            record = _record(txn.batch, mutation, start_ts, before, after)
        if secondaries and mutation.key == primary:
            record = dataclasses.replace(decode_lock(record), secondaries=secondaries).encode()
        txn.batch.put(CF_LOCK, mutation.key, record)
    txn.new_locks += keys
    return lock.min_commit_ts if secondaries is not None else 0


def _record(batch: WriteBatch, mutation: Mutation, start_ts: int, before: bytes, after: bytes) -> bytes:
    """Return the lock or write record for a mutation. Add a long value to `batch`."""
    value = mutation.value
    if value is None:
        return b"D%b%b" % (before, after)
    if len(value) > SHORT_VALUE_MAX:
        batch.put(CF_DEFAULT, data_key(mutation.key, start_ts), value)
        return b"P%b%b" % (before, after)
    return b"P%bv%c%b%b" % (before, len(value), value, after)


# --- commit -----------------------------------------------------------------------------------------------------------


class LockPattern:
    """Commits locks that differ only in type and value from a lock that was already committed."""

    __slots__ = ("_after", "_before", "_commit_ts", "_lock", "_record", "_suffix")

    def __init__(self, lock: Lock, commit_ts: int) -> None:
        self._lock = lock
        self._commit_ts = commit_ts
        self._before, self._after = lock.frame()
        self._record = Write(WriteType.PUT, lock.start_ts, txn_source=lock.txn_source).frame()
        self._suffix = data_key(b"", commit_ts)

    def commit(self, txn: MvccTxn, reader: MvccReader, key: bytes) -> bool:
        """Commit `key` if its lock matches the pattern. Return whether the lock matched."""
        data = b"" if txn.pending_lock(key)[0] else reader.lock_data(key) or b""
        start, end = 1 + len(self._before), len(data) - len(self._after)
        if data[:1] not in _SIMPLE or data[1:start] != self._before or data[end:] != self._after:
            return False
        value = data[start:end]
        if end < start or (value and (value[0] != _SHORT_VALUE or value[1] + 2 != len(value))):
            return False
        record = b"%c%b%b%b" % (data[0], self._record[0], value, self._record[1])
        txn.batch.put(CF_WRITE, key + self._suffix, record)
        txn.unlock(key, self._lock, commit_ts=self._commit_ts)
        return True


def pattern_of(lock: Lock | None, commit_ts: int) -> LockPattern | None:
    """Return the pattern of a lock that was committed at `commit_ts`, or None if the lock is not simple."""
    if lock is None or lock.lock_type not in (LockType.PUT, LockType.DELETE) or lock.rollback_ts:
        return None
    return LockPattern(lock, commit_ts)
