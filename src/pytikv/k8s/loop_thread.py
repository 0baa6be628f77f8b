"""An event loop in its own thread, for background work of a blocking program."""

import asyncio
import contextlib
import threading
from collections.abc import Callable, Coroutine
from typing import Any, Final

_JOIN_S: Final = 10.0


class LoopThread:
    """Runs a coroutine until it ends or `stop` cancels it."""

    def __init__(self, main: Coroutine[Any, Any, None], name: str) -> None:
        self._loop = asyncio.new_event_loop()
        self._main = self._loop.create_task(main, name=name)
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        # At its end, the runner closes generators, the executor and the loop.
        with asyncio.Runner(loop_factory=lambda: self._loop), contextlib.suppress(asyncio.CancelledError):
            self._loop.run_until_complete(self._main)

    def call(self, function: Callable[..., object], *arguments: Any) -> None:
        """Call a function in the thread soon. Does nothing if the thread has ended."""
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(function, *arguments)

    def stop(self) -> None:
        """Cancel the coroutine and wait until it has cleaned up. Can be called repeatedly."""
        self.call(self._main.cancel)
        if threading.current_thread() is not self._thread:
            self._thread.join(_JOIN_S)
