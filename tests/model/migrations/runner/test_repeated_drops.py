"""`apply` never deletes a table or field that a restore has brought back."""

import re

import pytest

from pytikv.backup import backup, restore
from pytikv.model import ReferenceViolation, SchemaError
from pytikv.model.schema.catalog import leases
from tests.model.migrations.runner.shop import (
    BACKFILL,
    RAISE,
    USER,
    Order,
    User,
    fill,
    orders,
    pairs,
    rows,
    texts,
    users,
)

pytestmark = pytest.mark.own_server("it shortens the leases")

TABLE = ('DropTable("user")', USER % "")
FIELD = ('DropField("user", "credit")', 'AddField("user", "credit", int, missing=0)')


@pytest.fixture
def saved(shop, db, tmp_path, monkeypatch):
    monkeypatch.setattr(leases, "LEASE_S", 0.02)
    backup(db, tmp_path / "saved", kind="txn")
    return tmp_path / "saved"


def drop_and_add(shop, db, steps, when="after"):
    shop.write(2, **{when: steps[0]}).deploy(db)
    shop.write(3, steps[1], code=RAISE).apply(db)


@pytest.mark.parametrize("when", ["after", "before"])
@pytest.mark.parametrize("steps", [TABLE, FIELD], ids=["table", "field"])
def test_apply_refuses_and_its_advice_keeps_the_data(shop, db, saved, tmp_path, steps, when):
    drop_and_add(shop, db, steps, when)
    restore(saved, db, tables=["user"], replace=True)
    users().put(db, User(7, "new", 70))
    wanted, stored = rows(db), pairs(db)
    for dry_run in (True, False):
        with pytest.raises(SchemaError, match=r"(?s)drop the .*0002_step.* a second time.*--stopped") as refusal:
            shop.apply(db, dry_run=dry_run)
    assert pairs(db) == stored

    table, copy = re.search(r"--table (\w+) --as (\w+)", str(refusal.value)).groups()
    backup(db, tmp_path / "now", kind="txn")
    restore(tmp_path / "now", db, tables=[table], rename={table: copy})
    shop.apply(db, stopped=True)
    users().put_many(db, [User(**row) for row in rows(db, copy)])
    assert (shop.deploy(db), rows(db)) == ([], wanted)


@pytest.mark.long
def test_the_refusal_names_a_drop_that_would_run_along_with_the_needed_one(shop, db, saved):
    drop_and_add(shop, db, (f'DropTable("order"), {FIELD[0]}', FIELD[1]))
    restore(saved, db, tables=["user", "order"], replace=True)
    with pytest.raises(SchemaError, match=r"(?s)table order .* field user.credit .*order_kept.*user_kept"):
        shop.apply(db)


@pytest.mark.long
def test_a_table_with_children_is_dropped_again_once_they_are_gone(shop, db, saved):
    drop_and_add(shop, db, (TABLE[0], f'{TABLE[1]}, AddReference("order", "user", "user")'))
    restore(saved, db, tables=["user"], replace=True)
    orders().put(db, Order(1, 1))
    with pytest.raises(SchemaError, match="first empty table 'order'"):
        shop.apply(db, stopped=True)
    orders().truncate(db)
    shop.apply(db, stopped=True)
    fill(db)
    orders().put(db, Order(1, 1))
    assert shop.deploy(db) == []
    with pytest.raises(ReferenceViolation):
        users().delete(db, 1)


@pytest.mark.long
def test_finish_warns_before_it_repeats_a_drop(shop, db, saved, caplog):
    drop_and_add(
        shop, db, ('DropField("user", "email", fill="")', f'AddField("user", "email", str | None), {BACKFILL}')
    )
    restore(saved, db, tables=["user"], replace=True)
    with pytest.raises(SchemaError, match="a second time"):
        shop.apply(db)
    assert "runs again" not in caplog.text
    shop.finish(db, dry_run=True)
    assert "`drop the field user.email` of 0002_step runs again" in caplog.text
    shop.finish(db)
    assert (shop.apply(db), rows(db)[1]) == ([], {"id": 1, "credit": 2, "email": None})


@pytest.mark.long
@pytest.mark.parametrize("tables", [None, ["user"], ["order"]])
def test_a_backup_from_after_the_drop_needs_no_stop(shop, db, tmp_path, new_place, tables):
    # The function makes a call that has to create the table commit that before the drop.
    shop.write(2, 'Run(look, "user")', code="def look(db): pass").deploy(db)
    shop.write(3, "", FIELD[0]).deploy(db)
    shop.write(4, FIELD[1]).deploy(db)
    fill(db)
    backup(db, tmp_path / "later", kind="txn")
    with new_place().connect() as other:
        restore(tmp_path / "later", other, tables=tables)
        shop.deploy(other)
        assert rows(other) == ([] if tables == ["order"] else rows(db))


def test_a_drop_that_is_added_to_the_applied_file_is_no_repetition(shop, db):
    shop.write(2).apply(db)
    assert texts(shop.write(2, 'DropTable("order")').apply(db)) == ["drop the table order"]


@pytest.mark.long
@pytest.mark.parametrize("steps", [TABLE, FIELD], ids=["table", "field"])
def test_a_file_that_follows_the_restore_gets_the_same_refusal(shop, db, saved, steps):
    shop.write(2, after=steps[0]).deploy(db)
    restore(saved, db, tables=["user"], replace=True)
    shop.apply(db)
    with pytest.raises(SchemaError, match=r"(?s)a second time.*To keep the data"):
        shop.write(3, steps[1]).apply(db)


@pytest.mark.long
def test_the_refusal_names_every_drop_that_its_advice_would_run(shop, db, saved):
    shop.write(2, after=f'DropTable("order"), {FIELD[0]}').deploy(db)
    restore(saved, db, tables=["user", "order"], replace=True)
    with pytest.raises(SchemaError, match=r"(?s)order_kept.*user_kept.*cancels="):
        shop.write(3, FIELD[1]).apply(db)
