"""Imports that another thread has begun, in the child of a fork."""

import importlib
import sys
import threading
import types

import pytest

from pytikv.introspection import unfinished_imports
from pytikv.rt import forks
from tests.support.forking import forked

SLOW_MODULE = """
import gate

gate.runs += 1
if gate.runs == 1:
    gate.has_begun.set()
    gate.may_end.wait()
is_whole = True
"""


class Owner:
    has_run = False


@pytest.fixture
def gate(tmp_path, monkeypatch):
    """Another thread is importing the library `slow_library`, until `may_end` is set."""
    gate = types.SimpleNamespace(runs=0, has_begun=threading.Event(), may_end=threading.Event())
    (tmp_path / "slow_library.py").write_text(SLOW_MODULE)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "gate", gate)
    monkeypatch.setattr(unfinished_imports, "_LIBRARIES", {"slow_library"})
    thread = threading.Thread(target=importlib.import_module, args=["slow_library"])
    thread.start()
    gate.has_begun.wait()
    yield gate
    gate.may_end.set()
    thread.join()
    del sys.modules["slow_library"]


def on_waiting(monkeypatch, call):
    clock = types.SimpleNamespace(monotonic=lambda: 0.0, sleep=lambda _: call())
    monkeypatch.setattr(forks, "time", clock)
    monkeypatch.setattr(forks, "monotonic", clock.monotonic)


def test_this_python_shows_the_locks_of_its_imports(gate):
    found = unfinished_imports.of_other_threads()
    assert "slow_library" in found, "importlib has changed its private locks: adapt unfinished_imports.py"


@pytest.mark.parametrize(
    "locks", [None, [], {"json": object()}, {"json": object}], ids=["none", "list", "value", "lock"]
)
def test_a_fork_works_without_the_locks_of_imports(locks, monkeypatch):
    monkeypatch.setattr(unfinished_imports, "_locks", locks)
    owner = Owner()
    forks.in_child(owner, lambda owner: setattr(owner, "has_run", True))
    assert forked(lambda: owner.has_run)


def test_a_fork_waits_for_an_import(gate, monkeypatch):
    on_waiting(monkeypatch, gate.may_end.set)
    assert forked(lambda: (importlib.import_module("slow_library").is_whole, gate.runs)) == (True, 1)


def test_the_child_repeats_an_import_that_did_not_end(gate, monkeypatch):
    monkeypatch.setattr(forks, "_LONGEST_WAIT_S", 0.0)
    assert forked(lambda: (importlib.import_module("slow_library").is_whole, gate.runs)) == (True, 2)


def test_modules_of_the_program_are_left_alone(gate, monkeypatch):
    monkeypatch.setattr(unfinished_imports, "_LIBRARIES", set())
    on_waiting(monkeypatch, gate.may_end.set)
    assert forked(lambda: "slow_library" in sys.modules)
    assert not gate.may_end.is_set()
