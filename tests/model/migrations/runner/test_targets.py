"""`apply(to=)` stops after a migration."""

import dataclasses

import pytest

from pytikv.errors import WrongType
from pytikv.model import SchemaError, Table, columns
from pytikv.model.migrations.files import load, replay
from tests.model.migrations.runner.pull_requests import TABLES, Team
from tests.model.migrations.runner.shop import BACKFILL, RAISE, USER, User, column, fill, pairs, texts, users
from tests.support.cases import seed_cases

CHECK, NOTE = 'AddCheck("user", "some", c.credit > 0)', 'AddField("user", "note", str | None)'


def test_a_backfill_gets_the_rows_that_were_stored_at_the_target(folder, db):
    folder.write(1, USER % "").write(2, "", BACKFILL, RAISE).write(3, NOTE)
    assert texts(folder.apply(db, to="0001_step")) == ["create the table user"]
    fill(db)
    assert folder.apply(db, to="0002_step.py") == []
    assert folder.states(db) == ["finished", "applied", "pending"]
    folder.apply(db, to="0002_step", stopped=True)
    assert (column(db), folder.states(db)) == ([1, 2, 3, 4, 5], ["finished", "finished", "pending"])


def test_a_target_that_is_passed_does_nothing(shop, db):
    shop.write(2, "", BACKFILL, RAISE).write(3, "", CHECK).apply(db)
    stored = pairs(db)
    assert (shop.apply(db, to="0002_step", stopped=True), pairs(db)) == ([], stored)


@pytest.mark.parametrize("stopped", [False, True])
def test_a_step_that_a_later_migration_cancels_never_runs(shop, db, stopped):
    shop.write(2, "", f'{BACKFILL}, {CHECK}, DropField("user", "email", fill="")', RAISE)
    undo = 'Cancel("0002_step", "add_one"), AddField("user", "email", str, missing="", cancels="0002_step")'
    shop.write(3, undo, 'DropCheck("user", "some")').apply(db, to="0002_step", stopped=stopped)
    if not stopped:
        shop.finish(db)

    # The release of the target works all the same.
    cls = dataclasses.make_dataclass("User", [("id", int), ("credit", int)])
    Table("user", cls, key="id", checks={"some": columns(cls).credit > 0}).insert(db, cls(id=5, credit=5))
    shop.deploy(db)
    assert (column(db), column(db, "email")[4:]) == ([0, 1, 2, 3, 4, 5], ["4@shop", ""])
    assert shop.states(db) == ["finished"] * 3


def test_a_new_database_skips_a_cancelled_function(folder, db):
    folder.write(1, USER % "", f'Run(fail, "user"), {CHECK}', "def fail(db): 1 / 0")
    folder.write(2, 'Cancel("0001_step", "fail")', 'DropCheck("user", "some")').apply(db, to="0001_step")
    users(checks={"some": columns(User).credit > 0}).put(db, User(1, "a", 1))
    assert folder.deploy(db) == ["drop the check some of user"]


def test_a_target_may_be_squashed(folder, db):
    folder.write(1, USER % "").write(2, "", BACKFILL, RAISE).write(3, NOTE).squash("0002_step")
    folder.apply(db, to="0001_step")
    fill(db)
    folder.apply(db, to="0002_step_squashed", stopped=True)
    assert (column(db), folder.states(db)) == ([1, 2, 3, 4, 5], ["finished", "pending"])

    (folder.folder / "0001_step.py").unlink()
    assert folder.apply(db, to="0002_step") == []
    with pytest.raises(SchemaError, match="0002_step_squashed replaces 0001_step"):
        folder.apply(db, to="0001_step")


def test_wrong_targets_are_refused(shop, db):
    with pytest.raises(SchemaError, match="no migration '0001': name one such as 0001_step"):
        shop.apply(db, to="0001")
    with pytest.raises(WrongType, match="the name of a migration"):
        shop.apply(db, to=1)
    with pytest.raises(WrongType, match="no option 'to'"):
        shop.finish(db, to="0001_step")


@pytest.mark.parametrize("seed", seed_cases(5, in_ci=2))
def test_each_release_of_a_generated_history_works_at_its_target(folder, db, seed):
    team = Team(seed)
    commits = [team.first]
    team.first.make(folder)
    for _ in range(8):
        commits.append(team.merge(folder, commits[-1]))
    files = load(folder.folder)
    for at in [*sorted(team.rng.sample(range(8), 3)), 8]:
        folder.apply(db, to=files[at].name, stopped=True)
        assert folder.states(db) == ["finished"] * (at + 1) + ["pending"] * (8 - at)
        for name in TABLES:
            table = commits[at].declared(name)
            table.insert(db, table.cls(**commits[at].row(name, at)))
    for name, schema in replay(files).items():
        assert Table.reflect(db, name).get(db, 8).keys() == schema.fields.keys()
