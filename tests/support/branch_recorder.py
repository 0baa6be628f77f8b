"""A pytest plugin that records what each case costs, and which branches of pytikv it reaches; see `tests/rank.py`.

It does not see the branches of child processes, but it counts their CPU time. Each process of the run appends its
records to a file of its own in the folder that `--record-branches` names.
"""

import array
import dataclasses
import os
import pickle
import resource
import sys
import time
import zlib
from collections import Counter
from collections.abc import Generator, Iterator
from pathlib import Path
from types import CodeType

import pytest

import pytikv

_SOURCE = f"{Path(pytikv.__file__).parent}{os.sep}"
_EVENTS = sys.monitoring.events
_FINDER, _TRACER = 3, 4
"""Two ids of `sys.monitoring` that debuggers, profilers and coverage do not use."""
_ENOUGH_S = 0.2
"""When the cases of one test have used this much CPU time, the others are not tried."""


@dataclasses.dataclass(frozen=True)
class Cost:
    cpu_s: float = 0.0
    wall_s: float = 0.0

    @staticmethod
    def so_far() -> Cost:
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        return Cost(time.process_time() + children.ru_utime + children.ru_stime, time.monotonic())

    def __add__(self, other: Cost) -> Cost:
        return Cost(self.cpu_s + other.cpu_s, self.wall_s + other.wall_s)

    def __sub__(self, other: Cost) -> Cost:
        return Cost(self.cpu_s - other.cpu_s, self.wall_s - other.wall_s)


@dataclasses.dataclass
class Preparation:
    """Work that several cases share: collecting a file, or setting up a fixture with a wider scope than a function."""

    name: str
    cost: Cost


@dataclasses.dataclass
class Case:
    """A case that has passed. Its cost leaves out the preparations that it `needs`."""

    id: str
    cost: Cost
    needs: list[str]
    is_required: bool
    branches: array.array[int]
    """A number for each branch. It is odd if the case is in the folder that mirrors the package of the branch."""


def read(folder: Path) -> Iterator[Case | Preparation]:
    for path in sorted(folder.glob("*.pickle")):
        with path.open("rb") as file:
            while file.peek(1):
                yield pickle.load(file)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--record-branches", type=Path, metavar="FOLDER", help="record the branches of each case")


def pytest_sessionstart(session: pytest.Session) -> None:
    config = session.config
    if not config.pluginmanager.has_plugin("dsession"):
        config.pluginmanager.register(_Recorder(config.getoption("record_branches") / f"{os.getpid()}.pickle"))


class _Branches:
    """Notes each entry into a function of pytikv and each direction of a jump, once between two calls of `take`."""

    def __init__(self) -> None:
        self._reached: list[tuple[CodeType, int, int]] = []
        sys.monitoring.use_tool_id(_FINDER, "finder of pytikv's functions")
        sys.monitoring.use_tool_id(_TRACER, "tracer of pytikv's branches")
        sys.monitoring.register_callback(_FINDER, _EVENTS.PY_START, self._on_first_call)
        for event in (_EVENTS.PY_START, _EVENTS.BRANCH_LEFT, _EVENTS.BRANCH_RIGHT):
            sys.monitoring.register_callback(_TRACER, event, self._on_branch)
        sys.monitoring.set_events(_FINDER, _EVENTS.PY_START)

    def _on_first_call(self, code: CodeType, offset: int) -> object:
        if code.co_filename.startswith(_SOURCE):
            self._trace(code)
            self._on_branch(code, offset)
        return sys.monitoring.DISABLE

    def _on_branch(self, code: CodeType, offset: int, target: int = 0) -> object:
        self._reached.append((code, offset, target))
        return sys.monitoring.DISABLE

    @staticmethod
    def _trace(code: CodeType) -> None:
        # This enables the disabled events again. `restart_events` would also slow down all code of pytest.
        sys.monitoring.set_local_events(_TRACER, code, 0)
        sys.monitoring.set_local_events(_TRACER, code, _EVENTS.PY_START | _EVENTS.BRANCH_LEFT | _EVENTS.BRANCH_RIGHT)

    def take(self, test_file: str) -> array.array[int]:
        """Return the branches since the last call, as `Case.branches`."""
        reached, self._reached = self._reached, []
        functions = {id(code): code for code, _, _ in reached}
        names = {}
        for key, code in functions.items():
            self._trace(code)
            path = code.co_filename.removeprefix(_SOURCE)
            is_own = test_file.startswith(f"tests/{path.rpartition('/')[0]}")
            names[key] = zlib.crc32(f"{path} {code.co_firstlineno} {code.co_qualname}".encode()), is_own
        numbers = set()
        for code, offset, target in reached:
            name, is_own = names[id(code)]
            numbers.add(hash((name, offset, target)) & 0xFFFF_FFFE | is_own)
        return array.array("I", numbers)


class _Recorder:
    def __init__(self, path: Path) -> None:
        self._path = path
        self._branches: _Branches | None = None
        self._spent_s = Counter[str]()
        self._prepared = Cost()
        """What the preparations during the present case have cost."""
        self._preparations: dict[str, str] = {}
        """The latest preparation for each name of a fixture."""
        self._has_passed = True

    def _write(self, record: Case | Preparation) -> None:
        with self._path.open("ab") as file:
            pickle.dump(record, file)

    @pytest.hookimpl(wrapper=True)
    def pytest_make_collect_report(self, collector: pytest.Collector) -> Generator[None, object, object]:
        began = Cost.so_far()
        report = yield
        if isinstance(collector, pytest.Module):
            self._write(Preparation(collector.nodeid, Cost.so_far() - began))
        return report

    def pytest_collection_finish(self) -> None:
        self._branches = _Branches()

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(
        self, fixturedef: pytest.FixtureDef, request: pytest.FixtureRequest
    ) -> Generator[None, object, object]:
        if fixturedef.scope == "function":
            return (yield)
        began, prepared = Cost.so_far(), self._prepared
        value = yield
        # A fixture may ask for another one while it runs.
        cost = Cost.so_far() - began - (self._prepared - prepared)
        name = f"{request.node.nodeid} {fixturedef.argname} {request.param_index}"
        self._preparations[fixturedef.argname] = name
        self._prepared += cost
        self._write(Preparation(name, cost))
        return value

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        if self._spent_s[item.nodeid.partition("[")[0]] > _ENOUGH_S and not item.get_closest_marker("core"):
            pytest.skip("the ranking has tried enough cases of this test")

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        self._has_passed &= report.passed
        return report

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        self._prepared, self._has_passed = Cost(), True
        began = Cost.so_far()
        result = yield
        cost = Cost.so_far() - began - self._prepared
        self._spent_s[item.nodeid.partition("[")[0]] += cost.cpu_s
        file = item.nodeid.partition("::")[0]
        branches = self._branches.take(file)
        if self._has_passed:
            known = [self._preparations.get(name) for name in item.fixturenames]
            # A fixture of the same name may belong to an earlier file.
            fixtures = [name for name in known if name and item.nodeid.startswith(name.partition(" ")[0])]
            is_required = item.get_closest_marker("core") is not None
            self._write(Case(item.nodeid, cost, [file, *fixtures], is_required, branches))
        return result
