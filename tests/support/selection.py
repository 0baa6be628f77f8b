"""A pytest plugin that decides which tests run.

* `make test` runs those without the mark `long`, and `make test-long` the others.
* `make test-tikv` passes `--pytikv-binaries`. It runs every test that gets its store from `tests/support/places.py` or
  from the fixtures of pytikv's plugin, unless the test has the mark `own_server`. Of the long tests, it runs only
  those with `long(on_tikv=True)`, unless it gets `--long`.
"""

from __future__ import annotations

import re
from collections import Counter

import pytest

_LONG_TIMEOUT_S = 600
_MARKS = {
    "long(after=0)": "a fault run, a simulation or another slow test. Without --long, only the first `after` cases run",
    "own_server(reason)": "reaches into pytikv's own store or would crash TiKV, so it does not run on real TiKV",
    "real_server": "runs only on real TiKV",
}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--long", action="store_true", help="also run the tests that are marked long")


def pytest_configure(config: pytest.Config) -> None:
    for name, meaning in _MARKS.items():
        config.addinivalue_line("markers", f"{name}: {meaning}")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    too_long = set() if config.getoption("--long") else _long_cases(items, config)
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
        if seen[function] > mark.kwargs.get("after", 0):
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
