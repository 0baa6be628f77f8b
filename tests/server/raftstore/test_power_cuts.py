"""The power of all stores fails at any write, while regions get members, are split and lose members."""

from collections.abc import Callable
from random import Random

import pytest

from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.raftstore.entries import encode_writes
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.peer_log import LogLimits
from pytikv.server.raftstore.store import RaftStore
from pytikv.server.regions import split_parts
from tests.simulation.disk import Disk
from tests.support.wired_stores import REGION, Wire, member, run

STORES = (1, 2, 3)
SHORT_LOG = LogLimits(kept=2, entries=6)
Tell = Callable[[bool], None]


class Fleet:
    """Three stores. When the disk of one fails, all lose their power, and some of the writes that were not flushed."""

    def __init__(self, wire: Wire, rng: Random) -> None:
        self._wire, self._rng = wire, rng
        self.disks: dict[int, Disk] = {store_id: Disk() for store_id in STORES}
        self.confirmed: set[bytes] = set()
        self.cuts = 0

    def start(self, store_id: int) -> None:
        store = self._wire.start(store_id, self.disks[store_id], SHORT_LOG)
        store.on_failure = self._cut_power

    def _cut_power(self) -> None:
        self.cuts += 1
        for store_id, disk in self.disks.items():
            self._wire.kill(store_id)
            self.disks[store_id] = disk.after_crash(self._rng.randint(0, disk.unflushed))
            later = self._wire.rt.now() + self._rng.random()
            self._wire.rt.call_at(later, lambda store_id=store_id: self.start(store_id))  # type: ignore[misc]

    def leader(self, region_id: int = 1) -> Peer | None:
        peers = [store.peers.get(region_id) for store in self._wire.stores.values()]
        return next((peer for peer in peers if peer is not None and peer.can_serve()), None)

    async def leading(self) -> tuple[RaftStore, Peer]:
        await self._wire.until(self.leader)
        peer = self.leader()
        assert peer is not None
        return self._wire.stores[peer.meta.store_id], peer

    async def change(self, is_done: Callable[[metapb.Region], object], propose: Callable[[Peer, Tell], None]) -> None:
        """Propose a change until the region has it."""
        while True:
            store, peer = await self.leading()
            if is_done(peer.region):
                return
            told: list[bool] = []
            propose(peer, told.append)
            store.wake(peer)
            await self._wire.until(lambda told=told, store=store: told or store.is_stopping)  # type: ignore[misc]

    async def change_member(self, peer: metapb.Peer, kind: eraftpb.ConfChangeType, role: int | None) -> None:
        change = pdpb.ChangePeer(peer=peer, change_type=kind)
        await self.change(
            lambda region: {one.store_id: one.role for one in region.peers}.get(peer.store_id) == role,
            lambda leader, tell: leader.propose_conf_change(change, tell),
        )

    async def put(self, *keys: bytes) -> None:
        """Write keys one after the other, each until a leader has applied it."""
        for key in keys:
            while not await self._try_put(key):
                pass
            self.confirmed.add(key)

    async def _try_put(self, key: bytes) -> bool:
        store, peer = await self.leading()
        peer.node.propose(encode_writes([("put", "default", key, b"")]))
        index, term = peer.node.raft.log.last_index(), peer.node.raft.term
        store.wake(peer)
        await self._wire.until(lambda: store.is_stopping or peer.log.applied >= index)
        return not store.is_stopping and peer.node.raft.term == term

    def is_settled(self) -> bool:
        leaders = [self.leader(region_id) for region_id in (1, 2)]
        stores = self._wire.stores.values()
        return len(stores) == len(STORES) and all(
            leader is not None
            and leader.region_id in store.peers
            and store.peers[leader.region_id].log.applied == leader.log.applied
            for leader in leaders
            for store in stores
        )


async def live(fleet: Fleet, wire: Wire) -> None:
    """Take a region through all changes, and check that every store ends with the same data."""
    RaftStore(wire.rt, fleet.disks[1], 1, wire).create(REGION)
    for store_id in STORES:
        fleet.start(store_id)
    await fleet.put(b"a1", b"p1")
    for store_id in (2, 3):
        await fleet.change_member(member(store_id), eraftpb.AddLearnerNode, metapb.Learner)
        await fleet.change_member(member(store_id), eraftpb.AddNode, metapb.Voter)
    await fleet.put(b"a2", b"p2")
    await fleet.change(
        lambda region: region.start_key,
        lambda peer, tell: peer.propose_split(split_parts(peer.region, [b"m"], [(2, [21, 22, 23])]), tell),
    )
    await fleet.put(*(b"q%d" % number for number in range(8)))
    _, leader = await fleet.leading()
    removed = next(peer for peer in leader.region.peers if peer.id != leader.meta.id)
    await fleet.change_member(removed, eraftpb.RemoveNode, None)
    await fleet.put(b"r")
    await fleet.change_member(metapb.Peer(id=40, store_id=removed.store_id), eraftpb.AddLearnerNode, metapb.Learner)
    await wire.until(fleet.is_settled)
    data = [dict(disk.scan("default")) for disk in fleet.disks.values()]
    assert data == [dict.fromkeys(sorted(fleet.confirmed), b"")] * len(STORES)


@pytest.mark.long
def test_nothing_is_lost_by_a_power_cut() -> None:
    cuts = 0
    # 121: a store that returns is updated by hibernating groups. 122: a leader that removes itself is replaced.
    for seed in (121, 122, *range(10)):
        rng = Random(seed)

        async def test(wire: Wire, rng: Random = rng) -> None:
            nonlocal cuts
            fleet = Fleet(wire, rng)
            fleet.disks[rng.choice(STORES)].writes_left = rng.randint(1, 90)
            await live(fleet, wire)
            cuts += fleet.cuts

        run(test)
    assert cuts
