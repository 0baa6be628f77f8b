"""Timers of an event loop that follow `clock.monotonic`, also while a test freezes the loop's own clock.

freezegun makes that clock jump, which fires all timers early, and then stops it. So during a freeze, a thread keeps
the time instead. The thread ends with its last timer.
"""

import asyncio
import contextlib
import math
import threading
import time
from collections.abc import AsyncIterator, Callable
from typing import Final

from pytikv.rt.clock import is_frozen, monotonic

_TICK_S = time.get_clock_info("monotonic").resolution
"""asyncio runs a timer up to two ticks of this clock early."""
_NEGLIGIBLE_S: Final = 0.001


class AioTimer:
    """Calls `callback` in `loop` after `delay_s`. Use it only in that loop."""

    __slots__ = ("_alarms", "_callback", "_handle", "loop", "when")

    def __init__(
        self, loop: asyncio.AbstractEventLoop, alarms: Alarms, delay_s: float, callback: Callable[[], None]
    ) -> None:
        self.loop = loop
        self.when = monotonic() + delay_s
        self._alarms = alarms
        self._callback: Callable[[], None] | None = callback
        self._handle: asyncio.TimerHandle | None = None
        if is_frozen():
            alarms.add(self)
        else:
            self._handle = loop.call_later(delay_s, self.fire)

    def fire(self) -> None:
        """Run the callback, unless the timer was cancelled or has fired early."""
        self._handle = None
        if self._callback is None:
            return
        if is_frozen() and monotonic() < self.when:
            self._alarms.add(self)
            return
        if _TICK_S > _NEGLIGIBLE_S and (left_s := self.when - monotonic()) > _NEGLIGIBLE_S:
            self._handle = self.loop.call_later(left_s + _TICK_S, self.fire)
            return
        callback, self._callback = self._callback, None
        callback()

    def cancel(self) -> None:
        """Stop the timer. May be called again."""
        if self._handle is not None:
            self._handle.cancel()
        elif self._callback is not None:
            self._alarms.discard(self)
        self._handle = self._callback = None


class Alarms:
    """Fires timers from a thread."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._timers: set[AioTimer] = set()
        self._thread: threading.Thread | None = None

    def add(self, timer: AioTimer) -> None:
        """Fire `timer` in its loop when it is due."""
        with self._changed:
            self._timers.add(timer)
            self._changed.notify()
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="pytikv-timers", daemon=True)
                self._thread.start()

    def discard(self, timer: AioTimer) -> None:
        """Forget a timer."""
        with self._changed:
            self._timers.discard(timer)
            self._changed.notify()

    def _run(self) -> None:
        with self._changed:
            while self._timers:
                first = min(self._timers, key=lambda timer: timer.when)
                left_s = first.when - monotonic()
                if left_s > 0:
                    self._changed.wait(min(left_s, threading.TIMEOUT_MAX))
                    continue
                self._timers.remove(first)
                # Nothing waits in a loop that was closed.
                with contextlib.suppress(RuntimeError):
                    first.loop.call_soon_threadsafe(first.fire)
            self._thread = None


@contextlib.asynccontextmanager
async def timeout(seconds: float | None) -> AsyncIterator[None]:
    """Like `asyncio.timeout`, for code that has no runtime."""
    if seconds is None:
        yield
        return
    loop = asyncio.get_running_loop()
    async with asyncio.timeout(None) as limit:
        # A limit that has passed takes effect without a timer of the loop.
        timer = AioTimer(loop, Alarms(), seconds, lambda: limit.reschedule(-math.inf))
        try:
            yield
        finally:
            timer.cancel()


async def sleep(seconds: float) -> None:
    """Like `asyncio.sleep`, for code that has no runtime."""
    over = asyncio.Event()
    timer = AioTimer(asyncio.get_running_loop(), Alarms(), seconds, over.set)
    try:
        await over.wait()
    finally:
        timer.cancel()
