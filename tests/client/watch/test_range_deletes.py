"""A range delete ends the watches of its keys, and no position gets past it."""

import pytest

import pytikv
from pytikv.client.txn.admin import ranges
from pytikv.client.watch import feed
from pytikv.client.watch.inbox import Inbox
from tests.client.watch.conftest import read_up_to, take, told, write

DELETED = "has removed keys of the watched range"


@pytest.fixture(autouse=True)
def frequent_looks(monkeypatch):
    monkeypatch.setattr(feed, "LOOK_EVERY_S", 0.01)


@pytest.mark.long(after=2)
@pytest.mark.parametrize("ordered", [True, False])
@pytest.mark.parametrize("call", ["delete_range", "unsafe_destroy_range"])
def test_an_open_watch_raises_and_its_position_cannot_be_resumed(db, call, ordered):
    write(db, {b"u_a": b"1"})
    with db.watch(b"u_", ordered=ordered) as changes:
        getattr(db, call)(b"u_a", b"u_b")
        write(db, {b"u_c": b"1"})
        with pytest.raises(pytikv.SnapshotTooOld, match=DELETED):
            take(changes, 2)
    for position in (0, changes.resume_ts):
        with pytest.raises(pytikv.SnapshotTooOld, match=DELETED):
            db.watch(b"u_", start_ts=position)
    with db.watch(b"u_", start_ts=db.snapshot().ts) as changes:
        assert told(read_up_to(changes, write(db, {b"u_d": b"1"}))) == [(b"u_d", b"1", None)]


def test_other_watches_go_on_and_get_no_note(db):
    with db.watch(start=b"v") as changes:
        db.delete_range(b"u", b"v")
        db.delete_range(b"x", b"w")
        assert told(read_up_to(changes, write(db, {b"v": b"1"}))) == [(b"v", b"1", None)]


def test_a_watch_that_begins_during_the_delete_raises(db, monkeypatch):
    async def delete(*arguments, **options):
        moments.append(await arguments[0].timestamp(arguments[0].call().backoffer.deadline))
        await original(*arguments, **options)

    moments, original = [], ranges._delete
    monkeypatch.setattr(ranges, "_delete", delete)
    db.delete_range(b"u", b"v")
    with pytest.raises(pytikv.SnapshotTooOld, match=DELETED):
        db.watch(b"u_", start_ts=moments[0])


@pytest.mark.parametrize(("ordered", "delivered", "position"), [(True, 0, 10), (False, 1, 15)])
def test_the_position_waits_for_a_look_at_the_notes(ordered, delivered, position):
    inbox = Inbox(10, lambda: None, ordered=ordered)
    inbox.checked_ts = 15
    inbox.add([(20, 19, b"k", b"v", b"", 0, 0)], 20)
    assert (len(inbox.after(None).versions), inbox.position) == (delivered, position)
    for later in range(21, 1000):
        inbox.add([], later)
    assert len(inbox.held) < 100
