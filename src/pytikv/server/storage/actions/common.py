"""Helpers that several actions share.

*Last change*: a pair as in `mvcc.records`: (0, 0) unknown, (0, 1) none, else the timestamp of the latest PUT or DELETE
and its distance in records. LOCK records contain this pair so that readers can skip many of them.

Sources: TiKV src/storage/txn/actions/{common,check_data_constraint}.rs.
"""

from typing import Final

from pytikv.codec import memcomparable
from pytikv.server.mvcc.errors import AlreadyExistError
from pytikv.server.mvcc.keys import wire_key
from pytikv.server.mvcc.reader import CommitKind, MvccReader
from pytikv.server.mvcc.records import Lock, Write, WriteType
from pytikv.server.mvcc.txn import MvccTxn
from pytikv.types import LOGICAL_BITS

UNKNOWN: Final = (0, 0)
NOT_EXIST: Final = (0, 1)
_DATA: Final = (WriteType.PUT, WriteType.DELETE)


def is_primary(key: bytes, primary: bytes) -> bool:
    """Return whether the encoded `key` is the wire key `primary`."""
    return key == memcomparable.encode(primary)


def is_expired(lock: Lock, current_ts: int) -> bool:
    """Return whether the lock has expired. A lock is still alive during its last millisecond."""
    return (lock.start_ts >> LOGICAL_BITS) + lock.ttl_ms < current_ts >> LOGICAL_BITS


def is_fenced(write: Write) -> bool:
    """Return whether a key's newest record was garbage-collected and then written again. See `Write.gc_fence`."""
    return bool(write.gc_fence)


def committed_at(reader: MvccReader, key: bytes, start_ts: int) -> int:
    """Return the transaction's commit_ts on this key, or 0 if it is not committed."""
    record = reader.txn_commit_record(key, start_ts)
    return record.commit_ts if record.kind is CommitKind.COMMITTED else 0


def check_data_constraint(
    reader: MvccReader, key: bytes, newest: tuple[int, Write], start_ts: int, *, should_not_exist: bool
) -> None:
    """Raise AlreadyExistError if the key has a value although it must not. `newest`: its newest record."""
    commit_ts, write = newest
    if not should_not_exist or write.write_type is WriteType.DELETE or is_fenced(write):
        return
    if write.write_type is not WriteType.PUT:
        older = reader.get_write(key, commit_ts - 1, start_ts)
        if older is None:
            return
        write = older[1]
    raise AlreadyExistError(wire_key(key), write.start_ts)


def next_last_change(reader: MvccReader, key: bytes, newest: tuple[int, Write], start_ts: int) -> tuple[int, int]:
    """Return the last change for a record that will be written just above `newest`."""
    found: tuple[int, Write] | None = newest
    versions = 0
    while found is not None:
        commit_ts, write = found
        versions += 1
        if write.write_type in _DATA:
            gone = versions > 1 and (write.write_type is WriteType.DELETE or write.is_fenced_at(start_ts))
            return NOT_EXIST if gone else (commit_ts, versions)
        if write.last_change_ts:
            return write.last_change_ts, write.versions_to_last_change + versions
        if write.versions_to_last_change or not commit_ts:
            return NOT_EXIST
        found = reader.seek_write(key, commit_ts - 1)
    return NOT_EXIST


def present_lock(txn: MvccTxn, reader: MvccReader, key: bytes) -> Lock | None:
    """Return the lock of `key` after the previous changes of this command, which may affect the same shared lock."""
    changed, lock = txn.pending_lock(key)
    return lock if changed else reader.load_lock(key)


def lock_of(start_ts: int, found: Lock | None) -> tuple[Lock | None, Lock | None]:
    """Return the lock that matters to a transaction, and the container if the lock is shared.

    For shared locks, this is the transaction's own member, otherwise any lock that was `found`.
    """
    if found is None or not found.is_shared:
        return found, None
    return found.member(start_ts), found


def remove_lock(txn: MvccTxn, key: bytes, lock: Lock, container: Lock | None, *, commit_ts: int = 0) -> None:
    """Remove a lock, or a member from its container. Waiters are woken when the key has no lock at all."""
    rest = None if container is None else container.without_member(lock.start_ts)
    if rest is not None and rest.members:
        txn.put_lock(key, rest, is_new=False)
    else:
        txn.unlock(key, lock, commit_ts=commit_ts)
