"""Dozens of tasks on one client, under faults: calls that share requests behave as if each had its own."""

import functools
from collections import Counter

import pytest

from tests.simulation.sharing.runs import run_sharing
from tests.support.cases import seed_cases

pytestmark = pytest.mark.long

SEEDS_IN_CI = 13


@functools.cache
def counts_of_checked_run(seed):
    outcome = run_sharing(seed)
    assert outcome.ok, outcome.describe()
    return Counter(outcome.counts() | outcome.faults)


def counts_in_ci():
    return sum(map(counts_of_checked_run, range(SEEDS_IN_CI)), Counter())


@pytest.mark.parametrize("seed", seed_cases(100, in_ci=SEEDS_IN_CI))
def test_each_call_keeps_its_guarantees(seed):
    assert counts_of_checked_run(seed)["ok"] > 10


def test_calls_end_in_all_ways_and_meet_all_aimed_faults():
    counts = counts_in_ci()
    ends = ["ok", "failed", "undetermined", "cancelled"]
    faults = ["lost request", "lost response", "late request", "slow request", "split under way", "abandoned locks"]
    assert [name for name in [*ends, *faults, "leader moved under way", "fallback"] if not counts[name]] == []


def test_a_seed_replays_exactly():
    assert run_sharing(3).digest == run_sharing(3).digest
