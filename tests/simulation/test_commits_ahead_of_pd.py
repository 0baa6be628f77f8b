"""The simulation of transactions compares every commit with PD's clock."""

from pytikv.client.txn.writes.lock_requests import LockRequests
from tests.simulation.txn_simulation import run_txn
from tests.simulation.txn_workload import TxnRunOptions

ONE_BUSY_KEY = TxnRunOptions(
    clients=6,
    keys=1,
    operations=2,
    pessimistic_share=1,
    causal_share=1,
    one_pc_share=1,
    weights=(1, 0, 0),
    snapshot_share=0,
    collision_share=0,
    fresh_share=0,
    cancel_share=0,
    clock_step_seconds=0.5,
    gc=False,
)


def test_a_commit_that_gets_ahead_of_pd_is_found(monkeypatch):
    async def trust_the_conflict(self, call):
        pass

    with monkeypatch.context() as patch:
        patch.setattr(LockRequests, "catch_up", trust_the_conflict)
        seed = next(seed for seed in range(20) if "ahead of PD" in run_txn(seed, ONE_BUSY_KEY).describe())
    outcome = run_txn(seed, ONE_BUSY_KEY)
    assert outcome.ok, outcome.describe()
