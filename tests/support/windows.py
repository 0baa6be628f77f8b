"""A pytest plugin for Windows, which skips the tests whose own means exist only on POSIX. Elsewhere it does nothing.

A test that forks, sets an alarm or sends a signal to another process needs no mark. It is reported as skipped if *test
code* misses such a function, or if it starts a local cluster. The same error in the library still fails the test.
Use `posix_only` for a test that runs on Windows, but expects the behaviour of POSIX.
"""

import os
import re
import shutil
import signal
import sys
import threading
import traceback
from collections.abc import Generator
from pathlib import Path
from typing import Any, BinaryIO

import pytest
import typer.testing

from tests.support.paths import ROOT

IS_WINDOWS = sys.platform == "win32"

_NAMES = (
    r"(SIG[A-Z0-9]+|ITIMER_REAL|alarm|setitimer|pthread_\w+|AF_UNIX|chown|fork|gete?uid|getpgid|killpg|mkfifo|openpty"
    r"|register_at_fork|setsid)"
)
_MISSING = re.compile(
    rf"module '(os|signal|socket)'.* has no attribute '{_NAMES}'|cannot import name '{_NAMES}'"
    r"|No module named '(fcntl|pty|pwd|resource|termios|uvloop)'"
)
_REFUSED = re.compile(r"needs? Linux or macOS|Unsupported signal|cannot find context for 'fork(server)?'")
_REASON = "Skipped: the test needs POSIX"


def posix_only(reason: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(IS_WINDOWS, reason=reason)


has_modes = posix_only("files on Windows have no POSIX permissions")
any_name = posix_only("Windows forbids some characters in the names of files")


def needs_posix(error: BaseException) -> bool:
    if _REFUSED.search(str(error)) and not isinstance(error, AssertionError):
        return True
    if not isinstance(error, (AttributeError, ImportError)) or not _MISSING.search(str(error)):
        return False
    files = [Path(frame.filename) for frame in traceback.extract_tb(error.__traceback__)]
    ours = [file for file in files if file.is_relative_to(ROOT / "tests") or file.is_relative_to(ROOT / "src")]
    # A failure in the fixtures of all tests would otherwise skip every test.
    return bool(ours) and ROOT / "tests" / "conftest.py" not in ours and ours[-1].is_relative_to(ROOT / "tests")


def pytest_configure(config: pytest.Config) -> None:
    if not IS_WINDOWS:
        return
    patch, terminate = pytest.MonkeyPatch(), os.kill
    config.add_cleanup(patch.undo)

    def kill(pid: int, number: int) -> None:
        """Windows' own `os.kill` ends the process whatever the signal, and sends Ctrl-C to the console for 0."""
        if pid == os.getpid():
            signal.raise_signal(number)
        elif number == signal.SIGTERM:
            terminate(pid, number)
        else:
            raise ValueError(f"Unsupported signal: {number}")

    patch.setattr(os, "kill", kill)
    patch.setattr(os, "symlink", _refuse_link)
    # Wine shows Linux's /proc. The leak guard would read each descriptor twice for each test, and find no socket.
    patch.setattr("pytikv.testing.leaks._open_sockets", set)
    patch.setattr(typer.testing, "_NamedTextIOWrapper", _CommandStream)
    config.pluginmanager.register(_Skipper())


def _refuse_link(*_: object, **__: object) -> None:
    """Windows asks for a privilege, and Wine only pretends. pytest itself tries to create links, and ignores errors."""
    raise NotImplementedError("a test with a symbolic link needs Linux or macOS")


class _CommandStream(typer.testing._NamedTextIOWrapper):
    """A stream of `CliRunner` that writes LF, as the real command does into a pipe."""

    def __init__(self, buffer: BinaryIO, name: str, mode: str, **options: Any) -> None:
        super().__init__(buffer, name, mode, newline="\n" if mode == "w" else None, **options)


class _Skipper:
    @pytest.hookimpl(wrapper=True)
    def pytest_make_collect_report(self) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
        report = yield
        if report.failed:
            error = report.call.excinfo.value
            _skip_if_explained(report, error.__cause__ or error)
        return report

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, call: pytest.CallInfo) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.failed and call.excinfo is not None and call.when != "teardown":
            _skip_if_explained(report, call.excinfo.value)
        return report


def _skip_if_explained(report: pytest.CollectReport | pytest.TestReport, error: BaseException) -> None:
    if needs_posix(error):
        report.outcome = "skipped"
        report.longrepr = (__file__, 1, _REASON)


def copy_open_store(source: str | Path, target: Path) -> None:
    """Copy the folder of a store, as a crash would leave it. Windows lets nobody read RocksDB's empty lock file."""
    shutil.copytree(source, target, ignore=shutil.ignore_patterns("LOCK"))


def press_ctrl_c() -> None:
    """Interrupt the main thread as the terminal would."""
    if IS_WINDOWS:
        # As with the console's Ctrl-C, the handler runs in another thread, and no system call is interrupted.
        signal.raise_signal(signal.SIGINT)
    else:
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
