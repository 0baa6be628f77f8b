"""Elections, leases and logs follow the store's options."""

from pathlib import Path

import pytest

import pytikv
from pytikv.proto import metapb_pb2 as metapb
from pytikv.server.raftstore.activity import Timing
from pytikv.server.raftstore.peer_log import LogLimits
from tests.simulation.disk import Disk
from tests.support import served_stores
from tests.support.wired_stores import REGION, Wire, member, run


def start_three(wire: Wire, timing: Timing) -> None:
    region = metapb.Region(id=1, region_epoch=REGION.region_epoch, peers=map(member, (1, 2, 3)))
    for store_id in (1, 2, 3):
        wire.create(store_id, disk := Disk(), region)
        wire.start(store_id, disk, timing=timing)


@pytest.mark.parametrize("timing", [Timing(), Timing(0.02), Timing(1.0), Timing(0.1, 50, 8)], ids=str)
@pytest.mark.parametrize("idle_ticks", [0, 200])
def test_a_dead_leader_is_replaced_after_the_election_timeout(timing: Timing, idle_ticks: int) -> None:
    async def test(wire: Wire) -> None:
        start_three(wire, timing)

        def leaders() -> list[int]:
            return [store_id for store_id, store in wire.stores.items() if store.peers[1].can_serve()]

        await wire.until(leaders)
        first = leaders()
        await wire.rt.sleep(idle_ticks * timing.tick_s)
        assert leaders() == first
        wire.kill(first[0])
        died = wire.rt.now()
        await wire.until(leaders)
        assert timing.lease_s < timing.election_s - timing.tick_s <= wire.rt.now() - died < 2 * timing.election_s

    run(test)


def test_slower_stores_take_no_longer_leases_than_others_grant_by_default() -> None:
    assert Timing(0.05).lease_s < Timing().lease_s == Timing(1.0).lease_s


@pytest.mark.long
def test_a_leader_serves_although_its_lease_ends_before_the_confirmation(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(Timing, "lease_s", 0.02)

    async def test(cluster: served_stores.Cluster) -> None:
        for store in cluster.stores:
            store.transport.faults.delay_s = 0.03
        async with pytikv.AsyncRawClient.connect(cluster.url, timeout=5) as db:
            await db.put(b"a", b"1")
            assert await db.get(b"a") == b"1"

    served_stores.run(test, tmp_path)


@pytest.mark.long
def test_a_server_uses_its_options(tmp_path: Path) -> None:
    async def test(cluster: served_stores.Cluster) -> None:
        async with pytikv.AsyncRawClient.connect(cluster.url) as kv:
            for number in range(100):
                await kv.put(b"k", b"%d" % number)
        for _, peer in cluster.peers():
            assert peer.node.raft.settings.election_ticks == 30
            assert len(peer.log.log) < 50

    served_stores.run(test, tmp_path, timing=Timing(election_ticks=30), log_limits=LogLimits(entries=8))


@pytest.mark.parametrize("is_transfer", [False, True])
def test_stores_that_have_just_started_vote_only_in_a_leader_transfer(is_transfer: bool) -> None:
    async def test(wire: Wire) -> None:
        start_three(wire, Timing())
        store = wire.stores[1]
        peer = store.peers[1]
        (peer.node.take_over if is_transfer else peer.node.campaign)()
        store.wake(peer)
        await wire.rt.sleep(0.2)
        assert peer.is_leader is is_transfer

    run(test)
