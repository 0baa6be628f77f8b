"""Who makes a call: a *caller* is a task that runs code of the program.

`asyncio.gather(txn.get(a), txn.get(b))` wraps each call in a task, and so does `wait_for` before Python 3.12. Such a
task only carries a value for its creator, so it counts as the same caller. asyncio does not tell who created a task,
but copies the creator's context. So this works if the creator has been asked for before.
"""

from __future__ import annotations

import weakref
from contextvars import ContextVar
from typing import Any, Final

from pytikv.client.txn.state.sharing.ledger import Caller
from pytikv.introspection.tasks import runs_one_call
from pytikv.rt.running_task import running_task

_MAX_CREATORS: Final = 16  # each task of an endless chain may start the next
_NO_TASK: Final = Caller()

_callers: Final[weakref.WeakKeyDictionary[Any, Caller]] = weakref.WeakKeyDictionary()
_creator: Final[ContextVar[tuple[Caller, int] | None]] = ContextVar("pytikv_caller", default=None)
"""The caller of a context, and the number of its last call there."""


def current_caller() -> Caller:
    """Return the caller."""
    task = running_task()
    if task is None:
        return _NO_TASK
    return _callers.get(task) or _register(task)


def count_call() -> Caller:
    """Return the caller, and let the tasks that it starts from now on know that they come after this call."""
    task = running_task()
    if task is None:
        return _NO_TASK
    caller = _callers.get(task) or _register(task)
    # A task around a single call cannot put a new number into its creator's context.
    if caller.task() is task:
        caller.calls += 1
    _creator.set((caller, caller.calls))
    return caller


def described(caller: Caller) -> str:
    """Describe a caller by the function that its task runs, for a message."""
    task = caller.task()
    if task is None:
        return "this task"
    return f"the task of {getattr(task.get_coro(), '__qualname__', 'a coroutine')}"


def _register(task: Any) -> Caller:
    creator, calls = _creator.get() or (None, 0)
    if creator is not None and runs_one_call(task):
        caller = creator
    else:
        creators = () if creator is None else ((creator.name, calls), *creator.creators[: _MAX_CREATORS - 1])
        caller = Caller(weakref.ref(task), creators)
        _creator.set((caller, 0))
    _callers[task] = caller
    return caller
