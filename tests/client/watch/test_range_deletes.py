"""A watch reports `delete_range` like any write, and cannot start from before an `unsafe_destroy_range`."""

import pytest

import pytikv
from pytikv.client.txn.admin import range_deletes
from tests.client.watch.conftest import read_up_to, told, write

DELETED = "has removed keys of the watched range"


@pytest.mark.parametrize("ordered", [True, False])
def test_delete_range_gives_a_change_for_each_key(db, ordered):
    before = write(db, {b"u_a": b"1", b"u_b": b"2", b"u_c": b"3"})
    deletes = [(b"u_a", None, b"1"), (b"u_b", None, b"2")]
    with db.watch(b"u_", ordered=ordered, start_ts=before) as changes:
        db.delete_range(b"u_a", b"u_c")
        assert sorted(told(read_up_to(changes, db.current_timestamp()))) == deletes
    with db.watch(b"u_", ordered=ordered, start_ts=before) as changes:
        assert sorted(told(read_up_to(changes, db.current_timestamp()))) == deletes


@pytest.mark.parametrize("ordered", [True, False])
def test_a_position_before_a_destroyed_range_cannot_be_resumed(db, ordered):
    before = write(db, {b"u_a": b"1"})
    db.unsafe_destroy_range(b"u_a", b"u_b")
    with pytest.raises(pytikv.SnapshotTooOld, match=f"from b'u_a' to b'u_b' .* {DELETED}"):
        db.watch(b"u_", start_ts=before, ordered=ordered)
    with db.watch(b"u_", start_ts=db.snapshot().ts, ordered=ordered) as changes:
        assert told(read_up_to(changes, write(db, {b"u_d": b"1"}))) == [(b"u_d", b"1", None)]


def test_only_an_ordered_watch_may_replay_from_zero(db):
    write(db, {b"u_a": b"1"})
    db.unsafe_destroy_range(b"u", b"v")
    ts = write(db, {b"u_b": b"1"})
    with db.watch(b"u_", start_ts=0) as changes:
        assert told(read_up_to(changes, ts)) == [(b"u_b", b"1", None)]
    with pytest.raises(pytikv.SnapshotTooOld, match=DELETED):
        db.watch(b"u_", start_ts=0, ordered=False)


def test_other_watches_go_on_and_get_no_note(db):
    before = db.current_timestamp()
    db.unsafe_destroy_range(b"t", b"u")
    with db.watch(start=b"v", start_ts=before) as changes:
        db.unsafe_destroy_range(b"u", b"v")
        assert told(read_up_to(changes, write(db, {b"v": b"1"}))) == [(b"v", b"1", None)]


def test_a_position_during_the_removal_cannot_be_resumed(db, monkeypatch):
    async def destroy(backend, request, call):
        moments.append(await backend.timestamp(call.backoffer.deadline))
        await original(backend, request, call)

    moments, original = [], range_deletes.destroy_in_stores
    monkeypatch.setattr(range_deletes, "destroy_in_stores", destroy)
    db.unsafe_destroy_range(b"u", b"v")
    with pytest.raises(pytikv.SnapshotTooOld, match=DELETED):
        db.watch(b"u_", start_ts=moments[0])


def test_an_open_watch_reads_no_keys(play, monkeypatch):
    async def test(scene):
        async with scene.db.watch() as watch:
            monkeypatch.setattr("pytikv.client.txn.reads.scan._new_scan", None)
            await scene.rt.sleep(5)
            assert told(await scene.up_to(watch, scene.set(b"a"))) == [(b"a", b"v", None)]

    play(test)
