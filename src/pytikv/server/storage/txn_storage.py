"""The transactional commands of a store, used by services and the embedded store.

`execute` runs a request by the name of its RPC and returns the response, or a `Waiting` for a lock request that must
wait. Errors that a transaction must handle are in the response, as in TiKV (`error`, `errors`, error pairs). Errors of
the request itself are raised: StorageRefusal (a key or write over the limits, a request that would crash a real TiKV),
InvalidMaxTsUpdate (a timestamp above PD's), StorageError with its outcome.

Nothing waits for the disk: `Done.ticket` is the ticket of the write. A caller that must respond durably flushes that
ticket first.

The caller checks regions, API versions and key modes. `within` clips commands without keys to a region (scans,
ScanLock, region-wide ResolveLock and PessimisticRollback), with encoded keys as bounds; batch reads reject keys
outside. Commands without keys run in steps of a few hundred locks, each under its own latches, and may take long.

Modules: `txn_reads` (reads), `txn_writes` (changes of given keys), `txn_waits` (pessimistic locks),
`txn_runner` (latches, writes and waiters), `actions` (the changes themselves).

Thread-safe. Source: TiKV src/storage/mod.rs.
"""

import contextlib
import functools
from collections.abc import Callable
from typing import Any, Final

from google.protobuf.message import Message

from pytikv.codec import memcomparable
from pytikv.errors import UnsupportedByServer
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.engine.interface import CF_DEFAULT, CF_LOCK, CF_WRITE, CommandEngine, WriteBatch
from pytikv.server.mvcc.consistency import ConsistencyReport, RawData, check_consistency
from pytikv.server.mvcc.errors import MvccError
from pytikv.server.mvcc.gc import gc_step
from pytikv.server.mvcc.reader import MvccReader
from pytikv.server.mvcc.records import Lock, LockType
from pytikv.server.storage.actions.commit import STEP_LOCKS, resolve_locks, scan_locks_to_resolve
from pytikv.server.storage.actions.plain import SimpleMutations
from pytikv.server.storage.actions.rollback import pessimistic_rollback_all, scan_pessimistic_locks
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.storage.concurrency import ConcurrencyManager
from pytikv.server.storage.errors import FatalRequest
from pytikv.server.storage.limits import check_keys
from pytikv.server.storage.request_cost import RequestCost
from pytikv.server.storage.txn_reads import TxnReads
from pytikv.server.storage.txn_runner import TxnRunner
from pytikv.server.storage.txn_waits import Done, Waiting, acquire_pessimistic_lock
from pytikv.server.storage.txn_writes import WRITES, Work, WriteCommand, mutations_of, prewrite, simple_one_pc
from pytikv.types import EVERYTHING, KeyRange

GC_STEP_RECORDS: Final = 8192

_encode = memcomparable.encode
_Execute = Callable[[Any, KeyRange, RequestCost | None], Done | Waiting]


class TxnStorage:
    """The commands. `now_s()` is the clock for waits in seconds; `current_ts()` gets a timestamp from PD."""

    def __init__(
        self,
        engine: CommandEngine,
        api_version: ApiVersion,
        *,
        now_s: Callable[[], float],
        current_ts: Callable[[], int],
        latest_ts: Callable[[], int] | None = None,
        is_new: bool = False,
    ) -> None:
        """`latest_ts` and `is_new`: see `ConcurrencyManager`."""
        self.engine = engine
        self.api_version = api_version
        self.concurrency = ConcurrencyManager(current_ts, latest_ts, is_new=is_new)
        self.reads = TxnReads(engine, self.concurrency)
        self.runner = TxnRunner(engine, self.concurrency, now_s)
        self.ranges = TxnRanges(self.runner, current_ts)
        self.get = self.reads.get
        """`get(wire key, version)`: return the value under snapshot isolation, or None. Raises KeyIsLocked."""
        self._commands = self._make_commands()

    def _make_commands(self) -> dict[str, _Execute]:
        reads, ranges = self.reads, self.ranges
        commands: dict[str, _Execute] = {
            "KvGet": lambda request, _, cost: Done(reads.kv_get(request, cost)),
            "KvBatchGet": lambda request, within, cost: Done(reads.kv_batch_get(request, cost, within)),
            "KvBufferBatchGet": lambda request, within, cost: Done(reads.kv_buffer_batch_get(request, cost, within)),
            "KvScan": lambda request, within, _: Done(reads.kv_scan(request, within)),
            "KvScanLock": lambda request, within, _: Done(reads.kv_scan_lock(request, within)),
            "MvccGetByKey": lambda request, *_: Done(reads.mvcc_get_by_key(request)),
            "MvccGetByStartTs": lambda request, within, _: Done(reads.mvcc_get_by_start_ts(request, within)),
            "KvPessimisticLock": lambda request, _, cost: acquire_pessimistic_lock(self.runner, request, cost),
            "KvDeleteRange": lambda request, *_: ranges.delete_range(request),
            "UnsafeDestroyRange": lambda request, *_: ranges.unsafe_destroy_range(request),
            "BroadcastTxnStatus": lambda request, *_: self._broadcast_txn_status(request),
            "GetLockWaitInfo": lambda *_: Done(kvrpcpb.GetLockWaitInfoResponse(entries=self.runner.queues.waits())),
        }
        for name, command in WRITES.items():
            commands[name] = self._writing(command)
        commands["KvResolveLock"] = _or_by_scan(commands["KvResolveLock"], ranges.resolve_lock)
        commands["KVPessimisticRollback"] = _or_by_scan(commands["KVPessimisticRollback"], ranges.pessimistic_rollback)
        return commands

    def execute(
        self, name: str, request: Message, within: KeyRange = EVERYTHING, cost: RequestCost | None = None
    ) -> Done | Waiting:
        """Run the request of the RPC `name` (such as "KvPrewrite"). Only waits for latches and the engine.

        `cost` gets the times of a change, and raises DeadlineExceeded if the request is too late. Raises
        UnsupportedByServer for an unknown name. Errors that a transaction must handle are in the response; errors of
        the request itself are raised.
        """
        command = self._commands.get(name)
        if command is None:
            raise UnsupportedByServer(f"this store does not support the transactional command {name}")
        return command(request, within, cost)

    # --- the store as a whole -----------------------------------------------------------------------------------------

    def gc_step(self, safe_point: int, start: bytes = b"", *, limit: int = GC_STEP_RECORDS) -> bytes | None:
        """Remove versions that no read at or above `safe_point` needs, from up to `limit` records.

        `start` is an encoded key. Return where to continue, or None at the end. Locks at or below the safe point must
        have been resolved. Takes no latches.
        """
        batch, next_start = gc_step(self.engine, start, limit, safe_point)
        if batch:
            if (tap := self.runner.tap) is not None:
                tap.collects(safe_point)
            self.engine.write(batch)
        return next_start

    def check_consistency(self) -> ConsistencyReport:
        """Check that the locks, versions and values of the whole store are consistent. Reads all of them."""
        raw = RawData.PREFIXED if self.api_version is ApiVersion.V2 else RawData.ANYWHERE
        with contextlib.closing(self.engine.snapshot()) as snapshot:
            return check_consistency(snapshot, raw=raw)

    # --- changes ------------------------------------------------------------------------------------------------------

    def _writing(self, command: WriteCommand) -> _Execute:
        run, make_response = command.run, command.response
        is_list = "errors" in make_response.DESCRIPTOR.fields_by_name

        def execute(request: Any, within: KeyRange, cost: RequestCost | None) -> Done:
            response: Any = make_response()
            if command.keys is None:
                items: Any = mutations_of(request)
                keys = [mutation.key for mutation in items]
                check_keys(keys)
            else:
                items = keys = [_encode(key) for key in command.keys(request)]
            if not keys:
                raise FatalRequest("a request without keys")
            if not command.may_repeat_keys and len(keys) > 1 and len(set(keys)) != len(keys):
                raise FatalRequest("a request contains a key twice")
            props = simple_one_pc(request) if run is prewrite else None
            hold = self.runner.take(keys, cost)
            try:
                done = None
                if props is not None and (simple := SimpleMutations.of(items)) is not None:
                    done = self.runner.commit_at_once(props, simple, cost, hold)
                if done is not None:
                    commit_ts, ticket = done
                    response.one_pc_commit_ts = commit_ts
                    if request.use_async_commit:
                        response.min_commit_ts = commit_ts
                    return Done(response, ticket)
                start_ts = command.start_ts(request)
                decide = lambda work: run(work, items, request, response)  # noqa: E731 - read once, below
                return Done(response, self.runner.run(keys, start_ts, decide, cost, hold)[1])
            except MvccError as error:
                response = make_response()
                if is_list:
                    response.errors.append(error.key_error())
                else:
                    response.error.CopyFrom(error.key_error())
                return Done(response)
            except BaseException:
                # Ctrl-C may come between two steps.
                hold.release()
                raise

        return execute

    def _broadcast_txn_status(self, request: kvrpcpb.BroadcastTxnStatusRequest) -> Done:
        for status in request.txn_status:
            self.runner.statuses.update(status)
        return Done(kvrpcpb.BroadcastTxnStatusResponse())


def _or_by_scan(by_keys: _Execute, by_scan: Callable[[Any, KeyRange], Done]) -> _Execute:
    return lambda request, within, cost: by_keys(request, within, cost) if request.keys else by_scan(request, within)


# --- txn ranges -------------------------------------------------------------------------------------------------------
# Transactional commands on ranges: region-wide ResolveLock and PessimisticRollback, deletions, safe timestamps.
#
# The first two process the locks of a region in steps: find a few hundred locks, latch their keys, resolve them,
# continue. A lock may change between finding and latching, so it is checked again under the latch. Each step is a
# separate write. As in TiKV, a failed step ends the command, and earlier steps stay.
#
# Deleting a range takes no latches, because the client must ensure that nobody uses the range. Pessimistic locks stay,
# as in TiKV, which keeps them in the leader's memory. Shared locks are stored, and are deleted.
#
# Sources: TiKV src/storage/txn/commands/{resolve_lock,pessimistic_rollback}*.rs, src/server/gc_worker,
# components/resolved_ts.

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
