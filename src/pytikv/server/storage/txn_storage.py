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

Modules: `txn_reads` (reads), `txn_writes` (changes of given keys), `txn_waits` (pessimistic locks), `txn_ranges`
(ranges), `txn_runner` (latches, writes and waiters), `actions` (the changes themselves).

Thread-safe. Source: TiKV src/storage/mod.rs.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Any, Final

from google.protobuf.message import Message

from pytikv.codec import memcomparable
from pytikv.errors import UnsupportedByServer
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.engine.interface import CommandEngine
from pytikv.server.mvcc.consistency import ConsistencyReport, RawData, check_consistency
from pytikv.server.mvcc.errors import MvccError
from pytikv.server.mvcc.gc import gc_step
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.storage.concurrency import ConcurrencyManager
from pytikv.server.storage.errors import FatalRequest
from pytikv.server.storage.limits import check_keys
from pytikv.server.storage.request_cost import RequestCost
from pytikv.server.storage.txn_ranges import TxnRanges
from pytikv.server.storage.txn_reads import TxnReads
from pytikv.server.storage.txn_runner import TxnRunner
from pytikv.server.storage.txn_waits import Done, Waiting, acquire_pessimistic_lock
from pytikv.server.storage.txn_writes import WRITES, WriteCommand, mutations_of, prewrite, simple_one_pc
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
                done = None if props is None else self.runner.commit_at_once(props, items, cost, hold)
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
