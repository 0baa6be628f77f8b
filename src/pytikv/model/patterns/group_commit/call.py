"""The caller's side of a group commit, for threads and tasks."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any, Final

from pytikv._interrupts import ignore_timeout, pass_interrupt
from pytikv.calls.context import NOBODY
from pytikv.calls.current import current_context, current_deadline, end_of_call, seconds_of_call
from pytikv.calls.outcome import count_writes, may_retry, settle
from pytikv.client.txn.blocking.client import Transaction, TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, core_of
from pytikv.client.txn.for_tables.lending import Borrower, SharedTransaction
from pytikv.client.txn.retries.arguments import awaitable_result, plain_result
from pytikv.errors import ClientClosed, CommitUndetermined, DeadlineExceeded, Outcome, TikvError, TransactionTooLarge
from pytikv.model.patterns.group_commit.queue import Limits, Member, Queue, Signal
from pytikv.observe.redaction import containing, quote_error
from pytikv.rt.caller import CallerRuntime

_POLL_S: Final = 0.05


class Call:
    """One call of `GroupCommit.run`. Belongs to its thread or task."""

    def __init__(
        self,
        db: TransactionClient | AsyncTransactionClient,
        fn: Callable[..., Any],
        args: tuple[Any, ...],
        limits: Limits,
    ) -> None:
        self._backend = backend = backend_of(core_of(db))
        self._fn = fn
        self._args = args
        self._borrower = Borrower(db, fn, args)
        now, deadline, context = backend.rt.now(), current_deadline(), current_context() or NOBODY
        self._until = end_of_call(now, backend.config)
        self.member = Member(now, math.inf if deadline is None else deadline, limits.calls, context)
        self._result: Any = None
        self._error: Exception | None = None

    def run_alone(self) -> Any:
        """Run the function like `db.run`."""
        return self._borrower.run_alone()

    async def run_in_task(self, queue: Queue) -> Any:
        """Take part in the groups of a queue that the call has joined, and return the function's result."""
        while (signal := await self._next_signal(queue)) is Signal.RUN:
            txn = self._borrow()
            try:
                self._result = await awaitable_result(self._fn(txn, *self._args))
                txn.check_loan()
            except Exception as error:
                pass_interrupt()
                self._error = error
            await txn.finish_calls()
            self._give_back(queue, txn)
        return await self.run_alone() if signal is Signal.RUN_ALONE else self._committed_result()

    def run_in_thread(self, queue: Queue, rt: CallerRuntime) -> Any:
        """Like `run_in_task`, for a blocking client."""
        while (signal := self._block_for_signal(queue, rt)) is Signal.RUN:
            txn = self._borrow()
            try:
                self._result = plain_result(self._fn(Transaction(txn, rt), *self._args))
            except Exception as error:
                pass_interrupt()
                self._error = error
            self._give_back(queue, txn)
        return self.run_alone() if signal is Signal.RUN_ALONE else self._committed_result()

    def leave(self, queue: Queue) -> bool:
        """Take the call out of its queue and group. Return whether its writes may be applied."""
        # The traceback of the error refers to this object.
        self._error = None
        may_be_applied = queue.leave(self.member, self._backend.rt.now()) is not Outcome.NOT_APPLIED
        count_writes(may_be_applied)
        return may_be_applied

    # --- the function's turn ------------------------------------------------------------------------------------------

    def _borrow(self) -> SharedTransaction:
        assert self.member.group is not None
        self._borrower.prepare_attempt()
        self._error = None
        self.member.loan = self.member.group.txn.lend(self._borrower)
        return self.member.loan

    def _give_back(self, queue: Queue, txn: SharedTransaction) -> None:
        error = self._error
        self.member.has_failed = error is not None
        needs_retry = error is not None and (may_retry(error, None) or isinstance(error, TransactionTooLarge))
        queue.finish(self.member, self._backend.rt.now(), stays=not needs_retry and not txn.wants_own_commit)

    def _committed_result(self) -> Any:
        if self._error is not None:
            raise self._error
        return self._result

    # --- waiting ------------------------------------------------------------------------------------------------------

    def _block_for_signal(self, queue: Queue, rt: CallerRuntime) -> Signal:
        try:
            return rt.run(self._next_signal(queue))
        except TikvError as error:
            # Another thread may have closed the client during the commit.
            settle(error, self.leave(queue))
            raise

    async def _next_signal(self, queue: Queue) -> Signal:
        """Return RUN, RUN_ALONE or COMMITTED. Raises DeadlineExceeded and CommitUndetermined."""
        member = self.member
        await self._wait()
        signal = member.signal.result() if member.signal.done() else None
        if signal is Signal.UNDETERMINED:
            assert member.group is not None
            cause = member.group.lost_commit or quote_error(ClientClosed("the client was closed"))
            raise containing(CommitUndetermined(f"the commit of this call's group may have happened: {cause}"), cause)
        if signal is Signal.COMMITTED or (signal is not None and self._backend.rt.now() < self._until):
            return signal
        raise self._timed_out(queue)

    async def _wait(self) -> None:
        rt, member = self._backend.rt, self.member
        with ignore_timeout():
            await rt.wait(member.signal, self._until)
            return
        # As in `run`, only a deadline cuts a running attempt short. Its commit has the time of a further call.
        last = min(member.deadline, rt.now() + seconds_of_call(self._backend.config))
        while member.group is not None and not member.signal.done() and rt.now() < last:
            with ignore_timeout():
                await rt.wait(member.signal, min(last, rt.now() + _POLL_S))

    def _timed_out(self, queue: Queue) -> TikvError:
        text = f"the time ran out after {self._backend.rt.now() - self.member.began:.3g} s"
        if self.leave(queue):
            return CommitUndetermined(f"{text}, during the commit of this call's group, which may have happened")
        text += " of waiting for a group commit, and the call has written nothing"
        if not isinstance(self._error, TikvError):
            return DeadlineExceeded(text)
        last_error = quote_error(self._error)
        return containing(DeadlineExceeded(f"{text}. Its last attempt raised: {last_error}"), last_error)
