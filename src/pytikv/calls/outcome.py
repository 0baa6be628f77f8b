"""The rule for the outcome of an error: NOT_APPLIED means that the call wrote nothing.

Once a write of a call may have been applied, no later error can make the call NOT_APPLIED. `settle` applies this rule
to a number of such writes. There are three kinds of counts:

* A request that is repeated counts its lost responses in `Call.lost` (`client.requests.call`).
* A batch has an outcome for each item, so its writer counts for each item (`client.batch_result`).
* A call of several steps runs in a `WriteCount`. The steps find the count in the context, like a deadline, and report
  with `count_writes`: commits, deletions of ranges, splits, and requests that change the state of PD.
"""

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from types import TracebackType
from typing import Any, cast

from pytikv._support.context_vars import reset_variable
from pytikv.errors import Outcome, TikvError

_current: ContextVar[WriteCount | None] = ContextVar("pytikv_write_count", default=None)


def settle(error: TikvError, writes: int) -> None:
    """Correct the outcome of the error that ends a call, of which so many writes may have been applied."""
    if writes > 0 and error.outcome is Outcome.NOT_APPLIED:
        error.outcome = Outcome.UNDETERMINED


def may_retry(error: BaseException, outcome: Outcome | None) -> bool:
    """Return whether a transaction that ended with `outcome` may be retried after `error`."""
    # An `asyncio.TaskGroup` wraps the errors of its tasks.
    if isinstance(error, BaseExceptionGroup):
        return all(may_retry(one, outcome) for one in cast("BaseExceptionGroup[BaseException]", error).exceptions)
    if not isinstance(error, TikvError) or not error.retryable or error.outcome is not Outcome.NOT_APPLIED:
        return False
    return outcome in (None, Outcome.NOT_APPLIED)


def count_writes(writes: int = 1) -> None:
    """Count writes that may have been applied. A negative number takes back writes that proved to be refused."""
    count = _current.get()
    if count is not None:
        count.writes += writes


class WriteCount:
    """Counts the writes of a `with` block and its tasks, and settles the error that ends the block."""

    __slots__ = ("_token", "writes")

    def __init__(self) -> None:
        self.writes = 0

    def __enter__(self) -> None:
        self._token = _current.set(self)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        # A coroutine that was abandoned is closed in another context, which never had this count.
        if reset_variable(self._token):
            count_writes(self.writes)
        if isinstance(error, TikvError):
            settle(error, self.writes)


async def counted[T](work: Callable[..., Awaitable[T]], /, *args: Any, **options: Any) -> T:
    """Call and await `work` in a `WriteCount`."""
    with WriteCount():
        return await work(*args, **options)


async def uncounted[T](work: Awaitable[T]) -> T:
    """Await `work`, whose writes change no data, and so do not count for the outcome of the call."""
    token = _current.set(None)
    try:
        return await work
    finally:
        reset_variable(token)
