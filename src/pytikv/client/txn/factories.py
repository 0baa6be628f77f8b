"""The classes that a transactional client makes: transactions, the attempts of a loop, and snapshots.

While calls are observed, the client uses the classes of `client.txn.observed` instead.
"""

from __future__ import annotations

from types import TracebackType
from typing import Final, NamedTuple

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.retries.blocks import BlockLoop
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.introspection.loops import position_of_block


class AsyncAttempt(AsyncTransaction):
    """A transaction whose `async with` block suppresses errors that will be retried."""

    __slots__ = ("_loop",)

    def __init__(self, backend: TxnBackend, options: TxnOptions, loop: BlockLoop) -> None:
        super().__init__(backend, options)
        self._loop = loop

    async def __aexit__(  # type: ignore[override]  # a plain transaction suppresses nothing
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        self._loop.before_exit(position_of_block())
        try:
            await super().__aexit__(kind, error, traceback)
        except BaseException as failure:
            # A serializable transaction may also replace the error of its body.
            if self._loop.after_exit(self, failure, is_of_commit=error is None):
                return True
            raise
        return self._loop.after_exit(self, error, is_of_commit=False)


class Factories(NamedTuple):
    """A set of classes to make."""

    transaction: type[AsyncTransaction]
    attempt: type[AsyncAttempt]
    snapshot: type[AsyncSnapshot]
    retried: type[AsyncTransaction]
    """The transactions of `run` and of a blocking loop."""


PLAIN: Final = Factories(AsyncTransaction, AsyncAttempt, AsyncSnapshot, AsyncTransaction)
