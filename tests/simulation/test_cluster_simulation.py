"""Whole clusters under simulated faults: the confirmed results remain valid, and planted mistakes are found."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from pytikv.errors import StorageError
from pytikv.server.engine.interface import Engine
from pytikv.server.raft import election, members, node, replication, step
from pytikv.server.raft.messages import NO_ID, Message, Snapshot
from pytikv.server.raft.state import Raft
from pytikv.server.raftstore import replicas, snapshots
from pytikv.server.raftstore.activity import Timing
from pytikv.server.raftstore.context import TimestampPool
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.peer_log import PeerLog, load_logs
from pytikv.server.raftstore.serving import Serving
from pytikv.server.raftstore.store import RaftStore
from tests.simulation.cluster_simulation import ClusterNemesis, run_cluster_raw, run_cluster_txn
from tests.simulation.raw_simulation import RawOptions
from tests.support.seed_order import starting_at


@pytest.mark.long
@pytest.mark.parametrize("seed", [1, 2])
def test_raw_histories_are_linearizable(seed: int) -> None:
    outcome = run_cluster_raw(seed)
    assert outcome.ok, outcome.describe()
    assert outcome.counts()["ok"] > outcome.options.keys


@pytest.mark.long
@pytest.mark.parametrize(
    "fault", ["_disorder_messages", "_turn_clock", "_slow_disk", "_fill_disk", "_drop_replica", "_slow_network"]
)
def test_each_fault_that_only_some_runs_have(fault: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ClusterNemesis, "actions", lambda self: [(getattr(self, fault), 3), (self._move_leader, 1)])
    outcome = run_cluster_raw(1, RawOptions.draw(1, fault_every_seconds=0.1, storm_seconds=10.0, pause_seconds=0.2))
    assert outcome.ok, outcome.describe()
    assert outcome.faults.keys() - {"leader moved"}


@pytest.mark.long
def test_replicas_move_between_five_stores() -> None:
    outcome = run_cluster_raw(4, RawOptions.draw(4, fault_every_seconds=0.1, storm_seconds=10.0, pause_seconds=0.2))
    assert outcome.ok, outcome.describe()
    assert {"replicas moved", "store lost"} <= outcome.faults.keys()


@pytest.mark.long
def test_a_learner_whose_connection_broke_is_promoted() -> None:
    """The learner has all entries, but PD waits until the leader has heard from the learner again."""
    outcome = run_cluster_raw(6669)
    assert outcome.ok, outcome.describe()


@pytest.mark.long
def test_transactions_keep_snapshot_isolation() -> None:
    outcome = run_cluster_txn(5)
    assert outcome.ok, outcome.describe()
    assert outcome.counts()["committed"] > 0


# --- planted mistakes -------------------------------------------------------------------------------------------------

STORM = {"fault_every_seconds": 0.3, "fault_lasts_seconds": 1.0, "storm_seconds": 15.0, "disk_seconds": 0.02}
BUSY = {"clients": 3, "operations": 80, "pause_seconds": 0.1, "max_delay_seconds": 0.05}


def found(message: str, *, first_seed: int = 0, seeds: int = 12, **options: Any) -> bool:
    """Tell whether a run fails with this message."""
    for seed in starting_at(first_seed, seeds):
        outcome = run_cluster_raw(seed, RawOptions.draw(seed, **(STORM | BUSY | options)))
        if message in str(outcome.error or outcome.judgement()):
            return True
    return False


@pytest.mark.sim
@pytest.mark.long
def test_a_response_before_the_group_commits_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def at_once(self: Serving, ticket: int, tell: Callable[[StorageError | None], None]) -> None:
        self._context.rt.call_soon(lambda: tell(None))

    def isolate_leader(nemesis: ClusterNemesis) -> str:
        leaders = sorted({server.rt.name for server, _ in nemesis._cluster.leaders()})
        nemesis.world.network.heal()
        nemesis.world.network.partition(leaders, [name for name in nemesis._stores if name not in leaders])
        return "partition"

    monkeypatch.setattr(Serving, "when_durable", at_once)
    monkeypatch.setattr(ClusterNemesis, "actions", lambda self: [(lambda here: isolate_leader(self), 1)])
    assert found("confirmed writes are lost", fault_every_seconds=3.0, max_delay_seconds=0.002)


@pytest.mark.sim
@pytest.mark.long
def test_two_votes_in_a_term_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    answer = election.answer_vote

    def forgetful(raft: Raft, message: Message) -> None:
        raft.vote = NO_ID
        answer(raft, message)

    monkeypatch.setattr("pytikv.server.raft.step.answer_vote", forgetful)
    monkeypatch.setattr(ClusterNemesis, "actions", lambda self: [(self._crash, 1), (self._move_leader, 2)])
    assert found("voted for", first_seed=5, fault_every_seconds=0.1, fault_lasts_seconds=0.5, operations=40)


def test_a_commit_before_a_majority_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(members, "majority", max)
    assert found("which only")


@pytest.mark.sim
@pytest.mark.long
def test_an_old_terms_entry_committed_by_counting_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def careless(raft: Raft) -> bool:
        before = raft.log.committed
        raft.log.commit_to(raft.members.committed())
        return raft.log.committed > before

    for module in (node, replication, step):
        monkeypatch.setattr(module, "maybe_commit", careless, raising=False)
    assert found("of an older term by counting")


@pytest.mark.sim
@pytest.mark.long
def test_a_lease_that_outlasts_a_pause_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Timing, "lease_s", 30.0)
    monkeypatch.setattr(ClusterNemesis, "actions", lambda self: [(self._pause, 1)])
    assert found("both have a lease", fault_every_seconds=2.0, fault_lasts_seconds=4.0)


@pytest.mark.sim
@pytest.mark.long
def test_a_new_leader_that_does_not_ask_pd_for_max_ts_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    async def known(self: TimestampPool, deadline: float) -> int:
        return self.current() or await self._get()

    monkeypatch.setattr(TimestampPool, "fresh", known)
    assert found("has max_ts", api_version="2")


@pytest.mark.sim
@pytest.mark.long
def test_a_follower_that_applies_before_its_leader_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """A client could read a value at the follower, and then an older one at the leader."""
    stepped = RaftStore.stepped

    def send_at_once(self: RaftStore, peer: Peer) -> None:
        stepped(self, peer)
        self._send(peer, peer.node.raft.messages)
        peer.node.raft.messages = []

    monkeypatch.setattr(RaftStore, "stepped", send_at_once)
    assert found("before its leader", max_delay_seconds=0.002)


@pytest.mark.sim
@pytest.mark.long
def test_an_applied_entry_that_is_lost_by_a_restart_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def hasty(engine: Engine) -> Iterator[PeerLog]:
        for log in load_logs(engine):
            log.applied = log.hard_state.commit
            yield log

    monkeypatch.setattr(replicas, "load_logs", hasty)
    monkeypatch.setattr(ClusterNemesis, "actions", lambda self: [(self._crash, 1)])
    quick = {"fault_every_seconds": 0.7, "fault_lasts_seconds": 0.05, "max_delay_seconds": 0.002, "break_chance": 0.0}
    assert found("differ on stores", first_seed=6, **quick)


@pytest.mark.sim
@pytest.mark.breaks_protocol
@pytest.mark.long
def test_a_snapshot_that_overwrites_newer_data_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def careless(raft: Raft, snapshot: Snapshot) -> bool:
        raft.log.restore(snapshot)
        raft.members.restore(snapshot.conf, raft.log.last_index())
        return True

    monkeypatch.setattr(step, "_restore", careless)
    # Some snapshots arrive a second time.
    monkeypatch.setattr(snapshots, "drop_parts", lambda *_: None)
    assert found("is committed") or found("are lost")
