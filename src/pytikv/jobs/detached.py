"""Run a job's cleanup independently of its call, which may have passed its deadline or been cancelled."""

import contextlib
from collections.abc import Awaitable, Callable
from typing import Final

from pytikv.calls.current import deadline, forget_ambient
from pytikv.calls.outcome import uncounted
from pytikv.errors import ClientClosed, TikvError
from pytikv.observe.telemetry import forget_record
from pytikv.rt.interface import Runtime
from pytikv.rt.shared import SharedFuture

TIMEOUT_S: Final = 5.0


def start_detached(rt: Runtime, work: Callable[[], Awaitable[object]], on_end: Callable[[], object]) -> None:
    """Run `work` in the background for up to `TIMEOUT_S`, ignoring any TikvError, and then call `on_end`."""

    async def attempt() -> None:
        forget_ambient()
        forget_record()
        try:
            with contextlib.suppress(TikvError), deadline(TIMEOUT_S):
                await uncounted(work())
        finally:
            on_end()

    try:
        rt.spawn(attempt(), name="end a job")
    except ClientClosed:
        on_end()


async def run_detached(rt: Runtime, work: Callable[[], Awaitable[object]]) -> None:
    """Like `start_detached`, but wait until `work` has ended."""
    ended = SharedFuture[None]()
    start_detached(rt, work, lambda: ended.set_result(None))
    with contextlib.suppress(TimeoutError):
        await rt.wait(ended, rt.now() + 2 * TIMEOUT_S)
