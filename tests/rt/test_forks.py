"""Locks and imports in the child of a fork."""

import importlib
import sys
import threading
import types

import pytest

from pytikv.rt import forks, unfinished_imports
from pytikv.rt.locks import mutex
from tests.support.forking import forked, start_child

SLOW_MODULE = """
import gate

gate.runs += 1
if gate.runs == 1:
    gate.has_begun.set()
    gate.may_end.wait()
is_whole = True
"""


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
    monkeypatch.setattr(unfinished_imports, "time", clock)
    monkeypatch.setattr(unfinished_imports, "monotonic", clock.monotonic)


def test_this_python_shows_the_locks_of_its_imports(gate):
    found = unfinished_imports._of_other_threads()
    assert "slow_library" in found, "importlib has changed its private locks: adapt rt/unfinished_imports.py"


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
    monkeypatch.setattr(unfinished_imports, "_LONGEST_WAIT_S", 0.0)
    assert forked(lambda: (importlib.import_module("slow_library").is_whole, gate.runs)) == (True, 2)


def test_modules_of_the_program_are_left_alone(gate, monkeypatch):
    monkeypatch.setattr(unfinished_imports, "_LIBRARIES", set())
    on_waiting(monkeypatch, gate.may_end.set)
    assert forked(lambda: "slow_library" in sys.modules)
    assert not gate.may_end.is_set()


def test_the_thread_that_forks_keeps_its_locks_and_others_lose_theirs():
    mine, others = mutex(), mutex()
    is_held, is_forked = threading.Event(), threading.Event()

    def hold():
        with others:
            is_held.set()
            is_forked.wait()

    thread = threading.Thread(target=hold)
    thread.start()
    is_held.wait()
    with mine:
        result = start_child(lambda: (mine.release(), others.acquire(blocking=False)))
    is_forked.set()
    thread.join()
    assert result() == (None, True)


class Owner:
    has_run = False


def test_a_failed_action_does_not_stop_the_others(monkeypatch):
    failing, other = Owner(), Owner()
    monkeypatch.setattr(sys, "unraisablehook", lambda failure: setattr(failing, "error", failure.exc_type))
    forks.in_child(failing, lambda _: 1 / 0)
    forks.in_child(other, lambda owner: setattr(owner, "has_run", True))
    assert forked(lambda: (failing.error, other.has_run)) == (ZeroDivisionError, True)
    assert not other.has_run


def test_an_action_ends_with_its_owner():
    action = object()
    forks.in_child(Owner(), action)
    assert action not in forks._then.copy().values()


@pytest.mark.parametrize("new_mark", [forks._new_mark, forks._ProcessId])
def test_a_mark_is_lost_in_a_child_only(new_mark):
    def child():
        found = bool(mark[0])
        mark[0] = True
        return found, bool(mark[0]), forked(lambda: bool(mark[0]))

    mark = new_mark()
    mark[0] = True
    assert forked(child) == (False, True, False)
    assert mark[0]


def test_the_actions_run_again_after_an_interrupt():
    def interrupted_once(owner):
        if not owner.has_run:
            owner.has_run = True
            raise KeyboardInterrupt

    def child():
        forks.in_child(owner, interrupted_once)
        forks.is_same_process = [False]
        with pytest.raises(KeyboardInterrupt):
            forks.notice_fork()
        assert not forks.is_same_process[0]
        forks.notice_fork()
        assert forks.is_same_process[0]

    owner = Owner()
    forked(child)
