"""Reads at a follower while replicas restart, change or are removed."""

import pytest

from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.raftstore.leaders import Leaders
from pytikv.server.raftstore.peer import Peer
from tests.server.raftstore.driving import NOW_TS, leaders_of
from tests.simulation.disk import Disk
from tests.support.wired_stores import REGION, Wire, member, run


async def follower(wire: Wire) -> tuple[Leaders, Peer]:
    """Return a follower's replica, in store 2."""
    disks = Disk(), Disk()
    wire.create(1, disks[0], REGION)
    store, other = wire.start(1, disks[0]), wire.start(2, disks[1])
    await wire.until(lambda: store.peers[1].can_serve())
    leader = store.peers[1]
    leader.propose_conf_change(pdpb.ChangePeer(peer=member(2), change_type=eraftpb.AddLearnerNode), lambda _: None)
    store.wake(leader)
    await wire.until(lambda: 1 in other.peers and other.peers[1].region.peers)
    return leaders_of(wire, 2), other.peers[1]


def test_a_read_that_was_confirmed_together_with_the_removal_fails() -> None:
    """The replica's data is deleted before the read starts."""

    async def test(wire: Wire) -> None:
        leaders, peer = await follower(wire)
        store = wire.stores[2]
        answer = store.on_read

        def answer_and_remove(peer: Peer, context: bytes, index: int) -> None:
            answer(peer, context, index)
            # Pretend that the next committed entry is the removal.
            peer.is_removed = True

        store.on_read = answer_and_remove
        with pytest.raises(TimeoutError):
            await leaders.reading(peer, 0, wire.rt.now() + 1.0)
        assert not store.peers

    run(test)


def test_a_long_read_ends_with_the_replica() -> None:
    async def test(wire: Wire) -> None:
        leaders, peer = await follower(wire)
        reading = await leaders.reading(peer, 0, wire.rt.now() + 1.0)
        assert not reading.is_over
        wire.stores[2]._replicas.delete(peer)
        assert reading.is_over, "its result is not used, because the data has been deleted"

    run(test)


def test_a_request_does_not_wake_a_replica_that_was_removed() -> None:
    """The removed replica would get ticks for ever, or stop the ticks of a new replica of the region."""

    async def test(wire: Wire) -> None:
        leaders, peer = await follower(wire)
        store = wire.stores[2]
        store._replicas.delete(peer)
        new = store._replicas.create_empty(peer.region_id, member(2))
        leaders.ask(peer, lambda asked, index: None)
        assert store._activity.awake() == [new]

    run(test)


def test_a_response_from_before_a_restart_confirms_no_read() -> None:
    async def test(wire: Wire) -> None:
        leaders, peer = await follower(wire)
        await leaders.reading(peer, 0, wire.rt.now() + 1.0)
        (late,) = [one for one in wire.sent if one.message.msg_type == eraftpb.MsgReadIndexResp]
        disk = wire.stores[2]._engine
        await wire.stop(2)
        wire.deaf = 2
        store = wire.start(2, disk)
        wire.rt.call_at(wire.rt.now() + 0.01, lambda: store.receive(late))
        with pytest.raises(TimeoutError):
            await leaders_of(wire, 2).reading(store.peers[1], 0, wire.rt.now() + 1.0)

    run(test)


def test_a_read_counts_for_max_ts_while_the_leader_waits_for_pd() -> None:
    """PD's timestamp is on its way, so it may be older than that of the read."""

    async def test(wire: Wire) -> None:
        leaders, peer = await follower(wire)
        deadline = wire.rt.now() + 5.0

        async def read() -> None:
            await wire.rt.sleep(0.1)
            await leaders.reading(peer, NOW_TS + 7, deadline)

        async def serve():
            own = leaders_of(wire, 1, pd_delay_s=0.5)
            serving = await own.serving(wire.stores[1].peers[1], deadline)
            await own.sync_max_ts(serving)
            return serving

        serving, _ = await wire.rt.gather(serve(), read())
        assert serving.service.store.txn.concurrency.max_ts == NOW_TS + 7

    run(test)


def test_a_read_waits_for_the_writes_before_a_change_of_the_region() -> None:
    """The leader has dropped its memory locks, and one of these writes may be a commit below the read's timestamp."""

    async def test(wire: Wire) -> None:
        leaders, peer = await follower(wire)
        store, leader = wire.stores[1], wire.stores[1].peers[1]
        serving = await leaders_of(wire, 1).serving(leader, wire.rt.now() + 1.0)
        # The question arrives while the leader flushes its log.
        wire.rt.blocking_max_s = 0.05
        serving.engine.put("default", b"a", b"1")
        leader.propose_conf_change(pdpb.ChangePeer(peer=member(2), change_type=eraftpb.AddNode), lambda _: None)
        store.wake(leader)
        assert await leaders._index(peer, NOW_TS, wire.rt.now() + 5.0) == leader.node.raft.log.last_index()

    run(test)


def test_a_follower_asks_again_if_the_response_is_lost() -> None:
    async def test(wire: Wire) -> None:
        leaders, peer = await follower(wire)
        wire.deaf = 2
        wire.rt.call_at(wire.rt.now() + 0.1, lambda: setattr(wire, "deaf", 0))
        assert not (await leaders.reading(peer, 0, wire.rt.now() + 1.0)).is_over

    run(test)


def test_a_store_that_failed_to_apply_an_entry_serves_no_read() -> None:
    """The store has already counted the entry as applied, and its ports are open until it has stopped."""

    async def test(wire: Wire) -> None:
        leaders, peer = await follower(wire)
        await leaders.stale_reading(peer, NOW_TS)
        store, leader = wire.stores[1], wire.stores[1].peers[1]
        own = leaders_of(wire, 1)
        serving = await own.serving(leader, wire.rt.now() + 1.0)
        for number in (2, 1):
            wire.stores[number]._engine.writes_left = 1
            serving.engine.put("default", b"a", b"1")
            store.wake(leader)
            await wire.until(lambda number=number: wire.stores[number].is_stopping)
        with pytest.raises(TimeoutError):
            await leaders.stale_reading(peer, NOW_TS)
        assert serving.is_over
        assert await own.serving(leader, wire.rt.now() + 1.0) is None

    run(test)
