"""Prewrites and commits of many keys whose state is simple, which is almost always true.

Checking and encoding each key by itself costs ten times as much as reading its state. Here the parts that a
transaction's records share are computed once. The functions give up, without changes, as soon as a key is not simple.
The caller then uses the general code (`prewrite`, `commit`), which would have had the same result here.

*A simple prewrite* is optimistic and writes, deletes or locks keys without assertions. It may also check that further
keys do not exist. The keys have no lock and no record above start_ts, and keys that must not exist have no value.
*A simple lock* is that of a put or delete in such a prewrite.
"""

import dataclasses
import operator
from collections.abc import Iterable, Sequence
from itertools import compress, repeat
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
_BYTES: Final = [bytes((size,)) for size in range(SHORT_VALUE_MAX + 1)]


# --- prewrite ---------------------------------------------------------------------------------------------------------


@dataclasses.dataclass(slots=True)
class SimpleMutations:
    """Mutations without assertions, as parallel lists. Many keys then need no object each."""

    ops: list[kvrpcpb.Op]
    keys: list[bytes]
    """The encoded keys."""
    values: list[bytes | None]
    """The value of each put or insert, and None for the others."""

    @staticmethod
    def of(mutations: Iterable[Mutation]) -> SimpleMutations | None:
        """Return `mutations` as lists, or None if one of them is not simple."""
        ops, keys, values = [], [], []
        for mutation in mutations:
            if mutation.op not in _OPS or mutation.assertion != NO_ASSERTION:
                return None
            ops.append(mutation.op)
            keys.append(mutation.key)
            values.append(mutation.value)
        return SimpleMutations(ops, keys, values)

    def add_checks(self, keys: Sequence[bytes]) -> None:
        """Add keys that must not exist, and are not written."""
        self.ops += [CHECK_NOT_EXISTS] * len(keys)
        self.keys += keys
        self.values += [None] * len(keys)

    def without(self, op: kvrpcpb.Op) -> SimpleMutations:
        """Return the mutations with another operation than `op`."""
        if op not in self.ops:
            return self
        kept = list(map(operator.ne, self.ops, repeat(op)))
        return SimpleMutations(
            list(compress(self.ops, kept)), list(compress(self.keys, kept)), list(compress(self.values, kept))
        )


def are_free(reader: MvccReader, start_ts: int, mutations: SimpleMutations) -> bool:
    """Return whether a mutation leaves a record, and nothing on the keys concerns the transaction `start_ts`.

    Between a key and the next record there are no others. So new keys that are neighbours need only one search.
    """
    keys, ops = mutations.keys, mutations.ops
    if ops.count(CHECK_NOT_EXISTS) == len(ops) or reader.has_any_lock(keys):
        return False
    # No key in [low, high) has a record.
    low = high = record = b""
    border, next_record = encode_ts(start_ts), reader.next_record
    for key, op in zip(keys, ops):  # noqa: B905 (a keyword is slow)
        if not low <= key < high:
            low = key
            high, record = next_record(key)
        if high.startswith(key):
            # Newer timestamps sort first.
            if (newest := high[-TS_BYTES:]) <= border and (newest < border or _is_rollback(record)):
                return False
            if op in _MUST_NOT_EXIST and reader.get_write(key, TS_MAX, start_ts) is not None:
                return False
    return True


def changed_keys(mutations: SimpleMutations) -> list[bytes]:
    """Return the keys whose readers must wait for the commit. They need not wait at a key that is only locked."""
    return mutations.without(_LOCK).keys


def _is_rollback(record: bytes) -> bool:
    write = decode_write(record)
    return write.write_type is WriteType.ROLLBACK or write.has_overlapped_rollback


def commit_records(
    reader: MvccReader, mutations: SimpleMutations, start_ts: int, commit_ts: int, txn_source: int
) -> WriteBatch:
    """Return the records of a transaction that commits simple mutations, except checks, in one step (1PC)."""
    batch, keys = WriteBatch(), mutations.keys
    before, after = Write(WriteType.PUT, start_ts, txn_source=txn_source).frame()
    records = _records(batch, mutations, start_ts, before, after)
    for at in _only_locked(mutations):
        write = Write(WriteType.LOCK, start_ts, txn_source=txn_source)
        write.last_change_ts, write.versions_to_last_change = _last_change(reader, keys[at], start_ts)
        records[at] = write.encode()
    batch.put_columns(CF_WRITE, list(map(operator.add, keys, repeat(encode_ts(commit_ts)))), records)
    return batch


def _only_locked(mutations: SimpleMutations) -> Sequence[int]:
    """Return the positions of the mutations that only lock their keys."""
    if _LOCK not in mutations.ops:
        return ()
    return [at for at, op in enumerate(mutations.ops) if op == _LOCK]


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
    simple = None if props.is_pessimistic or props.skip_constraint_check else SimpleMutations.of(mutations)
    if simple is None or not are_free(reader, start_ts, simple):
        return None
    simple = simple.without(CHECK_NOT_EXISTS)
    keys = simple.keys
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
        lock.min_commit_ts = publish(changed_keys(simple), lock)
        if 0 < props.max_commit_ts < lock.min_commit_ts:
            return None
    records = _records(txn.batch, simple, start_ts, *lock.frame())
    for at in _only_locked(simple):
        only_lock = dataclasses.replace(lock, lock_type=LockType.LOCK)
        only_lock.last_change_ts, only_lock.versions_to_last_change = _last_change(reader, keys[at], start_ts)
        records[at] = only_lock.encode()
    if secondaries and (primary := memcomparable.encode(props.primary)) in keys:
        at = keys.index(primary)
        records[at] = dataclasses.replace(decode_lock(records[at]), secondaries=secondaries).encode()
    txn.batch.put_columns(CF_LOCK, keys, records)
    txn.new_locks += keys
    return lock.min_commit_ts if secondaries is not None else 0


def _records(batch: WriteBatch, mutations: SimpleMutations, start_ts: int, before: bytes, after: bytes) -> list[bytes]:
    """Return the lock or write record of each put, and that of a delete for the others. Add long values to `batch`."""
    deletion, short_head = b"D%b%b" % (before, after), b"P%bv" % before
    records = []
    for key, value in zip(mutations.keys, mutations.values):  # noqa: B905 (a keyword is slow)
        if value is None:
            records.append(deletion)
        elif (size := len(value)) <= SHORT_VALUE_MAX:
            records.append(short_head + _BYTES[size] + value + after)
        else:
            batch.put(CF_DEFAULT, data_key(key, start_ts), value)
            records.append(b"P%b%b" % (before, after))
    return records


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
