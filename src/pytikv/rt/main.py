"""Run a server program on asyncio until it ends or receives a signal.

The first SIGINT or SIGTERM asks the program to stop; a second signal cancels the program. On Windows, Ctrl-Break
counts too. Uses uvloop if it is installed.
"""

import asyncio
import contextlib
import logging
import signal
import sys
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

from pytikv._support.signals import handling
from pytikv.rt.aio import AioRuntime
from pytikv.rt.guard import watch_guard

_log = logging.getLogger("pytikv")
_ENDS_SOON_S = 1.0


StopRequest = asyncio.Event
"""An event that is set when the program should stop."""


def log_to_stderr() -> None:
    """Log to standard error, unless logging is already configured."""
    logging.basicConfig(stream=sys.stderr, level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s %(message)s")


def run_main(main: Callable[[AioRuntime, StopRequest], Coroutine[Any, Any, int]]) -> int:
    """Run `main(rt, stop)` and return its exit code, or 130 if a second signal cancelled it."""
    with asyncio.Runner(loop_factory=_loop_factory()) as runner:
        try:
            return runner.run(_run(main))
        except asyncio.CancelledError:
            return 130


async def unless_stopped(work: Coroutine[Any, Any, None], stop: StopRequest) -> bool:
    """Await `work`.

    If the program should stop and the work does not end soon, cancel the work. Return whether the work was completed.
    """
    working, stopping = asyncio.ensure_future(work), asyncio.ensure_future(stop.wait())
    try:
        await asyncio.wait((working, stopping), return_when=asyncio.FIRST_COMPLETED)
        await asyncio.wait((working,), timeout=_ENDS_SOON_S)
        if working.done():
            working.result()
            return True
        return False
    finally:
        stopping.cancel()
        working.cancel()
        await asyncio.wait((working, stopping))


def _loop_factory() -> Callable[[], asyncio.AbstractEventLoop]:
    try:
        import uvloop
    except ImportError:
        return asyncio.new_event_loop
    return uvloop.new_event_loop


async def _run(main: Callable[[AioRuntime, StopRequest], Coroutine[Any, Any, int]]) -> int:
    loop, task, stop = asyncio.get_running_loop(), asyncio.current_task(), asyncio.Event()
    assert task is not None

    def on_signal(number: signal.Signals) -> None:
        if stop.is_set():
            task.cancel()
        else:
            _log.info("%s: stopping", number.name)
            stop.set()

    with _handling_signals(loop, on_signal):
        rt = AioRuntime(loop)
        try:
            return await main(rt, stop)
        finally:
            await rt.close()


@contextlib.contextmanager
def _handling_signals(loop: asyncio.AbstractEventLoop, on_signal: Callable[[signal.Signals], None]) -> Iterator[None]:
    if sys.platform == "win32":
        # The loop has no signal handlers of its own here.
        def post(number: int, _: object = None) -> None:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(on_signal, signal.Signals(number))

        watch_guard(lambda: post(signal.SIGTERM))
        with handling(post, signal.SIGINT, signal.SIGTERM, signal.SIGBREAK):
            yield
    else:
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(number, on_signal, number)
        yield
