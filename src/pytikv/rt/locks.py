"""Locks for data that an event loop shares with blocking threads.

Hold them only for short, bounded work, never while waiting for the network or another task. In the child of a fork
they are free, even if another thread of the parent held them.
"""

from __future__ import annotations

import threading
from typing import Any

from pytikv.rt.forks import in_child


def mutex() -> threading.RLock:
    """Return a new reentrant lock."""
    lock = threading.RLock()
    in_child(lock, _free, first=True)
    return lock


def _free(lock: Any) -> None:
    # The thread that forked keeps its locks, since it will release them.
    if lock.acquire(blocking=False):
        lock.release()
    else:
        # `logging` frees its locks with this method too.
        lock._at_fork_reinit()
