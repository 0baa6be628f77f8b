"""Ctrl-C at any point of a commit: all writes are visible or none, and the store keeps working in all threads."""

import contextlib
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import pytikv
from tests.support.interrupts import Interrupt, TimeLimit

KEYS = (b"a", b"b")


@pytest.fixture
def db(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[pytikv.TransactionClient]:
    place = ":memory:" if request.param == "memory" else tmp_path
    with pytikv.TransactionClient.connect(f"embedded://{place}") as client:
        yield client


def write(db: pytikv.TransactionClient, value: bytes, **options: Any) -> None:
    with db.begin(**options) as txn:
        for key in KEYS:
            txn.put(key, value)


def look_and_write(db: pytikv.TransactionClient) -> list[object]:
    """Let another thread read in three ways and then write. Return what the thread has read."""
    seen: list[object] = []

    def run() -> None:
        snapshot = db.snapshot()
        seen.extend([[snapshot.get(key) for key in KEYS], [value for _, value in snapshot.scan()]])
        write(db, b"from another thread")
        seen.append([db.snapshot().get(key) for key in KEYS])

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    thread.join(60)
    assert not thread.is_alive(), "the other thread hangs"
    return seen


@pytest.mark.long
@pytest.mark.usefixtures("leftovers_of_interrupts")
@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize(
    ("db", "options", "kind", "step"),
    [
        ("memory", {}, KeyboardInterrupt, 2),
        ("disk", {}, KeyboardInterrupt, 2),
        ("disk", {}, TimeLimit, 5),
        ("memory", {"one_pc": False}, KeyboardInterrupt, 11),
        ("disk", {"one_pc": False, "async_commit": False}, KeyboardInterrupt, 29),
    ],
    ids=["1PC", "1PC on disk", "time limit on disk", "async commit", "2PC on disk"],
    indirect=["db"],
)
def test_at_any_point_of_a_commit(
    db: pytikv.TransactionClient,
    options: dict[str, Any],
    kind: type[BaseException],
    step: int,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    # Ctrl-C may also come in a destructor.
    monkeypatch.setattr(sys, "unraisablehook", lambda _: None)
    write(db, b"0", **options)
    number, has_come = 0, True
    while has_come:
        value = b"%d" % number
        with Interrupt(number, kind) as interrupt, contextlib.suppress(kind):
            write(db, value, **options)
        has_come = interrupt.has_come
        first, scanned, last = look_and_write(db)
        assert first == scanned
        assert first in ([value] * 2, [b"from another thread"] * 2, [b"0"] * 2)
        assert last == [b"from another thread"] * 2
        number += step
    assert number > 100


@pytest.mark.parametrize(
    ("place", "options"),
    [
        ("committer.commit_secondaries", {"one_pc": False}),
        ("pessimistic.PessimisticLocks._note", {"pessimistic": True}),
    ],
)
def test_no_lock_remains(place: str, options: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    """Others need not wait until the locks expire."""

    def interrupted(*_: object) -> None:
        raise KeyboardInterrupt

    with pytikv.TransactionClient.connect("embedded://:memory:ctrl-c") as other:
        with pytikv.TransactionClient.connect("embedded://:memory:ctrl-c") as db:
            monkeypatch.setattr(f"pytikv.client.txn.writes.{place}", interrupted)
            with pytest.raises(KeyboardInterrupt):
                write(db, b"1", **options)
        assert other.check_consistency().locks == 0


@pytest.mark.parametrize("commits", [True, False])
def test_no_lock_remains_of_a_lost_response(commits: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """In fair locking, the store locks a key at the timestamp of its newest version, which the client does not know."""

    def interrupted(*_: object) -> None:
        raise KeyboardInterrupt

    with (
        pytikv.TransactionClient.connect("embedded://:memory:ctrl-c") as other,
        pytikv.TransactionClient.connect("embedded://:memory:ctrl-c") as db,
    ):
        txn = db.begin(pessimistic=True, fair_locking=True)
        write(other, b"newer")
        with monkeypatch.context() as patched:
            patched.setattr("pytikv.client.txn.writes.pessimistic.PessimisticLocks._read", interrupted)
            with pytest.raises(KeyboardInterrupt):
                txn.get_for_update(KEYS[0])
        if commits:
            txn.put(KEYS[1], b"1")
            txn.commit()
        else:
            txn.rollback()
        db.close()
        assert other.check_consistency().locks == 0
