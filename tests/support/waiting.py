"""Waiting for a condition that another thread, task or process brings about, if there is no event to wait for."""

import asyncio
import re
import time
from collections.abc import Callable

import pytest

from pytikv.errors import TikvError
from pytikv.rt.interface import Runtime

_NEVER = "the condition was not met in time"


def until(condition: Callable[[], object], seconds: float = 100.0) -> None:
    """Block until the condition is true. Fail the test after `seconds`."""
    began = time.monotonic()
    while not condition():
        waited = time.monotonic() - began
        assert waited < seconds, _NEVER
        # A long wait looks less often, and so leaves the processor to what it waits for.
        time.sleep(min(0.002 + waited / 50, 0.05))


async def until_async(condition: Callable[[], object], what: object = _NEVER, *, rt: Runtime | None = None) -> None:
    """Wait up to 100 s for the condition, under asyncio or by the clock of `rt`, which may be simulated."""
    now, sleep = (time.monotonic, asyncio.sleep) if rt is None else (rt.now, rt.sleep)
    end = now() + 100
    while not condition():
        assert now() < end, what
        await sleep(0.01)


def error_at_timeout(call: Callable[[float], object], seconds: float, *, match: str) -> TikvError:
    """Return the error of `call(timeout)`, which is retried until that timeout. Its message must match.

    On a slow machine, a short timeout may end an earlier step of the call instead. So the timeout grows from `seconds`.
    """
    for timeout in (seconds, 8 * seconds, 64 * seconds):
        with pytest.raises(TikvError) as caught:
            call(timeout)
        if re.search(match, str(caught.value)):
            break
    caught.match(match)
    return caught.value
