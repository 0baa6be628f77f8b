"""The simulation of shared requests finds mistakes that are planted in the client."""

import dataclasses

import pytest

from pytikv.client.pd.timestamps import TsoClient
from pytikv.client.requests import shared_requests
from pytikv.client.txn.writes import shared_commits
from pytikv.client.txn.writes.shared_commits import Group
from pytikv.codec.hot_raw import encode_found
from pytikv.errors import Outcome
from pytikv.types import Timestamp
from pytikv.wire import shared_commands
from pytikv.wire.batch_commands import BatchStream
from pytikv.wire.errors import ConnectionLost
from tests.simulation.sharing.options import SharingOptions
from tests.simulation.sharing.runs import run_sharing
from tests.support.seed_order import starting_at

pytestmark = [pytest.mark.sim, pytest.mark.long]

SEEDS = 40


def first_problems(first_seed, workload, **fixed):
    """Run seeds until one fails, and return all that is wrong with it."""
    plain = {"workload": workload, "is_cluster": False, "borders": 0, "pauses_after_refusal": False}
    for seed in starting_at(first_seed, SEEDS):
        outcome = run_sharing(seed, SharingOptions.draw(seed, **plain | fixed))
        assert outcome.error is None, outcome.describe()
        if outcome.problems:
            return "\n".join(outcome.problems)
    pytest.fail(f"{SEEDS} seeds did not find the mistake")


FAULTS = {"is_calm": False, "aimed_fault_share": 0.4}


# --- commits ---


def change_joined_params(monkeypatch, changes_for):
    honest = shared_commits.joined_params

    def joined(members):
        return dataclasses.replace(honest(members), **changes_for(members))

    monkeypatch.setattr(shared_commits, "joined_params", joined)


def test_group_under_the_newest_id(monkeypatch):
    change_joined_params(monkeypatch, lambda members: {"start_ts": max(member.start_ts for member in members)})
    assert " over " in first_problems(3, "table", hot_share=0.4, turn_delays=2.0)


def test_group_that_may_commit_right_after_its_oldest_id(monkeypatch):
    change_joined_params(monkeypatch, lambda members: {"min_commit_ts": 0})
    assert "before the last of them began" in first_problems(0, "keys and table", turn_delays=2.0)


def test_group_that_ignores_the_catalog_conditions(monkeypatch):
    change_joined_params(monkeypatch, lambda members: {"max_commit_ts": max(one.max_commit_ts for one in members)})
    assert "catalog's lease" in first_problems(0, "keys and table", changes_schema=True)


def test_members_that_go_alone_after_a_lost_response(monkeypatch):
    monkeypatch.setattr(shared_commits, "may_have_applied", lambda _: False)
    assert "it has the versions" in first_problems(0, "keys", **FAULTS)


@pytest.mark.parametrize(("outcome", "problem"), [("APPLIED", "it was not applied"), ("NOT_APPLIED", "the versions")])
def test_group_that_guesses_its_outcome(monkeypatch, outcome, problem):
    async def guess(self, mutations, attempt, end):
        self.outcome = Outcome[outcome]
        self.commit_ts = Timestamp(self.params.min_commit_ts) if outcome == "APPLIED" else None

    monkeypatch.setattr(Group, "_end_at_primary", guess)
    assert problem in first_problems(0, "keys", **FAULTS)


def test_members_that_wait_beyond_their_deadlines(monkeypatch):
    monkeypatch.setattr(Group, "_expire", lambda self, now: None)
    assert "after its deadline" in first_problems(0, "keys", deadline_share=0.6, **FAULTS)


def test_group_that_ends_at_the_first_deadline(monkeypatch):
    honest = Group._expire

    def expire(self, now):
        self.release()
        return honest(self, now)

    monkeypatch.setattr(Group, "_expire", expire)
    assert "before its deadline" in first_problems(0, "keys", deadline_share=0.6)


def test_commits_that_share_across_contexts(monkeypatch):
    honest = shared_commits.SharedCommits.commit

    def commit(self, backend, options, region, key, member):
        return honest(self, backend, options, region, region, member)

    monkeypatch.setattr(shared_commits.SharedCommits, "commit", commit)
    assert "has the settings" in first_problems(0, "keys", context_share=0.2)


# --- reads and raw puts ---


def test_shared_read_that_takes_a_locked_key_for_missing(monkeypatch):
    honest = shared_requests._split_reads

    def split(rpc, keys, data):
        return [encode_found(None) if response is None else response for response in honest(rpc, keys, data)]

    monkeypatch.setattr(shared_requests, "_split_reads", split)
    assert "none of these can come next" in first_problems(3, "keys", hot_share=0.4)


def test_shared_read_at_an_earlier_timestamp(monkeypatch):
    honest, earlier = TsoClient.get_shared, {}

    async def lagging(self, deadline):
        ts = await honest(self, deadline)
        seen = earlier.setdefault(self, [ts, ts])
        if ts != seen[1]:
            seen[:] = seen[1], ts
        return seen[0]

    monkeypatch.setattr(TsoClient, "get_shared", lagging)
    assert "none of these can come next" in first_problems(0, "keys")


def test_lost_raw_batch_that_counts_as_not_sent(monkeypatch):
    honest = BatchStream.fail_all

    def fail_all(self, error):
        for future, *_ in list(self.pending.values()):
            if isinstance(future, shared_commands._Members):
                future.set_exception(ConnectionLost(error.details, not_processed=True))
        honest(self, error)

    monkeypatch.setattr(BatchStream, "fail_all", fail_all)
    assert "it was applied" in first_problems(0, "raw", **FAULTS)


def test_raw_puts_that_are_sent_again_after_their_batch(monkeypatch):
    monkeypatch.setattr(shared_requests, "_split_puts", lambda count, data: [None] * count)
    assert "applied 2 times" in first_problems(0, "raw")
