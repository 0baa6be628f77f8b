"""A pytest plugin that decides which tests run.

* `make test` runs the core; see `core.py`. A run that names a file or a folder, or has `-k`, `-m` or `--lf`, runs all
  cases that it selects.
* Tests with the mark `long` need `--long`, which `make test-long` passes.
* Tests with the mark `sim` need `--sim`, which `make sim` passes.
* `make test-tikv` passes `--pytikv-binaries`. It runs every test that gets its store from `tests/support/places.py` or
  from the fixtures of pytikv's plugin, unless the test has the mark `own_server`. Of the long tests, it runs only
  those with `long(on_tikv=True)`, unless it gets `--long`.
* In the core, a property test draws at most `_QUICK_EXAMPLES` examples. All other runs draw the full number.
"""

import re
from collections.abc import Set
from pathlib import Path

import hypothesis
import pytest

_LONG_TIMEOUT_S = 600
_QUICK_EXAMPLES = 8
_MARKS = {
    "core": "the ranking always puts it into the core, even if it is long",
    "long(on_tikv=False)": "a fault run, a simulation or another slow test. It runs only with --long",
    "sim": "tests a checker or a benchmark, or is a further seed of a simulation. It runs only with --sim",
    "own_server(reason)": "reaches into pytikv's own store or would crash TiKV, so it does not run on real TiKV",
    "real_server": "runs only on real TiKV",
}
_SELECTING_OPTIONS = ("keyword", "markexpr", "lf", "stepwise", "long", "sim", "pytikv_binaries")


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


def is_core_run(config: pytest.Config) -> bool:
    """Return True for `make test` without a selection of tests."""
    return not names_paths(config) and _is_plain(config) and not _is_recording(config)


def is_quick_run(config: pytest.Config) -> bool:
    """Return True if tests should use small inputs: in the core, and in the run that measures them for the ranking."""
    return is_core_run(config) or _is_recording(config)


def names_paths(config: pytest.Config) -> bool:
    return config.args_source is not pytest.Config.ArgsSource.TESTPATHS


def _is_plain(config: pytest.Config) -> bool:
    return not any(config.getoption(name, None) for name in _SELECTING_OPTIONS)


def _is_recording(config: pytest.Config) -> bool:
    return config.getoption("record_branches", None) is not None


def files_of_tests(config: pytest.Config) -> list[Path]:
    """Return all test files, for a run that names no paths."""
    return sorted(file for folder in config.args for file in (config.rootpath / folder).rglob("test_*.py"))


def deselect(config: pytest.Config, items: list[pytest.Item], unwanted: Set[pytest.Item]) -> None:
    config.hook.pytest_deselected(items=[item for item in items if item in unwanted])
    items[:] = [item for item in items if item not in unwanted]


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    deselect(config, items, {item for item in items if not _suits_the_servers(item, config) or _is_too_long(item)})
    is_on_tikv = bool(config.getoption("--pytikv-binaries"))
    if is_on_tikv or config.getoption("--long"):
        # The limit is there to end a hang, so a slow machine must stay far below it. On real TiKV, a test may have to
        # start several clusters first.
        for item in items:
            if not item.get_closest_marker("timeout"):
                item.add_marker(pytest.mark.timeout(_LONG_TIMEOUT_S))
    # One of these tests waits 100 s for a garbage collection. At the end of a run, all cores would wait with it.
    items.sort(key=lambda item: not item.nodeid.startswith("tests/k8s/"))
    if is_on_tikv:
        items.sort(key=_api_version)


def _api_version(item: pytest.Item) -> int:
    """Guess a case's API version from its name. In this order, a process seldom needs several clusters at once."""
    case = item.name.partition("[")[2]
    return 2 if "ttl" in case else 1 if re.search(r"v1\b|served-1\b|^1\b|-1\]", case) else 0


def _is_too_long(item: pytest.Item) -> bool:
    config = item.config
    if item.get_closest_marker("sim") and not config.getoption("--sim"):
        return True
    mark = item.get_closest_marker("long")
    if mark is None or config.getoption("--long"):
        return False
    if config.getoption("--pytikv-binaries"):
        return not mark.kwargs.get("on_tikv")
    return item.get_closest_marker("core") is None


def _suits_the_servers(item: pytest.Item, config: pytest.Config) -> bool:
    own_server = item.get_closest_marker("own_server")
    if own_server is not None and not own_server.args:
        raise pytest.UsageError(f"{item.nodeid}: the mark own_server needs a reason")
    if config.getoption("--pytikv-binaries") is None:
        return item.get_closest_marker("real_server") is None
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    imitates_a_release = parameters.get("tikv_profile") is not None
    return "_real_stores" in getattr(item, "fixturenames", ()) and own_server is None and not imitates_a_release
