"""The fixed seeds of the generated queries, and proof that they notice faults."""

import re

import pytest

from pytikv.model.expressions import evaluation
from tests.application import query_runs
from tests.application.query_runs import run_queries
from tests.simulate import KINDS, RATES
from tests.simulation import simulate
from tests.support.cases import seed_cases
from tests.support.seed_order import starting_at

SEED_OF_A_BOUND = 5


@pytest.mark.parametrize("seed", seed_cases(9, in_ci=3))
def test_queries_agree_with_plain_python(seed):
    outcome = run_queries(seed)
    assert outcome.ok, outcome.describe()
    # A refusal for a missing permission is accepted, so it must be rare.
    assert outcome.counts()["compared"] > max(200, 6 * outcome.counts().get("without a path", 0))


@pytest.mark.sim
@pytest.mark.long
def test_some_seed_finds_a_partial_index_that_lacks_the_rows_at_a_bound_and_repeats_that(monkeypatch):
    monkeypatch.setitem(evaluation._NARROWER, (">=", ">"), ">=")
    failed = next(outcome for outcome in map(run_queries, starting_at(SEED_OF_A_BOUND, 100)) if not outcome.ok)
    assert re.search(r"(?s)^seed \d+.* = Table\(.*the rows of .*Row\(.* >=? .*found: .*expected: ", failed.describe())
    assert run_queries(failed.seed).describe() == failed.describe()


@pytest.mark.long
def test_the_command_prints_the_rate(monkeypatch, capsys):
    monkeypatch.setattr(query_runs, "_PIECES_OF_WORK", 5)
    assert simulate.main(["--kind", "queries", "--seeds", "1"], kinds=KINDS, rates=RATES) == 0
    assert re.search(r"\n\d+ queries compared per second of CPU\n", capsys.readouterr().out)
