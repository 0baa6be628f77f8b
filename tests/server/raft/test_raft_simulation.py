"""Raft's guarantees hold under faults, and the simulation finds planted mistakes."""

from typing import Any

import pytest

from pytikv.server.raft import election, members, replication, state
from pytikv.server.raft.log import RaftLog
from pytikv.server.raft.messages import NO_ID, Message
from tests.simulation.raft_simulation import BrokenPromise, RaftOptions, run_raft

SEEDS = 60
MUTANT_SEEDS = 200


@pytest.mark.long
def test_promises_are_kept() -> None:
    committed = faults = 0
    for seed in range(SEEDS):
        outcome = run_raft(seed)
        assert outcome.ok, outcome.describe()
        committed += outcome.done["committed"]
        faults += outcome.faults["crash"] + outcome.faults["cut"]
    assert committed > 10 * SEEDS
    assert faults > 10 * SEEDS


def test_a_seed_replays_exactly() -> None:
    assert run_raft(7) == run_raft(7)
    assert run_raft(7).digest != run_raft(8).digest


def found(message: str, options: RaftOptions | None = None) -> bool:
    """Return whether some seed finds this violation."""
    for seed in range(MUTANT_SEEDS):
        error = run_raft(seed, options).error
        if isinstance(error, BrokenPromise) and message in str(error):
            return True
    return False


def test_two_votes_in_a_term_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    answer = election.answer_vote

    def forgetful(raft: state.Raft, message: Message) -> None:
        raft.vote = NO_ID
        answer(raft, message)

    monkeypatch.setattr("pytikv.server.raft.step.answer_vote", forgetful)
    assert found("voted for")


def test_a_commit_before_a_majority_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(members, "majority", max)
    assert found("which only")


def test_an_acknowledgement_before_the_disk_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state, "_AFTER_SAVE", frozenset())
    assert found("which only")


@pytest.mark.sim
@pytest.mark.long
def test_an_old_terms_entry_committed_by_counting_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def careless(raft: state.Raft) -> bool:
        before = raft.log.committed
        raft.log.commit_to(raft.members.committed())
        return raft.log.committed > before

    monkeypatch.setattr(replication, "maybe_commit", careless)
    assert found("of an older term by counting")


@pytest.mark.sim
@pytest.mark.long
def test_a_vote_for_a_shorter_log_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    def always(*_: Any) -> bool:
        return True

    monkeypatch.setattr(RaftLog, "is_up_to_date", always)
    assert found("without the committed entry")


@pytest.mark.sim
@pytest.mark.long
def test_a_lease_read_after_a_pause_is_found() -> None:
    assert found("a read saw entry", RaftOptions(lease_reads=True, pause_chance=0.005))
