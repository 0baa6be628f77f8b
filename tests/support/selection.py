"""A pytest plugin that decides which tests run.

* `make test` runs those without the mark `long`, and `make test-long` the others.
* Both leave out the tests with the mark `sim`. `make sim` passes `--sim` to run them.
* `make test-tikv` passes `--pytikv-binaries`. It runs every test that gets its store from `tests/support/places.py` or
  from the fixtures of pytikv's plugin, unless the test has the mark `own_server`. Of the long tests, it runs only
  those with `long(on_tikv=True)`, unless it gets `--long`.
* Where the parameters of a test multiply, `make test` runs enough cases for each value to occur, and the other cases
  count as long. The tests of a file take turns with the values of a fixture. `make test-tikv` runs all combinations,
  and so does a run that names files, or has `-k` or `--lf`.
* `make test` draws at most `_QUICK_EXAMPLES` examples for a property test. All other runs draw the full number.
"""

import inspect
import re
from collections import Counter
from collections.abc import Iterator
from typing import Any

import hypothesis
import pytest

from tests.support.cases import covering, names_of

_LONG_TIMEOUT_S = 600
_QUICK_EXAMPLES = 8
_FIXTURE_VALUES = pytest.StashKey[list[tuple[str, int]]]()
"""The values of fixtures in the quick cases of a file so far, each as a name and a position."""
_MARKS = {
    "long(after=0)": "a fault run, a simulation or another slow test. Without --long, only the first `after` cases run",
    "sim": "tests a checker or a benchmark, or is a further seed of a simulation. It runs only with --sim",
    "own_server(reason)": "reaches into pytikv's own store or would crash TiKV, so it does not run on real TiKV",
    "real_server": "runs only on real TiKV",
}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--long", action="store_true", help="also run the tests that are marked long")
    parser.addoption("--sim", action="store_true", help="also run the tests that are marked sim")


def pytest_configure(config: pytest.Config) -> None:
    for name, meaning in _MARKS.items():
        config.addinivalue_line("markers", f"{name}: {meaning}")
    if is_quick_run(config) and not config.getoption("--hypothesis-profile"):
        _limit_examples()


def _limit_examples() -> None:
    """Limit the examples of all property tests. A profile would not reach those that set their own number."""
    wanted = hypothesis.settings.max_examples.fget
    limited = property(lambda settings: min(wanted(settings), _QUICK_EXAMPLES))
    # The metaclass of `settings` refuses assignments.
    type.__setattr__(hypothesis.settings, "max_examples", limited)


@pytest.hookimpl(tryfirst=True)
def pytest_pycollect_makeitem(collector: pytest.Collector, obj: object) -> list[pytest.Item] | None:
    """Build nothing for a long function in `make test`. Each worker would do that, only to deselect it."""
    if not inspect.isfunction(obj) or not is_quick_run(collector.config):
        return None
    mark = _long_mark(getattr(obj, "pytestmark", []))
    return [] if _is_long(mark, 0) else None


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_generate_tests(metafunc: pytest.Metafunc) -> Iterator[None]:
    """Drop the long cases of a function before they are built. With `--long`, mark those that only repeat values."""
    yield
    if not _is_whole_suite(metafunc.config):
        return
    cases, test = metafunc._calls, metafunc.definition
    outer = list(test.parent.iter_markers())
    marks = [_long_mark([*test.own_markers, *case.marks, *outer]) for case in cases]
    quick = [case for number, case in enumerate(cases) if not _is_long(marks[number], number)]
    quick = [case for case in quick if all(mark.name != "sim" for mark in case.marks)]
    needed = _cases_for_each_value(metafunc, quick)
    if metafunc.config.getoption("--long"):
        for case in quick:
            if id(case) not in needed:
                case.marks.append(pytest.mark.long.mark)
    else:
        # Without any case, pytest would build the function without its parameters. The last one is deselected below.
        cases[:] = [case for case in quick if id(case) in needed] or cases[:1]


def is_quick_run(config: pytest.Config) -> bool:
    """Return True for `make test` without a selection of tests."""
    return _is_whole_suite(config) and not config.getoption("--long")


def _is_whole_suite(config: pytest.Config) -> bool:
    is_narrowed = config.args != config.getini("testpaths") or config.getoption("keyword")
    # The case that failed last may be one that the quick run leaves out.
    is_narrowed = is_narrowed or config.getoption("lf", False) or config.getoption("stepwise", False)
    return not is_narrowed and not config.getoption("--pytikv-binaries")


def _long_mark(marks: list[pytest.Mark]) -> pytest.Mark | None:
    return next((mark for mark in marks if mark.name == "long"), None)


def _is_long(mark: pytest.Mark | None, number: int) -> bool:
    """Return True if the mark applies to the case with this number. The first case has the number 0."""
    return mark is not None and number >= mark.kwargs.get("after", 0)


def _cases_for_each_value(metafunc: pytest.Metafunc, cases: list[Any]) -> set[int]:
    """Return the identities of enough cases for each value to occur: in this test, or in its file for a fixture."""
    earlier = metafunc.definition.getparent(pytest.Module).stash.setdefault(_FIXTURE_VALUES, [])
    by_values = {tuple(case.indices.items()): case for case in cases}
    fixtures = _fixtures_with_values(metafunc)
    chosen = covering(list(by_values), earlier=[value for value in earlier if value[0] in fixtures])
    earlier += [value for values in chosen for value in values if value[0] in fixtures]
    return {id(by_values[values]) for values in chosen}


def _fixtures_with_values(metafunc: pytest.Metafunc) -> set[str]:
    """Return the fixtures of a test that have `params`, except those whose values the test chooses itself."""
    chosen = {name for mark in metafunc.definition.iter_markers("parametrize") for name in names_of(mark)}
    return {name for name, versions in metafunc._arg2fixturedefs.items() if versions[-1].params} - chosen


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    too_long = set() if config.getoption("--long") else _long_cases(items, config)
    if not config.getoption("--sim"):
        too_long |= {item for item in items if item.get_closest_marker("sim")}
    wanted = {item: item not in too_long and _suits_the_servers(item, config) for item in items}
    config.hook.pytest_deselected(items=[item for item in items if not wanted[item]])
    items[:] = [item for item in items if wanted[item]]
    is_on_tikv = bool(config.getoption("--pytikv-binaries"))
    for item in items:
        # The limit is there to end a hang, so a slow machine must stay far below it. On real TiKV, a test may have to
        # start several clusters first.
        if (is_on_tikv or item.get_closest_marker("long")) and not item.get_closest_marker("timeout"):
            item.add_marker(pytest.mark.timeout(_LONG_TIMEOUT_S))
    # One of these tests waits 100 s for a garbage collection. At the end of a run, all cores would wait with it.
    items.sort(key=lambda item: not item.nodeid.startswith("tests/k8s/"))
    if is_on_tikv:
        items.sort(key=_api_version)


def _api_version(item: pytest.Item) -> int:
    """Guess a case's API version from its name. In this order, a process seldom needs several clusters at once."""
    case = item.name.partition("[")[2]
    return 2 if "ttl" in case else 1 if re.search(r"v1\b|served-1\b|^1\b|-1\]", case) else 0


def _long_cases(items: list[pytest.Item], config: pytest.Config) -> set[pytest.Item]:
    seen, found = Counter[str](), set()
    for item in items:
        function = item.nodeid.partition("[")[0]
        seen[function] += 1
        mark = item.get_closest_marker("long")
        if mark is None or (mark.kwargs.get("on_tikv") and config.getoption("--pytikv-binaries")):
            continue
        if _is_long(mark, seen[function] - 1):
            found.add(item)
    return found


def _suits_the_servers(item: pytest.Item, config: pytest.Config) -> bool:
    own_server = item.get_closest_marker("own_server")
    if own_server is not None and not own_server.args:
        raise pytest.UsageError(f"{item.nodeid}: the mark own_server needs a reason")
    if config.getoption("--pytikv-binaries") is None:
        return item.get_closest_marker("real_server") is None
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    imitates_a_release = parameters.get("tikv_profile") is not None
    return "_real_stores" in getattr(item, "fixturenames", ()) and own_server is None and not imitates_a_release
