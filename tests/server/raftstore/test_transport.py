"""Messages between stores, over connections that fail."""

from typing import Any

import pytest

from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import raft_serverpb_pb2 as raft_serverpb
from pytikv.server.engine.interface import Snapshot
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.ports import Port
from pytikv.server.raft.messages import Message, MessageKind
from pytikv.server.raftstore.store import RaftStore
from pytikv.server.raftstore.transport import Transport, raft_routes
from pytikv.server.raftstore.wire import encode_message
from pytikv.testing.sim import World
from pytikv.wire.server import ServerConnection


class Views:
    """Counts the open snapshots of an engine."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, engine: MemoryEngine) -> None:
        self.open = 0
        take = engine.snapshot

        def snapshot() -> Snapshot:
            view: Any = take()
            close = view.close
            self.open += 1

            def closed() -> None:
                self.open -= 1
                close()

            view.close = closed
            return view

        monkeypatch.setattr(engine, "snapshot", snapshot)


@pytest.mark.parametrize("is_cut", [False, True])
def test_a_snapshot_that_cannot_be_sent_is_released(monkeypatch: pytest.MonkeyPatch, is_cut: bool) -> None:
    """An open snapshot keeps RocksDB from removing old values."""
    engine = MemoryEngine()
    views, reports = Views(monkeypatch, engine), list[bool]()
    own, other = metapb.Peer(id=11, store_id=1), metapb.Peer(id=12, store_id=2)
    region = metapb.Region(id=1, region_epoch=metapb.RegionEpoch(conf_ver=1, version=1), peers=[own])
    with World(0) as world:
        rt = world.process("main")

        async def nowhere(store_id: int) -> str:
            raise TimeoutError

        async def main() -> None:
            transport = Transport(rt, nowhere)
            store = transport.receiver = RaftStore(rt, engine, 1, transport)
            monkeypatch.setattr(store, "report_snapshot", lambda *_, has_failed: reports.append(has_failed))
            store.create(region)
            store.start()
            snapshot = store.snapshots.take(store.peers[1].log)
            assert views.open == 1
            if is_cut:
                transport.faults.cut = None
            transport.send(
                2, encode_message(Message(MessageKind.SNAPSHOT, 12, 11, snapshot=snapshot), region, own, other)
            )
            while not reports:
                await rt.sleep(0.01)
            assert views.open == 0
            transport.close()
            await store.stop()

        world.run(main())
    assert reports == [True]


def test_no_connection_opens_after_the_end() -> None:
    with World(0) as world:
        here, there = world.process("main"), world.process("other")

        async def resolve(store_id: int) -> str:
            await here.sleep(0.1)
            return "other:20160"

        async def main() -> None:
            port = await Port.open(there, "other", 20160, or_any=False, tls=None)
            transport = Transport(here, resolve)
            store = transport.receiver = RaftStore(here, MemoryEngine(), 1, transport)
            port.serve(lambda: ServerConnection(there, raft_routes(store, transport.faults)))
            transport.send(2, raft_serverpb.RaftMessage())
            await here.sleep(0.05)
            transport.close()
            await here.sleep(2.0)
            assert not port._members
            await port.close(there, there.now())

        world.run(main())


def test_the_address_is_looked_up_again_if_another_store_responds_there() -> None:
    with World(0) as world:
        here, there = world.process("main"), world.process("other")
        asked = []

        async def resolve(store_id: int) -> str:
            asked.append(store_id)
            return "other:20160"

        async def main() -> None:
            port = await Port.open(there, "other", 20160, or_any=False, tls=None)
            transport = Transport(here, resolve)
            store = transport.receiver = RaftStore(here, MemoryEngine(), 3, transport)
            port.serve(lambda: ServerConnection(there, raft_routes(store, transport.faults)))
            for _ in range(2):
                transport.send(2, raft_serverpb.RaftMessage(region_id=1, to_peer=metapb.Peer(id=12, store_id=2)))
                await here.sleep(1.0)
            assert asked == [2, 2]
            transport.close()
            await port.close(there, there.now())

        world.run(main())
