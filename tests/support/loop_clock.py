"""An asyncio loop with real sockets and a simulated clock, for servers and clients that all run on this loop.

The clock advances a little with each turn, and quickly while the loop is idle. So elections and timeouts cost almost no
time, and a slow machine lets no lease expire. It is the clock of the loop and of every `AioRuntime` that is made on it.
"""

import asyncio
import selectors
import time
from collections.abc import Coroutine
from typing import Any

import pytest

_TURN_S = 0.0001
_LONGEST_STEP_S = 0.05
_IDLE_SPEED = 25
"""The clock does not simply jump to the next timer, because the kernel may still be delivering data."""
_BUSY_SPEED = 0.1
"""The clock does not stop while a thread works for the loop, because that thread may wait for a timer."""


class _Clock(selectors.DefaultSelector):
    def __init__(self) -> None:
        super().__init__()
        self.now = time.monotonic()
        self.jobs: set[asyncio.Future[Any]] = set()

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self.now += _TURN_S
        events = super().select(None if timeout is None else 0)
        if events or not timeout:
            return events
        step_s = min(timeout, _LONGEST_STEP_S)
        if not self.jobs:
            # A selector would round this up to a millisecond.
            time.sleep(step_s / _IDLE_SPEED)
        events = super().select(step_s / _BUSY_SPEED if self.jobs else 0)
        if not events:
            self.now += step_s
        return events


class _Loop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        self._clock = _Clock()
        super().__init__(self._clock)

    def time(self) -> float:
        return self._clock.now

    def run_in_executor(self, *arguments: Any) -> asyncio.Future[Any]:
        job = super().run_in_executor(*arguments)
        self._clock.jobs.add(job)
        job.add_done_callback(self._clock.jobs.discard)
        return job


def run[T](main: Coroutine[Any, Any, T]) -> T:
    """Like `asyncio.run`."""
    with pytest.MonkeyPatch.context() as patch, asyncio.Runner(loop_factory=_Loop) as runner:
        now = runner.get_loop().time
        epoch = time.time() - now()
        patch.setattr("pytikv.rt.aio.monotonic", now)
        patch.setattr("pytikv.rt.fault_proxy.monotonic", now)
        patch.setattr("pytikv.rt.aio.wall_time", lambda: epoch + now())
        return runner.run(main)
