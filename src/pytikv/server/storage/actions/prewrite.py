"""Prewrite: lock a key for a transaction, with the value that the commit will make visible.

`prewrite_checks` has the checks; this module calls them in order and creates the lock. A value of up to 255 bytes is
stored in the lock, a longer value in ``default``. For async commit and 1PC, `publish` (see `model`) computes the key's
lowest commit_ts. If that is above max_commit_ts, an ordinary lock for two phases is written, and the caller makes the
rest of the request fall back too. 1PC locks are kept in the MvccTxn until all keys are prewritten, then become records.

The result is the key's min_commit_ts. It is 0 if none is computed, and also for a repeated prewrite whose first run
fell back, so that the repetition falls back as well.

Shared locks: a prewrite with op SharedLock can only turn the transaction's existing member from PESSIMISTIC to LOCK. It
does not support async commit, 1PC or flushes.

Source: TiKV src/storage/txn/actions/prewrite.rs.
"""

from __future__ import annotations

from pytikv.server.mvcc.errors import KeyIsLocked, LockLost, MvccError
from pytikv.server.mvcc.keys import wire_key
from pytikv.server.mvcc.records import SHORT_VALUE_MAX, Lock, LockType
from pytikv.server.mvcc.txn import MvccTxn, OnePcLock
from pytikv.server.storage.actions.model import DO_PESSIMISTIC_CHECK, CommitKind, Publish
from pytikv.server.storage.actions.prewrite_checks import Prewriting


def prewrite(txn: MvccTxn, work: Prewriting, secondaries: tuple[bytes, ...] | None, publish: Publish) -> int | None:
    """Prewrite one mutation. Return the key's min_commit_ts, or None if it would be above max_commit_ts.

    `secondaries`: None without async commit; otherwise the transaction's other keys for the primary, and () for others.
    Raises MvccError, without changes in `txn`.
    """
    props, mutation = work.props, work.mutation
    if props.is_pessimistic and mutation.lock_type is None:
        raise MvccError("cannot handle checkNotExists in pessimistic prewrite")
    lock = work.reader.load_lock(mutation.key)
    amended = lock is None and mutation.pessimistic_action == DO_PESSIMISTIC_CHECK
    if amended:
        if mutation.is_shared:
            raise work.lost(LockLost.LOCK_MISSING_AMEND_FAIL)
        work.amend_pessimistic_lock()
    elif lock is not None:
        work.check_lock(_relevant_lock(work, lock))
    if work.prewritten is not None and not work.generation:
        return work.prewritten.min_commit_ts if work.prewritten.use_async_commit else 0
    _check_data(work, amended=amended)
    if mutation.lock_type is None:
        return max(props.min_commit_ts, props.start_ts + 1) if props.computes_commit_ts else 0
    container = lock if lock is not None and lock.is_shared else None
    if container is not None and (work.generation or props.computes_commit_ts):
        raise MvccError("a shared lock is prewritten in two phases, not by async commit, 1PC or a flush")
    new_lock = _new_lock(work, mutation.lock_type)
    min_commit_ts = _compute_min_commit_ts(work, new_lock, secondaries, publish)
    if container is not None:
        txn.put_lock(mutation.key, container.with_member(new_lock), is_new=False)
    elif new_lock.use_one_pc:
        txn.locks_for_1pc.append(OnePcLock(mutation.key, new_lock, work.held is not None))
    else:
        txn.put_lock(mutation.key, new_lock, is_new=amended or mutation.pessimistic_action != DO_PESSIMISTIC_CHECK)
    if mutation.value is not None and new_lock.short_value is None:
        txn.put_value(mutation.key, props.start_ts, mutation.value)
    return min_commit_ts


def _relevant_lock(work: Prewriting, lock: Lock) -> Lock:
    """Return an exclusive lock, or the transaction's member of a shared lock. The mutation must be of that kind."""
    mutation = work.mutation
    if not lock.is_shared and not mutation.is_shared:
        return lock
    member = lock.member(work.props.start_ts)
    if member is None:
        if lock.is_shared and mutation.is_shared:
            raise work.lost(LockLost.LOCK_MISSING_AMEND_FAIL)
        raise KeyIsLocked(lock.info(wire_key(mutation.key)))
    if not mutation.is_shared:
        raise MvccError("use Op::SharedLock to prewrite on a shared lock")
    return member


def _check_data(work: Prewriting, *, amended: bool) -> None:
    """Check the records of the key. A transaction checks assertions once: when amending, or at the first flush."""
    loaded = not work.skips_constraint_check
    newest = work.check_for_newer_version() if loaded else None
    if not amended and work.prewritten is None:
        work.check_assertion(newest, loaded=loaded)


def _new_lock(work: Prewriting, lock_type: LockType) -> Lock:
    """Return the lock for a commit in two phases."""
    props, value = work.props, work.mutation.value
    lock = Lock(
        lock_type,
        props.primary,
        props.start_ts,
        props.lock_ttl_ms,
        short_value=value if value is not None and len(value) <= SHORT_VALUE_MAX else None,
        for_update_ts=props.for_update_ts,
        txn_size=props.txn_size,
        min_commit_ts=props.min_commit_ts,
        txn_source=props.txn_source,
        generation=work.generation,
    )
    if work.held is not None:
        lock.ttl_ms = max(lock.ttl_ms, work.held.ttl_ms)
        lock.for_update_ts = max(lock.for_update_ts, work.held.for_update_ts)
        lock.min_commit_ts = max(lock.min_commit_ts, work.held.min_commit_ts)
    if lock_type is LockType.LOCK:
        lock.last_change_ts, lock.versions_to_last_change = work.last_change
    return lock


def _compute_min_commit_ts(
    work: Prewriting, lock: Lock, secondaries: tuple[bytes, ...] | None, publish: Publish
) -> int | None:
    """For async commit and 1PC, publish the lock, and set and return its min_commit_ts. Otherwise return 0.

    Return None if that timestamp is too large, and leave an ordinary lock.
    """
    props, requested = work.props, lock.min_commit_ts
    lock.use_one_pc = props.commit_kind is CommitKind.ONE_PC
    if secondaries is not None:
        lock.use_async_commit, lock.secondaries = True, secondaries
    elif not lock.use_one_pc:
        return 0
    lock.min_commit_ts = max(requested, props.start_ts + 1, props.for_update_ts + 1)
    lock.min_commit_ts = publish((work.mutation.key,), lock)
    if not props.max_commit_ts or lock.min_commit_ts <= props.max_commit_ts:
        return lock.min_commit_ts
    lock.min_commit_ts = requested
    lock.use_async_commit, lock.use_one_pc, lock.secondaries = False, False, ()
    return None
