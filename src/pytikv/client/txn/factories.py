"""The classes that a transactional client makes: transactions, the attempts of a loop, and snapshots.

While calls are observed, the client uses the classes of `client.txn.observed` instead.
"""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable
from types import TracebackType
from typing import Any, Final, NamedTuple, TypeVar

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.retries.attempts import Attempts
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import WrongType

T = TypeVar("T")


class AsyncAttempt(AsyncTransaction):
    """A transaction whose `async with` block suppresses errors that will be retried."""

    __slots__ = ("_attempts",)

    def __init__(self, backend: TxnBackend, options: TxnOptions, attempts: Attempts) -> None:
        super().__init__(backend, options)
        self._attempts = attempts
        self._writes.first_lock = attempts.first_lock

    async def __aexit__(  # type: ignore[override]  # a plain transaction suppresses nothing
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        try:
            await super().__aexit__(kind, error, traceback)
        except BaseException as failure:
            if error is None and self._attempts.commit_failed(failure, self.outcome, sys._getframe(1)):
                return True
            # A serializable transaction may replace the error of its body.
            if error is not None and self._attempts.body_failed(failure, self.outcome, sys._getframe(1)):
                return True
            raise
        if error is not None:
            return self._attempts.body_failed(error, self.outcome, sys._getframe(1))
        self._attempts.end()
        return False


class Factories(NamedTuple):
    """A set of classes to make."""

    transaction: type[AsyncTransaction]
    attempt: type[AsyncAttempt]
    snapshot: type[AsyncSnapshot]
    retried: type[AsyncTransaction]
    """The transactions of `run` and of a blocking loop."""

    def next_of(self, tries: Attempts, backend: TxnBackend, options: TxnOptions) -> AsyncTransaction:
        """Return the transaction for the next attempt of `run` or of a blocking loop."""
        txn = self.retried(backend, options)
        txn._writes.first_lock = tries.first_lock
        return txn


PLAIN: Final = Factories(AsyncTransaction, AsyncAttempt, AsyncSnapshot, AsyncTransaction)


async def run_retried(
    factories: Factories,
    backend: TxnBackend,
    fn: Callable[..., Awaitable[T]],
    args: tuple[Any, ...],
    tries: Attempts,
    options: Callable[[], TxnOptions],
) -> T:
    """Await `fn(txn, *args)` in new transactions until one commits, or `tries` gives up."""
    while True:
        tries.begin()
        txn = factories.next_of(tries, backend, options())
        try:
            async with txn:
                result = fn(txn, *args)
                if not isinstance(result, Awaitable):
                    raise WrongType("run needs an async function here: async def fn(txn, ...)")
                return await result
        except Exception as error:
            if not tries.failed(error, txn.outcome):
                raise
        await backend.rt.sleep(tries.wait_s)
