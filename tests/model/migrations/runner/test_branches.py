"""Two branches whose steps commute are merged, and each store has applied one of them."""

import pytest

from pytikv.backup import backup, restore
from pytikv.model import SchemaError
from pytikv.model.migrations.files import load, replay
from pytikv.model.schema.catalog import leases
from pytikv.model.storage.dispatch import in_client
from pytikv.tools.doctor.tables import unfinished_migrations
from tests.model.migrations.runner.pull_requests import TABLES, Team
from tests.model.migrations.runner.shop import BACKFILL, RAISE, Order, column, orders, rows, stored_schema, texts, users
from tests.support.cases import seed_cases

HOTFIX = 'AddField("order", "note", str | None), AddIndex("order", "note")'
LOOK = 'Backfill("order", look)'


def merge(folder, branch, base):
    """Put the files of a branch behind those of the folder. Both have `base` files in common."""
    common, parent = load(folder.folder)[base - 1].name, load(folder.folder)[-1].name
    for one in load(branch.folder)[base:]:
        text = one.path.read_text()
        (folder.folder / one.path.name).write_text(text.replace(common, parent))
    return folder


async def unfinished(db):
    return await unfinished_migrations(await db.snapshot(), users().schema.place)


@pytest.mark.parametrize("is_finished", [True, False])
def test_a_store_with_the_later_branch_catches_up(shop, db, is_finished):
    feature = shop.release(1).write(2, 'AddField("user", "note", str | None)', BACKFILL, RAISE, name="feature")
    (feature.deploy if is_finished else feature.apply)(db)
    merge(shop.write(2, HOTFIX), feature, 1)
    assert shop.states(db) == ["finished", "pending", "pending"]
    assert texts(shop.apply(db)) == ["add the field order.note", "build the index note of order"]

    # The replicas of the branch can still start.
    assert (feature.apply(db), feature.states(db)[2]) == ([], "unknown")
    shop.finish(db)
    assert (column(db), shop.states(db), in_client(db, unfinished)) == ([1, 2, 3, 4, 5], ["finished"] * 3, ())
    assert feature.deploy(db) == shop.deploy(db) == []


def test_the_folder_of_a_branch_can_finish_its_own_file_after_the_merge(shop, db):
    feature = shop.release(1).write(2, "", BACKFILL, RAISE, name="feature")
    feature.apply(db)
    merge(shop.write(2, "", 'DropTable("order")'), feature, 1).apply(db)
    assert texts(feature.finish(db)) == ["backfill user with add_one"]
    assert (shop.deploy(db), column(db)) == (["drop the table order"], [1, 2, 3, 4, 5])


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_the_files_of_the_other_branch_are_not_new_again(shop, db, is_interrupted):
    orders().put(db, Order(1, 1))
    feature = shop.release(1).write(2, "", LOOK, "stopped = True\ndef look(row): pass", name="feature")
    feature.write(3, name="feature").apply(db, stopped=True)
    feature.write(4, "", 'DropTable("order")', name="feature").apply(db)
    merge(shop.write(2, 'AddIndex("user", "email")', BACKFILL, RAISE), feature, 1)
    if is_interrupted:
        with pytest.raises(ZeroDivisionError):
            shop.apply(db, on_progress=lambda *_: 1 / 0)
    shop.apply(db)
    assert texts(shop.finish(db)) == ["backfill user with add_one", "drop the table order"]
    assert shop.states(db) == ["finished"] * 5


def test_finish_is_not_advised_for_a_file_behind_one_that_the_store_lacks(shop, db):
    feature = shop.release(1).write(2, "", BACKFILL, RAISE, name="feature")
    feature.apply(db)
    merged = merge(shop.write(2, HOTFIX), feature, 1).release(None)
    later = "from pytikv.model.migrations import *\nparent = '0002_feature'\nbefore = [AddIndex('user', 'credit')]"
    (shop.folder / "0003_later.py").write_text(later)
    with pytest.raises(SchemaError, match=r"First deploy the release with 0002_feature, with its apply and finish\.\n"):
        shop.apply(db)
    merged.deploy(db)
    assert shop.deploy(db) == ["build the index credit of user"]


def test_a_branch_that_needs_two_deployments_gets_advice_that_works(shop, db):
    feature = shop.release(1).write(2, HOTFIX, name="feature")
    feature.deploy(db)
    first = shop.write(2, "", BACKFILL, RAISE).release(2)
    with pytest.raises(SchemaError, match=r"First deploy the release with 0002_step.*Merge 0002_feature into it"):
        merge(shop.write(3, 'AddIndex("user", "credit")'), feature, 1).apply(db)
    merge(first, feature, 1).deploy(db)
    assert (shop.deploy(db), column(db)) == (["build the index credit of user"], [1, 2, 3, 4, 5])


def test_an_empty_file_that_the_store_lacks_still_holds_up_a_drop_of_the_other_branch(shop, db):
    shop.write(2, "", LOOK, "def look(row): pass").deploy(db)
    feature = shop.release(2).write(3, HOTFIX, name="feature")
    feature.deploy(db)
    feature.write(4, "", 'DropTable("order")', name="feature")
    with pytest.raises(SchemaError, match="First deploy the release with 0003_step"):
        merge(shop.write(3), feature, 2).apply(db)


@pytest.mark.own_server("it shortens the leases")
def test_a_restored_table_counts_the_other_branch_as_done_before(shop, db, tmp_path, monkeypatch):
    monkeypatch.setattr(leases, "LEASE_S", 0.02)
    feature = shop.release(1).write(2, 'AddField("user", "note", str | None)', name="feature")
    feature.deploy(db)
    backup(db, tmp_path / "saved", kind="txn")
    feature.write(3, 'DropField("user", "credit")', name="feature").deploy(db)
    restore(tmp_path / "saved", db, tables=["user"], replace=True)
    with pytest.raises(SchemaError, match="a second time"):
        merge(shop.write(2, HOTFIX), feature, 1).apply(db)
    assert column(db) == [0, 1, 2, 3, 4]


def test_branches_whose_order_matters_are_refused_in_three_lines(shop, db):
    feature = shop.release(1).write(2, "", LOOK, "def look(row): pass", name="feature")
    feature.deploy(db)
    with pytest.raises(SchemaError, match=r"0002_feature without 0002_step.*the same table") as raised:
        merge(shop.write(2, HOTFIX), feature, 1).apply(db)
    assert len(str(raised.value).splitlines()) == 3


@pytest.mark.parametrize("is_finished", [True, False])
def test_branches_that_add_to_one_table_catch_up(shop, db, is_finished):
    added = 'AddField("user", "b", int, missing=2), AddIndex("user", "email")'
    feature = shop.release(1).write(2, added, name="feature")
    (feature.deploy if is_finished else feature.apply)(db)
    merge(shop.write(2, 'AddField("user", "a", int, missing=1), AddIndex("user", "email", "a")'), feature, 1)
    assert shop.deploy(db) == ["add the field user.a", "build the index email_a of user"]
    assert stored_schema(db) == replay(load(shop.folder))["user"]
    assert (feature.deploy(db), shop.deploy(db), shop.states(db)) == ([], [], ["finished"] * 3)


def test_a_backfill_catches_up_behind_the_field_of_the_other_branch(shop, db):
    feature = shop.release(1).write(2, 'AddField("user", "note", str | None)', name="feature")
    feature.deploy(db)
    assert merge(shop.write(2, "", BACKFILL, RAISE), feature, 1).deploy(db) == ["backfill user with add_one"]
    assert (shop.deploy(db), column(db)) == ([], [1, 2, 3, 4, 5])


@pytest.mark.own_server("it shortens the leases")
def test_a_table_that_is_restored_from_before_the_merge_catches_up_again(shop, db, tmp_path, monkeypatch):
    monkeypatch.setattr(leases, "LEASE_S", 0.02)
    feature = shop.release(1).write(2, 'AddField("user", "b", int, missing=2)', name="feature")
    feature.deploy(db)
    backup(db, tmp_path / "saved", kind="txn")
    merge(shop.write(2, 'AddField("user", "a", int, missing=1)'), feature, 1).deploy(db)
    restore(tmp_path / "saved", db, tables=["user"], replace=True)
    assert (shop.deploy(db), shop.states(db)) == (["add the field user.a"], ["finished"] * 3)


def start(folder, commit, db):
    folder.release(1).apply(db)
    for table in TABLES:
        declared = commit.declared(table)
        declared.put(db, declared.cls(**commit.row(table, 1)))


def is_refused(folder, db):
    try:
        folder.apply(db, dry_run=True)
    except SchemaError:
        return True
    return False


@pytest.mark.parametrize("seed", seed_cases(5, in_ci=2))
def test_generated_branches_give_the_same_tables_in_either_order(folder, db, new_place, seed):
    team, db = Team(seed), db
    team.first.make(folder)
    start(folder, team.first, db)
    branch, last, visits = folder.release(1), {}, dict.fromkeys(TABLES, 0)
    for own, table in zip((folder, branch), TABLES, strict=True):
        last[table] = team.first
        for _ in range(team.rng.randint(1, 3)):
            last[table] = team.merge(own, last[table], table, suffix=table)
            visits[table] += last[table].kind == "function"

    applied = branch.release(team.rng.randint(2, len(load(branch.folder))))
    applied.apply(db, stopped=True)
    # What the store has of the other branch is no reason for a refusal.
    with new_place().connect() as other:
        start(folder, team.first, other)
        assert is_refused(merge(folder.release(None), applied, 1), db) == is_refused(folder, other)
    merge(folder, branch, 1).apply(db, stopped=True)
    assert (set(folder.states(db)), applied.apply(db)) == ({"finished"}, [])
    for table in TABLES:
        assert rows(db, table) == [last[table].row(table, 1) | {"visits": visits[table]}]
        assert stored_schema(db, table).indexes == replay(load(folder.folder))[table].indexes


@pytest.mark.parametrize("seed", seed_cases(10, in_ci=3))
def test_generated_branches_on_one_table_catch_up_unless_they_meet(folder, db, new_place, seed):
    team = Team(seed)
    team.first.make(folder)
    branch = folder.release(1)
    commits = [team.merge(own, team.first, "left", suffix=name) for own, name in ((folder, "a"), (branch, "b"))]
    base = team.first.tables["left"]
    changed = [{at for at in base if one.tables["left"].get(at) != base[at]} for one in commits]
    may_conflict = bool(changed[0] & changed[1]) or any(one.kind == "function" for one in commits)
    start(folder, team.first, db)
    branch.apply(db, stopped=True)
    try:
        merge(folder, branch, 1).apply(db, stopped=True)
    except SchemaError:
        assert may_conflict
        return
    with new_place().connect() as production:
        start(folder, team.first, production)
        folder.apply(production, stopped=True)
        assert (stored_schema(db, "left"), rows(db, "left")) == (
            stored_schema(production, "left"),
            rows(production, "left"),
        )
    assert set(folder.states(db)) == {"finished"}
