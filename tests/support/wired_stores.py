"""Stores in one simulated process, without PD and clients."""

import contextlib
from collections.abc import Awaitable, Callable

from pytikv.errors import StorageError
from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import raft_serverpb_pb2 as raft_serverpb
from pytikv.server.raftstore.activity import Timing
from pytikv.server.raftstore.peer_log import LogLimits
from pytikv.server.raftstore.store import RaftStore
from pytikv.testing.sim import SimRuntime, World
from tests.simulation.disk import Disk
from tests.support.waiting import until_async


def member(store_id: int) -> metapb.Peer:
    return metapb.Peer(id=10 + store_id, store_id=store_id)


REGION = metapb.Region(id=1, region_epoch=metapb.RegionEpoch(conf_ver=1, version=1), peers=[member(1)])


class _Plug:
    """Connects a store to the wire until the store is killed."""

    def __init__(self, wire: Wire) -> None:
        self._wire = wire
        self.is_pulled = False

    def send(self, store_id: int, message: raft_serverpb.RaftMessage) -> None:
        if not self.is_pulled:
            self._wire.send(store_id, message)


class Wire:
    """Delivers the messages between stores in one process."""

    def __init__(self, rt: SimRuntime) -> None:
        self.rt = rt
        self.stores: dict[int, RaftStore] = {}
        self.deaf = 0
        """The store that gets no messages."""
        self.sent: list[raft_serverpb.RaftMessage] = []
        self._plugs: dict[int, _Plug] = {}
        self._held: list[Callable[[], None]] | None = None

    def create(self, store_id: int, disk: Disk, region: metapb.Region) -> None:
        """Create the first replica of a region in a store that is not started yet."""
        RaftStore(self.rt, disk, store_id, self).create(region)

    def start(
        self, store_id: int, disk: Disk, limits: LogLimits | None = None, timing: Timing | None = None
    ) -> RaftStore:
        plug = self._plugs[store_id] = _Plug(self)
        store = self.stores[store_id] = RaftStore(self.rt, disk, store_id, plug, limits, timing=timing)
        store.start()
        return store

    def kill(self, store_id: int) -> None:
        """Stop a store that is running, without waiting for anything."""
        store = self.stores.pop(store_id, None)
        if store is not None:
            self._plugs[store_id].is_pulled = True
            store.on_failure = lambda: None
            self.rt.spawn(store.stop(), name="killed store")

    async def stop(self, store_id: int) -> None:
        await self.stores.pop(store_id).stop()

    def send(self, store_id: int, message: raft_serverpb.RaftMessage) -> None:
        self.sent.append(message)
        if self._held is None:
            self.rt.call_soon(lambda: self._deliver(store_id, message))
        else:
            self._held.append(lambda: self._deliver(store_id, message))

    def hold(self) -> None:
        self._held = []

    def release(self) -> None:
        """Deliver all messages since `hold` together."""
        held, self._held = self._held or [], None
        for deliver in held:
            deliver()

    def _deliver(self, store_id: int, message: raft_serverpb.RaftMessage) -> None:
        store, sender = self.stores.get(store_id), self.stores.get(message.from_peer.store_id)
        if store is None or sender is None or store_id == self.deaf:
            return
        if message.message.msg_type != eraftpb.MsgSnapshot:
            store.receive(message)
            return
        arrival, has_failed = store.begin_snapshot(message.region_id), True
        with contextlib.suppress(StorageError):
            with sender.snapshots.opened(message.region_id, message.message.snapshot.metadata.index) as parts:
                for part in parts:
                    arrival.add(part)
            store.receive_snapshot(message, arrival)
            has_failed = False
        sender.report_snapshot(message.region_id, message.to_peer.id, has_failed=has_failed)

    async def until(self, is_true: Callable[[], object]) -> None:
        await until_async(is_true, rt=self.rt)


def run(test: Callable[[Wire], Awaitable[None]]) -> None:
    with World(0) as world:

        async def main() -> None:
            wire = Wire(world.process("main"))
            await test(wire)
            for store_id in list(wire.stores):
                await wire.stop(store_id)

        world.run(main())
