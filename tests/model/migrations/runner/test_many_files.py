"""Generated histories, cut into files and deployments at random. A file is no release."""

import dataclasses
import itertools
import random
from unittest import mock

import pytest

from pytikv.model import SchemaError
from pytikv.model.migrations import AddField
from pytikv.model.migrations.files import load
from pytikv.model.migrations.runner import dependence, loop
from tests.model.migrations.runner.pull_requests import TABLES, Team
from tests.model.migrations.runner.shop import rows
from tests.support.cases import seed_cases


def passes_a_function(commits, files):
    """Tell whether a file must wait for a backfill: it is empty, or does more than add a field to the same table."""
    for (first, _), (later, file) in itertools.combinations(zip(commits, files, strict=True), 2):
        needs_apply = any(not isinstance(step, AddField) for step in file.before)
        needs_table = later.changed == first.changed and (needs_apply or any(step.is_drop for step in file.after))
        if first.kind == "function" and (later.kind == "empty" or needs_table):
            return True
    return False


def may_skip_a_reader(commits, files, count):
    """Tell whether one of the last files is empty, and stands between a backfill and a drop in its table."""
    for (_, first), (at, marker), (last, later) in itertools.combinations(enumerate(commits), 3):
        drops = later.changed == first.changed and any(step.is_drop for step in files[last].after)
        if first.kind == "function" and marker.kind == "empty" and drops and at >= len(commits) - count:
            return True
    return False


class Production:
    def __init__(self, db):
        self.db = db
        self.visits = {table: {} for table in TABLES}

    def serve(self, *releases):
        """Let each release add a row, and read all."""
        for table, visits in self.visits.items():
            for commit in releases:
                declared = commit.declared(table)
                declared.insert(self.db, declared.cls(**commit.row(table, len(visits))))
                visits[len(visits)] = 0
            for commit in releases:
                found = commit.declared(table).select().allow_scan().all(self.db)
                assert list(map(dataclasses.asdict, found)) == self.rows(commit, table)

    def rows(self, commit, table):
        return [commit.row(table, key) | {"visits": count} for key, count in self.visits[table].items()]

    def finish(self, folder, commits):
        folder.finish(self.db, batch=2)
        for commit in commits:
            if commit.kind == "function":
                self.visits[commit.changed] = {key: count + 1 for key, count in self.visits[commit.changed].items()}
        for table in TABLES:
            assert rows(self.db, table) == self.rows(commits[-1], table)
            assert commits[-1].declared(table).check(self.db).problems == []


def test_a_long_plan_is_made_once(shop, db):
    for number in range(2, 8):
        shop.write(number, f'AddIndex("user", "email", name="i{number}", where=c.credit > {number})', "")
    with mock.patch.object(loop, "validate", wraps=loop.validate) as validate:
        with mock.patch.object(loop, "tasks_for", wraps=loop.tasks_for) as tasks_for:
            assert (len(shop.apply(db)), validate.call_count) == (6, 1)
        assert tasks_for.call_count < 6


def test_an_earlier_failure_does_not_make_a_plan_again_after_each_step(shop, db):
    with pytest.raises(SchemaError, match="failed to add the check"):
        shop.write(2, "", 'AddCheck("user", "some", c.credit > 0)').deploy(db)
    for number in range(3, 6):
        shop.write(number, f'AddIndex("user", "email", name="i{number}", where=c.credit > {number})', "")
    with mock.patch.object(loop, "validate", wraps=loop.validate) as validate:
        assert (len(shop.apply(db)), validate.call_count) == (3, 1)


@pytest.mark.parametrize("drop", [2, 20, 41])
def test_a_refusal_does_not_simulate_a_long_plan_once_for_each_migration(shop, db, drop):
    for number in range(2, 42):
        step = 'DropField("user", "credit")' if number == drop else f'AddCheck("user", "c{number}", c.id > -{number})'
        shop.write(number, "", step)
    shop.write(42, 'AddField("user", "credit", str | None)')
    with mock.patch.object(dependence, "_Simulation", wraps=dependence._Simulation) as simulation:
        assert f"0042_step cannot be applied, because {drop:04}_step has yet to drop" in refusal_of(shop, db)
    assert simulation.call_count < 30


def refusal_of(folder, db):
    try:
        folder.apply(db, batch=2)
    except SchemaError as error:
        return str(error)
    return ""


def deploys_as_one_file(folder, db, deployed, commit):
    try:
        commit.make(folder, deployed)
        folder.apply(db, dry_run=True)
    except SchemaError:
        return False
    return True


@pytest.mark.parametrize("seed", seed_cases(8, in_ci=2))
def test_files_deploy_together_whenever_one_file_would(folder, db, seed):
    team, db, production = Team(seed), db, Production(db)
    commits = [team.first]
    team.first.make(folder)
    folder.apply(db)
    for _ in range(1 + 2 * bool(seed)):
        deployed, count = len(commits), team.rng.randint(2, 5)
        for _ in range(count):
            commits.append(team.merge(folder, commits[-1]))
        old, new, files = commits[deployed - 1], commits[deployed:], load(folder.folder)
        is_one_release = deploys_as_one_file(folder.release(deployed), db, old, new[-1])
        must_wait = passes_a_function(new, files[deployed:]) or may_skip_a_reader(commits, files, count)
        if refusal := refusal_of(folder, db):
            assert must_wait or not is_one_release, refusal
            for number in range(deployed + 1, len(commits) + 1):
                folder.release(number).apply(db)
                production.finish(folder.release(number), [commits[number - 1]])
        else:
            assert not must_wait
            production.serve(old, new[-1])
            production.finish(folder, new)
        assert set(folder.states(db)) == {"finished"}


@pytest.mark.parametrize("seed", range(6))
def test_no_earlier_history_lets_a_drop_pass_an_empty_file(shop, db, seed):
    rng = random.Random(seed)
    steps = ["", 'Backfill("order", look)'] * 2
    rng.shuffle(steps)
    steps.insert(rng.randrange(2), 'Backfill("user", look)')
    for number, step in enumerate(steps, 2):
        shop.write(number, "", step, "def look(row): pass")
    shop.apply(db, stopped=True)
    shop.write(7).write(8, "", 'DropField("user", "credit")')
    assert "First deploy the release with 0007_step" in refusal_of(shop, db)
    shop.squash(f"{rng.randint(2, 6):04}_step")
    assert "First deploy the release with 0007_step" in refusal_of(shop, db)
