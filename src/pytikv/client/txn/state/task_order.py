"""Lets a task wait for the operations that other tasks have started in the same transaction. See `lifecycle`.

A task keeps the token until it ends or awaits something other than the transaction. So no other task can run between
its read and its write, just as with an embedded store in memory, whose calls never suspend a task.
"""

from functools import partial
from typing import Final

from pytikv.calls.current import current_deadline
from pytikv.client.txn.state.lifecycle import BUSY, OPEN, Lifecycle
from pytikv.errors import DeadlineExceeded, InvalidArgument
from pytikv.rt.interface import Future, Runtime
from pytikv.rt.running_task import running_task

_MAX_IN_A_ROW: Final = 1000  # a task may be polling for the write of one that waits


class _TaskKeeper:
    """The `TokenKeeper` for asyncio. It passes the token on in a loop callback, which runs once the task suspends."""

    __slots__ = ("_in_a_row", "_rt", "_task")

    def __init__(self, rt: Runtime) -> None:
        self._rt = rt
        self._task: object = None
        self._in_a_row = 0

    def keep(self, lifecycle: Lifecycle) -> bool:
        self._task = running_task()
        if self._task is None:
            return False
        self._rt.call_soon(partial(self._pass_on, lifecycle))
        return True

    def give_back(self) -> bool:
        if self._task is None or self._task is not running_task() or self._in_a_row >= _MAX_IN_A_ROW:
            return False
        self._task = None
        self._in_a_row += 1
        return True

    def _pass_on(self, lifecycle: Lifecycle) -> None:
        if self._task is not None:
            self._task = None
            self._in_a_row = 0
            lifecycle.pass_on()


async def wait_for_token(lifecycle: Lifecycle, rt: Runtime) -> None:
    """Wait until the token is available. The caller must take it before it awaits anything else.

    Each earlier operation has a deadline of its own, so only an ambient deadline limits this wait.
    """
    if rt.exclusive_connections:
        # This is a blocking transaction, so the other operation belongs to another thread.
        raise InvalidArgument(BUSY)
    rt.check_loop()
    waiter: Future[None] = rt.create_future()
    if lifecycle.keeper is None:
        lifecycle.keeper = _TaskKeeper(rt)
    lifecycle.join(waiter)
    try:
        await rt.wait(waiter, current_deadline())
    except BaseException as error:
        lifecycle.give_up(waiter)
        if isinstance(error, TimeoutError):
            raise DeadlineExceeded("timed out while waiting for earlier calls in the same transaction") from None
        raise
    if lifecycle.state is OPEN:
        lifecycle.token.append(None)
    else:
        # The transaction has ended, so the caller will be refused without taking the token. Wake the next waiter.
        lifecycle.pass_on()
