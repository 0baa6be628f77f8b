"""Encoded Raft entries, and the Raft state of a replica on disk."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.engine.interface import CFS, Modify, WriteBatch
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.raft.messages import ConfChangeKind, ConfState, Entry, HardState, Message, MessageKind, Snapshot
from pytikv.server.raftstore.entries import (
    decode_conf_change,
    decode_split,
    decode_writes,
    encode_split,
    encode_writes,
    is_split,
)
from pytikv.server.raftstore.peer_log import FIRST_INDEX, FIRST_TERM, PeerLog, load_logs
from pytikv.server.raftstore.snapshots import Arrival, SnapshotViews, complete_install, install, snapshot_region
from pytikv.server.raftstore.wire import decode_message, encode_message

CHANGES = st.tuples(st.sampled_from(["put", "delete", "delete_range"]), st.sampled_from(CFS), st.binary(), st.binary())
REGION = metapb.Region(
    id=7,
    start_key=b"a",
    end_key=b"m",
    region_epoch=metapb.RegionEpoch(conf_ver=3, version=2),
    peers=[metapb.Peer(id=8, store_id=1), metapb.Peer(id=9, store_id=2, role=metapb.Learner)],
)


@given(st.lists(CHANGES))
def test_writes_survive_the_way_through_the_log(changes: list[Modify]) -> None:
    data = encode_writes(changes)
    assert not is_split(data)
    assert decode_writes(data) == changes


def test_splits_and_changes_of_members() -> None:
    assert is_split(encode_split([REGION]))
    assert decode_split(encode_split([REGION])) == [REGION]
    change = pdpb.ChangePeer(peer=REGION.peers[1], change_type=eraftpb.AddLearnerNode)
    step, peer = decode_conf_change(change.SerializeToString())
    assert (step.kind, step.member, peer) == (ConfChangeKind.ADD_LEARNER, 9, REGION.peers[1])


def test_a_message_survives_the_way_to_another_store() -> None:
    entries = [Entry(6, 7, b"x"), Entry(6, 8)]
    message = Message(MessageKind.APPEND, 9, 8, 6, 5, 6, 5, entries, hint=3, context=b"c")
    sent = encode_message(message, REGION, REGION.peers[0], REGION.peers[1])
    assert decode_message(type(sent).FromString(sent.SerializeToString()).message) == message


def reload(engine: MemoryEngine) -> PeerLog:
    (log,) = load_logs(engine)
    return log


def test_the_log_is_there_after_a_restart() -> None:
    engine, batch = MemoryEngine(), WriteBatch()
    log = PeerLog(7)
    log.start(REGION, batch)
    log.save([Entry(6, index, b"%d" % index) for index in range(6, 12)], HardState(6, 8, 9), batch)
    log.save([Entry(7, 9, b"new")], None, batch)  # replaces entries 9 to 11
    log.set_applied(8, batch)
    engine.write(batch)
    found = reload(engine)
    assert (found.region, found.base, found.applied) == (REGION, (FIRST_INDEX, FIRST_TERM), 8)
    assert found.log == log.log == [Entry(6, 6, b"6"), Entry(6, 7, b"7"), Entry(6, 8, b"8"), Entry(7, 9, b"new")]
    assert found.initial_state() == log.initial_state()
    batch = WriteBatch()
    log.drop(8, batch)
    engine.write(batch)
    assert (reload(engine).base, reload(engine).log) == ((8, 6), [Entry(7, 9, b"new")])
    batch = WriteBatch()
    log.destroy(batch)
    engine.write(batch)
    assert (reload(engine).is_removed, reload(engine).region) == (True, REGION)


def test_a_vote_before_the_split_that_created_the_region_is_kept() -> None:
    log, batch = PeerLog(7), WriteBatch()
    log.save((), HardState(9, 3, 0), batch)
    log.start(REGION, batch)
    assert log.hard_state == HardState(9, 3, FIRST_INDEX)


def test_a_snapshot_has_the_regions_data_of_its_moment() -> None:
    engine, batch = MemoryEngine(), WriteBatch()
    log = PeerLog(7)
    log.start(REGION, batch)
    engine.write(batch)
    for key in (b"A", b"a", b"b", b"m"):
        engine.put("default", key, b"old")
    engine.put("write", b"c", b"w")
    views = SnapshotViews(engine)
    snapshot = views.take(log)
    engine.put("default", b"a", b"new")
    assert isinstance(snapshot, Snapshot)
    assert (snapshot.index, snapshot.term, snapshot.conf.voters, snapshot.conf.learners) == (5, 5, (8,), (9,))
    assert snapshot_region(snapshot.data) == REGION
    with views.opened(7, snapshot.index) as parts:
        assert [decode_writes(part) for part in parts] == [
            [("put", "default", b"a", b"old"), ("put", "default", b"b", b"old"), ("put", "write", b"c", b"w")]
        ]
    views.close()


@pytest.mark.parametrize("crash_after", range(6))
def test_a_snapshot_is_installed_in_parts_and_again_after_a_crash(crash_after: int) -> None:
    engine, log = MemoryEngine(keep_durable=True), PeerLog(7)
    engine.put("default", b"gone", b"old")
    engine.put("default", b"A", b"of the neighbour")
    arrival, unused = Arrival(engine, 7, 1, pytest.fail), Arrival(engine, 7, 2, pytest.fail)
    for key in (b"b", b"c", b"d"):
        arrival.add(encode_writes([("put", "default", key, b"new")]))
    unused.add(b"")
    batch = WriteBatch()
    log.install(REGION, Snapshot(20, 6, ConfState((8,))), arrival.source(), batch)
    engine.write(batch, sync=True)
    for step, part in enumerate(install(engine, log)):
        if step == crash_after:
            engine = engine.after_crash()
            break
        engine.write(part, sync=True)
    (loaded,) = load_logs(engine)
    complete_install(engine, loaded)
    assert dict(engine.scan("default")) == {b"A": b"of the neighbour", b"b": b"new", b"c": b"new", b"d": b"new"}
    (loaded,) = load_logs(engine)
    assert (loaded.applied, loaded.snapshot_source, loaded.has_parts) == (20, b"", False)
