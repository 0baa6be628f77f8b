"""Transactions under simulated faults: isolation holds, runs replay, and some seed finds each planted mistake."""

import dataclasses
import json
from collections.abc import Callable
from typing import Any

import pytest

from pytikv.client.txn import options
from pytikv.client.txn.locks import decisions as lock_decisions
from pytikv.client.txn.locks import resolver as lock_resolver
from pytikv.client.txn.writes import committer, prewrite
from pytikv.errors import CommitUndetermined, TransactionAborted
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.mvcc import gc, keys, records, scanner
from pytikv.server.storage import txn_reads
from pytikv.server.storage.actions import (
    acquire_pessimistic_lock,
    rollback,
    txn_status,
)
from pytikv.server.storage.actions import (
    prewrite as prewrite_checks,
)
from pytikv.server.storage.concurrency import ConcurrencyManager
from tests.simulation import simulate
from tests.simulation.txn_simulation import TxnOutcome, run_txn
from tests.simulation.txn_workload import TxnRunOptions
from tests.support.seed_order import starting_at

MUTANT_SEEDS = 60


def checked_run(seed: int) -> TxnOutcome:
    outcome = run_txn(seed)
    assert outcome.ok, outcome.describe()
    assert outcome.counts()["committed"] > 5
    return outcome


def test_snapshot_isolation_holds() -> None:
    checked_run(0)


@pytest.mark.long
def test_a_seed_replays_exactly() -> None:
    first, second, other = (run_txn(seed, TxnRunOptions.draw(seed, operations=10)) for seed in (0, 0, 1))
    assert first.digest == second.digest
    assert list(first.history_lines()) == list(second.history_lines())
    assert other.digest != first.digest


@pytest.mark.long
def test_snapshot_isolation_holds_although_enough_faults_occur() -> None:
    """All kinds of faults occur, transactions end in every way, and write skew, which is allowed, is found."""
    outcomes = [checked_run(seed) for seed in (10, 11, 12, 14, 15, 16, 17)]
    assert {name for outcome in outcomes for name in outcome.faults} == {
        *("crash", "pause", "partition", "break", "client death", "split", "clock of a client", "clock of the server")
    }
    counts = [outcome.counts() for outcome in outcomes]
    assert sum(count["committed"] for count in counts) > 500
    assert sum(count["aborted"] for count in counts) > 100
    assert sum(count["undetermined"] for count in counts) > 10
    assert sum(count["totals of the bank"] for count in counts) > 50
    assert sum(count["fresh reads"] for count in counts) > 200
    assert any("G2-item (write skew)" in count for count in counts)


# --- planted mistakes ---

Plant = Callable[[pytest.MonkeyPatch], None]


def first_story(shown: str, first_seed: int, **fixed: Any) -> str:
    """Run seeds until one reports `shown`. A mistake may end earlier runs with other errors."""
    for seed in starting_at(first_seed, MUTANT_SEEDS):
        story = run_txn(seed, TxnRunOptions.draw(seed, **{"fresh_share": 0.0, **fixed})).describe()
        if shown in story:
            return story
    pytest.fail(f"{MUTANT_SEEDS} seeds did not find the mistake")


def max_ts_not_pushed(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ConcurrencyManager, "update_max_ts", lambda self, ts: None)


def locks_ignored_by_reads(patch: pytest.MonkeyPatch) -> None:
    for module in (scanner, scanner, txn_reads):
        patch.setattr(module, "check_ts_conflict", lambda *arguments: None)


def conflicts_not_checked(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(prewrite_checks.Prewriting, "_conflicts", lambda self, commit_ts, write: False)


def locking_read_of_the_snapshot(patch: pytest.MonkeyPatch) -> None:
    def previous_value(reader: Any, key: bytes, params: Any, newest: Any, *, load: bool) -> bytes | None:
        found = reader.get_write(key, params.start_ts)
        return None if found is None else reader.load_value(key, found[1])

    patch.setattr(acquire_pessimistic_lock, "_previous_value", previous_value)


def garbage_collected_too_far(patch: pytest.MonkeyPatch) -> None:
    def collect(versions: Any, safe_point: int, batch: Any, *, is_whole: bool) -> None:
        for stored, _ in versions:
            if keys.split_data_key(stored)[1] <= safe_point:
                batch.delete("write", stored)

    patch.setattr(gc, "_collect", collect)


def committed_primary_rolled_back(patch: pytest.MonkeyPatch) -> None:
    honest = lock_decisions.status_of

    def status_of(answer: Any) -> Any:
        status = honest(answer)
        rolled_back = lock_decisions.TxnStatus(lock_decisions.TxnState.ROLLED_BACK, is_fresh=True)
        return rolled_back if status.is_final else status

    patch.setattr(lock_resolver, "status_of", status_of)


def missing_secondary_taken_for_committed(patch: pytest.MonkeyPatch) -> None:
    def settle(self: Any, commit_ts: int) -> None:
        self._is_missing = True

    patch.setattr(lock_decisions.SecondaryCheck, "_settle", settle)


def prewritten_called_not_applied(patch: pytest.MonkeyPatch) -> None:
    """An async commit or 1PC whose last response was lost is treated as failed, and rolled back."""
    patch.setattr(prewrite.Prewrite, "may_be_committed", property(lambda self: False))


def undetermined_called_not_applied(patch: pytest.MonkeyPatch) -> None:
    run = committer.Committer.run

    async def careless(self: Any, *arguments: Any) -> None:
        try:
            await run(self, *arguments)
        except CommitUndetermined as error:
            self.outcome = TransactionAborted.outcome
            raise TransactionAborted(str(error)) from None

    patch.setattr(committer.Committer, "run", careless)


def overlapped_rollback_ignored(patch: pytest.MonkeyPatch) -> None:
    """Readers of a commit record do not notice that it contains a rollback too."""
    honest = records._parse_fields

    def parse(write: Any, parser: Any) -> None:
        honest(write, parser)
        write.has_overlapped_rollback, write.gc_fence = False, None

    patch.setattr(records, "_parse_fields", parse)


def no_protected_rollback(patch: pytest.MonkeyPatch) -> None:
    honest = rollback.put_rollback

    def put(txn: Any, key: bytes, overlapped: Any, *, protected: bool) -> None:
        honest(txn, key, overlapped, protected=False)

    for module in (rollback, txn_status):
        patch.setattr(module, "put_rollback", put)


def rc_ignores_locks(patch: pytest.MonkeyPatch) -> None:
    """Reads with isolation RC use TiKV's level of that name."""
    honest = options.ReadOptions.context

    def context(self: Any) -> Any:
        return dataclasses.replace(honest(self), isolation=kvrpcpb.RC) if self.isolation == "RC" else honest(self)

    patch.setattr(options.ReadOptions, "context", context)


def latest_read_shares_a_status(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(lock_resolver, "_may_share_status", lambda start_ts: True)


FRESH = {
    **{"fresh_share": 1.0, "async_commit_share": 0.0, "one_pc_share": 0.0, "late_share": 0.5, "weights": (0, 0, 1)},
    **{"clients": 1, "client_deaths": 0, "operations": 60, "pessimistic_share": 0.0, "collision_share": 0.0, "keys": 3},
    **{"fault_every_seconds": 10.0, "max_delay_seconds": 0.002, "disk_seconds": 0.001, "gc": False},
}
COLLISIONS = {
    **{"collision_share": 1.0, "keys": 4, "clients": 2, "client_deaths": 0},
    **{"fault_every_seconds": 1.5, "max_delay_seconds": 0.002, "disk_seconds": 0.001},
}
FIRST_SEEDS: dict[Plant | None, int] = {
    None: 2,
    max_ts_not_pushed: 3,
    locks_ignored_by_reads: 3,
    committed_primary_rolled_back: 23,
    missing_secondary_taken_for_committed: 4,
    prewritten_called_not_applied: 8,
    overlapped_rollback_ignored: 3,
    no_protected_rollback: 1,
    undetermined_called_not_applied: 3,
    latest_read_shares_a_status: 6,
}


@pytest.mark.sim
@pytest.mark.parametrize(
    ("plant", "fixed", "shown"),
    [
        (max_ts_not_pushed, {"async_commit_share": 1.0}, "a read that is not of its snapshot"),
        (locks_ignored_by_reads, {}, "a read that is not of its snapshot"),
        (conflicts_not_checked, {"pessimistic_share": 0.0}, "lost update"),
        (locking_read_of_the_snapshot, {"pessimistic_share": 1.0}, "lost update"),
        (garbage_collected_too_far, {}, "a read that is not of its snapshot"),
        (committed_primary_rolled_back, {}, "the store's records disagree"),
        (
            missing_secondary_taken_for_committed,
            {"async_commit_share": 1.0, "one_pc_share": 0.0},
            "the store has no record on",
        ),
        (prewritten_called_not_applied, {"async_commit_share": 1.0}, "did not commit, but the store has commits"),
        (undetermined_called_not_applied, {}, "did not commit, but the store has commits"),
        (overlapped_rollback_ignored, COLLISIONS, "is committed, but a store refused some of its keys"),
        (no_protected_rollback, COLLISIONS, "is committed, but a store refused some of its keys"),
        (rc_ignores_locks, FRESH, "missed the acknowledged commit"),
        (latest_read_shares_a_status, FRESH, "missed the acknowledged commit"),
        (None, {"sync": False}, "the store has no record on"),
    ],
    ids=lambda value: value.__name__ if callable(value) else None,
)
@pytest.mark.long
def test_a_planted_mistake_is_found(
    plant: Plant | None, fixed: dict[str, Any], shown: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if plant is not None:
        plant(monkeypatch)
    assert first_story(shown, FIRST_SEEDS.get(plant, 0), **fixed).startswith("seed ")


# --- the command ---


@pytest.mark.sim
@pytest.mark.long
def test_command_runs_all_kinds(capsys: pytest.CaptureFixture[str]) -> None:
    """This checks seed 0 of each kind, so the tests of clusters use other seeds."""
    assert simulate.main(["--seeds", "1", "--jobs", "1", "--json"]) == 0
    record = json.loads(capsys.readouterr().out)
    assert (record["seeds"], record["failed"]) == (len(simulate.KINDS), [])
    assert record["totals"]["raw ok"] > 0
    assert record["totals"]["txn committed"] > 0
    assert simulate.main(["--kind", "txn", "--seed", "1", "--history"]) == 0
    out, err = capsys.readouterr()
    assert "txn seed 1: " in err
    assert json.loads(out.splitlines()[0])["number"] == 0
