"""Locks in the child of a fork."""

import sys
import threading

import pytest

from pytikv.rt import forks
from pytikv.rt.locks import mutex
from tests.support.forking import forked, start_child
from tests.support.windows import posix_only


@posix_only("Windows cannot fork")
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
