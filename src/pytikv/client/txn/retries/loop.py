"""The loop of `run` for asyncio, which the library's own transactions use too. The blocking client has a twin of it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.retries.arguments import awaitable_result
from pytikv.client.txn.retries.attempts import Attempts
from pytikv.client.txn.transaction import AsyncTransaction

T = TypeVar("T")


async def run_retried(
    kind: type[AsyncTransaction],
    backend: TxnBackend,
    fn: Callable[..., Awaitable[T]],
    args: tuple[Any, ...],
    attempts: Attempts,
    options: Callable[[], TxnOptions],
) -> T:
    """Await `fn(txn, *args)` in new transactions of a class until one commits, or `attempts` gives up."""
    try:
        if not attempts.try_start(fn, args):
            await attempts.wait_for_start()
        while True:
            txn = kind(backend, options())
            attempts.begin(txn)
            try:
                async with txn:
                    return await awaitable_result(fn(txn, *args))
            except Exception as error:
                if not attempts.failed(error, txn, fn, args) or not await attempts.wait(error):
                    raise
    finally:
        attempts.end()
