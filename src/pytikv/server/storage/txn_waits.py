"""Pessimistic lock requests: they lock at once, fail, or wait for another transaction's lock.

A waiting request is a `Waiting`. It produces its response when it is woken, resumed, the victim of a deadlock, or
expired. There is no clock here: the owner must call `expire` after `deadline_s`.

The response depends on the mode. *Normal*: `errors`, or the requested values. *Force-lock*: one entry in `results`,
which is marked as failed, in addition to the error, if the request waited without success or must not wait.

Sources: TiKV src/storage/txn/commands/acquire_pessimistic_lock{,_resumed}.rs, src/storage/types.rs,
src/storage/lock_manager/lock_wait_context.rs.
"""

import dataclasses
from typing import Final

from google.protobuf.message import Message

from pytikv.codec import memcomparable
from pytikv.errors import DeadlineExceeded, TikvError
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.shared import SharedFuture
from pytikv.server.mvcc.errors import KeyIsLocked, MvccError, WriteConflictError
from pytikv.server.mvcc.keys import wire_key
from pytikv.server.storage.actions.acquire_pessimistic_lock import (
    KeyToLock,
    LockedKey,
    PessimisticLockParameters,
    reads_data,
)
from pytikv.server.storage.actions.commands import Blocked, lock_all
from pytikv.server.storage.errors import FatalRequest
from pytikv.server.storage.latches import KeysBusy
from pytikv.server.storage.limits import check_keys
from pytikv.server.storage.lock_waiting import Deadlocked, Effect, Expired, Resumed, Waiter, Woken, wait_limit_s
from pytikv.server.storage.request_cost import RequestCost
from pytikv.server.storage.txn_runner import TxnRunner
from pytikv.server.storage.txn_writes import Work

_PESSIMISTIC_RETRY: Final = kvrpcpb.WriteConflict.Reason.PessimisticRetry
_FAILED: Final = kvrpcpb.PessimisticLockKeyResultType.LockResultFailed


@dataclasses.dataclass(slots=True)
class Done:
    """A response, and the ticket of its write (0: nothing was written). Do not change an instance."""

    response: Message
    ticket: int = 0


class Waiting:
    """A lock request that waits. Thread-safe. It gets exactly one response, or is cancelled.

    `deadline_s`: how many seconds it may wait, from its start.
    """

    def __init__(self, runner: TxnRunner, request: _LockRequest, waiter: Waiter, deadline_s: float) -> None:
        self.deadline_s = deadline_s
        self.runner = runner
        self._request = request
        self.waiter = waiter
        self.answer: SharedFuture[Done] = SharedFuture()
        """The response. Any thread may set it."""
        self._is_cancelled = False

    def expire(self) -> None:
        """End the wait, because the deadline has passed.

        A request that is being retried gets its response after that.
        """
        effect = self.runner.queues.expire(self.waiter, self.runner.now_s())
        if effect is not None:
            self.carry_out(effect)

    def cancel(self) -> None:
        """Stop waiting, without a response.

        The request takes no lock from now on, but may have taken a lock just before.
        """
        self._is_cancelled = True
        self.runner.queues.expire(self.waiter, self.runner.now_s())

    def carry_out(self, effect: Woken | Resumed | Deadlocked | Expired) -> list[Effect]:
        """Apply an effect of the lock wait queues to this request. Return further effects."""
        if isinstance(effect, Resumed):
            return self._resume()
        self.answer.set_result(Done(self._request.ended(effect)))
        return []

    def _resume(self) -> list[Effect]:
        """Retry the request, in force-lock mode. If the key is locked again, continue to wait."""
        waiter, request = self.waiter, self._request
        try:
            response, ticket = self.runner.run([waiter.key], waiter.start_ts, self._retry)
        except KeysBusy as busy:
            hold = busy.hold
            hold.on_turn(lambda: self.runner.carry_out(hold.use(self._resume)))
            return []
        except (MvccError, TikvError) as error:
            self.runner.queues.finish(waiter)
            self.answer.set_result(Done(request.failure(error)))
            return self.runner.queues.wake_next(waiter.key)
        if response is not None:
            self.answer.set_result(Done(response, ticket))
        return []

    def _retry(self, work: Work) -> Message | None:
        if self._is_cancelled:
            raise DeadlineExceeded("the lock request was cancelled")
        request = self._request
        # A request in force-lock mode has only one key.
        found = lock_all(work.txn, work.reader, request.keys, request.params)
        if found.blocked is not None:
            queues = self.runner.queues
            ended = queues.push(self.waiter, found.blocked.error.lock_info, self.runner.now_s())
            return None if ended is None else request.ended(ended)
        self.runner.queues.finish(self.waiter)
        if found.shrinking is not None:
            return request.failure(found.shrinking)
        return request.success(found.keys)


class _LockRequest:
    """A decoded request, and its possible responses."""

    def __init__(self, request: kvrpcpb.PessimisticLockRequest) -> None:
        self._request = request
        self.wait_timeout_ms = request.wait_timeout
        self.is_forced = request.wake_up_mode == kvrpcpb.PessimisticLockWakeUpMode.WakeUpModeForceLock
        self.params = PessimisticLockParameters(
            request.start_version,
            request.primary_lock,
            request.for_update_ts,
            request.lock_ttl,
            request.min_commit_ts,
            request.return_values,
            request.check_existence,
            request.lock_only_if_exists,
            self.is_forced,
        )
        self.keys = [_key_to_lock(mutation) for mutation in request.mutations]

    def waiter(self, blocked: Blocked) -> Waiter:
        """Create a waiter for a locked key."""
        request, key = self._request, blocked.wanted.key
        return Waiter(
            key,
            wire_key(key),
            request.start_version,
            is_resumable=self.is_forced,
            is_first_lock=request.is_first_lock,
            wants_shared=blocked.wanted.is_shared,
            resource_group_tag=request.context.resource_group_tag,
        )

    def success(self, keys: list[LockedKey]) -> kvrpcpb.PessimisticLockResponse:
        """Return the response if all keys are locked."""
        response = kvrpcpb.PessimisticLockResponse()
        if self.is_forced:
            response.results.extend([key.key_result(self.params) for key in keys])
            return response
        if self.params.return_values:
            response.values.extend([key.value or b"" for key in keys])
        if self.params.return_values or self.params.check_existence:
            response.not_founds.extend([key.value is None for key in keys])
        return response

    def failure(self, error: MvccError | TikvError) -> kvrpcpb.PessimisticLockResponse:
        """Return the response to a request that has waited in vain, or did not want to wait."""
        key_error = error.key_error() if isinstance(error, MvccError) else kvrpcpb.KeyError(abort=str(error))
        response = kvrpcpb.PessimisticLockResponse(errors=[key_error])
        if self.is_forced:
            response.results.add(type=_FAILED)
        return response

    def ended(self, effect: Woken | Deadlocked | Expired) -> kvrpcpb.PessimisticLockResponse:
        """Return the response to a request that must not wait, or no longer."""
        if isinstance(effect, Expired):
            return self.failure(KeyIsLocked(effect.lock))
        if isinstance(effect, Deadlocked):
            return self.failure(effect.deadlock)
        waiter, start_ts, commit_ts = effect
        key, primary = waiter.wire_key, self.params.primary
        return self.failure(WriteConflictError(waiter.start_ts, start_ts, commit_ts, key, primary, _PESSIMISTIC_RETRY))


def _refusal(error: MvccError) -> kvrpcpb.PessimisticLockResponse:
    """Return the response to a request that failed without waiting."""
    return kvrpcpb.PessimisticLockResponse(errors=[error.key_error()])


def _key_to_lock(mutation: kvrpcpb.Mutation) -> KeyToLock:
    if mutation.op not in (kvrpcpb.Op.PessimisticLock, kvrpcpb.Op.SharedPessimisticLock):
        raise FatalRequest(f"a lock request contains a mutation of type {mutation.op}")
    return KeyToLock(
        memcomparable.encode(mutation.key),
        should_not_exist=mutation.assertion == kvrpcpb.Assertion.NotExist,
        is_shared=mutation.op == kvrpcpb.Op.SharedPessimisticLock,
    )


def acquire_pessimistic_lock(
    runner: TxnRunner, request: kvrpcpb.PessimisticLockRequest, cost: RequestCost | None = None
) -> Done | Waiting:
    """Execute KvPessimisticLock. Raises StorageError, StorageRefusal, InvalidMaxTsUpdate."""
    work = _LockRequest(request)
    keys = [wanted.key for wanted in work.keys]
    if not keys:
        raise FatalRequest("a lock request without keys")
    check_keys(keys)
    if any(reads_data(work.params, wanted) for wanted in work.keys):
        runner.concurrency.update_max_ts(work.params.for_update_ts)
    try:
        result, ticket = runner.run(keys, work.params.start_ts, lambda inner: _lock(runner, work, inner), cost)
    except MvccError as error:
        return Done(_refusal(error))
    return result if isinstance(result, Waiting) else Done(result, ticket)


def _lock(runner: TxnRunner, request: _LockRequest, work: Work) -> Message | Waiting:
    found = lock_all(work.txn, work.reader, request.keys, request.params)
    if found.shrinking is not None:
        return _refusal(found.shrinking)
    if found.blocked is None:
        return request.success(found.keys)
    limit_s = wait_limit_s(request.wait_timeout_ms)
    if limit_s is None:
        return request.failure(found.blocked.error)
    waiter = request.waiter(found.blocked)
    waiting = waiter.owner = Waiting(runner, request, waiter, limit_s)
    ended = runner.queues.push(waiter, found.blocked.error.lock_info, runner.now_s())
    return waiting if ended is None else request.ended(ended)
