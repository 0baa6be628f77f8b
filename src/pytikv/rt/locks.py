"""Locks for data that threads and event loops share. In the child of a fork they are free, whoever held them.

CPython 3.14 can run a signal handler after `with lock:` has acquired the lock, but before the block begins. If the
handler raises, as for Ctrl-C, the lock stays held. Each kind of lock has its own remedy:

* A `mutex()` is a plain lock and costs nothing extra. It guards short, bounded work inside a call, and is never held
  around a call. So a thread that still owns one after an interrupted call has leaked it (`release_leaked`).
* An `OuterMutex` is for locks outside or around calls. It releases itself, which costs a Python call for each block.
"""

from __future__ import annotations

import operator
import threading
from typing import TYPE_CHECKING, Any

from pytikv.introspection.frames import is_interrupt, may_be_sent
from pytikv.rt.forks import in_child, owners_with


def mutex() -> threading.RLock:
    """Return a new reentrant lock. Never hold it during a blocking call, or while waiting for another task."""
    lock = threading.RLock()
    in_child(lock, _free, first=True)
    return lock


def release_leaked(error: BaseException) -> None:
    """If `error` is an interrupt, release each `mutex()` that this thread owns. For the end of a blocking call."""
    if is_interrupt(error) or may_be_sent(error):
        for lock in owners_with(_free):
            while lock._is_owned():
                lock.release()


class OuterMutex:
    """A reentrant lock for `with` blocks that may make blocking calls, or that run outside of any call."""

    __slots__ = ("__weakref__", "lock")

    def __init__(self) -> None:
        self.lock: Any = threading.RLock()
        in_child(self, lambda self: _free(self.lock), first=True)

    def __enter__(self) -> None:
        try:
            self.lock.acquire()
        except BaseException:
            # The interrupt came either during the wait for another thread, or right after the acquisition.
            if self.lock._is_owned():
                self.lock.release()
            raise

    if TYPE_CHECKING:

        def __exit__(self, *_: object) -> None: ...

    else:
        # A method in Python could be interrupted before its first line.
        __exit__ = property(operator.attrgetter("lock.__exit__"))


def _free(lock: Any) -> None:
    # The thread that forked keeps its locks, since it will release them.
    if lock.acquire(blocking=False):
        lock.release()
    else:
        # `logging` frees its locks with this method too.
        lock._at_fork_reinit()
