"""Applications with generated migrations: restores, and proof that the simulation notices faults under migrations."""

import asyncio
import dataclasses
import itertools
import re
from unittest import mock

import pytest

from pytikv.model.binding.hooks import OmittedFields, Validation
from pytikv.model.binding.rows import _BoundRules
from pytikv.model.migrations.runner import backfills, loop, planning
from tests.application.restores import run_with_restores
from tests.application.runs import KINDS, run_app, run_focused, seed_with, seed_with_releases
from tests.application.truth.replay import Disagreement
from tests.application.workload.draw import Draw
from tests.application.workload.focus import APPLICATION, DEPLOYMENTS
from tests.support.seed_order import starting_at

pytestmark = pytest.mark.long


def run_with_migrations(seed):
    """Run deployments that have migrations from the start."""
    return run_focused(dataclasses.replace(DEPLOYMENTS, shares={**DEPLOYMENTS.shares, "automatic schemas": 0}), seed)


def test_releases_agree_with_the_truth_despite_faults_of_the_network():
    outcome = run_app(seed_with(APPLICATION, 7, releases=True, faults=True))
    assert outcome.ok, outcome.describe()


@pytest.mark.parametrize(("faults", "tables"), [(False, 1), pytest.param(False, 2, marks=pytest.mark.sim), (True, 2)])
def test_deployments_agree_with_the_truth(faults, tables):
    outcome = KINDS["deployments"](seed_with(DEPLOYMENTS, automatic=False, faults=faults, tables=tables))
    assert outcome.ok, outcome.describe()


@pytest.mark.parametrize("number", [28, pytest.param(57, marks=pytest.mark.sim)])
def test_an_application_goes_on_after_restores(number, tmp_path):
    app = asyncio.run(run_with_restores(seed_with_releases(number), tmp_path))
    assert app.counts["restores"]


@pytest.mark.parametrize(
    ("faults", "messages"), [pytest.param(False, False, marks=pytest.mark.sim), (True, False), (False, True)]
)
def test_tables_that_begin_without_migrations_agree_with_the_truth(faults, messages):
    outcome = KINDS["deployments"](seed_with(DEPLOYMENTS, automatic=True, faults=faults, messages=messages))
    assert outcome.ok, outcome.describe()
    assert outcome.counts()["adoptions from the store"]


def test_tables_that_begin_without_migrations_go_on_after_restores(tmp_path):
    app = asyncio.run(run_with_restores(seed_with(APPLICATION, automatic=True), tmp_path))
    assert app.counts["restores"]


def _has_erasing_puts(draw):
    """The put of a message, or of a class with a nested record, keeps unknown fields under any schema."""
    keeps_fields = draw.has_messages or draw.has("plain tables") or draw.has("nested fields", 0.4)
    return draw.has("automatic schemas") and not keeps_fields


@pytest.mark.sim
def test_some_seed_finds_a_new_field_that_is_written_before_the_old_leases_end(monkeypatch):
    monkeypatch.setattr(_BoundRules, "_writes_new_fields", lambda *_: False)
    seeds = (seed for seed in starting_at(32, 500) if _has_erasing_puts(Draw(seed, "world", DEPLOYMENTS)))
    failed = next(outcome for outcome in map(KINDS["deployments"], seeds) if not outcome.ok)
    assert isinstance(failed.error, Disagreement), failed.describe()


@pytest.mark.sim
@pytest.mark.parametrize("hook", [OmittedFields, Validation])
def test_some_seed_finds_writes_that_ignore_the_stored_schema(monkeypatch, hook):
    monkeypatch.setattr(hook, "revise", lambda *_: None)
    outcomes = map(run_with_migrations, starting_at(0, 250))
    failed = next(outcome for outcome in outcomes if not outcome.ok)
    assert isinstance(failed.error, (Disagreement, AssertionError)), failed.describe()


def test_an_operator_converts_the_rows_again_after_an_interrupted_stopped_run():
    outcomes = map(run_with_migrations, starting_at(39, 250))
    outcome = next(one for one in outcomes if not one.ok or one.counts().get("repeated conversions"))
    assert outcome.ok, outcome.describe()


@pytest.mark.sim
@pytest.mark.parametrize(
    ("module", "guard", "complaint"),
    [
        (planning, "refuse_plain_apply", "apply has passed an unfinished stopped run"),
        (loop, "refuse_stale_conversions", "although a converted row was written"),
    ],
)
def test_some_seed_finds_a_stopped_run_that_ignores_its_interruption(monkeypatch, module, guard, complaint):
    monkeypatch.setattr(module, guard, mock.create_autospec(getattr(module, guard)))
    failed = next(outcome for outcome in map(run_with_migrations, starting_at(39, 250)) if not outcome.ok)
    assert complaint in str(failed.error), failed.describe()


@pytest.mark.sim
def test_some_seed_finds_an_interrupted_backfill_that_starts_again(monkeypatch):
    numbers = itertools.count()
    monkeypatch.setattr(backfills, "_job_name", lambda job: f"job{next(numbers)}")
    failed = next(outcome for outcome in map(run_with_migrations, starting_at(39, 250)) if not outcome.ok)
    # A backfill that has lost its progress converts rows twice, and misses the writes to rows that it has converted.
    assert re.search("wrongly_changed|a converted row was written", str(failed.error)), failed.describe()
