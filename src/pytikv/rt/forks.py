"""Notices that this process is the child of a fork, and lets objects give up the state of the parent.

The rule: whatever exists at the fork belongs to the parent. The child has only the thread that forked, and copies of
the parent's sockets and locks. An object that holds such state says with `in_child` how its copy gives that state up.
The actions run in the order of their objects, oldest first, after the locks were freed (`rt.locks`).

`os.fork` runs the actions at once. A server that forks in C, such as uWSGI, tells Python nothing. So code calls
`notice_fork` before it uses such state, and the first of these calls in the child runs the actions.

`client.inherited` connects blocking clients again.
"""

import atexit
import contextlib

# Its fork hook takes a lock that an importing thread may need. Hooks run in reverse, so ours must be registered later.
import logging  # noqa: F401  # pyright: ignore[reportUnusedImport]  # only its hook is needed
import mmap
import os
import sys
import threading
import time
import weakref
from collections.abc import Callable
from typing import Any, Final

from pytikv._support.interrupts import pass_interrupt
from pytikv.introspection import unfinished_imports
from pytikv.rt.clock import monotonic

FORKED: Final = (
    "this process was forked, and this object was created before the fork, so it belongs to the parent process: "
    "create a new one in this process"
)
"""The message of ClientClosed for a transaction, scan, watch or other object of the parent."""

_MADV_WIPEONFORK: Final = 18  # Linux 4.14, include/uapi/asm-generic/mman-common.h
_UNKNOWN_ADVICE: Final = -1
_LONGEST_WAIT_S: Final = 5.0
_POLL_S: Final = 0.002


class _ProcessId:
    """Like the page of `_new_mark`, at the cost of a system call."""

    _pid = 0

    def __getitem__(self, index: int) -> int:
        return os.getpid() == self._pid

    def __setitem__(self, index: int, value: int) -> None:
        self._pid = os.getpid()


def _new_mark() -> mmap.mmap | _ProcessId:
    """Return memory that the kernel fills with zeros in the child of a fork, or a substitute."""
    if sys.platform == "linux":
        page = mmap.mmap(-1, 1, flags=mmap.MAP_PRIVATE)
        # An emulator may accept any advice and follow none.
        if _accepts(page.madvise, _MADV_WIPEONFORK) and not _accepts(page.madvise, _UNKNOWN_ADVICE):
            return page
    return _ProcessId()


def _accepts(advise: Callable[[int], None], advice: int) -> bool:
    try:
        advise(advice)
    except OSError:
        return False
    return True


is_same_process: Final = _new_mark()
"""Its item 0 is false from a fork until the actions have run. Fast paths test it before they call `notice_fork`."""
is_same_process[0] = True

depth = 0
"""Grows with each fork that was noticed. An object that has seen another number belongs to an ancestor."""

_Actions = dict[weakref.ref[Any], Callable[[Any], object]]
_first: Final[_Actions] = {}
_then: Final[_Actions] = {}
# These two are kept by process id, because a fork may come while another thread runs the actions.
_locks: Final[dict[int, threading.RLock]] = {}
_acting: Final[set[int]] = set()


def in_child[T](owner: T, action: Callable[[T], object], *, first: bool = False) -> None:
    """Call `action(owner)` in the child of every later fork, as long as `owner` exists.

    The action must not wait, send, or refer to `owner` itself. Actions with `first` run before all others.
    """
    # An earlier fork must not count for an object of this process.
    notice_fork()
    actions = _first if first else _then
    # The callback is no Python function, in which the exception of a signal handler would be lost.
    actions[weakref.ref(owner, actions.pop)] = action


def in_every_child(action: Callable[[], object]) -> None:
    """Like `in_child`, for the state of a module. `action` is kept for ever."""
    in_child(action, lambda _: action(), first=True)


def owners_with(action: Callable[[Any], object]) -> list[Any]:
    """Return the objects that still exist, and were passed to `in_child` with `action` and `first`."""
    owners = [reference() for reference, known in _first.copy().items() if known is action]
    return [owner for owner in owners if owner is not None]


def notice_fork() -> None:
    """Run the actions if this process was forked and they have not run yet. Other threads wait for their end."""
    if is_same_process[0]:
        return
    pid = os.getpid()
    with _locks.setdefault(pid, threading.RLock()):
        # Another thread was first, or an action has called this function.
        if is_same_process[0] or pid in _acting:
            return
        try:
            _acting.add(pid)
            _run_actions()
        except Exception:
            # After an interrupt, the next call runs the actions again. A failed action would only fail again.
            pass_interrupt()
            is_same_process[0] = True
            raise
        finally:
            _acting.discard(pid)
        is_same_process[0] = True


def _run_actions() -> None:
    global depth
    depth += 1
    # If an action fails, the stack still runs the others.
    with contextlib.ExitStack() as stack:
        for reference, action in reversed([*_first.copy().items(), *_then.copy().items()]):
            if (owner := reference()) is not None:
                stack.callback(action, owner)


def _before_fork() -> None:
    """Wait a few seconds at most until no other thread imports."""
    deadline = monotonic() + _LONGEST_WAIT_S
    while unfinished_imports.of_other_threads() and monotonic() < deadline:
        # Python has no public event for the end of another thread's import, so this polls.
        time.sleep(_POLL_S)


def _after_fork() -> None:
    # This is only possible now. Later, an unfinished import may be that of a thread of the child.
    unfinished_imports.remove()
    notice_fork()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_child=_after_fork)
# The destructors of a child that has made no call must not end what the parent still uses.
atexit.register(notice_fork)
