"""A pytest plugin that skips the tests which need a package that the locks do not install on this machine.

A test may need the package in a fixture, a thread, or a process that another process starts. So tests have no mark for
this. Instead, a stand-in for each missing package is put on the path of all processes. Importing it fails as before,
and leaves a trace. A test that fails after such an import is reported as skipped. If all packages are installed, as in
the full run of CI, the plugin does nothing.
"""

import importlib.util
import os
import tempfile
from collections.abc import Generator
from pathlib import Path

import pytest

REASONS = {
    "rocksdict": "a store on disk needs rocksdict, which is not installed",
    "hdrh": "pytikv bench needs hdrhistogram, which is not installed",
}
_STAND_IN = """\
open(__file__.removesuffix(".py") + ".wanted", "w").close()
raise ModuleNotFoundError(f"No module named {__name__!r}", name=__name__)
"""


def pytest_sessionstart(session: pytest.Session) -> None:
    config = session.config
    missing = [name for name in REASONS if importlib.util.find_spec(name) is None]
    # Each worker of xdist needs stand-ins of its own, and would inherit those of the controller.
    if not missing or config.pluginmanager.has_plugin("dsession"):
        return
    folder, patch = tempfile.TemporaryDirectory(prefix="pytikv-missing-"), pytest.MonkeyPatch()
    config.add_cleanup(folder.cleanup)
    config.add_cleanup(patch.undo)
    for name in missing:
        Path(folder.name, f"{name}.py").write_text(_STAND_IN)
    patch.syspath_prepend(folder.name)
    patch.setenv("PYTHONPATH", folder.name, prepend=os.pathsep)
    config.pluginmanager.register(_Skipper(Path(folder.name)))


class _Skipper:
    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._reason: str | None = None
        """Why the present test or module is skipped if it fails."""
        self._setup_errors: dict[BaseException, str | None] = {}

    def pytest_runtest_logstart(self) -> None:
        self._forget()

    def pytest_collectstart(self) -> None:
        self._forget()

    @pytest.hookimpl(wrapper=True)
    def pytest_make_collect_report(self) -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
        report = yield
        self._read_traces()
        self._skip_if_explained(report)
        return report

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, call: pytest.CallInfo) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        self._read_traces()
        if call.when == "setup" and call.excinfo is not None:
            # A shared fixture runs only once. pytest raises its error again for the other tests.
            self._reason = self._setup_errors.setdefault(call.excinfo.value, self._reason)
        if call.excinfo is not None and self._reason is not None:
            # Nobody will read the traceback, and pytest would parse the source of each frame for it.
            call.excinfo = pytest.CallInfo.from_call(lambda: pytest.fail("skipped", pytrace=False), call.when).excinfo
        report = yield
        self._skip_if_explained(report)
        return report

    def _read_traces(self) -> None:
        for trace in self._folder.glob("*.wanted"):
            trace.unlink()
            self._reason = REASONS[trace.stem]

    def _forget(self) -> None:
        self._read_traces()
        self._reason = None

    def _skip_if_explained(self, report: pytest.CollectReport | pytest.TestReport) -> None:
        if report.failed and self._reason is not None:
            report.outcome = "skipped"
            # With one place for all, the summary has one line for each reason.
            report.longrepr = (__file__, 1, f"Skipped: {self._reason}")
