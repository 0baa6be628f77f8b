"""Lets the exceptions of signal handlers pass through our own code.

A handler's exception, such as a task queue's time limit, can appear at any point of the main thread and can have any
class, also TimeoutError or another OSError. It must reach the caller of a blocking client. So code that catches such a
wide class, and does not raise the same exception again, first calls `pass_interrupt`. `introspection.frames` tells how
such an exception is recognized.
"""

import sys
from types import TracebackType

from pytikv.introspection.frames import is_interrupt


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
