"""Transactional commands that change the keys in a request.

A `WriteCommand` defines the keys to latch and the function to run. `TxnStorage` handles latches, the reader, the write
and the waiters. `run` gets a `Work`, whose reader shows the current state of the latched keys, and fills the response.
If `run` raises an exception, nothing is written; an MvccError becomes the response's KeyError.

Requests that would crash a real TiKV are rejected (`FatalRequest`): without keys, with repeated keys, with invalid
operations, or at the last possible timestamp. So are keys whose encoded form exceeds the limit.

*max_ts* is raised before the first read if the command is also a read, or leaves a protected rollback that no later
commit may overwrite.

Sources: TiKV src/storage/txn/commands, src/storage/mod.rs (sched_txn_command), src/server/service/kv.rs.
"""

import dataclasses
import operator
from collections.abc import Callable, Sequence
from typing import Any, Final

from google.protobuf.message import Message

from pytikv.codec.memcomparable import encode
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.mvcc.errors import CommittedError, CommitTsExpiredError, InvalidCommandError
from pytikv.server.mvcc.keys import TS_MAX, wire_key
from pytikv.server.mvcc.reader import MvccReader
from pytikv.server.mvcc.txn import MvccTxn
from pytikv.server.storage.actions.commands import PrewriteResult, flush_all, prewrite_all
from pytikv.server.storage.actions.commit import commit_all, resolve_lock_lite
from pytikv.server.storage.actions.model import CommitKind, Mutation, TransactionProperties
from pytikv.server.storage.actions.rollback import cleanup, pessimistic_rollback_all, rollback_all
from pytikv.server.storage.actions.txn_status import check_secondary_locks, check_txn_status, max_ts_of, txn_heart_beat
from pytikv.server.storage.concurrency import ConcurrencyManager
from pytikv.server.storage.errors import FatalRequest
from pytikv.server.storage.txn_status import TxnStatusCache

_WITH_VALUE: Final = frozenset((kvrpcpb.Op.Put, kvrpcpb.Op.Insert))
_MUST_NOT_EXIST: Final = frozenset((kvrpcpb.Op.Insert, kvrpcpb.Op.CheckNotExists))


@dataclasses.dataclass(slots=True)
class Work:
    """The inputs and the results of a command."""

    txn: MvccTxn
    reader: MvccReader
    concurrency: ConcurrencyManager
    statuses: TxnStatusCache
    committed: list[tuple[int, int]] = dataclasses.field(default_factory=list)
    """start_ts and commit_ts of transactions that are committed by this write."""


Run = Callable[[Work, list[Any], Any, Any], None]


@dataclasses.dataclass(frozen=True, slots=True)
class WriteCommand:
    """Defines one command: the function to run and the keys to latch."""

    run: Run
    response: type[Message]
    keys: Callable[[Any], Sequence[bytes]] | None = operator.attrgetter("keys")
    """Returns the wire keys of a request. `run` gets them encoded. None: `run` gets the request's mutations."""
    start_ts: Callable[[Any], int] = operator.attrgetter("start_version")
    may_repeat_keys: bool = False
    """Otherwise a repeated key is an error, because each key gets its own record."""


# --- prewrite and flush -----------------------------------------------------------------------------------------------


def mutations_of(request: Any) -> list[Mutation]:
    """Return the mutations of a prewrite or flush, with encoded keys."""
    return [
        Mutation(op := wire.op, encode(wire.key), wire.value if op in _WITH_VALUE else None, wire.assertion)
        for wire in request.mutations[:]
    ]


def _requires_absence(mutations: list[Mutation]) -> bool:
    """Return whether a prewrite is also a read, because some key must not exist."""
    return not _MUST_NOT_EXIST.isdisjoint([mutation.op for mutation in mutations])


def simple_one_pc(request: kvrpcpb.PrewriteRequest) -> TransactionProperties | None:
    """Return the properties for `TxnRunner.commit_at_once`, or None if the request is not a simple 1PC."""
    if not request.try_one_pc or request.for_update_ts or request.skip_constraint_check:
        return None
    props = _properties(request)
    return None if props.start_ts == TS_MAX else props


def _properties(request: kvrpcpb.PrewriteRequest) -> TransactionProperties:
    context = request.context
    return TransactionProperties(
        request.start_version,
        request.primary_lock,
        request.for_update_ts,
        _commit_kind(request),
        request.max_commit_ts,
        request.lock_ttl,
        request.txn_size,
        request.min_commit_ts,
        request.skip_constraint_check and not request.for_update_ts,
        context.is_retry_request,
        request.assertion_level,
        context.txn_source,
    )


def prewrite(work: Work, mutations: list[Mutation], request: kvrpcpb.PrewriteRequest, response: Any) -> None:
    """Execute KvPrewrite."""
    props = _properties(request)
    if request.for_update_ts:
        mutations = _with_pessimistic_actions(mutations, request)
        if not mutations:
            raise FatalRequest("a pessimistic prewrite without actions")
        props.is_retry_request |= work.statuses.committed_at(request.start_version) != 0
    if _requires_absence(mutations):
        work.concurrency.update_max_ts(request.start_version)
    if props.computes_commit_ts:
        _check_has_next(request.start_version, request.for_update_ts)
    secondaries = tuple(request.secondaries) if request.use_async_commit else None
    result = prewrite_all(work.txn, work.reader, props, mutations, secondaries, work.concurrency.publish)
    _answer_locks(response, result)
    response.min_commit_ts = result.min_commit_ts
    response.one_pc_commit_ts = result.one_pc_commit_ts
    if result.one_pc_commit_ts:
        work.committed.append((request.start_version, result.one_pc_commit_ts))


def _check_has_next(*stamps: int) -> None:
    if TS_MAX in stamps:
        raise FatalRequest("a write at the last possible timestamp, which leaves none for its commit")


def _commit_kind(request: kvrpcpb.PrewriteRequest) -> CommitKind:
    if request.try_one_pc:
        return CommitKind.ONE_PC
    return CommitKind.ASYNC if request.use_async_commit else CommitKind.TWO_PC


def _with_pessimistic_actions(mutations: list[Mutation], request: kvrpcpb.PrewriteRequest) -> list[Mutation]:
    """Set the pessimistic action of each mutation. Like TiKV, drop mutations without an action."""
    for constraint in request.for_update_ts_constraints:
        if constraint.index >= len(mutations):
            count = len(mutations)
            raise InvalidCommandError(f"for_update_ts constraint for index {constraint.index} of {count} mutations")
        mutations[constraint.index].expected_for_update_ts = constraint.expected_for_update_ts
    for mutation, action in zip(mutations, request.pessimistic_actions, strict=False):
        mutation.pessimistic_action = action
    return mutations[: len(request.pessimistic_actions)]


def _answer_locks(response: Any, result: PrewriteResult) -> None:
    if result.locks:
        response.errors.extend([lock.key_error() for lock in result.locks])


def _flush(work: Work, mutations: list[Mutation], request: kvrpcpb.FlushRequest, response: Any) -> None:
    _check_has_next(request.start_ts)
    if _requires_absence(mutations):
        work.concurrency.update_max_ts(request.start_ts)
    props = TransactionProperties(
        request.start_ts,
        request.primary_key,
        lock_ttl_ms=request.lock_ttl,
        is_retry_request=request.context.is_retry_request,
        assertion_level=request.assertion_level,
        txn_source=request.context.txn_source,
    )
    _answer_locks(response, flush_all(work.txn, work.reader, props, mutations, request.generation))


# --- the end of a transaction -----------------------------------------------------------------------------------------


def _commit(work: Work, keys: list[bytes], request: kvrpcpb.CommitRequest, response: Any) -> None:
    start_ts, commit_ts = request.start_version, request.commit_version
    least_ts = work.statuses.min_commit_ts(start_ts)
    if commit_ts < least_ts:
        raise CommitTsExpiredError(start_ts, commit_ts, wire_key(keys[0]), least_ts)
    commit_all(work.txn, work.reader, keys, commit_ts)
    response.commit_version = commit_ts
    work.committed.append((start_ts, commit_ts))


def _batch_rollback(work: Work, keys: list[bytes], request: kvrpcpb.BatchRollbackRequest, response: Any) -> None:
    rollback_all(work.txn, work.reader, keys)


def _cleanup(work: Work, keys: list[bytes], request: kvrpcpb.CleanupRequest, response: Any) -> None:
    work.concurrency.update_max_ts_exactly(request.start_version, request.context)
    try:
        cleanup(work.txn, work.reader, keys[0], request.current_ts, protect_rollback=True)
    except CommittedError as error:
        response.commit_version = error.commit_ts


def _pessimistic_rollback(
    work: Work, keys: list[bytes], request: kvrpcpb.PessimisticRollbackRequest, response: Any
) -> None:
    pessimistic_rollback_all(work.txn, work.reader, keys, request.for_update_ts)


def _resolve_lock_lite(work: Work, keys: list[bytes], request: kvrpcpb.ResolveLockRequest, response: Any) -> None:
    if not request.start_version:
        raise FatalRequest("a ResolveLock with keys but without start_version")
    resolve_lock_lite(work.txn, work.reader, keys, request.commit_version)
    if request.commit_version:
        work.committed.append((request.start_version, request.commit_version))


# --- the status of a transaction --------------------------------------------------------------------------------------


def _txn_heart_beat(work: Work, keys: list[bytes], request: kvrpcpb.TxnHeartBeatRequest, response: Any) -> None:
    lock = txn_heart_beat(work.txn, work.reader, keys[0], request.advise_lock_ttl, request.min_commit_ts)
    response.lock_ttl = lock.ttl_ms


def _check_txn_status(work: Work, keys: list[bytes], request: kvrpcpb.CheckTxnStatusRequest, response: Any) -> None:
    work.concurrency.update_max_ts_exactly(max_ts_of(request), request.context)
    status = check_txn_status(work.txn, work.reader, keys[0], request)
    response.action = status.action
    response.commit_version = status.commit_ts
    if status.lock is not None:
        response.lock_ttl = status.lock.ttl_ms
        response.lock_info.CopyFrom(status.lock.info(status.lock.primary))
    if status.commit_ts:
        work.committed.append((request.lock_ts, status.commit_ts))


def _check_secondary_locks(
    work: Work, keys: list[bytes], request: kvrpcpb.CheckSecondaryLocksRequest, response: Any
) -> None:
    work.concurrency.update_max_ts_exactly(request.start_version, request.context)
    status = check_secondary_locks(work.txn, work.reader, keys)
    response.locks.extend([lock.info(wire_key(key)) for key, lock in status.locks])
    response.commit_ts = status.commit_ts
    if status.commit_ts:
        work.committed.append((request.start_version, status.commit_ts))


WRITES: Final[dict[str, WriteCommand]] = {
    "KvPrewrite": WriteCommand(prewrite, kvrpcpb.PrewriteResponse, keys=None),
    "KvFlush": WriteCommand(_flush, kvrpcpb.FlushResponse, keys=None, start_ts=lambda r: r.start_ts),
    "KvCommit": WriteCommand(_commit, kvrpcpb.CommitResponse),
    "KvBatchRollback": WriteCommand(_batch_rollback, kvrpcpb.BatchRollbackResponse),
    "KvCleanup": WriteCommand(_cleanup, kvrpcpb.CleanupResponse, keys=lambda r: (r.key,)),
    "KVPessimisticRollback": WriteCommand(
        _pessimistic_rollback, kvrpcpb.PessimisticRollbackResponse, may_repeat_keys=True
    ),
    "KvResolveLock": WriteCommand(_resolve_lock_lite, kvrpcpb.ResolveLockResponse),
    "KvTxnHeartBeat": WriteCommand(_txn_heart_beat, kvrpcpb.TxnHeartBeatResponse, keys=lambda r: (r.primary_lock,)),
    "KvCheckTxnStatus": WriteCommand(
        _check_txn_status, kvrpcpb.CheckTxnStatusResponse, keys=lambda r: (r.primary_key,), start_ts=lambda r: r.lock_ts
    ),
    "KvCheckSecondaryLocks": WriteCommand(
        _check_secondary_locks, kvrpcpb.CheckSecondaryLocksResponse, may_repeat_keys=True
    ),
}
"""The commands by the name of their RPC. Two of them can also run without keys, see `txn_storage`."""
