"""One flush for all waiting writes. A failed flush fails all of them."""

import threading

import pytest

from pytikv.errors import StorageError
from pytikv.server.engine.rocks import GroupCommit
from tests.support.waiting import until


class Disk:
    """A disk whose flushes are controlled by the test."""

    def __init__(self) -> None:
        self.written = 0
        self.entered = threading.Semaphore(0)
        self.go_on = threading.Semaphore(0)
        self.failure: Exception | None = None

    def flush(self) -> None:
        self.entered.release()
        assert self.go_on.acquire(timeout=10)
        if self.failure is not None:
            raise self.failure


def waiter(commit: GroupCommit, ticket: int, outcomes: list[object]) -> threading.Thread:
    def run() -> None:
        try:
            commit.wait(ticket)
            outcomes.append(ticket)
        except StorageError as error:
            outcomes.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    return thread


def test_writes_during_a_flush_share_the_next() -> None:
    disk = Disk()
    commit = GroupCommit(disk.flush, lambda: disk.written)
    outcomes: list[object] = []
    disk.written = 1
    threads = [waiter(commit, 1, outcomes)]
    assert disk.entered.acquire(timeout=10)
    for ticket in range(2, 12):
        disk.written = ticket
        threads.append(waiter(commit, ticket, outcomes))
    until(lambda: len(commit._waiting) == 10)
    disk.go_on.release()
    assert disk.entered.acquire(timeout=10)
    until(lambda: outcomes == [1])
    disk.go_on.release()
    for thread in threads:
        thread.join(10)
    assert sorted(outcomes) == list(range(1, 12))
    assert commit.flushes == 2
    assert commit.durable == 11
    # This write is already durable, so it needs no flush.
    commit.wait(5)


def test_a_failed_flush_is_permanent() -> None:
    disk = Disk()
    commit = GroupCommit(disk.flush, lambda: disk.written)
    outcomes: list[object] = []
    disk.written = 1
    threads = [waiter(commit, 1, outcomes)]
    assert disk.entered.acquire(timeout=10)
    disk.written = 3
    threads += [waiter(commit, ticket, outcomes) for ticket in (2, 3)]
    until(lambda: len(commit._waiting) == 2)
    disk.failure = StorageError("broken")
    disk.go_on.release()
    for thread in threads:
        thread.join(10)
    assert outcomes == [disk.failure] * 3
    with pytest.raises(StorageError, match="broken"):
        commit.wait(4)
    assert commit.durable == 0


@pytest.mark.parametrize("is_flushing", [True, False])
def test_ctrl_c_of_the_leader_lets_another_thread_lead(is_flushing: bool) -> None:
    disk = Disk()
    interrupts = iter([True])

    def flush() -> None:
        disk.flush()
        if is_flushing and next(interrupts, False):
            raise KeyboardInterrupt

    def written() -> int:
        if not is_flushing and next(interrupts, False):
            disk.flush()
            raise KeyboardInterrupt
        return disk.written

    commit = GroupCommit(flush, written)
    disk.written = 3
    outcomes: list[object] = []

    def lead() -> None:
        with pytest.raises(KeyboardInterrupt):
            commit.wait(1)
        outcomes.append("interrupted")

    threads = [threading.Thread(target=lead)]
    threads[0].start()
    assert disk.entered.acquire(timeout=10)
    threads += [waiter(commit, ticket, outcomes) for ticket in (2, 3)]
    until(lambda: len(commit._waiting) == 2)
    disk.go_on.release()
    disk.go_on.release()
    for thread in threads:
        thread.join(10)
    assert sorted(map(str, outcomes)) == ["2", "3", "interrupted"]
    assert commit.flushes == 1
