"""Futures, tasks and timers of our own event loops: those of `rt.caller` and of the simulation.

A `Loop` has a queue of ready callbacks and a heap of timers; subclasses define how it waits. A `LoopTask` runs one
coroutine, which waits by yielding a `LoopFuture`. A task waits for only one future at a time, so its deadline is a
field and needs no object.

Rules, tested for every runtime:

* *A value wins.* Cancellation and deadlines take effect only where a coroutine must wait. If the awaited future is
  done, the task continues with the value and is cancelled at its next wait. A task that never waits again completes.
* If a task is cancelled before its first step, the coroutine's body never runs.

Use everything here only in the loop's thread. Cancelled timers are removed when they fill more than half of the heap.
"""

import heapq
import logging
from collections import deque
from collections.abc import Callable, Coroutine, Generator
from contextvars import Context, copy_context
from functools import partial
from typing import Any, Final

from pytikv._support.interrupts import pass_interrupt

logger: Final = logging.getLogger("pytikv")

_PENDING: Final = 0
_RESULT: Final = 1
_ERROR: Final = 2

_SWEEP_FROM: Final = 64
_CLOSE_TRIES: Final = 100


class Cancelled(BaseException):
    """Raised inside a coroutine that is being cancelled. Do not suppress it."""


class InvalidState(RuntimeError):
    """A future was completed twice, or read before it was done."""


class LoopFuture[T]:
    """See `Future`. At most one task awaits it. `deadline` is when that task stops waiting (see `Runtime.wait`)."""

    __slots__ = ("_value", "_waiter", "deadline", "state")

    def __init__(self) -> None:
        self.state = _PENDING
        self._value: Any = None
        self._waiter: LoopTask[Any] | None = None
        self.deadline: float | None = None

    def done(self) -> bool:
        """Return whether the future has a value or an error."""
        return self.state != _PENDING

    def cancelled(self) -> bool:
        """Return whether the future was cancelled."""
        return self.state == _ERROR and isinstance(self._value, Cancelled)

    def set_result(self, result: T, /) -> None:
        """Set the value. Raises InvalidState if the future is done."""
        if self.state:
            raise InvalidState("the future is already done")
        self.state = _RESULT
        self._value = result
        if self._waiter is not None:
            self._waiter.wake()

    def set_exception(self, exception: BaseException, /) -> None:
        """Set an error. Raises InvalidState if the future is done."""
        if self.state:
            raise InvalidState("the future is already done")
        self.state = _ERROR
        self._value = exception
        if self._waiter is not None:
            self._waiter.wake()

    def result(self) -> T:
        """Return the value or raise the error. Raises InvalidState if the future is not done."""
        if self.state == _RESULT:
            value: T = self._value
            return value
        if self.state == _ERROR:
            raise self._value
        raise InvalidState("the future is not done")

    def __await__(self) -> Generator[Any, Any, T]:
        if not self.state:
            yield self
        if self.state == _RESULT:
            value: T = self._value
            return value
        return self.result()


class LoopTimer:
    """A scheduled callback."""

    __slots__ = ("_loop", "callback", "due")

    def __init__(self, loop: Loop, callback: Callable[[], None]) -> None:
        self._loop = loop
        self.due = False
        self.callback: Callable[[], None] | None = callback

    def cancel(self) -> None:
        """Cancel the callback. No effect after it was called."""
        if self.callback is not None:
            self.callback = None
            if not self.due:
                self._loop.timer_cancelled()

    def fire(self) -> None:
        """Run the callback, unless it was cancelled after the timer was due."""
        callback, self.callback = self.callback, None
        if callback is not None:
            callback()


class LoopTask[T]:
    """A coroutine run by a loop. `scope` is any object that the loop's owner attaches; child tasks inherit it."""

    __slots__ = (
        "_awaited",
        "_cancel_due",
        "_context",
        "_coroutine",
        "_loop",
        "_throw",
        "_timer",
        "begun",
        "cancels",
        "error",
        "expires",
        "finished",
        "name",
        "on_done",
        "run",
        "scope",
        "value",
    )

    def __init__(
        self,
        loop: Loop,
        coroutine: Coroutine[Any, Any, T] | None,
        name: str,
        context: Context | None,
        scope: Any = None,
    ) -> None:
        self._loop = loop
        self.scope = scope
        self.name = name
        self._context = context
        self.reset()
        if coroutine is not None:
            self._coroutine = coroutine

    def take(self, coroutine: Coroutine[Any, Any, T]) -> None:
        """Run `coroutine` next. The task must be new or `reset`."""
        self._coroutine = coroutine

    def reset(self) -> None:
        """Return to the initial state. A loop reuses its root task, because creating a task is slow."""
        self.run: Callable[[], None] = self._step if self._context is None else partial(self._context.run, self._step)
        self._awaited: LoopFuture[Any] | None = None
        self._throw: BaseException | None = None
        self._timer: LoopTimer | None = None
        self._cancel_due = False
        self.begun = False
        self.expires: float | None = None
        self.cancels = 0
        self.finished = False
        self.value: Any = None
        self.error: BaseException | None = None
        self.on_done: Callable[[LoopTask[T]], None] | None = None

    def done(self) -> bool:
        """Return whether the coroutine has ended."""
        return self.finished

    def result(self) -> T:
        """Return the coroutine's value or raise its error."""
        if self.error is not None:
            raise self.error
        value: T = self.value
        return value

    def take_error(self) -> BaseException | None:
        """Return the coroutine's error and forget it, because its traceback references the task."""
        error, self.error = self.error, None
        return error

    def cancel(self) -> bool:
        """Raise `Cancelled` in the coroutine at its current or next wait. Return False if it has ended."""
        if self.finished:
            return False
        self.cancels += 1
        if self._awaited is not None:
            self._interrupt(Cancelled())
        elif not self.begun:
            self._throw = Cancelled()
        else:
            self._cancel_due = True
        return True

    def uncancel(self) -> None:
        """Revoke one `cancel`, as `with_deadline` does with its own."""
        self.cancels -= 1
        if not self.cancels:
            self._cancel_due = False

    def wake(self) -> None:
        """Continue: the awaited future is done."""
        self._awaited = None
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._loop.ready.append(self.run)

    def expire(self) -> None:
        """Raise TimeoutError in the coroutine: its deadline has passed. No effect if the future is done."""
        self._timer = None
        if self._awaited is not None:
            self._interrupt(TimeoutError())

    def started(self, awaited: Any) -> None:
        """Continue a coroutine whose first step the owner ran itself (see `rt.caller`). That step yielded `awaited`."""
        self.begun = True
        self._suspend(awaited)

    def close(self) -> None:
        """Close the coroutine with GeneratorExit. None of its code runs afterwards."""
        if not self.finished:
            if self._awaited is not None:
                self._awaited._waiter = None
            self._close_coroutine()
            self._finish(None, Cancelled())

    def _close_coroutine(self) -> None:
        for _ in range(_CLOSE_TRIES):
            try:
                self._coroutine.close()
                return
            except Exception:
                pass_interrupt()
                # The coroutine waits during its clean-up, which refuses GeneratorExit, or the clean-up failed. The
                # next try continues after that point.
                logger.debug("%s did not end at once", self.name, exc_info=True)

    def _interrupt(self, error: BaseException) -> None:
        assert self._awaited is not None
        self._awaited._waiter = None
        self._throw = error
        self.wake()

    def _step(self) -> None:
        if self.finished:
            return
        self.begun = True
        error, self._throw = self._throw, None
        self._loop.current = self
        try:
            awaited = self._coroutine.send(None) if error is None else self._coroutine.throw(error)
        except StopIteration as stop:
            self._finish(stop.value, None)
        except BaseException as failure:
            # A signal handler may have raised this right after the coroutine began to wait.
            self._close_coroutine()
            self._finish(None, failure)
            pass_interrupt()
        else:
            self._suspend(awaited)
        finally:
            self._loop.current = None
            # The traceback of a thrown exception references this frame.
            del error

    def _suspend(self, awaited: Any) -> None:
        if type(awaited) is not LoopFuture:
            self._throw = RuntimeError(f"cannot await {type(awaited).__name__} in this runtime")
            self._loop.ready.append(self.run)
            return
        # This can only happen in a coroutine that yields futures itself.
        if awaited.state:
            self._loop.ready.append(self.run)
            return
        if self._cancel_due:
            self._cancel_due = False
            self._throw = Cancelled()
            self._loop.ready.append(self.run)
            return
        awaited._waiter = self
        self._awaited = awaited
        self.expires = deadline = awaited.deadline
        if deadline is not None:
            awaited.deadline = None
            if self._loop.root is not self:
                self._timer = self._loop.call_at(deadline, self.expire)

    def _finish(self, value: T | None, error: BaseException | None) -> None:
        self.finished = True
        self.value = value
        self.error = error
        self._awaited = None
        # Break the reference cycle of the task and its bound method.
        self.run = _nothing
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._loop.task_ended(self)
        on_done, self.on_done = self.on_done, None
        if on_done is not None:
            on_done(self)


def _nothing() -> None:
    """Run instead of a finished task."""


class Loop:
    """Ready callbacks and timers. Subclasses define the clock and how to wait.

    Subclasses watch the deadline of the task `root` (`expires`) themselves, which saves a timer for each wait.
    """

    def __init__(self) -> None:
        self.ready: deque[Callable[[], None]] = deque()
        self.timers: list[tuple[float, int, LoopTimer]] = []
        self.current: LoopTask[Any] | None = None
        self.root: LoopTask[Any] | None = None
        self._sequence = 0
        self._cancelled_timers = 0

    def now(self) -> float:
        """Return the monotonic time in seconds."""
        raise NotImplementedError

    def call_at(self, when: float, callback: Callable[[], None]) -> LoopTimer:
        """Run `callback` at `when`. Timers run in order of time, then of registration."""
        timer = LoopTimer(self, callback)
        self._sequence += 1
        heapq.heappush(self.timers, (when, self._sequence, timer))
        return timer

    def task[T](self, coroutine: Coroutine[Any, Any, T], *, name: str, context: Context | None = None) -> LoopTask[T]:
        """Start a coroutine, in a copy of the current context unless `context` is given."""
        scope = None if self.current is None else self.current.scope
        task = LoopTask(self, coroutine, name, copy_context() if context is None else context, scope)
        self.task_made(task)
        self.ready.append(task.run)
        return task

    def task_made(self, task: LoopTask[Any]) -> None:
        """Called before a new task is started."""

    def task_ended(self, task: LoopTask[Any]) -> None:
        """Called when a task has ended."""

    def timer_cancelled(self) -> None:
        """Count a cancelled timer. Remove cancelled timers when they fill more than half of the heap."""
        self._cancelled_timers += 1
        if self._cancelled_timers > _SWEEP_FROM and self._cancelled_timers * 2 > len(self.timers):
            self.timers = [entry for entry in self.timers if entry[2].callback is not None]
            heapq.heapify(self.timers)
            self._cancelled_timers = 0

    def next_timer(self) -> float | None:
        """Return when the next timer is due, or None."""
        timers = self.timers
        while timers and timers[0][2].callback is None:
            heapq.heappop(timers)
            self._cancelled_timers -= 1
        return timers[0][0] if timers else None

    def fire_timers(self, now: float) -> None:
        """Queue the callbacks of all due timers."""
        timers = self.timers
        while timers and timers[0][0] <= now:
            timer = heapq.heappop(timers)[2]
            if timer.callback is None:
                self._cancelled_timers -= 1
            else:
                timer.due = True
                self.ready.append(timer.fire)

    def run_ready(self) -> None:
        """Run all ready callbacks, including those that become ready meanwhile. Logs their failures."""
        ready = self.ready
        while ready:
            try:
                ready.popleft()()
            except Exception:
                pass_interrupt()
                logger.exception("a callback failed")
