"""A range delete ends the watches of its keys, and no position gets past it."""

import contextlib

import pytest

import pytikv
from pytikv.client.txn.admin import deletion_notes, ranges
from pytikv.client.txn.watching import _History
from pytikv.client.unfinished import DELETION_NOTE_PREFIX
from pytikv.client.watch import feed
from pytikv.client.watch.inbox import Inbox
from tests.client.watch.conftest import read_up_to, take, told, write
from tests.support.waiting import until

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
    with pytest.raises(pytikv.SnapshotTooOld, match=DELETED):
        db.watch(b"u_", start_ts=changes.resume_ts)
    with db.watch(b"u_", start_ts=db.snapshot().ts) as changes:
        assert told(read_up_to(changes, write(db, {b"u_d": b"1"}))) == [(b"u_d", b"1", None)]


def test_only_an_ordered_watch_may_replay_from_zero(db):
    write(db, {b"u_a": b"1"})
    db.delete_range(b"u", b"v")
    ts = write(db, {b"u_b": b"1"})
    with db.watch(b"u_", start_ts=0) as changes:
        assert told(read_up_to(changes, ts)) == [(b"u_b", b"1", None)]
    with pytest.raises(pytikv.SnapshotTooOld, match=DELETED):
        db.watch(b"u_", start_ts=0, ordered=False)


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


def test_no_old_note_is_read_and_one_watch_looks_for_all(db, monkeypatch):
    async def look(history, after_ts, ts):
        notes = await original(history, after_ts, ts)
        lookers.append(history)
        read.extend(notes)
        return notes

    monkeypatch.setattr(deletion_notes, "LEAD_MS", 10)
    db.delete_range(b"a", b"b")
    due_ts = max(deletion_notes.decode_note(key).due_ts for key, _ in db.snapshot().scan_prefix(DELETION_NOTE_PREFIX))
    until(lambda: db.current_timestamp() > due_ts)
    lookers, read, original = [], [], _History.notes_due_after
    monkeypatch.setattr(_History, "notes_due_after", look)
    with contextlib.ExitStack() as stack:
        watches = [stack.enter_context(db.watch(b"u_")) for _ in range(4)]
        lookers.clear()
        ts = write(db, {b"u_a": b"1"})
        assert all(len(read_up_to(changes, ts)) == 1 for changes in watches)
        assert (len(set(lookers)), read) == (1, [])


@pytest.mark.parametrize("first_ends", ["closed", "deleted"])
def test_the_looks_go_on_after_the_oldest_watch_has_ended(db, first_ends):
    with db.watch(b"a_") as first, db.watch(b"u_") as second:
        if first_ends == "deleted":
            db.delete_range(b"a", b"b")
            with pytest.raises(pytikv.SnapshotTooOld, match=DELETED):
                take(first, 1)
        else:
            first.close()
        assert len(read_up_to(second, write(db, {b"u_a": b"1"}))) == 1
        db.delete_range(b"u_b", b"v")
        with pytest.raises(pytikv.SnapshotTooOld, match=DELETED):
            take(second, 1)
