"""How a range delete removes the notes of followers."""

import itertools
import json

import pytest

import pytikv
from pytikv.client.txn.admin.followers import NOTE_PREFIX, Note, decode_note, stop_followers
from pytikv.client.txn.for_tables.access import snapshot_at
from pytikv.client.txn.reads.restores import (
    RECORD_PREFIX,
    RESERVED_PREFIX,
    encode_record,
    ended_between,
    last_restore,
)
from pytikv.client.txn.writes.coordinator import CommitCoordinator
from pytikv.errors import WriteConflict
from tests.support.txn_world import simulated


def test_conflicts_over_a_note_are_retried(db, monkeypatch):
    note = NOTE_PREFIX + b"1"
    with db.begin() as txn:
        txn.batch_put({note: Note(b"a", b"z", since=1).encode(), b"k": b"v"})
    conflicts, commit = [WriteConflict("a follower has started") for _ in range(2)], CommitCoordinator.commit

    async def commit_after_conflicts(*arguments):
        if conflicts:
            raise conflicts.pop()
        await commit(*arguments)

    monkeypatch.setattr(CommitCoordinator, "commit", commit_after_conflicts)
    db.unsafe_destroy_range(b"k", b"l")
    assert conflicts == []
    assert db.snapshot().batch_get([note, b"k"]) == {}


@pytest.mark.parametrize(
    ("start", "end", "is_met"),
    [(b"a", b"k", False), (b"a", b"k\0", True), (b"l", b"z", True), (b"m", b"", False), (b"", b"", True)],
)
@simulated
async def test_notes_and_records_concern_only_ranges_that_share_a_key(node, start, end, is_met):
    note = NOTE_PREFIX + b"1"
    for stored, asked in itertools.permutations([(start, end), (b"k", b"m")]):
        async with node.begin() as txn:
            await txn.put(note, Note(*stored, since=1).encode())
            await txn.put(RECORD_PREFIX + b"1", encode_record("restore", [stored], 7))
        assert await last_restore(snapshot_at(node, None), [asked]) == (7 if is_met else 0)
        await stop_followers(node, *asked)
        assert (await node.read(note) == [None]) is is_met


@pytest.mark.parametrize("value", [b"no JSON", b"[]", b"{}"])
@simulated
async def test_a_foreign_value_in_a_reserved_key_is_reported(node, value):
    async with node.begin() as txn:
        await txn.put(NOTE_PREFIX, value)
    with pytest.raises(pytikv.StorageError, match="not a valid follower note"):
        await stop_followers(node, b"", b"")
    with pytest.raises(pytikv.StorageError, match="not a valid restore record"):
        await last_restore(snapshot_at(node, None), [(b"", b"")])


def test_the_note_of_an_earlier_release_has_reached_nothing():
    note = Note(b"a", b"z", since=5)
    record = json.loads(note.encode())
    assert record["follower"].pop("reached") == record["ts"] == 0
    assert decode_note(b"key", json.dumps(record).encode()) == note


@simulated
async def test_a_restore_has_ended_between_two_moments_if_only_the_first_has_its_marker(node):
    async with node.begin() as begun:
        await begun.batch_put({RESERVED_PREFIX: b"marker", RECORD_PREFIX: encode_record("copy", [(b"", b"")], 7)})
    async with node.begin() as ended:
        await ended.delete(RESERVED_PREFIX)
    during, after = snapshot_at(node, begun.commit_ts), snapshot_at(node, None)
    moments = [(during, during), (during, after), (after, after)]
    assert [await ended_between(*pair, [(b"", b"")]) for pair in moments] == [False, True, False]


@pytest.mark.parametrize("reverse", [False, True])
@simulated
async def test_only_a_scan_that_begins_among_the_reserved_keys_shows_records(node, reverse):
    async def scan(start, end):
        return sorted([key async for key, _ in snapshot_at(node, None).scan(start, end, reverse=reverse)])

    async with node.begin() as txn:
        await txn.batch_put(dict.fromkeys([b"a", b"b", RECORD_PREFIX], b"1"))
    assert await scan(b"", b"") == await scan(b"a", RECORD_PREFIX + b"\0") == [b"a", b"b"]
    assert await scan(RESERVED_PREFIX, b"") == [RECORD_PREFIX]
