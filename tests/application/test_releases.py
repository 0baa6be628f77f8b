"""Applications with generated migrations: restores, and proof that the simulation notices faults of managed tables."""

import asyncio
import itertools
from unittest import mock

import pytest

from pytikv.model.managed.participants import OmittedFields, Validation
from pytikv.model.migrations.runner import backfills, loop, planning
from tests.application.restores import run_with_restores
from tests.application.runs import KINDS, run_app, seed_with, seed_with_releases
from tests.application.truth.replay import Disagreement
from tests.application.workload.focus import APPLICATION, DEPLOYMENTS
from tests.support.seed_order import starting_at

pytestmark = pytest.mark.long


def test_releases_agree_with_the_truth_despite_faults_of_the_network():
    outcome = run_app(seed_with(APPLICATION, releases=True, faults=True))
    assert outcome.ok, outcome.describe()


@pytest.mark.parametrize(("faults", "tables"), [(False, 1), (False, 2), (True, 2)])
def test_deployments_agree_with_the_truth(faults, tables):
    outcome = KINDS["deployments"](seed_with(DEPLOYMENTS, faults=faults, tables=tables))
    assert outcome.ok, outcome.describe()


@pytest.mark.parametrize("number", [28, 57])
def test_an_application_goes_on_after_restores(number, tmp_path):
    app = asyncio.run(run_with_restores(seed_with_releases(number), tmp_path))
    assert app.counts["restores"]


@pytest.mark.parametrize("participant", [OmittedFields, Validation])
def test_some_seed_finds_writes_that_ignore_the_stored_schema(monkeypatch, participant):
    monkeypatch.setattr(participant, "revise", lambda *_: None)
    outcomes = map(KINDS["deployments"], starting_at(0, 250))
    failed = next(outcome for outcome in outcomes if not outcome.ok)
    assert isinstance(failed.error, (Disagreement, AssertionError)), failed.describe()


def test_an_operator_converts_the_rows_again_after_an_interrupted_stopped_run():
    outcomes = map(KINDS["deployments"], starting_at(39, 250))
    outcome = next(one for one in outcomes if not one.ok or one.counts().get("repeated conversions"))
    assert outcome.ok, outcome.describe()


@pytest.mark.parametrize(
    ("module", "guard", "complaint"),
    [
        (planning, "refuse_plain_apply", "apply has passed an unfinished stopped run"),
        (loop, "refuse_stale_conversions", "although a converted row was written"),
    ],
)
def test_some_seed_finds_a_stopped_run_that_ignores_its_interruption(monkeypatch, module, guard, complaint):
    monkeypatch.setattr(module, guard, mock.create_autospec(getattr(module, guard)))
    failed = next(outcome for outcome in map(KINDS["deployments"], starting_at(39, 250)) if not outcome.ok)
    assert complaint in str(failed.error), failed.describe()


def test_some_seed_finds_an_interrupted_backfill_that_starts_again(monkeypatch):
    numbers = itertools.count()
    monkeypatch.setattr(backfills, "_job_name", lambda job: f"job{next(numbers)}")
    failed = next(outcome for outcome in map(KINDS["deployments"], starting_at(25, 250)) if not outcome.ok)
    assert "wrongly_changed" in str(failed.error), failed.describe()
