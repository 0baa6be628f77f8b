"""Waiting for a condition that another thread, task or process brings about, if there is no event to wait for."""

from __future__ import annotations

import asyncio
import time
import timeit
from collections.abc import Callable

from pytikv.rt.interface import Runtime

_NEVER = "the condition was not met in time"


def until(condition: Callable[[], object], seconds: float = 20.0) -> None:
    """Block until the condition is true. Fail the test after `seconds`."""
    end = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < end, _NEVER
        time.sleep(0.002)


def takes_less(seconds: float, action: Callable[[], object]) -> bool:
    """Return whether `action` finishes within `seconds`. It gets five tries, because the machine may be busy."""
    return any(timeit.timeit(action, number=1) < seconds for _ in range(5))


async def until_async(condition: Callable[[], object], what: object = _NEVER, *, rt: Runtime | None = None) -> None:
    """Wait up to 20 s for the condition, under asyncio or by the clock of `rt`, which may be simulated."""
    now, sleep = (time.monotonic, asyncio.sleep) if rt is None else (rt.now, rt.sleep)
    end = now() + 20
    while not condition():
        assert now() < end, what
        await sleep(0.01)
