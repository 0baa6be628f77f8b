"""Detect threads, sockets and asyncio tasks that a test leaves behind.

The guard compares the state before and after the test. Threads and sockets get a moment to close. A socket that was
only closed by the garbage collector counts as a leak. Tasks are found by asyncio's log messages ("Task was destroyed
but it is pending", "Task exception was never retrieved"). Sockets are counted through /proc, so only on Linux.
"""

import contextlib
import logging
import os
import threading
import time
from collections.abc import Callable, Collection

from pytikv.introspection import collector
from pytikv.rt.clock import monotonic

_PATIENCE_SECONDS = 10.0
_SHARED_THREADS = ("pytikv-housekeeper", "asyncio_", "ThreadPoolExecutor", "pytest_timeout")
"""Name prefixes of threads that belong to the process or to the executor of an event loop."""


class LeakGuard:
    """Finds threads, sockets and tasks that a test leaves behind.

    Create the guard before the test. `finish` returns a line for each leak.
    """

    def __init__(self) -> None:
        self._threads = set(threading.enumerate())
        self._sockets = _open_sockets()
        self.complaints = _Complaints()
        logging.getLogger("asyncio").addHandler(self.complaints)

    def finish(self) -> list[str]:
        """Return the leaks. Waits up to ten seconds for threads to end."""
        leaks = [f"thread {name!r}" for name in _left_after(_PATIENCE_SECONDS, self._new_threads)]
        left = _left_after(_PATIENCE_SECONDS / 4, lambda: _open_sockets() - self._sockets)
        if left:
            # The collection also triggers the messages about unreferenced tasks.
            collector.collect()
            still = _open_sockets() - self._sockets
            leaks += [f"{len(left)} open sockets" + ("" if still else " (closed by the garbage collector)")]
        logging.getLogger("asyncio").removeHandler(self.complaints)
        return leaks + self.complaints.texts

    def _new_threads(self) -> list[str]:
        names = (thread.name for thread in threading.enumerate() if thread not in self._threads)
        return [name for name in names if not name.startswith(_SHARED_THREADS)]


def _left_after(seconds: float, find: Callable[[], Collection[str]]) -> Collection[str]:
    """Wait until `find` returns nothing, for at most `seconds`. Return its last result."""
    end = monotonic() + seconds
    while True:
        left = find()
        if not left or monotonic() > end:
            return left
        time.sleep(0.002)


class _Complaints(logging.Handler):
    """Collects the errors of asyncio's logger."""

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.texts: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.texts.append("asyncio: " + record.getMessage().splitlines()[0])


def _open_sockets() -> set[str]:
    """Return the inodes of this process's sockets. Empty if /proc is not available."""
    try:
        descriptors = os.listdir("/proc/self/fd")
    except OSError:
        return set()
    targets = []
    for descriptor in descriptors:
        # A descriptor may have been closed since it was listed.
        with contextlib.suppress(OSError):
            targets.append(os.readlink(f"/proc/self/fd/{descriptor}"))
    return {target for target in targets if target.startswith("socket:")}
