"""Lock requests that wait on an event loop: their deadlines, and the delayed wake-ups of other waiters.

A wait ends when any thread reports the result, or at its deadline. The storage schedules delayed wake-ups with
`call_later`, from any thread. One task runs them while there are waiters; when there are none, the remaining wake-ups
are dropped.
"""

from collections.abc import Callable
from typing import Final

from pytikv._support.interrupts import pass_interrupt
from pytikv.rt.interface import Runtime
from pytikv.rt.shared import SharedFuture
from pytikv.server.storage.txn_waits import Done, Waiting

_RESUMING_S: Final = 10.0
"""How long a request may take that is resumed in another thread at its deadline."""


async def answer_of(rt: Runtime, waiting: Waiting, deadline: float) -> Done:
    """Wait for the response to a lock request. At `deadline`, end the wait, so that the request gets a response.

    This may take longer if the request is being resumed at that moment. Cancelling the caller cancels the request.
    """
    try:
        try:
            return await rt.wait(waiting.answer, deadline)
        except TimeoutError:
            pass_interrupt()
            waiting.expire()
            return await rt.wait(waiting.answer, rt.now() + _RESUMING_S)
    except BaseException:
        waiting.cancel()
        raise


class LockWaits:
    """The lock waits of one store on one event loop. Its owner gives `call_later` to `TxnRunner.use_timers`."""

    def __init__(self, rt: Runtime) -> None:
        self._rt = rt
        self._waiting = 0
        self._is_running = False
        self._later: list[tuple[float, Callable[[], None]]] = []
        self._wake: SharedFuture[None] = SharedFuture()

    async def finish(self, waiting: Waiting) -> Done:
        """Wait for the response to a request. Cancelling the caller cancels the request."""
        self._waiting += 1
        if not self._is_running:
            self._is_running = True
            self._rt.spawn(self._run(), name="lock-waits")
        try:
            return await answer_of(self._rt, waiting, self._rt.now() + waiting.deadline_s)
        finally:
            self._waiting -= 1
            if not self._waiting:
                self._wake.set_result(None)

    def call_later(self, seconds: float, callback: Callable[[], None]) -> None:
        """Call `callback` on the loop in `seconds`, if there are still waiters then. Thread-safe."""
        self._later.append((self._rt.now() + seconds, callback))
        self._wake.set_result(None)

    async def _run(self) -> None:
        try:
            while self._waiting:
                due = min((when for when, _ in self._later), default=None)
                try:
                    # The end of the last wait also wakes this task.
                    await self._rt.wait(self._wake, due)
                except TimeoutError:
                    pass_interrupt()
                else:
                    self._wake = SharedFuture()
                self._call_due()
        finally:
            self._later.clear()
            self._is_running = False

    def _call_due(self) -> None:
        now = self._rt.now()
        due = [entry for entry in list(self._later) if entry[0] <= now]
        for entry in due:
            self._later.remove(entry)
            entry[1]()
