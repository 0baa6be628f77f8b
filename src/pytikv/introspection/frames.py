"""Reads the frames of tracebacks, mainly to tell the exceptions of signal handlers from failures of our own code.

Python passes the interrupted frame to a handler. So the traceback of a handler's exception has a frame whose argument
is the frame before it. Source: the documentation of Python's `signal.signal`.

Another thread can send an exception too, with `PyThreadState_SetAsyncExc`, as Dramatiq's time limit does. It has no
arguments. pytikv and the libraries below it raise only their own classes, so another class that appears in their code
has come from outside. In a user's callback, it counts as the failure of that callback, unless it is no `Exception`.
"""

import contextlib
import sys
from functools import partial
from types import FrameType
from typing import Any, Final

_OWN_MODULES: Final = "pytikv."
_LIBRARIES: Final = sys.stdlib_module_names | {"pytikv", "google", "hpack"}


def is_interrupt(error: BaseException | None) -> bool:
    """Return whether `error` is Ctrl-C or an exit, or came from a signal handler or another thread."""
    if isinstance(error, (KeyboardInterrupt, SystemExit)):
        return True
    if error is None or (entry := error.__traceback__) is None:
        return False
    while entry.tb_next is not None:
        if _is_handler(entry.tb_next.tb_frame, entry.tb_frame):
            return True
        entry = entry.tb_next
    return not _is_library(type(error).__module__) and may_be_sent(error)


def may_be_sent(error: BaseException) -> bool:
    """Return whether another thread may have sent `error`, whatever its class."""
    entry = error.__traceback__
    if entry is None or error.args or _has_own_constructor(type(error)):
        return False
    if not isinstance(error, Exception):
        return True
    while entry.tb_next is not None:
        entry = entry.tb_next
    return _is_library(entry.tb_frame.f_globals.get("__name__", ""))


def _is_library(module: str) -> bool:
    return module.partition(".")[0] in _LIBRARIES


def _has_own_constructor(kind: type) -> bool:
    """Return whether the class may keep its details outside `args`, as pydantic's ValidationError does."""
    return any("__new__" in vars(base) for base in kind.__mro__ if base.__module__ != "builtins")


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


def clear_own_frames(error: BaseException) -> None:
    """Delete the variables of our own frames that `error` has ended, so that a caller who stores it keeps none alive.

    The traceback still shows every line, and the frames of other code keep their variables.
    """
    entry = error.__traceback__
    while entry is not None:
        frame = entry.tb_frame
        if frame.f_globals.get("__name__", "").startswith(_OWN_MODULES):
            # A frame that still runs cannot be cleared.
            with contextlib.suppress(RuntimeError):
                frame.clear()
        entry = entry.tb_next


def level_of_program() -> int:
    """Return the `stacklevel` with which a warning of the calling function names the program's call of pytikv."""
    frame, level = sys._getframe(1), 1
    while frame.f_back is not None and frame.f_globals.get("__name__", "").startswith(_OWN_MODULES):
        frame, level = frame.f_back, level + 1
    return level
