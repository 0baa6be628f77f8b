"""One file replaces the first files of a folder, in new stores and in old ones."""

import contextlib

import pytest

from pytikv.backup import backup, restore
from pytikv.errors import WrongType
from pytikv.model import SchemaError
from pytikv.model.migrations.files import load
from pytikv.model.schema.catalog import leases
from tests.model.migrations.make.histories import History
from tests.model.migrations.runner.pull_requests import TABLES, Team
from tests.model.migrations.runner.shop import (
    BACKFILL,
    ORDER,
    RAISE,
    USER,
    Folder,
    column,
    fill,
    pairs,
    rows,
    stored_schema,
    texts,
    users,
)
from tests.support.cases import seed_cases
from tests.support.dropped_tables import drop_stored_table

NOTE = 'AddField("user", "note", str | None)'
SEED = "from tests.model.migrations.runner.shop import fill\ndef seed(db): fill(db, 2)"


def squash(folder, name):
    """Return a copy of the folder in which the replaced files are deleted."""
    copy = folder.release(None)
    copy.squash(name)
    for old in load(copy.folder)[0].replaced:
        (copy.folder / f"{old}.py").unlink()
    return copy


def follow(folder, number, *lists, parent):
    """Write a file behind one that the folder may no longer have."""
    path = folder.write(number, *lists).folder / f"{number:04}_step.py"
    lines = path.read_text().splitlines()
    path.write_text("\n".join([lines[0], f"parent = {parent!r}", *lines[2:]]))
    return folder


def schemas_of_new_store(folder, new_place, tables, prefix=b""):
    with new_place().connect() as db:
        folder.apply(db)
        return [(one, list(one.fields), list(one.indexes)) for one in (stored_schema(db, t, prefix) for t in tables)]


def test_later_files_are_checked_without_what_they_learned_from_the_replaced_ones(folder):
    wide, narrow = 'AlterField("user", "x", Literal["a", "b"])', 'AlterField("user", "x", Literal["b"])'
    steps = [f'{narrow}, SetMissing("user", "x", "b")', wide, narrow, 'DropField("user", "x")']
    head = "from typing import Literal"
    folder.write(1, USER % "").write(2, 'AddField("user", "x", Literal["a", "b"], missing="a")', code=head)
    for number, after in enumerate(steps, 3):
        folder.write(number, "", after, head)
    with contextlib.suppress(SchemaError):
        folder.squash("0004_step")
    assert len(load(folder.folder)) >= 3


def test_old_stores_go_on_and_can_roll_back(shop, db, new_place):
    shop.write(2, NOTE, BACKFILL, RAISE).deploy(db)
    earlier, stored = shop.release(2), pairs(db)
    squashed = squash(shop, "0002_step")
    assert (squashed.deploy(db), squashed.states(db), pairs(db)) == ([], ["finished"], stored)

    follow(squashed, 3, 'AddIndex("user", "email")', BACKFILL, RAISE, parent="0002_step")
    assert squashed.deploy(db) == ["build the index email of user", "backfill user with add_one"]
    assert (earlier.deploy(db), earlier.states(db)) == ([], ["finished", "finished", "unknown"])
    assert shop.write(3, 'AddIndex("user", "email")', BACKFILL, RAISE).deploy(db) == []
    assert column(db) == [2, 3, 4, 5, 6]
    with new_place().connect() as new:
        assert len(squashed.apply(new)) == 4
        assert stored_schema(new) == stored_schema(db)


def test_a_database_that_began_with_the_squash_can_roll_back(folder, db):
    gone = 'CreateTable("gone", [Field("id", int)], key="id")'
    folder.write(1, f"{USER % ''}, {gone}").write(2, NOTE, f'{BACKFILL}, DropTable("gone")', RAISE)
    squashed = squash(folder, "0002_step")
    squashed.apply(db)
    fill(db)
    stored = pairs(db)
    assert (folder.deploy(db), folder.states(db)) == ([], ["finished"] * 2)
    assert (folder.release(1).deploy(db), folder.release(1).states(db)) == ([], ["finished", "unknown"])
    assert (folder.apply(db, to="0001_step", stopped=True), pairs(db)) == ([], stored)

    # The release before the squash gets a further migration.
    assert folder.write(3, "", BACKFILL, RAISE).deploy(db) == ["backfill user with add_one"]
    follow(squashed, 3, "", BACKFILL, RAISE, parent="0002_step")
    assert (squashed.deploy(db), squashed.states(db), column(db)) == ([], ["finished"] * 2, [1, 2, 3, 4, 5])


def test_a_rollback_passes_two_squashes_but_not_another_history(folder, db):
    once = squash(folder.write(1, USER % "").write(2, NOTE), "0002_step")
    follow(once, 3, 'AddIndex("user", "email")', parent="0002_step")
    squash(once, "0003_step").apply(db)
    assert once.deploy(db) == folder.deploy(db) == []
    with pytest.raises(SchemaError, match="0003_step_squashed"):
        folder.write(3, 'AddIndex("user", "credit")', name="other").apply(db)


@pytest.mark.parametrize("is_applied", [False, True])
def test_a_store_that_is_behind_needs_the_replaced_files(shop, db, is_applied):
    shop.write(2, NOTE, BACKFILL, RAISE)
    if is_applied:
        shop.apply(db)
    squashed, stored = squash(shop, "0002_step"), pairs(db)
    for call in (squashed.apply, squashed.finish, squashed.status):
        with pytest.raises(
            SchemaError, match=r"the database has not finished the migrations up to 0002_step.*\nPut these"
        ):
            call(db)
    assert pairs(db) == stored

    shop.squash("0002_step")
    shop.deploy(db)
    assert (column(db), shop.states(db), squashed.deploy(db)) == ([1, 2, 3, 4, 5], ["finished"], [])


def test_a_replaced_file_is_not_called_finished_while_the_store_needs_it(shop, db):
    shop.write(2, NOTE).apply(db)
    shop.squash("0002_step")
    assert shop.states(db) == ["finished", "applied"]
    shop.finish(db)
    assert shop.states(db) == ["finished"]


@pytest.mark.own_server("it shortens the leases")
def test_a_table_that_is_restored_from_before_needs_them_too(shop, db, tmp_path, monkeypatch):
    monkeypatch.setattr(leases, "LEASE_S", 0.02)
    backup(db, tmp_path / "saved", kind="txn")
    shop.write(2, NOTE, BACKFILL, RAISE).deploy(db)
    squashed = follow(squash(shop, "0002_step"), 3, 'AddIndex("user", "email")', parent="0002_step")
    squashed.deploy(db)
    restore(tmp_path / "saved", db, tables=["user"], replace=True)
    with pytest.raises(SchemaError, match=r"(?s)table 'user', which may have been restored.*Put these"):
        squashed.apply(db)
    shop.deploy(db)
    assert (squashed.deploy(db), column(db)) == (["build the index email of user"], [1, 2, 3, 4, 5])


def test_a_table_without_migrations_is_not_adopted_past_their_functions(folder, db):
    fill(db)
    folder.write(1, USER % "").write(2, "", BACKFILL, RAISE)
    with pytest.raises(SchemaError, match="written without migrations"):
        squash(folder, "0002_step").apply(db)


def test_a_store_that_lacks_a_merged_branch_has_not_finished_the_files(shop, db):
    branch = follow(shop.release(1), 3, NOTE, parent="0001_step")
    branch.deploy(db)
    shop.write(2, 'AddIndex("order", "id")').write(3, NOTE)
    with pytest.raises(SchemaError, match="has not finished the migrations"):
        squash(shop, "0003_step").apply(db)
    shop.deploy(db)
    assert squash(shop, "0003_step").deploy(db) == []


def test_an_old_store_gets_a_table_back_that_it_has_lost(shop, db):
    shop.write(2, NOTE).deploy(db)
    squashed = squash(shop, "0002_step")
    drop_stored_table(db, users())
    assert (squashed.deploy(db), squashed.deploy(db), rows(db)) == (["create the table user"], [], [])


@pytest.mark.parametrize("again", ["", USER % ""])
def test_the_first_table_may_be_gone(shop, db, new_place, again):
    shop.write(2, "", 'DropTable("user")').write(3, again).apply(db, stopped=True)
    squashed = squash(shop, "0003_step")
    follow(squashed, 4, "", 'DropTable("order")', parent="0003_step")
    with new_place().connect() as new:
        squashed.apply(new)
        assert squashed.deploy(db) == ["drop the table order"]
        follow(squashed, 5, ORDER % "", parent="0004_step")
        assert squashed.deploy(new) == squashed.deploy(db) == ["create the table order"]


def test_a_folder_can_be_squashed_again(shop, db, new_place):
    shop.write(2, NOTE).squash("0002_step")
    with new_place().connect() as younger:
        shop.apply(younger)
        assert shop.make([users(index=["email"])], "index", drops=["user.note"]).name == "0003_index.py"
        shop.squash("0003_index.py")
        for store in (db, younger):
            shop.apply(store, stopped=True)
        for path in shop.folder.glob("*.py"):
            if path.name != "0003_index_squashed.py":
                path.unlink()
        shop.make([users(index=["email", "credit"])], "more")
        assert shop.deploy(db) == shop.deploy(younger) == ["build the index credit of user"]


def test_a_run_is_not_left_out_in_silence(shop, db, new_place, caplog):
    shop.write(2, "", 'Run(seed, "user")', SEED).deploy(db)
    path = shop.squash("0002_step")
    assert "New databases no longer run seed on user (0002_step)" in caplog.text
    assert "# New databases no longer run seed" in path.read_text()

    path.write_text(f"{path.read_text()}\nfrom pytikv.model.migrations import Run\n{SEED}\nafter = [Run(seed, 'user')]")
    with new_place().connect() as new:
        assert (texts(shop.apply(new))[-1], len(rows(new)), shop.deploy(db)) == ("run seed on user", 2, [])


@pytest.mark.parametrize("between", ['AddIndex("order", "id")', 'Backfill("order", look)'])
def test_the_second_release_of_a_squashed_conversion_cannot_be_skipped(shop, db, between):
    shop.write(2, NOTE, BACKFILL, RAISE).write(3, "", between, "def look(row): pass").deploy(db)
    squashed = squash(shop.write(4).write(5, "", 'DropField("user", "credit")'), "0002_step")
    with pytest.raises(SchemaError, match="First deploy the release with 0004_step"):
        squashed.apply(db)
    squashed.release(3).deploy(db)
    assert squashed.deploy(db)[0] == "drop the field user.credit"


@pytest.mark.parametrize("prefix", ["prefix=os.environ.get('NO_PREFIX', '').encode()", "**dict(prefix=b'')"])
def test_a_computed_prefix_is_not_fixed(folder, db, prefix):
    folder.write(1, USER % f", {prefix}", code="import os").write(2, NOTE).apply(db)
    with pytest.raises(SchemaError, match="0001_step may compute the name or the prefix"):
        folder.squash("0002_step")
    assert len(list(folder.folder.iterdir())) == 2

    path = folder.write(1, USER % ", prefix=b'any'").squash("0002_step")
    folder.write(1, USER % f", {prefix}", code="import os")
    path.write_text("import os\n" + path.read_text().replace('prefix=b"any"', prefix))
    assert (folder.deploy(db), folder.states(db)) == ([], ["finished"])


def test_the_prefix_of_a_parent_from_a_helper_is_not_fixed(folder):
    refer = "def refer(): return AddReference('order', 'user', 'user', **{'parent_' + 'prefix': b'north/'})"
    folder.write(1, USER % ", prefix=b'north/'" + ", " + ORDER % "").write(2, "refer()", code=refer)
    with pytest.raises(SchemaError, match="0002_step may compute the name or the prefix"):
        folder.squash("0002_step")
    assert folder.write(2, "AddReference('order', 'user', 'user', parent_prefix=b'north/')").squash("0002_step")


def test_a_later_file_must_not_name_a_replaced_step(shop):
    shop.write(2, "", BACKFILL, RAISE).write(3, 'Cancel("0002_step", "add_one")')
    with pytest.raises(SchemaError, match=r"0003_step cannot cancel.*Squash up to that migration"):
        shop.squash("0002_step")
    assert shop.squash("0003_step").name == "0003_step_squashed.py"


def test_wrong_names_are_refused(shop, tmp_path):
    shop.write(2, NOTE)
    for name, reason in {"0009_x": "no migration '0009_x'", "0001_step": "nothing to squash"}.items():
        with pytest.raises(SchemaError, match=reason):
            shop.squash(name)
    with pytest.raises(WrongType, match="the name of a migration"):
        shop.squash(2)
    shop.squash("0002_step")
    with pytest.raises(SchemaError, match="already replaces 0002_step"):
        shop.squash("0002_step")
    with pytest.raises(SchemaError, match="set `parent` to the last migration"):
        follow(shop, 7, NOTE, parent="0001_step").squash("0007_step")
    with pytest.raises(SchemaError, match="no folder"):
        Folder(tmp_path / "none").squash("0002_step")


@pytest.mark.parametrize("seed", range(4))
def test_generated_classes_get_the_same_stored_schema(folder, new_place, seed):
    history, paths = History(seed), []
    for _ in range(5):
        paths.append(folder.make([history.release().table], "next", **history.answers))
        history.edit()
    prefix, wanted = b"%d/" % seed, None
    for one in (folder, squash(folder, list(filter(None, paths))[-1].stem)):
        found = schemas_of_new_store(one, new_place, ["history"], prefix)
        assert found == (wanted := wanted or found)


@pytest.mark.parametrize("seed", seed_cases(4, in_ci=2))
def test_generated_pull_requests_give_the_same_stored_schemas(folder, new_place, db, seed):
    team = Team(seed)
    commit = team.first
    commit.make(folder)
    for _ in range(12):
        commit = team.merge(folder, commit)
    count = team.rng.randint(4, 12)
    first = folder.release(count)
    last = load(first.folder)[-1].name
    assert schemas_of_new_store(squash(first, last), new_place, TABLES) == schemas_of_new_store(
        first, new_place, TABLES
    )

    with new_place().connect() as young:
        squash(first, last).apply(young)
        assert folder.release(team.rng.randint(1, count)).deploy(young) == []
        folder.apply(young, stopped=True)
        assert (squash(folder, last).deploy(young), set(folder.states(young))) == ([], {"finished"})

    first.apply(db)
    squash(folder, last).apply(db, stopped=True)
    assert (folder.deploy(db), set(folder.states(db))) == ([], {"finished"})
