"""Commands of a region's leader: their writes are visible and their keys are free when the group has applied them."""

import itertools
from collections import deque
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

import pytest

from pytikv.codec.memcomparable import encode
from pytikv.errors import Outcome, StorageError
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.server.engine.interface import Modify, WriteBatch
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.metrics.counters import StoreMetrics
from pytikv.server.mvcc.errors import KeyIsLocked
from pytikv.server.mvcc.records import Lock, LockType
from pytikv.server.raft.state import Settings
from pytikv.server.raftstore.context import StoreContext, TimestampPool
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.peer_log import LogLimits, PeerLog
from pytikv.server.raftstore.serving import RegionEngine, Serving
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.storage.latches import KeysBusy
from pytikv.server.storage.raw import open_raw
from pytikv.server.storage.txn_storage import TxnStorage
from pytikv.server.storage.txn_waits import Done, Waiting
from pytikv.testing.sim import World
from pytikv.types import LOGICAL_BITS, CompareAndSwap
from tests.simulation.cluster_simulation import run_cluster_raw
from tests.support.txn_client import on_done

FORCE_LOCK = kvrpcpb.PessimisticLockWakeUpMode.WakeUpModeForceLock


class Leader:
    """The storage of a leader, with a log that the test applies."""

    def __init__(self) -> None:
        self.below = MemoryEngine()
        self.log: deque[tuple[int, Sequence[Modify]]] = deque()
        self.writes = RegionEngine(self.below, lambda *write: self.log.append(write))
        engine, stamps = self.writes, itertools.count(1 << 40)
        self.ts = lambda: next(stamps)
        self.raw = open_raw(engine, ApiVersion.V1, now_s=lambda: 0.0, causal_ts=self.ts)
        self.txn = TxnStorage(engine, ApiVersion.V1, now_s=lambda: 0.0, current_ts=self.ts)
        self.raw.latches.blocks = self.txn.runner.latches.blocks = False

    def apply(self) -> None:
        """Apply the oldest write."""
        ticket, modifies = self.log.popleft()
        batch = WriteBatch()
        batch.modifies += modifies
        self.below.write(batch)
        self.writes.applied(ticket)

    def prewrite(self, key: bytes, **fields: Any) -> Any:
        mutation = kvrpcpb.Mutation(key=key, value=b"1")
        request = kvrpcpb.PrewriteRequest(
            mutations=[mutation], primary_lock=key, start_version=self.ts(), lock_ttl=3000, **fields
        )
        done = self.txn.execute("KvPrewrite", request)
        assert isinstance(done, Done)
        return done.response

    def lock(self, key: bytes, start_ts: int) -> Done | Waiting:
        request = kvrpcpb.PessimisticLockRequest(
            mutations=[kvrpcpb.Mutation(op=kvrpcpb.Op.PessimisticLock, key=key)],
            primary_lock=key,
            start_version=start_ts,
            for_update_ts=start_ts,
            lock_ttl=3000,
            wake_up_mode=FORCE_LOCK,
        )
        return self.txn.execute("KvPessimisticLock", request)


def test_a_write_is_visible_when_it_is_applied() -> None:
    leader = Leader()
    ticket = leader.raw.put(b"a", b"1")
    assert leader.raw.get(b"a") is None
    assert leader.writes.durable_ticket < ticket
    leader.apply()
    assert leader.raw.get(b"a") == b"1"
    assert leader.writes.durable_ticket == ticket


def test_a_compare_and_swap_waits_for_the_one_before() -> None:
    leader = Leader()
    assert leader.raw.compare_and_swap(b"a", None, b"1") == (CompareAndSwap(True, None), 1)
    with pytest.raises(KeysBusy) as caught:
        leader.raw.compare_and_swap(b"a", None, b"2")
    results: list[Any] = []
    hold = caught.value.hold
    hold.on_turn(lambda: results.append(hold.use(lambda: leader.raw.compare_and_swap(b"a", None, b"2"))))
    leader.raw.put(b"b", b"1")
    assert results == []
    leader.apply()
    assert results == [(CompareAndSwap(False, b"1"), 0)]
    leader.apply()
    assert not leader.raw.latches._owners


def test_readers_meet_the_lock_of_a_commit_that_is_not_applied() -> None:
    leader = Leader()
    commit_ts = leader.prewrite(b"a", try_one_pc=True).one_pc_commit_ts
    assert commit_ts
    assert leader.txn.get(b"a", commit_ts - 1) is None
    with pytest.raises(KeyIsLocked):
        leader.txn.get(b"a", commit_ts)
    leader.apply()
    assert leader.txn.get(b"a", commit_ts) == b"1"
    assert not len(leader.txn.concurrency)


def test_a_waiting_lock_request_goes_on_when_the_release_is_applied() -> None:
    leader = Leader()
    first, second = leader.ts(), leader.ts()
    assert isinstance(leader.lock(b"a", first), Done)
    leader.apply()
    waiting = leader.lock(b"a", second)
    assert isinstance(waiting, Waiting)
    answers: list[Done] = []
    on_done(waiting, answers.append)
    release = kvrpcpb.PessimisticRollbackRequest(keys=[b"a"], start_version=first, for_update_ts=first)
    leader.txn.execute("KVPessimisticRollback", release)
    assert not answers
    leader.apply()
    assert answers[0].ticket == leader.writes.ticket > leader.writes.durable_ticket
    leader.apply()
    assert not leader.txn.runner.latches._owners


def test_the_end_of_the_leadership_frees_all_keys() -> None:
    leader = Leader()
    leader.prewrite(b"a", try_one_pc=True)
    leader.prewrite(b"b")
    with pytest.raises(KeysBusy) as caught:
        leader.prewrite(b"b")
    errors: list[StorageError] = []
    hold = caught.value.hold

    def again() -> None:
        with pytest.raises(StorageError) as refused:
            hold.use(lambda: leader.prewrite(b"b"))
        errors.append(refused.value)

    hold.on_turn(again)
    leader.writes.stop()
    assert [error.outcome for error in errors] == [Outcome.NOT_APPLIED]
    assert not leader.txn.runner.latches._owners
    assert not len(leader.txn.concurrency)
    assert leader.below.get("lock", encode(b"b")) is None


def test_deleting_a_range_keeps_pessimistic_locks_and_restores_none() -> None:
    leader = Leader()
    owner = leader.ts()
    for key in (b"b", b"d"):
        leader.lock(key, owner)
        leader.apply()
    leader.prewrite(b"c")
    leader.apply()
    release = kvrpcpb.PessimisticRollbackRequest(keys=[b"b"], start_version=owner, for_update_ts=owner)
    leader.txn.execute("KVPessimisticRollback", release)
    leader.txn.execute("KvDeleteRange", kvrpcpb.DeleteRangeRequest(start_key=b"a", end_key=b"z"))
    leader.apply()
    leader.apply()
    assert [key for key, _ in leader.below.scan("lock")] == [encode(b"d")]


# --- a whole `Serving` ------------------------------------------------------------------------------------------------


def test_a_follower_reads_after_the_commits_below_its_timestamp() -> None:
    """The follower also waits for a commit that another thread has decided but not written yet."""
    with World(1) as world:
        rt = world.process("store")
        log: list[int] = []
        region = metapb.Region(id=2, peers=[metapb.Peer(id=3, store_id=1)])

        async def pd_ts(count: int) -> int:
            return int(rt.time() * 1000) << LOGICAL_BITS

        async def scenario() -> None:
            clock = TimestampPool(rt, pd_ts)
            now_ts = await clock.fresh(rt.now() + 1)
            context = StoreContext(rt, MemoryEngine(), 1, 1, ApiVersion.V1, clock, StoreMetrics())
            serving = Serving(context, region, 6, lambda ticket, _: log.append(ticket))
            runner = serving.service.store.txn.runner
            go_on: list[str] = []
            serving.before_version(now_ts, lambda: go_on.append("nothing to wait for"))
            hold = runner.take([b"a"])
            commit_ts = runner.concurrency.publish([b"a"], Lock(LockType.PUT, b"a", now_ts))
            serving.before_version(commit_ts - 1, lambda: go_on.append("below"))
            serving.before_version(commit_ts, lambda: go_on.append("above"))
            assert go_on == ["nothing to wait for", "below"]
            runner.run([b"a"], now_ts, lambda work: work.txn.delete_value(b"a", 1), hold=hold)
            serving.stop()
            await rt.sleep(1)
            assert go_on[2:] == [], "the write is in the log, and may still be committed"
            serving.applied(log[-1])
            await rt.sleep(1)
            assert go_on[2:] == ["above"]

        world.run(scenario(), process="store")


@pytest.mark.long
def test_simulations_notice_a_command_that_finishes_before_its_write_is_applied(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(RegionEngine, "when_visible", lambda self, ticket, callback, *args: callback(*args))
    assert not all(run_cluster_raw(seed).ok for seed in range(4))


def test_a_leader_serves_again_when_its_earlier_writes_are_applied() -> None:
    engine, batch = MemoryEngine(), WriteBatch()
    log = PeerLog(2)
    log.start(metapb.Region(id=2, peers=[metapb.Peer(id=3, store_id=1)]), batch)
    engine.write(batch)
    peer = Peer(log, log.region.peers[0], engine, Settings(), lambda limit: 0, LogLimits(), lambda *_: [])

    def work() -> None:
        while peer.node.has_ready():
            ready, batch = peer.node.ready(), WriteBatch()
            peer.save(ready, batch)
            engine.write(batch)
            peer.apply(ready)
            peer.node.advance()
            peer.note_role()

    peer.node.campaign()
    work()
    assert peer.can_serve()
    serving: Any = SimpleNamespace(stop=lambda: None, lost=lambda ticket: None, applied=lambda ticket: None)
    peer.serving = serving
    peer.write(1, [("put", "default", b"a", b"1")])
    peer.propose_written()
    peer.stop_serving()
    assert not peer.can_serve()
    work()
    assert engine.get("default", b"a") == b"1"
    assert peer.can_serve()
