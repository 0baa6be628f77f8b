"""The record of steps is a part of its table, so `apply` and `finish` also bring a restored store up to date."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from pytikv.backup import backup, copy, restore
from pytikv.jobs import JobCancelled
from pytikv.model import ReferenceViolation, SchemaError, Table
from pytikv.model.schema.catalog import leases
from tests.model.migrations.runner.shop import (
    BACKFILL,
    ORDER,
    RAISE,
    USER,
    Order,
    User,
    column,
    fill,
    orders,
    rows,
    texts,
    users,
)
from tests.support.dropped_tables import drop_stored_table
from tests.support.stopped_jobs import interrupt

pytestmark = pytest.mark.own_server("it shortens the leases")


@pytest.fixture
def saved(tmp_path, monkeypatch):
    monkeypatch.setattr(leases, "LEASE_S", 0.02)
    return tmp_path / "saved"


@pytest.mark.long
def test_only_the_steps_of_a_restored_table_run_again(shop, db, saved):
    backup(db, saved, kind="txn")
    shop.write(2, 'AddField("order", "note", str | None)', BACKFILL, RAISE).deploy(db)
    shop.write(3, 'AddIndex("user", "credit")', 'DropField("user", "email", fill="")').deploy(db)
    restore(saved, db, tables=["user"], replace=True)
    assert shop.states(db) == ["finished", "applied", "pending"]
    shop.write(2, 'AddField("order", "note", str | None)', BACKFILL, RAISE.replace("1", "10"))
    assert texts(shop.apply(db)) == ["backfill user with add_one", "build the index credit of user"]
    assert users().get(db, 1) == User(1, "1@shop", 11)
    shop.finish(db)
    assert rows(db)[1] == {"id": 1, "credit": 11}


@pytest.mark.long
@pytest.mark.parametrize("way", ["all", "table", "prepared table", "copy"])
def test_a_backfill_continues_in_another_store(shop, db, saved, new_place, way):
    interrupt(shop.write(2, "", BACKFILL, RAISE).deploy, db)
    backup(db, saved, kind="txn")
    with new_place().connect() as other:
        if way == "prepared table":
            shop.apply(other)
        if way == "copy":
            copy(db, other, kind="txn")
        else:
            restore(saved, other, tables=None if way == "all" else ["user"])
        shop.deploy(other)
        assert (column(other), shop.states(other)) == ([1, 2, 3, 4, 5], ["finished"] * 2)


@pytest.mark.long
def test_a_restore_during_a_backfill_takes_its_position_back(shop, db, saved):
    def meanwhile(step, progress):
        if progress.rows == 2 and not restores:
            restores.append(pool.submit(restore, saved, db, tables=["user"], replace=True).result())

    restores = []
    shop.write(2, "", BACKFILL, RAISE).apply(db)
    backup(db, saved, kind="txn")
    with ThreadPoolExecutor(1) as pool, pytest.raises(JobCancelled, match="restored"):
        shop.finish(db, batch=2, on_progress=meanwhile)
    assert column(db) == [0, 1, 2, 3, 4]
    shop.finish(db)
    assert column(db) == [1, 2, 3, 4, 5]


@pytest.mark.long
def test_apply_repeats_the_finished_backfill_of_the_last_file(shop, db, saved):
    backup(db, saved, kind="txn")
    shop.write(2, "", BACKFILL, RAISE).deploy(db)
    restore(saved, db, tables=["user"], replace=True)
    shop.apply(db)
    assert (column(db), shop.finish(db)) == ([1, 2, 3, 4, 5], [])


@pytest.mark.long
def test_apply_does_not_drop_what_a_restore_has_rescued(shop, db, saved):
    orders().put(db, Order(1, 1))
    backup(db, saved, kind="txn")
    shop.write(2, "", 'DropField("user", "email", fill=""), DropTable("order")')
    shop.write(3, "", BACKFILL, RAISE).deploy(db)
    restore(saved, db, tables=["user", "order"], replace=True)
    assert texts(shop.apply(db)) == ["backfill user with add_one"]
    with pytest.raises(SchemaError, match="cancels="):
        shop.write(4, 'AddField("user", "email", str, missing="")').apply(db)
    shop.write(4, 'AddField("user", "email", str, missing="", cancels="0002_step")').apply(db)
    assert orders().get(db, 1) == Order(1, 1)
    assert (texts(shop.finish(db)), shop.states(db)) == (["drop the table order"], ["finished"] * 4)
    assert users().get(db, 1) == User(1, "1@shop", 2)


def test_a_step_over_several_tables_is_refused_for_one_of_them(shop, db, saved):
    backup(db, saved, kind="txn")
    shop.write(2, 'Run(move, ["user", "order"])', code="def move(db): pass").deploy(db)
    restore(saved, db, tables=["user"], replace=True)
    with pytest.raises(SchemaError, match=r"(?s)finished for table 'order', but not for 'user'.*--skip 0002_step.move"):
        shop.apply(db)
    shop.apply(db, skip=["0002_step.move"])
    assert shop.deploy(db) == []


@pytest.mark.long
def test_a_table_from_before_its_adoption_is_adopted_again(folder, db, saved):
    fill(db)
    backup(db, saved, kind="txn")
    folder.write(1, USER % "").write(2, "", BACKFILL, RAISE).apply(db, stopped=True)
    restore(saved, db, tables=["user"], replace=True)
    assert folder.deploy(db)[0] == "adopt the table user"
    assert column(db) == [1, 2, 3, 4, 5]


@pytest.mark.long
def test_apply_checks_the_references_to_a_restored_table(shop, db, saved, caplog):
    backup(db, saved, kind="txn")
    shop.write(2, 'AddReference("order", "user", "user")').deploy(db)
    fill(db, 8)
    orders().put(db, Order(71, 7))
    restore(saved, db, tables=["user"], replace=True)
    assert "pytikv schema apply" in caplog.text
    with pytest.raises(SchemaError, match="the row 71 has 7"):
        shop.apply(db)
    orders().update(db, 71, user=1)
    assert shop.deploy(db) == ["complete the indexes and references of order"]
    with pytest.raises(ReferenceViolation):
        users().delete(db, 1)


@pytest.mark.long
@pytest.mark.parametrize("keys", ["tuple", "text"])
def test_a_copy_under_another_name_has_the_schema_and_can_come_back(folder, db, saved, keys):
    folder.write(1, USER.replace("credit", "points") % f", unique=['email'], keys={keys!r}")
    folder.write(2, 'RenameField("user", "points", "credit")').apply(db)
    fill(db, keys=keys)
    backup(db, saved / "1", kind="txn")
    restore(saved / "1", db, tables=["user"], rename={"user": "copy"})
    assert Table("copy", User, key="id", keys=keys).update(db, 3, email="new") == User(3, "new", 3)
    assert (folder.deploy(db), users(keys=keys).check(db).problems) == ([], [])

    backup(db, saved / "2", kind="txn")
    restore(saved / "2", db, tables=["copy"], rename={"copy": "user"}, replace=True)
    folder.deploy(db)
    assert users(keys=keys, unique=["email"]).by(db, email="new").credit == 3


@pytest.mark.long
def test_a_store_with_another_order_of_files_follows_once_all_its_tables_are_restored(shop, db, saved, new_place):
    feature, hotfix = 'AddField("user", "note", str | None)', 'Run(look, "user")'
    with new_place().connect() as staging:
        shop.release(1).write(2, feature, name="feature").apply(staging)
        shop.write(2, hotfix, code="def look(db): pass").deploy(db)
        backup(db, saved, kind="txn")
        (shop.folder / "0002_feature.py").write_text(
            f'from pytikv.model.migrations import *\nparent = "0002_step"\nbefore = [{feature}]'
        )
        for name in ("user", "order"):
            with pytest.raises(SchemaError, match=r"(?s)0002_feature without 0002_step.*restore all"):
                shop.apply(staging)
            restore(saved, staging, tables=[name], replace=True)
        assert shop.deploy(staging)[0] == "add the field user.note"
        assert (column(staging), shop.states(staging)) == ([0, 1, 2, 3, 4], ["finished"] * 3)


@pytest.mark.long
def test_a_dropped_table_stays_dropped_in_a_store_that_gets_the_others(shop, db, saved, new_place):
    shop.write(2, "", 'Run(move, ["order", "user"])', "def move(db): pass").deploy(db)
    shop.write(3, "", 'DropTable("order")').deploy(db)
    backup(db, saved, kind="txn")
    with new_place().connect() as other:
        restore(saved, other, tables=["user"])
        assert (shop.states(other), shop.deploy(other)) == (["finished"] * 3, [])
        assert shop.write(4, ORDER % "").deploy(other) == ["create the table order"]


@pytest.mark.long
def test_a_dropped_table_comes_back_for_a_step_that_an_empty_table_needs(shop, db, saved, new_place):
    shop.write(2, ORDER.replace("order", "sale") % "", 'Run(move, ["order", "sale"])', "def move(db): pass").deploy(db)
    shop.write(3, "", 'DropTable("order")').deploy(db)
    backup(db, saved, kind="txn")
    with new_place().connect() as other:
        restore(saved, other, tables=["user"])
        shop.deploy(other)
        assert (shop.states(other), rows(other, "sale")) == (["finished"] * 3, [])


@pytest.mark.long
def test_a_store_of_restored_tables_is_new_again_without_them(shop, db, saved, new_place):
    backup(db, saved, kind="txn")
    with new_place().connect() as other:
        restore(saved, other, tables=["user", "order"])
        shop.write(2, 'AddField("user", "note", str | None)').deploy(other)
        for table in (users(), orders()):
            drop_stored_table(other, table)
        shop.write(2, "", BACKFILL, RAISE, name="other").apply(other)
        assert shop.states(other) == ["finished"] * 2


@pytest.mark.long
def test_the_advice_for_a_table_that_got_another_name_works(shop, db):
    shop.write(2, ORDER.replace("order", "coupon") % "").deploy(db)
    with pytest.raises(SchemaError, match="starts over when you drop all its tables"):
        shop.write(2, ORDER.replace("order", "voucher") % "").apply(db)
    for table in (users(), orders(), Table("coupon", Order, key="id")):
        drop_stored_table(db, table)
    assert "create the table voucher" in shop.deploy(db)


@pytest.mark.long
def test_apply_warns_if_it_repeats_a_function_that_must_not_run_beside_the_old_release(shop, db, saved, caplog):
    backup(db, saved, kind="txn")
    shop.write(2, "", BACKFILL, RAISE).deploy(db)
    assert "runs again" not in caplog.text
    restore(saved, db, tables=["user"], replace=True)
    shop.apply(db)
    assert "runs again now" in caplog.text


@pytest.mark.long
@pytest.mark.parametrize(("before", "after"), [(BACKFILL, BACKFILL), (BACKFILL, ""), ("", BACKFILL)])
def test_a_deployed_replica_starts_after_a_restore_and_a_corrected_backfill(shop, db, saved, before, after):
    backup(db, saved, kind="txn")
    shop.write(2, before, after, RAISE).deploy(db)
    deployed = shop.release(2)
    restore(saved, db, tables=["user"], replace=True)
    shop.write(2, before, after, RAISE.replace("+", "+ 10 +")).apply(db)
    corrected = rows(db, "user")
    deployed.apply(db)
    assert rows(db, "user") == corrected
