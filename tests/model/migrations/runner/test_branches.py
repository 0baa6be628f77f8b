"""Two branches on different tables are merged, and each store has applied one of them."""

import pytest

from pytikv.model import SchemaError
from pytikv.model.migrations.files import load, replay
from pytikv.model.storage.dispatch import in_client
from pytikv.tools.doctor.migrations import unfinished_migrations
from tests.model.migrations.runner.pull_requests import TABLES, Team
from tests.model.migrations.runner.shop import BACKFILL, RAISE, column, rows, stored_schema, texts, users

pytestmark = pytest.mark.long(after=1)

HOTFIX = 'AddField("order", "note", str | None), AddIndex("order", "note")'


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


def test_branches_on_the_same_table_are_refused_in_two_sentences(shop, db):
    feature = shop.release(1).write(2, 'AddField("order", "other", str | None)', name="feature")
    feature.deploy(db)
    with pytest.raises(SchemaError, match=r"0002_feature without 0002_step.*the same table") as raised:
        merge(shop.write(2, HOTFIX), feature, 1).apply(db)
    assert str(raised.value).count(". ") == 1


@pytest.mark.parametrize("seed", range(5))
def test_generated_branches_give_the_same_tables_in_either_order(folder, strict_db, seed):
    team, db = Team(seed), strict_db
    team.first.make(folder)
    folder.apply(db)
    for table in TABLES:
        declared = team.first.declared(table)
        declared.put(db, declared.cls(**team.first.row(table, 1)))
    branch, last, visits = folder.release(1), {}, dict.fromkeys(TABLES, 0)
    for own, table in zip((folder, branch), TABLES, strict=True):
        last[table] = team.first
        for _ in range(team.rng.randint(1, 3)):
            last[table] = team.merge(own, last[table], table, suffix=table)
            visits[table] += last[table].kind == "function"

    applied = branch.release(team.rng.randint(2, len(load(branch.folder))))
    applied.apply(db, stopped=True)
    merge(folder, branch, 1).apply(db, stopped=True)
    assert (set(folder.states(db)), applied.apply(db)) == ({"finished"}, [])
    for table in TABLES:
        assert rows(db, table) == [last[table].row(table, 1) | {"visits": visits[table]}]
        assert stored_schema(db, table).indexes == replay(load(folder.folder))[table].indexes
