"""Replicas that were removed without their knowledge."""

import pytest

from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.raftstore.pd_worker import is_stale
from tests.server.raftstore.driving import REMOVE, done, started
from tests.simulation.disk import Disk, DiskFull
from tests.support.wired_stores import REGION, Wire, member, run

ADD = pdpb.ChangePeer(peer=member(2), change_type=eraftpb.AddLearnerNode)


@pytest.mark.parametrize("is_empty", [False, True])
def test_only_a_later_configuration_makes_a_replica_stale(is_empty: bool) -> None:
    async def test(wire: Wire) -> None:
        _, store = await started(wire)
        leader, other = store.peers[1], wire.start(2, Disk())
        if is_empty:
            leader.log.make_snapshot = lambda: None
        await done(wire, store, lambda tell: leader.propose_conf_change(ADD, tell))
        await wire.until(lambda: 1 in other.peers and (is_empty or other.peers[1].region.peers))
        replica = other.peers[1]
        assert not is_stale(replica, REGION), "PD has not heard of the new member yet"
        assert not is_stale(replica, leader.region)
        later = metapb.Region(region_epoch=metapb.RegionEpoch(conf_ver=9), peers=leader.region.peers)
        assert not is_stale(replica, later)
        wire.deaf = 2
        await done(wire, store, lambda tell: leader.propose_conf_change(REMOVE, tell))
        assert is_stale(replica, leader.region)

    run(test)


def test_a_replica_stays_removed_if_its_deletion_cannot_be_written(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise a late heartbeat would create an empty replica and commit entries that the replica lacks."""

    def refuse(*_: object) -> None:
        raise DiskFull("disk full")

    async def test(wire: Wire) -> None:
        _, store = await started(wire)
        leader, other = store.peers[1], wire.start(2, Disk())
        await done(wire, store, lambda tell: leader.propose_conf_change(ADD, tell))
        await wire.until(lambda: 1 in other.peers and other.peers[1].region.peers)
        epoch = leader.region.region_epoch
        with monkeypatch.context() as patch:
            patch.setattr(other._replicas._engine, "write", refuse)
            with pytest.raises(DiskFull):
                other._replicas.delete(other.peers[1], metapb.RegionEpoch(conf_ver=epoch.conf_ver + 1))
        assert other._replicas.was_removed(1, epoch)

    run(test)
