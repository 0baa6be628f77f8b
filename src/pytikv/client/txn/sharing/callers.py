"""Who makes a call: a *caller* is a task that runs code of the program.

`asyncio.gather(txn.get(a), txn.get(b))` wraps each call in a task, and so does `wait_for` before Python 3.12. Such a
task only carries a value for its creator, so it counts as the same caller. asyncio does not tell who created a task,
but copies the creator's context. So this works if the creator has been asked for before.
"""

from __future__ import annotations

import weakref
from contextvars import ContextVar
from typing import Any, Final

from pytikv.rt.running_task import running_task

_callers: Final[weakref.WeakKeyDictionary[Any, object]] = weakref.WeakKeyDictionary()
_creator: Final[ContextVar[object]] = ContextVar("pytikv_caller", default=None)


def current_caller() -> object:
    """Return an object that stands for the caller, or None outside asyncio."""
    task = running_task()
    if task is None:
        return None
    return _callers.get(task) or _register(task)


def _register(task: Any) -> object:
    caller = _creator.get()
    if caller is None or not _runs_one_call(task):
        caller = object()
        _creator.set(caller)
    _callers[task] = caller
    return caller


def _runs_one_call(task: Any) -> bool:
    frame = getattr(task.get_coro(), "cr_frame", None)
    return frame is not None and frame.f_globals.get("__name__", "").startswith("pytikv.")
