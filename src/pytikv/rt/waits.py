"""Waiting for several coroutines, for another thread, and with a deadline, on a `rt.tasks.Loop`.

Rules, tested for every runtime:

* `gather` runs each coroutine in a copy of the context, starts them in order, and returns when all have ended. The
  first error cancels the others and is then raised.
* `with_deadline` cancels the current task and turns that cancellation into TimeoutError. A cancellation from elsewhere
  stays `Cancelled`.
"""

from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from pytikv._support.interrupts import pass_interrupt
from pytikv.rt.interface import Extend, SharedFutureLike, wake
from pytikv.rt.tasks import Cancelled, Loop, LoopFuture, LoopTask


class _Gather:
    """The state of one `gather`: how many tasks are left, and the first error."""

    __slots__ = ("failure", "future", "left")

    def __init__(self, count: int) -> None:
        self.left = count
        self.failure: BaseException | None = None
        self.future: LoopFuture[None] = LoopFuture()

    def task_done(self, task: LoopTask[Any]) -> None:
        self.left -= 1
        error = task.take_error()
        if self.failure is None:
            self.failure = error
        if not self.left or self.failure is not None:
            wake(self.future)


async def gather[T](loop: Loop, coroutines: tuple[Coroutine[Any, Any, T], ...]) -> list[T]:
    """Implement `Runtime.gather` on a `Loop`."""
    state = _Gather(len(coroutines))
    tasks = [loop.task(coroutine, name="gather") for coroutine in coroutines]
    for task in tasks:
        task.on_done = state.task_done
    outer: BaseException | None = None
    stopped = False
    try:
        while state.left:
            hit = False
            try:
                await state.future
            except GeneratorExit:
                for task in tasks:
                    task.close()
                raise
            except BaseException as error:
                outer, hit = outer or error, True
            if state.left:
                state.future = LoopFuture()
                # Each cancellation from outside is passed on, but errors cancel the tasks only once.
                if hit or not stopped:
                    stopped = True
                    for task in tasks:
                        task.cancel()
        if outer is not None:
            raise outer
        if state.failure is not None:
            raise state.failure
        return [task.result() for task in tasks]
    finally:
        # An exception references this frame, so these names would form a reference cycle.
        del state, tasks, outer


async def wait_shared[T](
    shared: SharedFutureLike[T], deadline: float | None, post: Callable[[Callable[[], None]], None]
) -> T:
    """Wait for a future that any thread may complete. `post` runs a callback in the loop of the waiting task."""
    local: LoopFuture[None] = LoopFuture()

    def waker() -> None:
        post(partial(wake, local))

    try:
        if shared.add_waker(waker):
            local.deadline = deadline
            await local
    except TimeoutError:
        pass_interrupt()
        if not shared.done():
            raise
    finally:
        shared.remove_waker(waker)
    return shared.result()


class _Limit:
    """Cancels a task at a deadline, which `extend` may move."""

    __slots__ = ("_extend", "_loop", "_task", "has_fired", "timer")

    def __init__(self, loop: Loop, task: LoopTask[Any], deadline: float, extend: Extend) -> None:
        self._loop = loop
        self._task = task
        self._extend = extend
        self.has_fired = False
        self.timer = loop.call_at(deadline, self._expire)

    def _expire(self) -> None:
        later = None if self._extend is None else self._extend()
        if later is None:
            self.has_fired = self._task.cancel()
        else:
            self.timer = self._loop.call_at(later, self._expire)


async def with_deadline[T](loop: Loop, coroutine: Coroutine[Any, Any, T], deadline: float, extend: Extend) -> T:
    """Implement `Runtime.with_deadline` on a `Loop`."""
    task = loop.current
    assert task is not None, "with_deadline must run inside a task of the same runtime"
    limit = _Limit(loop, task, deadline, extend)
    try:
        return await coroutine
    except Cancelled:
        if limit.has_fired and task.cancels == 1:
            raise TimeoutError from None
        raise
    finally:
        limit.timer.cancel()
        if limit.has_fired:
            task.uncancel()
        # The task may return an exception, which references this frame.
        del task, limit
