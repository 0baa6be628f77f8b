"""Serializable transactions under simulated faults pass their replay, and fail it with each planted mistake."""

import json

import pytest

from pytikv.client.txn.serializable import decisions, logged_scan, read_ranges
from pytikv.client.txn.writes import coordinator
from pytikv.errors import Outcome
from tests.simulation.serial_history import Get, Played, Scan, Undone, Write, replay
from tests.simulation.serial_simulation import (
    HOLDER_DEATH,
    LOST_LOCK,
    LOST_RESPONSE,
    run_cluster_serial,
    run_serial,
)
from tests.simulation.txn_workload import TxnRunOptions

SERIALIZABLE = {"isolation": "serializable", "pessimistic": False}
CROWDED = {"clients": 5, "pause_seconds": 0.005, "max_delay_seconds": 0.02, "fault_every_seconds": 1.5}


def crowded_run(seed, **fixed):
    return run_serial(seed, TxnRunOptions.draw(seed, **(CROWDED | fixed)))


@pytest.mark.long
def test_a_history_with_faults_passes():
    outcome = crowded_run(0, operations=10)
    assert outcome.ok, outcome.describe()
    assert outcome.counts()["serializable commits"] > 5
    assert all("steps" in json.loads(line) for line in outcome.history_lines())


@pytest.mark.long
@pytest.mark.parametrize(
    ("run", "seeds"), [(run_serial, 6), pytest.param(run_cluster_serial, 2, marks=pytest.mark.sim)]
)
def test_more_histories_pass_although_reads_conflict(run, seeds):
    outcomes = [run(seed) for seed in range(seeds)]
    assert [outcome.describe() for outcome in outcomes if not outcome.ok] == []
    assert any("ReadConflict" in outcome.counts() for outcome in outcomes)


@pytest.mark.long
@pytest.mark.parametrize(("run", "seeds", "operations"), [(run_serial, 9, 12), (run_cluster_serial, 4, 12)])
def test_histories_pass_while_crowds_take_turns_and_their_holders_die(run, seeds, operations):
    fixed = CROWDED | {"clients": 3, "crowd_share": 0.8, "client_deaths": 2, "operations": operations}
    outcomes = [run(seed, TxnRunOptions.draw(seed, **fixed)) for seed in range(seeds)]
    assert [outcome.describe() for outcome in outcomes if not outcome.ok] == []
    assert sum(outcome.counts()["locks of turns"] for outcome in outcomes) >= 3 * seeds
    for fault in HOLDER_DEATH, LOST_LOCK, LOST_RESPONSE:
        assert sum(outcome.faults.get(fault, 0) for outcome in outcomes) >= seeds / 2, fault
    assert sum(outcome.counts()["serializable commits"] for outcome in outcomes) >= operations * seeds


def without_a_check(patch):
    patch.setattr(coordinator, "check_of", lambda *_: None)


def every_lock_guards(patch):
    guard_of = coordinator._guard_of_lock
    patch.setattr(
        coordinator,
        "_guard_of_lock",
        lambda locks, _, key, seen: guard_of(locks, 1 << 64, key, seen),
    )


def without_the_end_of_a_scan(patch):
    patch.setattr(logged_scan.LoggedScan, "_note_end", lambda _: None)


def without_single_keys(patch):
    patch.setattr(coordinator, "read_batches", lambda _, ranges: decisions.read_batches([], ranges))


def ranges_only_count_their_pairs(patch):
    patch.setattr(read_ranges.ReadRange, "is_same", lambda self, stored: len(self._without_own(stored)) == self.length)


@pytest.mark.sim
@pytest.mark.long
@pytest.mark.parametrize(
    "plant",
    [without_a_check, every_lock_guards, without_the_end_of_a_scan, without_single_keys, ranges_only_count_their_pairs],
)
def test_a_planted_mistake_is_found(plant, monkeypatch):
    plant(monkeypatch)
    fixed = {"pessimistic_share": 1.0} if plant is every_lock_guards else {}
    assert any(crowded_run(seed, **fixed).findings for seed in range(30))


@pytest.mark.sim
@pytest.mark.long
def test_turns_do_not_hide_a_missing_check_from_the_replay(monkeypatch):
    without_a_check(monkeypatch)
    assert any(crowded_run(seed, crowd_share=1.0, operations=8).findings for seed in range(10))


def played(start_ts, commit_ts, *steps, **options):
    return Played(SERIALIZABLE | options, start_ts, list(steps), Outcome.APPLIED, commit_ts)


def test_the_replay_finds_write_skew_only_in_serializable_transactions():
    first, last = played(1, 3, Get([b"b"], {}), Write(b"a", b"1")), {b"a": b"1", b"b": b"1"}
    steps = Undone([Scan(b"a", b"c", False, False, None, [])]), Write(b"b", b"1")
    [finding] = replay([first, played(2, 4, *steps)], last)
    assert "found=[(b'a', b'1')]" in finding
    assert replay([first, played(2, 4, *steps, isolation="SI")], last) == []


def test_the_replay_checks_readers_and_the_last_state():
    writer = played(1, 3, Write(b"a", b"1"))
    assert replay([writer, played(2, None, Get([b"a"], {}))], {b"a": b"1"}) == []
    assert len(replay([writer, played(4, None, Get([b"a"], {}))], {})) == 2
