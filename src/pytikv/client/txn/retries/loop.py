"""The loop of `run` for asyncio, which the library's own transactions use too. The blocking client has its own."""

import weakref
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from typing import Any, Final, Protocol

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.retries.arguments import awaitable_result
from pytikv.client.txn.retries.attempts import Attempts
from pytikv.client.txn.transaction import AsyncTransaction


async def run_retried[T](
    kind: type[AsyncTransaction],
    backend: TxnBackend,
    fn: Callable[..., Awaitable[T]],
    args: tuple[Any, ...],
    attempts: Attempts,
    options: Callable[[], TxnOptions],
) -> T:
    """Await `fn(txn, *args)` in new transactions of a class until one commits, or `attempts` gives up."""
    # The function of a one-line call is the library's own, and has made lists of the application's iterators.
    if not attempts.is_one_line:
        attempts.note_arguments(fn, args)
    try:
        attempts.enter()
        if not attempts.try_start(fn, args):
            await attempts.wait_for_start()
        while True:
            txn = kind(backend, options())
            attempts.begin(txn)
            try:
                async with txn:
                    return await awaitable_result(fn(txn, *args))
            except Exception as error:
                if not attempts.failed(error, txn) or not await attempts.wait(error):
                    raise
    except BaseException as error:
        attempts.note_raised(error)
        raise
    finally:
        attempts.end()


# --- escalation -------------------------------------------------------------------------------------------------------
# Transactions that the library runs by itself, and that become pessimistic if that is the only way to commit.
#
# The first attempt is optimistic, which needs fewer round trips. Some work cannot win that way against steady writers,
# such as the delete of a row that keeps getting children, or a write of more busy rows than turns can cover.

_WRITE_CONFLICTS: Final = 40
"""A write of many rows takes locks after this many consecutive conflicts on rows that it writes.

Locks are its last resort, because they hold up the other writers of all its rows.
"""
_LATE_ATTEMPTS: Final = 3
"""Once the call has used half of its time, it takes locks after this many conflicts."""
_WAITS_S: Final = (0.25, 0.5, 1.0, 1.0)
"""How long each of the first pessimistic attempts waits for a locked row before it releases its own locks.

Later attempts use the shortest wait, because the row's owner is probably waiting for one of those locks.
"""

_asking: Final[weakref.WeakSet[AsyncTransaction]] = weakref.WeakSet()


class Runner(Protocol):
    """What this module needs of the transaction client, which imports it."""

    def _txn_options(self, pessimistic: bool, options: Mapping[str, Any]) -> TxnOptions: ...

    def _attempts(self, limit: int | None) -> Attempts: ...

    def _run[T](
        self, fn: Callable[..., Awaitable[T]], args: tuple[Any, ...], tries: Attempts, options: Callable[[], TxnOptions]
    ) -> Coroutine[Any, Any, T]: ...


def ask_for_locks(txn: AsyncTransaction) -> None:
    """If `run_escalating` must repeat this transaction, let it use a pessimistic one."""
    _asking.add(txn)


def _keeps_conflicting(tries: Attempts) -> bool:
    count = tries.write_conflicts
    return count >= _WRITE_CONFLICTS or (count >= _LATE_ATTEMPTS and tries.is_past_half_time())


async def run_escalating[T](
    db: Runner,
    work: Callable[..., Awaitable[T]],
    *args: object,
    has_many_rows: bool = False,
    is_one_line: bool = False,
    **given: object,
) -> T:
    """Like `db.run`, for work that locks what it reads if its transaction is pessimistic."""
    tries, has_asked, waits_s = db._attempts(None), False, iter(_WAITS_S)
    tries.is_one_line = is_one_line

    async def attempt(txn: AsyncTransaction, *args: object) -> T:
        nonlocal has_asked
        # The application did not choose the order of these locks, so they must not give its transactions a deadlock.
        if txn._writes.locks is not None and not has_asked:
            txn._writes.locks.gives_way_after_s = next(waits_s, _WAITS_S[0])
        try:
            return await work(txn, *args)
        finally:
            has_asked |= txn in _asking

    def options() -> TxnOptions:
        return db._txn_options(has_asked or (has_many_rows and _keeps_conflicting(tries)), given)

    return await db._run(attempt, args, tries, options)
