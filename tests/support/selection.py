"""A pytest plugin that decides which tests run.

* `make test` runs those without the mark `long`, and `make test-long` the others.
* `make test-tikv` passes `--pytikv-binaries`. It runs every test that gets its store from `tests/support/places.py` or
  from the fixtures of pytikv's plugin, unless the test has the mark `own_server`.
"""

from __future__ import annotations

import pytest

_MARKS = {
    "long": "a fault run, a simulation or another slow test; it needs --long",
    "own_server(reason)": "reaches into pytikv's own store or would crash TiKV, so it does not run on real TiKV",
    "real_server": "runs only on real TiKV",
}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--long", action="store_true", help="also run the tests that are marked long")


def pytest_configure(config: pytest.Config) -> None:
    for name, meaning in _MARKS.items():
        config.addinivalue_line("markers", f"{name}: {meaning}")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    wanted = {item: _is_wanted(item, config) for item in items}
    config.hook.pytest_deselected(items=[item for item in items if not wanted[item]])
    items[:] = [item for item in items if wanted[item]]


def _is_wanted(item: pytest.Item, config: pytest.Config) -> bool:
    own_server = item.get_closest_marker("own_server")
    if own_server is not None and not own_server.args:
        raise pytest.UsageError(f"{item.nodeid}: the mark own_server needs a reason")
    if item.get_closest_marker("long") and not config.getoption("--long"):
        return False
    if config.getoption("--pytikv-binaries") is None:
        return item.get_closest_marker("real_server") is None
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    imitates_a_release = parameters.get("tikv_profile") is not None
    return "_real_stores" in getattr(item, "fixturenames", ()) and own_server is None and not imitates_a_release
