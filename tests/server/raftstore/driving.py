"""Starts the stores of a `Wire`, proposes changes to them, and reaches their leaders."""

from collections.abc import Callable

from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.server.metrics.counters import StoreMetrics
from pytikv.server.raftstore.context import StoreContext, TimestampPool
from pytikv.server.raftstore.leaders import Leaders
from pytikv.server.raftstore.store import RaftStore
from pytikv.server.storage.api_version import ApiVersion
from tests.simulation.disk import Disk
from tests.support.wired_stores import REGION, Wire

NOW_TS = 1 << 40


def leaders_of(wire: Wire, store_id: int, pd_delay_s: float = 0.0) -> Leaders:
    async def fetch(count: int) -> int:
        await wire.rt.sleep(pd_delay_s)
        return NOW_TS

    store, clock = wire.stores[store_id], TimestampPool(wire.rt, fetch)
    context = StoreContext(wire.rt, store._engine, store_id, 1, ApiVersion.V1, clock, StoreMetrics())
    return Leaders(context, store)


REMOVE = pdpb.ChangePeer(peer=metapb.Peer(id=12, store_id=2), change_type=eraftpb.RemoveNode)


class Recorder(Disk):
    """A disk that keeps all writes apart, so that a crash can be tried after each write."""

    def flush(self, ticket: int | None = None) -> None:
        return


async def started(wire: Wire, store_id: int = 1) -> tuple[Recorder, RaftStore]:
    """Start a store with the only replica of a region."""
    disk = Recorder()
    RaftStore(wire.rt, disk, store_id, wire).create(REGION)
    store = wire.start(store_id, disk)
    await wire.until(lambda: store.peers[1].can_serve())
    return disk, store


async def done(wire: Wire, store: RaftStore, propose: Callable[[Callable[[bool], None]], None]) -> None:
    """Propose a change, and wait until it is applied."""
    told: list[bool] = []
    propose(told.append)
    store.wake(store.peers[1])
    await wire.until(lambda: told)
    assert told == [True]
