"""Which replicas a store has, also after a crash in the middle of a change."""

import gc
import weakref

import pytest

from pytikv.errors import StorageError
from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.pd_client import PdClient
from pytikv.server.raftstore.admin import Admin
from pytikv.server.raftstore.entries import encode_writes
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.peer_log import LogLimits
from pytikv.server.raftstore.store import RaftStore
from pytikv.server.regions import RegionError, split_parts
from tests.server.raftstore.driving import REMOVE, Recorder, done, started
from tests.simulation.disk import Disk
from tests.support.wired_stores import REGION, Wire, member, run


def borders(peer: Peer) -> tuple[bytes, bytes]:
    return peer.region.start_key, peer.region.end_key


async def joined(wire: Wire, leader: Peer, disk: Disk, store_id: int = 2) -> RaftStore:
    """Start another store with a replica of the region, a learner."""
    store = wire.start(store_id, disk)
    add = pdpb.ChangePeer(peer=member(store_id), change_type=eraftpb.AddLearnerNode)
    await done(wire, wire.stores[1], lambda tell: leader.propose_conf_change(add, tell))
    await wire.until(lambda: 1 in store.peers and store.peers[1].region.peers)
    return store


def test_a_crash_during_a_split_loses_no_part() -> None:
    async def test(wire: Wire) -> None:
        disk, store = await started(wire)
        before, peer = disk.unflushed, store.peers[1]
        parts = split_parts(peer.region, [b"g", b"m"], [(2, [21]), (3, [31])])
        await done(wire, store, lambda tell: peer.propose_split(parts, tell))
        await wire.until(lambda: len(store.peers) == 3)
        await wire.stop(1)
        for kept in range(before, disk.unflushed + 1):
            replicas = wire.start(1, disk.after_crash(kept)).peers.values()
            ends = sorted(border for peer in replicas for border in borders(peer))
            assert ends in ([b"", b""], [b"", b"", b"g", b"g", b"m", b"m"]), f"after {kept} writes"
            await wire.stop(1)

    run(test)


def test_a_crash_during_a_removal_leaves_the_replica_or_nothing() -> None:
    async def test(wire: Wire) -> None:
        _, store = await started(wire)
        peer, disk = store.peers[1], Recorder()
        other = await joined(wire, peer, disk)
        disk.put("default", b"key", b"value")
        before = disk.unflushed
        await done(wire, store, lambda tell: peer.propose_conf_change(REMOVE, tell))
        await wire.until(lambda: not other.peers)
        await wire.stop(2)
        await wire.stop(1)
        left = set()
        for kept in range(before, disk.unflushed + 1):
            survivor = disk.after_crash(kept)
            restarted = wire.start(2, survivor)
            has_data = survivor.get("default", b"key") is not None
            assert (1 in restarted.peers) == has_data, f"after {kept} writes"
            left.add(has_data)
            await wire.stop(2)
        assert left == {True, False}

    run(test)


def test_a_store_keeps_the_new_part_if_it_learns_of_a_split_and_a_removal_together() -> None:
    async def test(wire: Wire) -> None:
        _, store = await started(wire)
        peer = store.peers[1]
        other = await joined(wire, peer, Disk())
        wire.hold()
        parts = split_parts(peer.region, [b"m"], [(2, [21, 22])])
        await done(wire, store, lambda tell: peer.propose_split(parts, tell))
        await wire.until(peer.can_serve)
        await done(wire, store, lambda tell: peer.propose_conf_change(REMOVE, tell))
        wire.release()
        # The other store gets no snapshot.
        wire.hold()
        await wire.until(lambda: 1 not in other.peers)
        assert borders(other.peers[2]) == (b"", b"m")
        assert other.peers[2].node.raft.members.learners == (22,)

    run(test)


@pytest.mark.parametrize("away_s", [0.0, 5.0])
def test_a_store_that_returns_is_updated_by_hibernating_groups(away_s: float) -> None:
    async def test(wire: Wire) -> None:
        _, store = await started(wire)
        disk, peer = Disk(), store.peers[1]
        await joined(wire, peer, disk)
        await wire.stop(2)
        parts = split_parts(peer.region, [b"m"], [(2, [21, 22])])
        await done(wire, store, lambda tell: peer.propose_split(parts, tell))
        await wire.rt.sleep(away_s)
        returned = wire.start(2, disk.after_crash(disk.unflushed)).peers
        await wire.until(lambda: len(returned) == 2)
        await wire.until(
            lambda: all(replica.log.applied == store.peers[id].log.applied for id, replica in returned.items())
        )

    run(test)


class Full(Disk):
    """A disk without space for the data of a snapshot."""

    def put(self, cf: str, key: bytes, value: bytes) -> int:
        raise StorageError("no space left on device")


def test_a_store_stops_if_its_disk_has_no_space_for_a_snapshot() -> None:
    async def test(wire: Wire) -> None:
        _, store = await started(wire)
        peer, failures = store.peers[1], list[bool]()
        store.peers[1].node.propose(encode_writes([("put", "default", b"a", b"1")]))
        store.wake(peer)
        other = wire.start(2, Full())
        other.on_failure = lambda: failures.append(other.is_stopping)
        add = pdpb.ChangePeer(peer=member(2), change_type=eraftpb.AddLearnerNode)
        await done(wire, store, lambda tell: peer.propose_conf_change(add, tell))
        await wire.until(lambda: failures)
        assert failures == [True]

    run(test)


def test_a_leader_that_removes_itself_is_replaced() -> None:
    """The other store does not learn of the removal, and hears that the old leader's store is alive."""

    async def test(wire: Wire) -> None:
        _, store = await started(wire)
        peer = store.peers[1]
        others = [await joined(wire, peer, Disk(), store_id) for store_id in (2, 3)]
        for store_id in (2, 3):
            promote = pdpb.ChangePeer(peer=member(store_id), change_type=eraftpb.AddNode)
            await done(wire, store, lambda tell, change=promote: peer.propose_conf_change(change, tell))
            await wire.until(peer.can_serve)
        parts = split_parts(peer.region, [b"m"], [(2, [21, 22, 23])])
        await done(wire, store, lambda tell: peer.propose_split(parts, tell))
        await wire.until(peer.can_serve)
        wire.deaf = 2
        remove = pdpb.ChangePeer(peer=member(1), change_type=eraftpb.RemoveNode)
        await done(wire, store, lambda tell: peer.propose_conf_change(remove, tell))
        await wire.until(lambda: 1 not in store.peers)
        wire.deaf = 0
        await wire.until(lambda: any(other.peers[1].can_serve() for other in others))

    run(test)


@pytest.mark.long
def test_the_log_of_a_removed_replica_is_released() -> None:
    async def test(wire: Wire) -> None:
        _, store = await started(wire)
        peer = store.peers[1]
        other = await joined(wire, peer, Disk())
        log = weakref.ref(other.peers[1].log)
        await done(wire, store, lambda tell: peer.propose_conf_change(REMOVE, tell))
        await wire.until(lambda: not other.peers)
        await wire.rt.sleep(1.0)
        gc.collect()
        assert log() is None

    run(test)


def test_a_replica_that_was_removed_refuses_a_split() -> None:
    """The replica may have been the leader when the store began to measure the region."""

    async def test(wire: Wire) -> None:
        _, store = await started(wire)
        peer = store.peers[1]
        other = await joined(wire, peer, Disk())
        removed = other.peers[1]
        await done(wire, store, lambda tell: peer.propose_conf_change(REMOVE, tell))
        await wire.until(lambda: not other.peers)
        with pytest.raises(RegionError) as caught:
            await Admin(wire.rt, other, PdClient(wire.rt, [])).split(removed, [b"m"], wire.rt.now() + 1)
        assert caught.value.error.HasField("stale_command")

    run(test)


def test_a_snapshot_of_a_smaller_region_leaves_no_old_data() -> None:
    async def test(wire: Wire) -> None:
        disk, other_disk = Disk(), Disk()
        wire.create(1, disk, REGION)
        store = wire.start(1, disk, LogLimits(kept=1, entries=2))
        await wire.until(lambda: store.peers[1].can_serve())
        peer = store.peers[1]
        other = await joined(wire, peer, other_disk)

        async def put(region: Peer, key: bytes) -> None:
            region.node.propose(encode_writes([("put", "default", key, b"")]))
            store.wake(region)
            await wire.until(region.is_settled)

        await put(peer, b"a")
        await put(peer, b"z")
        await wire.until(lambda: other_disk.get("default", b"z") is not None)
        wire.deaf = 2
        parts = split_parts(peer.region, [b"m"], [(2, [21, 22])])
        await done(wire, store, lambda tell: peer.propose_split(parts, tell))
        await wire.until(lambda: 2 in store.peers and store.peers[2].can_serve())
        left = store.peers[2]
        remove = pdpb.ChangePeer(peer=metapb.Peer(id=22, store_id=2), change_type=eraftpb.RemoveNode)
        left.propose_conf_change(remove, lambda _: None)
        store.wake(left)
        await wire.rt.sleep(3.0)
        for number in range(20):
            await put(peer, b"z%d" % number)
        wire.deaf = 0
        await wire.until(lambda: other.peers[1].log.applied == peer.log.applied and borders(other.peers[1])[0] == b"m")
        assert other_disk.get("default", b"z") is not None
        assert other_disk.get("default", b"a") is None

    run(test)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_late_heartbeat_does_not_bring_a_removed_replica_back(restarts: bool) -> None:
    """The replica missed two changes of members, and the heartbeat was sent between them."""

    async def test(wire: Wire) -> None:
        _, store = await started(wire)
        peer, disk = store.peers[1], Disk()
        other = await joined(wire, peer, disk)
        await wire.until(peer.is_settled)
        wire.deaf = 2
        await joined(wire, peer, Disk(), 3)
        await wire.rt.sleep(0.3)
        late = [one for one in wire.sent if (one.message.msg_type, one.to_peer.store_id) == (eraftpb.MsgHeartbeat, 2)]
        await done(wire, store, lambda tell: peer.propose_conf_change(REMOVE, tell))
        await wire.rt.sleep(0.1)
        wire.deaf = 0
        other.check_leader(other.peers[1])
        await wire.until(lambda: not other.peers)
        if restarts:
            await wire.stop(2)
            other = wire.start(2, disk)
        other.receive(late[-1])
        assert not other.peers

    run(test)


def test_a_log_of_few_large_entries_is_shortened() -> None:
    async def test(wire: Wire) -> None:
        _, store = await started(wire)
        peer = store.peers[1]
        for _ in range(10):
            peer.node.propose(encode_writes([("put", "default", b"a", bytes(1 << 20))]))
            store.wake(peer)
            await wire.until(peer.is_settled)
        assert sum(len(entry.data) for entry in peer.log.log) <= LogLimits().size_bytes

    run(test)


@pytest.mark.parametrize("is_new", [False, True])
def test_a_member_that_heard_nothing_for_a_while_catches_up(is_new: bool) -> None:
    """The leader cannot see the member's store return: that store was never silent, or has no replica and is silent."""

    async def test(wire: Wire) -> None:
        _, store = await started(wire)
        peer = store.peers[1]
        other = wire.start(2, Disk()) if is_new else await joined(wire, peer, Disk())
        await wire.rt.sleep(1.0)
        wire.deaf = 2
        add = pdpb.ChangePeer(peer=member(2), change_type=eraftpb.AddLearnerNode)
        await done(wire, store, lambda tell: peer.propose_conf_change(add, tell))
        await wire.rt.sleep(5.0)
        wire.deaf = 0
        await wire.until(lambda: 1 in other.peers and other.peers[1].log.applied == peer.log.applied)

    run(test)


def test_a_member_catches_up_although_it_knows_no_current_member() -> None:
    """The member's store greets only former members' stores, so the leader's store could consider it dead."""

    async def test(wire: Wire) -> None:
        wire.deaf = 2
        for store_id, conf_ver, members in ((2, 1, (2, 8, 9)), (4, 5, (2, 4, 5)), (5, 5, (2, 4, 5))):
            epoch = metapb.RegionEpoch(conf_ver=conf_ver, version=1)
            wire.create(store_id, disk := Disk(), metapb.Region(id=1, region_epoch=epoch, peers=map(member, members)))
            wire.start(store_id, disk)
        await wire.rt.sleep(10.0)
        late, present = wire.stores[2].peers[1], wire.stores[4].peers[1]
        assert late.log.applied < present.log.applied
        wire.deaf = 0
        await wire.until(lambda: late.log.applied == present.log.applied)

    run(test)


def test_stores_without_common_regions_do_not_keep_greeting_each_other() -> None:
    async def test(wire: Wire) -> None:
        _, store = await started(wire)
        peer = store.peers[1]
        other = await joined(wire, peer, Disk())
        await done(wire, store, lambda tell: peer.propose_conf_change(REMOVE, tell))
        await wire.until(lambda: not other.peers)
        await wire.rt.sleep(15.0)
        wire.sent.clear()
        await wire.rt.sleep(2.0)
        assert not wire.sent

    run(test)


def test_a_follower_that_missed_only_the_commit_applies_its_entry() -> None:
    async def test(wire: Wire) -> None:
        _, store = await started(wire)
        peer, disk = store.peers[1], Disk()
        follower = (await joined(wire, peer, disk)).peers[1]
        promote = pdpb.ChangePeer(peer=member(2), change_type=eraftpb.AddNode)
        await done(wire, store, lambda tell: peer.propose_conf_change(promote, tell))
        await wire.rt.sleep(1.0)
        wire.rt.blocking_max_s = 0.1
        peer.node.propose(encode_writes([("put", "default", b"a", b"1")]))
        store.wake(peer)
        await wire.until(lambda: follower.log.last_index() > follower.log.applied)
        wire.deaf = 2
        await wire.rt.sleep(0.7)
        assert disk.get("default", b"a") is None
        wire.deaf = 0
        await wire.until(lambda: disk.get("default", b"a"))

    run(test)
