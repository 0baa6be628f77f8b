"""Tells whose code an asyncio task runs, and whether one task is waiting for another.

Whatever waits for a future has given it a callback, and the callbacks of asyncio itself lead to the waiting task. With
a callback of any other form, the answer is no. asyncio's public call graph would not do, because it counts the parent
of a task group as waiting while the group's block still runs.
"""

import contextlib
import functools
from collections.abc import Iterator
from typing import Any


def runs_one_call(task: Any) -> bool:
    """Tell whether a task was made around a coroutine of pytikv, and not of the program."""
    frame = getattr(task.get_coro(), "cr_frame", None)
    return frame is not None and frame.f_globals.get("__name__", "").startswith("pytikv.")


def is_waiting_for(waiter: Any, task: Any) -> bool:
    """Tell whether `waiter` awaits `task` now: itself, or through `wait_for`, `gather`, `wait` or a task group."""
    pending, seen = [task], {id(task)}
    while pending:
        for callback, _ in getattr(pending.pop(), "_callbacks", None) or ():
            for future in _held_by(callback):
                if future is waiter:
                    return True
                if hasattr(future, "_asyncio_future_blocking") and id(future) not in seen:
                    seen.add(id(future))
                    pending.append(future)
    return False


def _held_by(callback: Any) -> Iterator[Any]:
    """Yield the objects that a callback refers to. They include the futures that it wakes."""
    if (owner := getattr(callback, "__self__", None)) is not None:
        # A task group has this future only while its block ends. Until then its tasks run in the background.
        yield getattr(owner, "_on_completed_fut", owner)
    elif isinstance(callback, functools.partial):
        if _is_of_asyncio(callback.func):
            yield from callback.args
    elif _is_of_asyncio(callback):
        for cell in getattr(callback, "__closure__", None) or ():
            with contextlib.suppress(ValueError):  # the variable is not set yet
                yield cell.cell_contents


def _is_of_asyncio(function: Any) -> bool:
    return getattr(function, "__module__", None) == "asyncio.tasks"
