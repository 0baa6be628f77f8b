"""Checks for all tests: they leave nothing behind, hide no fault on the wire, and do not depend on the environment."""

import contextlib
import functools
import gc
import importlib
import os
import signal
import weakref
from collections.abc import Generator, Iterator
from typing import Any

import pytest
import typer.main
import typer.testing
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from pytikv.client.txn.gc.visibility import Visibility
from pytikv.cluster import processes
from pytikv.model.storage import registry
from tests.support import (
    core,
    environments,
    memory_files,
    missing_packages,
    older_tikv,
    packed_reports,
    plan_clock,
    selection,
    watch_witness,
    windows,
    worker_shares,
)
from tests.support.interrupts import leftovers_of_interrupts
from tests.support.lease_clock import lasting_leases, lasting_module_leases
from tests.support.paths import ROOT
from tests.support.places import db, new_module_place, new_place, real_binaries
from tests.support.ports import OWN_PORTS
from tests.support.rivals import short_retry_locks
from tests.support.wire_guard import MARKS, WireGuard

__all__ = [
    "db",
    "lasting_leases",
    "lasting_module_leases",
    "leftovers_of_interrupts",
    "new_module_place",
    "new_place",
    "real_binaries",
    "short_retry_locks",
]

_ENDS_FILE = pytest.StashKey[bool]()

# Containers often set this. It would hide output that a command does not flush.
os.environ.pop("PYTHONUNBUFFERED", None)

# A shell ignores Ctrl-C in the commands that a script runs in the background, and so would every process of a test.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# Clusters with different XDG_DATA_HOME do not see each other, so one could take the port of another's killed server.
processes._FREE = OWN_PORTS

# Each run uses the same examples, without time limits, because a slow machine is not an error.
settings.register_profile(
    "pytikv", max_examples=40, derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.register_profile("thorough", settings.get_profile("pytikv"), max_examples=1000, derandomize=False)
settings.load_profile("pytikv")

# Hypothesis would parse all imported modules of the project, and mix their literals into its examples. That is slow,
# and the examples of a test would depend on which tests ran before it.
providers._get_local_constants = functools.cache(providers.Constants)

# `CliRunner` would build the parsers of all commands for each call, which takes longer than most commands.
typer.testing._get_command = functools.cache(typer.main.get_command)


def pytest_addoption(pluginmanager: pytest.PytestPluginManager) -> None:
    """Register our plugins here, so that their options are known when the arguments are read."""
    pluginmanager.register(selection)
    pluginmanager.register(core)
    pluginmanager.register(environments)
    pluginmanager.register(older_tikv)
    pluginmanager.register(missing_packages)
    pluginmanager.register(memory_files)
    pluginmanager.register(windows)
    pluginmanager.register(packed_reports)
    pluginmanager.register(worker_shares)


def pytest_configure(config: pytest.Config) -> None:
    for name, meaning in (MARKS | watch_witness.MARKS).items():
        config.addinivalue_line("markers", f"{name}: {meaning}")
    # Hypothesis looks for the owner of its own random generator, and cannot see it after `gc.freeze` below.
    config.addinivalue_line("filterwarnings", "ignore:It looks like `register_random` was passed an object")


@pytest.hookimpl(wrapper=True)
def pytest_collection(session: pytest.Session) -> Generator[None, object, object]:
    """Hide the imported modules and the collected tests from the cycle collector.

    They are half a million objects that live until the end, and each full collection would search all of them.
    """
    gc.disable()
    try:
        _import_own_share(session.config)
        return (yield)
    finally:
        gc.collect()
        gc.freeze()
        gc.enable()
        # With the default of 700, most objects of a test would be searched several times before it ends.
        gc.set_threshold(10_000)


def pytest_collection_finish() -> None:
    """Hide the developer's options from the tests. Test modules have read their own switches by now."""
    for name in [name for name in os.environ if name.startswith("PYTIKV_")]:
        del os.environ[name]


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> None:
    """Look up the hooks of a file once, and not 18 times for each test. All conftest.py files are loaded by now."""
    session.gethookproxy = functools.cache(session.gethookproxy)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None, object, object]:
    """Free the garbage of a test file at its end, and hide what survives from the cycle collector.

    Reports and imported libraries pile up, until each `gc.collect` of a test would take half a second.
    """
    item.stash[_ENDS_FILE] = nextitem is None or nextitem.path != item.path
    result = yield
    if nextitem is None:
        # The last collection of pytest must see all objects, because it reports those that were never closed.
        gc.unfreeze()
    elif item.stash[_ENDS_FILE]:
        gc.collect()
        gc.freeze()
    return result


def _import_own_share(config: pytest.Config) -> None:
    """Let each worker begin with other test modules, so that the rest is compiled by the time it needs them.

    In a fresh checkout, all workers would otherwise compile the same module at the same moment.
    """
    worker = getattr(config, "workerinput", None)
    if worker is None or "share" in worker or selection.names_paths(config):
        return
    paths = [path.relative_to(ROOT) for path in selection.files_of_tests(config)]
    number, size = int(worker["workerid"].removeprefix("gw")), len(paths) // worker["workercount"]
    for path in paths[number * size : (number + 1) * size]:
        # The collection imports such a module again, and reports the error.
        with contextlib.suppress(Exception, pytest.skip.Exception):
            importlib.import_module(".".join(path.with_suffix("").parts))


@pytest.fixture(autouse=True, scope="session")
def wire_guard() -> Iterator[WireGuard]:
    guard = WireGuard()
    with pytest.MonkeyPatch.context() as patch:
        guard.install(patch)
        yield guard


@pytest.fixture(autouse=True, scope="session")
def witness() -> Iterator[watch_witness.Witness]:
    with pytest.MonkeyPatch.context() as patch:
        yield watch_witness.Witness(patch)


@pytest.fixture(autouse=True)
def guarded(request: pytest.FixtureRequest, wire_guard: WireGuard, witness: watch_witness.Witness) -> Iterator[None]:
    """Fail a test that leaks, hides a fault on the wire, or has a watch that differs from the store.

    This is a single fixture, because pytest needs longer for a fixture than for these checks.
    """
    is_on_tikv = bool(request.config.getoption("--pytikv-binaries"))
    # A client that the tests of a module share opens its connections to real TiKV during one of them.
    if not (is_on_tikv and "new_module_place" in request.fixturenames):
        request.getfixturevalue("pytikv_leak_guard")
    patch = request.getfixturevalue("monkeypatch")
    # A test may reuse the table names of other tests.
    patch.setattr(registry, "_registered", weakref.WeakValueDictionary())
    plan_clock.install(patch)
    if is_on_tikv:
        # On a cluster, garbage collection and changes of an index wait for other programs. A test has none.
        patch.setattr(Visibility, "notice_s", 0.0)
        patch.setattr("pytikv.model.schema.catalog.leases.LEASE_S", 0.2)
    yield
    # The leak guard hears of a lost task only if that is collected during a test.
    if request.node.stash[_ENDS_FILE]:
        gc.collect()
    _fail_on_findings(request.node, wire_guard, witness)


def _fail_on_findings(test: pytest.Item, wire_guard: WireGuard, witness: watch_witness.Witness) -> None:
    marks = {mark.name for mark in test.iter_markers()}
    tests_the_server = test.nodeid.startswith(("tests/server/", "tests/conformance/", "tests/interop/"))
    # Both must be asked before either fails the test, or the next test would get the other's findings.
    in_watches = witness.findings()
    on_the_wire = wire_guard.findings(marks, tests_the_server=tests_the_server)
    if on_the_wire:
        pytest.fail("; ".join(on_the_wire[:5]) + " (see tests/support/wire_guard.py)", pytrace=False)
    if in_watches and "breaks_watches" not in marks:
        pytest.fail("; ".join(in_watches[:5]) + " (see tests/support/watch_witness.py)", pytrace=False)


class StoreChecks:
    """What `stores_end_sound` expects from the stores of a test."""

    damage_is_expected = False


@pytest.fixture
def stores_end_sound(monkeypatch: pytest.MonkeyPatch) -> Iterator[StoreChecks]:
    """Check every store with transactional data when its engine is closed, or at the end of the test."""
    from pytikv.server.storage.txn_storage import TxnStorage

    unchecked: dict[int, TxnStorage] = {}
    problems: list[str] = []
    make = TxnStorage.__init__

    def check(storage: TxnStorage) -> None:
        if unchecked.pop(id(storage.engine), None) is not None:
            problems.extend(map(str, storage.check_consistency().problems))

    def make_and_remember(storage: TxnStorage, engine: Any, *args: Any, **options: Any) -> None:
        make(storage, engine, *args, **options)
        unchecked[id(engine)] = storage
        close = engine.close

        def close_checked() -> None:
            check(storage)
            close()

        engine.close = close_checked

    monkeypatch.setattr(TxnStorage, "__init__", make_and_remember)
    checks = StoreChecks()
    yield checks
    for storage in list(unchecked.values()):
        check(storage)
    assert bool(problems) is checks.damage_is_expected, problems
