"""Transactions that the library runs by itself, and that become pessimistic if their work asks for it.

The first attempt is optimistic, which needs fewer round trips. Some work cannot win that way against steady writers,
such as the delete of a row that keeps getting children.
"""

from __future__ import annotations

import weakref
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, Protocol, TypeVar

from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.retries.attempts import Attempts
from pytikv.client.txn.transaction import AsyncTransaction

T = TypeVar("T")

_asking: Final[weakref.WeakSet[AsyncTransaction]] = weakref.WeakSet()


class Runner(Protocol):
    """What this module needs of the transaction client, which imports it."""

    def _txn_options(self, pessimistic: bool, options: Mapping[str, Any]) -> TxnOptions: ...

    def _attempts(self, limit: int | None) -> Attempts: ...

    def _run(
        self, fn: Callable[..., Awaitable[T]], args: tuple[Any, ...], tries: Attempts, options: Callable[[], TxnOptions]
    ) -> Awaitable[T]: ...


def ask_for_locks(txn: AsyncTransaction) -> None:
    """If `run_escalating` must repeat this transaction, let it use a pessimistic one."""
    _asking.add(txn)


async def run_escalating(db: Runner, work: Callable[..., Awaitable[T]], *args: object, **given: object) -> T:
    """Like `db.run`, for work that locks what it reads if its transaction is pessimistic."""
    options = db._txn_options(False, given)

    async def attempt(txn: AsyncTransaction, *args: object) -> T:
        nonlocal options
        try:
            return await work(txn, *args)
        finally:
            if txn in _asking:
                options = db._txn_options(True, given)

    return await db._run(attempt, args, db._attempts(None), lambda: options)
