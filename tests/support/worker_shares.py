"""A pytest plugin that divides the test files among the workers of xdist, for the core and for other environments.

Otherwise each worker would import all files and build all cases, only to run a few of them.
Workers cannot take over each other's tests here. So a run with `--long`, whose files differ much more in their
duration, keeps the scheduler of its `--dist` option.
"""

from collections.abc import Sequence
from pathlib import Path

import pytest
from xdist.scheduler import EachScheduling
from xdist.workermanage import WorkerController

from tests.support.core import core_files
from tests.support.environments import is_environment_run, marked_files
from tests.support.selection import is_core_run

_SPECS = pytest.StashKey[list[object]]()
_OTHERS_FILES = pytest.StashKey[set[Path]]()


def _has_shares(config: pytest.Config) -> bool:
    return is_core_run(config) or (is_environment_run(config) and not config.getoption("--long"))


def pytest_xdist_setupnodes(config: pytest.Config, specs: Sequence[object]) -> None:
    config.stash[_SPECS] = list(specs)


def pytest_configure_node(node: WorkerController) -> None:
    """Give a worker its share. The replacement of a crashed worker has a new id, but the same specification."""
    if _has_shares(node.config):
        node.workerinput["share"] = [spec is node.gateway.spec for spec in node.config.stash[_SPECS]].index(True)


def pytest_sessionstart(session: pytest.Session) -> None:
    config = session.config
    worker = getattr(config, "workerinput", {})
    if "share" in worker:
        files = core_files(config) if is_core_run(config) else marked_files(config)
        config.stash[_OTHERS_FILES] = set(files) - set(files[worker["share"] :: worker["workercount"]])


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    return True if collection_path in config.stash.get(_OTHERS_FILES, ()) else None


def pytest_xdist_make_scheduler(config: pytest.Config) -> EachScheduling | None:
    if not _has_shares(config):
        return None
    config.pluginmanager.register(_Completeness())
    return _Shares(config)


class _Shares(EachScheduling):
    """Lets each worker run the tests that it has collected."""

    def schedule(self) -> None:
        # The progress and the exit status depend on this number.
        session = self.config.pluginmanager.get_plugin("session")
        session.testscollected = sum(map(len, self.node2collection.values()))
        for node in self.nodes:
            if node not in self._started and node not in self.node2collection and not self.node2pending[node]:
                # This worker replaces one that has crashed in its last test, so it has nothing to run.
                self._started.append(node)
                node.shutdown()
        super().schedule()


class _Completeness:
    """Fails a run that has lost a share. xdist ignores a worker that ends early, since others usually take over."""

    def __init__(self) -> None:
        self._finished = 0

    def pytest_runtest_logfinish(self) -> None:
        self._finished += 1

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if session.exitstatus == pytest.ExitCode.OK and self._finished < session.testscollected:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED
            message = "error: a worker has ended before it ran its tests; `make test WORKERS=0` shows why"
            session.config.get_terminal_writer().line(f"\n{message}", red=True)
