"""Ctrl-C at a chosen point of the library's code."""

import ctypes
import dis
import gc
import itertools
import os
import sys
import threading
import traceback
import warnings
from collections.abc import Iterator
from types import FrameType, FunctionType
from typing import Any

import pytest

import pytikv

PACKAGE = os.path.dirname(pytikv.__file__)
_AFTER_AWAIT = 3  # in the two lowest bits of the argument of RESUME


class TimeLimit(Exception):
    """An exception from a signal handler, like the soft time limit of Celery."""


@pytest.fixture
def leftovers_of_interrupts(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Allow coroutines that never started, and collect the test's garbage so that it cannot fail a later test."""
    report = sys.unraisablehook

    def report_others(failure: Any) -> None:
        # Python fails to issue a warning if the collector runs inside the constructor of a named tuple.
        if repr(failure.exc_value) != "KeyError('__import__')":
            report(failure)

    monkeypatch.setattr(sys, "unraisablehook", report_others)
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "coroutine .* was never awaited")
        yield
        gc.collect()


def _checks_for_signals(frame: FrameType) -> bool:
    """Return whether a signal handler could run at this "call" event of the profiler.

    Python checks for signals in the RESUME instruction, unless it follows an `await`. `throw()` skips RESUME.
    """
    opcode, argument = frame.f_code.co_code[frame.f_lasti :][:2]
    return dis.opname[opcode] == "RESUME" and argument & 3 != _AFTER_AWAIT


def send(kind: type[BaseException]) -> None:
    """Let an exception arrive in this function as from another thread."""
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(threading.get_ident()), ctypes.py_object(kind))


send_in_library = FunctionType(send.__code__, {**globals(), "__name__": "pytikv.anywhere"})
"""The same, in a function that counts as pytikv's."""


class Interrupt:
    """Raises an exception in this thread at the given call or end of a call, where Python runs signal handlers.

    Only the code of files whose path contains `within` counts. With `is_sent`, the exception comes as from another
    thread, and not from a signal handler. With `at_locks`, only the moments right after a lock was acquired count.
    """

    def __init__(
        self,
        number: int,
        kind: type[BaseException],
        within: str = "pytikv",
        *,
        is_sent: bool = False,
        at_locks: bool = False,
    ) -> None:
        self._is_sent = is_sent
        self._at_locks = at_locks
        self._within = within
        self._left = number
        self._kind = kind
        self.has_come = False
        self.place = ""
        """The innermost functions that were interrupted."""

    def __enter__(self) -> Interrupt:
        sys.setprofile(self._profile)
        return self

    def __exit__(self, *_: object) -> None:
        sys.setprofile(None)

    def _profile(self, frame: FrameType, event: str, function: Any) -> None:
        if event not in ("call", "c_return") or self._within not in frame.f_code.co_filename:
            return
        if self._at_locks and getattr(function, "__name__", "") not in ("__enter__", "acquire"):
            return
        if event == "call" and not _checks_for_signals(frame):
            return
        self._left -= 1
        if self._left < 0:
            sys.setprofile(None)
            self.has_come = True
            stack = itertools.islice(traceback.walk_stack(frame), 6)
            self.place = " < ".join(f"{each.f_code.co_qualname}:{line}" for each, line in stack)
            if not self._is_sent:
                raise self._kind
            # This argument would make the function look like a signal handler.
            del frame
            send_in_library(self._kind)
