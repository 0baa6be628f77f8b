"""Protects calls into native code that release the GIL while the program exits.

When the interpreter shuts down, CPython stops every daemon thread that asks for the GIL. Inside C++ or Rust code, such
a thread may still use a database that the exit closes. So such calls go through `guarded`: the program waits for
running calls before it exits, and a thread that starts another call then ends silently.
"""

import atexit
import threading
import time
from collections.abc import Callable
from typing import Final

from pytikv.rt.clock import monotonic
from pytikv.rt.forks import in_every_child, notice_fork

_LONGEST_WAIT_S: Final = 10.0
_running: Final[list[None]] = []  # one entry for each call; append and pop are atomic, and cheaper than a lock
_exiting: int | None = None  # the thread that runs the exit handlers; it may still close databases


def guarded[T](function: Callable[..., T], *args: object) -> T:
    """Return `function(*args)`. Raises SystemExit in other threads while the program exits. Do not nest."""
    _running.append(None)
    try:
        if _exiting is not None and _exiting != threading.get_ident():
            raise SystemExit
        return function(*args)
    finally:
        _running.pop()


def _at_exit() -> None:
    global _exiting
    notice_fork()
    _exiting = threading.get_ident()
    deadline = monotonic() + _LONGEST_WAIT_S
    while _running and monotonic() < deadline:
        time.sleep(0.0005)


atexit.register(_at_exit)
# The threads of the running calls do not exist in a forked child.
in_every_child(_running.clear)
