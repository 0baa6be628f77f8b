"""Replaces the handlers of signals for a block, and keeps waits open to Ctrl-C."""

import contextlib
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Final

_DAY_S: Final = 86_400.0
_SIGNAL_CHECK_S: Final = 0.05 if sys.platform == "win32" else _DAY_S


def longest_block_s() -> float:
    """Return how long this thread may wait in one call. On Windows, Ctrl-C interrupts neither locks nor `select`."""
    return _SIGNAL_CHECK_S if threading.current_thread() is threading.main_thread() else _DAY_S


def join(thread: threading.Thread) -> None:
    """Wait for the end of a thread. Ctrl-C interrupts the wait on every system."""
    while thread.is_alive():
        thread.join(longest_block_s())


@contextlib.contextmanager
def handling(handler: Callable[[int, FrameType | None], object], *numbers: int) -> Iterator[None]:
    """Call `handler` for these signals within the block. Outside the main thread, nothing changes."""
    is_main = threading.current_thread() is threading.main_thread()
    before = {number: signal.signal(number, handler) for number in numbers if is_main}
    try:
        yield
    finally:
        for number, former in before.items():
            signal.signal(number, former)
