"""Tells the exceptions of signal handlers from the failures of our own code.

A handler's exception, such as a task queue's time limit, can appear at any point of the main thread and can have any
class, also TimeoutError or another OSError. It must reach the caller of a blocking client. So code that catches such a
wide class, and does not raise the same exception again, first calls `pass_interrupt`.

Python passes the interrupted frame to a handler. So the traceback of a handler's exception has a frame whose argument
is the frame before it. Source: the documentation of Python's `signal.signal`.
"""

from __future__ import annotations

import sys
from functools import partial
from types import FrameType, TracebackType
from typing import Any, Final

__all__ = ["ignore_timeout", "is_interrupt", "pass_interrupt"]

_OWN_MODULES: Final = "pytikv."


def is_interrupt(error: BaseException | None) -> bool:
    """Return whether `error` is Ctrl-C or an exit, or was raised by a signal handler."""
    if isinstance(error, (KeyboardInterrupt, SystemExit)):
        return True
    entry = None if error is None else error.__traceback__
    while entry is not None and entry.tb_next is not None:
        if _is_handler(entry.tb_next.tb_frame, entry.tb_frame):
            return True
        entry = entry.tb_next
    return False


def pass_interrupt() -> None:
    """In an `except` block, raise the caught exception again if it `is_interrupt`."""
    if is_interrupt(sys.exception()):
        raise  # the caller's exception


class ignore_timeout:
    """Like `contextlib.suppress(TimeoutError)`, except for the TimeoutError of a signal handler."""

    __slots__ = ()

    def __enter__(self) -> None:
        pass

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        return isinstance(error, TimeoutError) and not is_interrupt(error)


def _is_handler(frame: FrameType, interrupted: FrameType) -> bool:
    if frame.f_globals.get("__name__", "").startswith(_OWN_MODULES):
        return False
    code, variables = frame.f_code, dict(frame.f_locals)
    for value in variables.values():
        if value is interrupted or (type(value) is tuple and any(item is interrupted for item in value[:3])):
            return True
    # A handler may have deleted its arguments, or changed the frame to walk up the stack.
    signal: Any = sys.modules.get("signal")
    if signal is None:
        return False
    if all(name in variables for name in code.co_varnames[: code.co_argcount]):
        numbers = [value for value in variables.values() if isinstance(value, int) and 0 < value < signal.NSIG]
    else:
        numbers = signal.valid_signals()
    return any(_code_of(signal.getsignal(number)) is code for number in numbers)


def _code_of(handler: object) -> object:
    function = handler.func if isinstance(handler, partial) else handler
    return getattr(function, "__code__", None)
