"""Transactions that the library runs by itself, and that become pessimistic if their work asks for it.

The first attempt is optimistic, which needs fewer round trips. Some work cannot win that way against steady writers,
such as the delete of a row that keeps getting children.
"""

from __future__ import annotations

import weakref
from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol, TypeVar

from pytikv.client.txn.attempts import Attempts
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.transaction import AsyncTransaction

T = TypeVar("T")

_OPTIMISTIC: Final = TxnOptions(causal=True)
_PESSIMISTIC: Final = TxnOptions(causal=True, pessimistic=True)
_asking: Final[weakref.WeakSet[AsyncTransaction]] = weakref.WeakSet()


class Runner(Protocol):
    """What this module needs of the transaction client, which imports it."""

    def _attempts(self, limit: int | None, options: TxnOptions) -> Attempts: ...

    def _run(
        self, fn: Callable[..., Awaitable[T]], args: tuple[Any, ...], tries: Attempts, options: Callable[[], TxnOptions]
    ) -> Awaitable[T]: ...


def ask_for_locks(txn: AsyncTransaction) -> None:
    """If `run_escalating` must repeat this transaction, let it use a pessimistic one."""
    _asking.add(txn)


async def run_escalating(db: Runner, work: Callable[..., Awaitable[T]], *args: object) -> T:
    """Like `db.run` with `causal`, for work that locks what it reads if its transaction is pessimistic."""
    options = _OPTIMISTIC

    async def attempt(txn: AsyncTransaction) -> T:
        nonlocal options
        try:
            return await work(txn, *args)
        finally:
            if txn in _asking:
                options = _PESSIMISTIC

    return await db._run(attempt, (), db._attempts(None, _OPTIMISTIC), lambda: options)
