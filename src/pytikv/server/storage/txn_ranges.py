"""Transactional commands on ranges: region-wide ResolveLock and PessimisticRollback, deletions, safe timestamps.

The first two process the locks of a region in steps: find a few hundred locks, latch their keys, resolve them,
continue. A lock may change between finding and latching, so it is checked again under the latch. Each step is a
separate write. As in TiKV, a failed step ends the command, and earlier steps stay.

Deleting a range takes no latches, because the client must ensure that nobody uses the range. Pessimistic locks stay, as
in TiKV, which keeps them in the leader's memory. Shared locks are stored, and are deleted.

Sources: TiKV src/storage/txn/commands/{resolve_lock,pessimistic_rollback}*.rs, src/server/gc_worker,
components/resolved_ts.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Final

from pytikv.codec import memcomparable
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.engine.interface import CF_DEFAULT, CF_LOCK, CF_WRITE, WriteBatch
from pytikv.server.mvcc.errors import MvccError
from pytikv.server.mvcc.reader import MvccReader
from pytikv.server.mvcc.records import Lock, LockType
from pytikv.server.storage.actions.pessimistic_rollback import pessimistic_rollback_all, scan_pessimistic_locks
from pytikv.server.storage.actions.resolve_lock import STEP_LOCKS, resolve_locks, scan_locks_to_resolve
from pytikv.server.storage.errors import FatalRequest
from pytikv.server.storage.txn_runner import TxnRunner
from pytikv.server.storage.txn_waits import Done
from pytikv.server.storage.txn_writes import Work
from pytikv.types import KeyRange

_PESSIMISTIC: Final = bytes((LockType.PESSIMISTIC,))
"""The first byte of a pessimistic lock's record."""


class TxnRanges:
    """The range commands of one store."""

    def __init__(self, runner: TxnRunner, current_ts: Callable[[], int]) -> None:
        self._runner = runner
        self._current_ts = current_ts

    def resolve_lock(self, request: kvrpcpb.ResolveLockRequest, within: KeyRange) -> Done:
        """Execute KvResolveLock without keys: resolve the locks of one transaction, or of all in `txn_infos`."""
        if request.start_version:
            statuses = {request.start_version: request.commit_version}
        else:
            statuses = {info.txn: info.status for info in request.txn_infos}
        response = kvrpcpb.ResolveLockResponse()
        start: bytes | None = within.start_key
        ticket = 0
        while start is not None:
            reader = MvccReader(self._runner.engine)
            found, start = scan_locks_to_resolve(reader, statuses, start, within.end_key, STEP_LOCKS)
            if not found:
                continue
            try:
                step = functools.partial(_resolve, statuses=statuses, found=found)
                stopped, step_ticket = self._runner.run([key for key, _ in found], 0, step)
            except MvccError as error:
                response.error.CopyFrom(error.key_error())
                return Done(response, ticket)
            ticket = max(ticket, step_ticket)
            start = start if stopped is None else stopped
        return Done(response, ticket)

    def pessimistic_rollback(self, request: kvrpcpb.PessimisticRollbackRequest, within: KeyRange) -> Done:
        """Execute KVPessimisticRollback without keys: drop the transaction's pessimistic locks in the region."""
        start_ts, for_update_ts = request.start_version, request.for_update_ts
        start: bytes | None = within.start_key
        ticket = 0
        while start is not None:
            reader = MvccReader(self._runner.engine)
            keys, start = scan_pessimistic_locks(reader, start_ts, for_update_ts, start, within.end_key, STEP_LOCKS)
            if keys:
                step = functools.partial(_drop, keys=keys, for_update_ts=for_update_ts)
                _, step_ticket = self._runner.run(keys, start_ts, step)
                ticket = max(ticket, step_ticket)
        return Done(kvrpcpb.PessimisticRollbackResponse(), ticket)

    def delete_range(self, request: kvrpcpb.DeleteRangeRequest) -> Done:
        """Execute KvDeleteRange: remove locks, versions and values in `[start_key, end_key)`."""
        ticket = 0 if request.notify_only else self._delete(request.start_key, request.end_key)
        return Done(kvrpcpb.DeleteRangeResponse(), ticket)

    def unsafe_destroy_range(self, request: kvrpcpb.UnsafeDestroyRangeRequest) -> Done:
        """Execute UnsafeDestroyRange, regardless of regions. Raises FatalRequest unless both bounds are given."""
        if not request.start_key or not request.end_key:
            raise FatalRequest("an UnsafeDestroyRange without both bounds")
        return Done(kvrpcpb.UnsafeDestroyRangeResponse(), self._delete(request.start_key, request.end_key))

    def _delete(self, start_key: bytes, end_key: bytes) -> int:
        start, end = memcomparable.encode(start_key), memcomparable.encode_border(end_key)
        batch = WriteBatch()
        for cf in (CF_WRITE, CF_DEFAULT):
            batch.delete_range(cf, start, end)
        engine = self._runner.engine
        # A pessimistic lock must not appear in a part that is deleted.
        with engine.exclusive():
            for key, data in engine.scan(CF_LOCK, start, end):
                if data[:1] == _PESSIMISTIC:
                    batch.delete_range(CF_LOCK, start, key)
                    start = key + b"\x00"
            batch.delete_range(CF_LOCK, start, end)
            return self._runner.write(batch)

    def safe_ts(self, within: KeyRange) -> int:
        """Return a timestamp up to which the data in the range will never change, for reads that ignore locks.

        All uncommitted transactions will get a commit_ts above the result. Transactions with locks started later. The
        others get their commit_ts from PD later, or above max_ts, which is raised here.
        """
        now = self._current_ts()
        self._runner.concurrency.update_max_ts(now)
        locks = [lock for _, lock in self._runner.concurrency.locks_in(within.start_key, within.end_key)]
        reader = MvccReader(self._runner.engine)
        found, _ = reader.scan_locks(within.start_key, within.end_key, lambda _, lock: not lock.is_pessimistic_lock)
        locks += [lock for _, found_lock in found for lock in (found_lock.members or (found_lock,))]
        return min((self._safe_ts_before(lock) for lock in locks), default=now)

    def _safe_ts_before(self, lock: Lock) -> int:
        """Return a timestamp below the future commit_ts of the lock's transaction."""
        return max(lock.start_ts, self._runner.statuses.min_commit_ts(lock.start_ts) - 1)


def _resolve(work: Work, statuses: dict[int, int], found: list[tuple[bytes, Lock]]) -> bytes | None:
    stopped = resolve_locks(work.txn, work.reader, statuses, found)
    ended = {lock.start_ts: statuses[lock.start_ts] for _, lock in found}
    work.committed.extend((start_ts, commit_ts) for start_ts, commit_ts in ended.items() if commit_ts)
    return stopped


def _drop(work: Work, keys: list[bytes], for_update_ts: int) -> None:
    pessimistic_rollback_all(work.txn, work.reader, keys, for_update_ts)
