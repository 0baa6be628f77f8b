"""Runs a part of a test in a forked child of the test's process."""

import faulthandler
import os
import pickle
import signal
import traceback
import warnings
from collections.abc import Callable
from typing import Any, NoReturn

import pytest

from pytikv.rt import forks

_PATIENCE_S = 50
_notice_fork = forks.notice_fork
_is_told = True


@pytest.fixture(autouse=True, params=["told", "untold"])
def either_fork(request, monkeypatch):
    """Runs each test also with forks of which pytikv is not told, like those of a server that forks in C."""
    monkeypatch.setitem(globals(), "_is_told", request.param == "told")
    return request.param


def _fork() -> int:
    # A real fork in C could hang here, because the test's servers are threads that wait for the GIL.
    forks.notice_fork = _notice_fork if _is_told else lambda: None
    try:
        # Python warns of every fork of a process with threads.
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            return os.fork()
    finally:
        forks.notice_fork = _notice_fork


def start_child(work: Callable[[], Any]) -> Callable[[], Any]:
    """Fork, and return a function that waits for the result of `work`. It fails if the child fails or hangs."""
    reading, writing = os.pipe()
    pid = _fork()
    if pid == 0:
        _be_child(work, writing)
    os.close(writing)

    def result() -> Any:
        with open(reading, "rb") as pipe:
            report = pipe.read()
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        assert code == 0, f"the child ended with {code}; -14 means that it hung"
        failure, value = pickle.loads(report)
        assert failure is None, f"in the child:\n{failure}"
        return value

    return result


def forked(work: Callable[[], Any]) -> Any:
    """Return the result of `work` in a forked child."""
    return start_child(work)()


def _be_child(work: Callable[[], Any], writing: int) -> NoReturn:
    try:
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        faulthandler.register(signal.SIGALRM, file=2, chain=True)
        signal.alarm(_PATIENCE_S)
        try:
            report = pickle.dumps((None, work()))
        except BaseException:
            report = pickle.dumps((traceback.format_exc(), None))
        with open(writing, "wb") as pipe:
            pipe.write(report)
    finally:
        # The child never returns to pytest.
        os._exit(0)
