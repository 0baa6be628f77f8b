"""`apply` and `finish` in stores that are new, current, behind or ahead."""

import dataclasses

import pytest

from pytikv.errors import InvalidArgument, WrongType
from pytikv.model import CheckViolation, ReferenceViolation, SchemaError, Table, UniqueViolation, columns
from pytikv.model.storage.dispatch import in_client
from pytikv.model.upkeep.discovery import stored_tables
from tests.model.migrations.runner.shop import (
    BACKFILL,
    ORDER,
    RAISE,
    USER,
    Folder,
    Order,
    User,
    column,
    fill,
    orders,
    pairs,
    rows,
    texts,
    users,
)
from tests.support.dropped_tables import drop_stored_table

NOTE = 'AddField("user", "note", str | None)'
SEED = """
from tests.model.migrations.runner.shop import fill

def seed(db):
    fill(db, 2)
"""


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("keys", ["tuple", "text"])
def test_a_release_from_make_to_finish(folder, db, keys):
    old = users(keys=keys)
    folder.make([old], "initial")
    assert texts(folder.apply(db)) == ["create the table user"]
    fill(db, keys=keys)

    cls = dataclasses.make_dataclass("User", [("id", int), ("login", str), ("age", int, 18)])
    new = Table("user", cls, key="id", keys=keys, unique=["login"], checks={"adult": columns(cls).age >= 18})
    folder.make([new], "tidy", renames={"user.email": "login"}, drops=["user.credit"])
    assert folder.states(db) == ["finished", "pending"]
    folder.apply(db)
    assert folder.states(db) == ["finished", "applied"]
    new.put(db, cls(9, "9@shop"))
    assert (old.get(db, 9), new.by(db, login="3@shop")) == (User(9, "9@shop"), cls(3, "3@shop"))
    with pytest.raises(UniqueViolation):
        old.put(db, User(8, "9@shop"))

    folder.finish(db)
    assert (folder.states(db), folder.deploy(db)) == (["finished", "finished"], [])
    with pytest.raises(CheckViolation):
        new.update(db, 9, age=3)
    with pytest.raises(SchemaError):
        old.get(db, 9)
    assert new.check(db).problems == []
    assert not any(b"credit" in value for _, value in db.snapshot().scan_prefix(new.schema.place.rows_head))


@pytest.mark.long(on_tikv=True)
def test_a_new_store_runs_everything(folder, db):
    folder.write(1, f"{ORDER % ', refs=[Reference(U, U)]'}, {USER % ''}", code="U = 'user'")
    folder.write(2, 'Run(seed, "user"), AddIndex("user", "email")', BACKFILL, SEED + RAISE)
    folder.write(3, "", 'DropIndex("user", "email"), DropField("user", "email", fill="")').apply(db)
    assert (folder.states(db), rows(db)) == (["finished"] * 3, [{"id": 0, "credit": 1}, {"id": 1, "credit": 2}])
    with pytest.raises(ReferenceViolation):
        orders().put(db, Order(1, 7))

    folder.write(4, "", BACKFILL, RAISE).apply(db)
    assert column(db) == [1, 2]


def test_a_store_is_still_new_after_a_query(folder, db):
    newest = users(index=["email"])
    assert newest.select(email="1@shop").all(db) == users(index=["credit"]).select(credit=1).all(db) == []
    folder.write(1, USER % "").write(2, 'AddIndex("user", "email")', BACKFILL, RAISE).apply(db)
    fill(db)
    assert (folder.states(db), newest.select(email="1@shop").count(db)) == (["finished"] * 2, 1)


@pytest.mark.parametrize("after", ["", BACKFILL])
def test_a_backfill_that_misses_the_writes_of_the_old_release_warns(shop, db, after, caplog):
    shop.write(2, BACKFILL, after, RAISE).apply(db)
    assert ("misses what the old release writes" in caplog.text) == (not after)


@pytest.mark.long(on_tikv=True)
def test_the_advice_after_an_abandoned_drop_keeps_the_values(shop, db, new_place):
    shop.write(2, "", 'DropField("user", "credit")').apply(db)
    with pytest.raises(SchemaError, match="empty its `after`"):
        shop.release(1).write(2, NOTE, name="other").apply(db)
    with pytest.raises(SchemaError, match="cancels='0002_step'"):
        shop.write(3, 'AddField("user", "credit", int, missing=0)').apply(db)
    with pytest.raises(SchemaError, match="the type of the dropped field"):
        shop.write(3, 'AddField("user", "credit", str | None, cancels="0002_step")').apply(db)

    shop.write(3, 'AddField("user", "credit", int, missing=0, cancels="0002_step")').finish(db)
    with new_place().connect() as staging:
        shop.release(1).apply(staging)
        fill(staging)
        shop.release(2).deploy(staging)
        for store in (db, staging):
            shop.deploy(store)
        assert (column(db), column(staging)) == ([0, 1, 2, 3, 4], [0] * 5)


@pytest.mark.parametrize(
    ("first", "reason"),
    [('DropField("user", "credit")', "first drops"), ('Backfill("user", lambda row: {})', "rename one function")],
)
def test_a_backfill_must_not_follow_a_drop_or_a_namesake(shop, db, first, reason):
    with pytest.raises(SchemaError, match=reason):
        shop.write(2, "", f'{first},\nBackfill("user", lambda row: None)').apply(db, stopped=True)


@pytest.mark.long(on_tikv=True)
def test_only_the_tables_of_a_run_cost_a_new_store_any_jobs(folder, db):
    folder.write(1, f"{USER % ''}, {ORDER % ''}, {ORDER.replace('order', 'log') % ''}")
    folder.write(2, 'Run(seed, "order")', code=SEED)
    folder.write(3, 'AddIndex("order", "id"), AddReference("order", "user", "user")', 'DropTable("log")')
    with pytest.raises(SchemaError, match="'user' is still being created"):
        folder.apply(db)
    drop_stored_table(db, orders())
    reports = []
    folder.write(2, 'Run(seed, "user")', code=SEED).apply(db, on_progress=lambda step, _: reports.append(step))
    assert {step.description for step in reports if step.state == "running"} == {
        "complete the indexes and references of order"
    }
    orders().put(db, Order(1, 1))
    with pytest.raises(ReferenceViolation):
        users().delete(db, 1)
    assert (orders().check(db).entries, sum(b"log" in key for key in pairs(db))) == (2, 1)


@pytest.mark.long(on_tikv=True)
def test_a_store_is_new_again_when_its_tables_are_dropped_by_hand(shop, db):
    shop.write(2, NOTE).deploy(db)
    for table in (users(), orders()):
        drop_stored_table(db, table)
    shop.write(2, "", 'DropTable("user"), DropTable("order")', name="other").apply(db)
    assert (shop.states(db), shop.deploy(db)) == (["finished"] * 2, [])


def test_a_dry_run_and_a_current_store_write_nothing(shop, db):
    before = pairs(db)
    assert shop.deploy(db) == []
    shop.write(2, NOTE, BACKFILL, RAISE)
    assert [step.when for step in shop.apply(db, stopped=True, dry_run=True)] == ["before", "after"]
    with pytest.raises(SchemaError, match="0002_step is not applied"):
        shop.finish(db)
    assert pairs(db) == before


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(
    ("after", "later"),
    [
        (BACKFILL, 'AddIndex("user", "credit")'),
        (BACKFILL, ""),
        ('DropField("user", "credit")', 'AddField("user", "credit", str | None)'),
        ('AddField("user", "other", str | None)', BACKFILL),
        ('DropTable("order")', ORDER % ""),
    ],
)
def test_apply_does_not_pass_a_step_that_a_later_file_needs(shop, db, after, later, caplog):
    shop.write(2, NOTE, after, RAISE).write(3, later, code=RAISE)
    before = pairs(db)
    with pytest.raises(SchemaError, match=r"(?s)irst deploy the release with 0002_step.*--stopped"):
        shop.apply(db)
    assert pairs(db) == before
    shop.release(2).apply(db)
    with pytest.raises(SchemaError, match="0002_step runs everywhere, run pytikv schema finish"):
        shop.apply(db)
    shop.finish(db)
    assert "0003_step is not applied" in caplog.text
    shop.deploy(db)
    assert shop.states(db) == ["finished"] * 3


@pytest.mark.long(on_tikv=True)
def test_a_backfill_and_a_drop_in_one_deployment_need_stopped(shop, db):
    code = "def to_note(row): return {'note': str(row['credit'])}"
    shop.write(2, NOTE, 'Backfill("user", to_note), DropField("user", "credit")', code)
    with pytest.raises(SchemaError, match=r"(?s)one deployment would backfill .*--stopped"):
        shop.apply(db)
    shop.apply(db, stopped=True)
    assert column(db, "note") == list("01234")


@pytest.mark.long(on_tikv=True)
def test_an_older_folder_touches_only_its_own_files(shop, db):
    shop.write(2, "", 'AddCheck("user", "credit", c.credit >= 0)')
    shop.write(3, NOTE, 'DropField("user", "email", fill="none")').apply(db)
    older, before = shop.release(2), pairs(db)
    assert (older.apply(db), pairs(db)) == ([], before)
    assert texts(older.finish(db)) == ["add the check credit of user"]
    assert (older.states(db)[1:], shop.states(db)[1:]) == (["finished", "unknown"], ["finished", "applied"])
    newest = Table("user", dataclasses.make_dataclass("User", [("id", int)]), key="id")
    newest.put(db, newest.cls(9))
    assert users().get(db, 9).email == "none"


@pytest.mark.long(on_tikv=True)
def test_an_edit_of_a_finished_step_is_refused_and_reformatting_is_not(shop, db):
    shop.write(2, NOTE, BACKFILL, RAISE).deploy(db)
    assert shop.write(2, f"\n  {NOTE},\n", BACKFILL, RAISE.replace(" + 1", "+(1)") + "# why").deploy(db) == []
    for edit in [(NOTE, BACKFILL, RAISE.replace("1", "2")), ("", BACKFILL, RAISE), (NOTE, f"{BACKFILL}," * 2, RAISE)]:
        for call in (shop.write(2, *edit).apply, shop.finish, shop.status):
            with pytest.raises(SchemaError, match="0002_step was edited"):
                call(db)
    with pytest.raises(SchemaError, match="create the table order"):
        shop.release(1).write(1, USER % "").apply(db)


@pytest.mark.long(on_tikv=True)
def test_a_waiting_step_can_be_edited(shop, db):
    def checked(low):
        return users(checks={"credit": columns(User).credit >= low})

    shop.write(2, "", 'AddCheck("user", "credit", c.credit >= 3)').apply(db)
    assert checked(3).get(db, 1)
    shop.write(2, "", 'AddCheck("user", "credit", c.credit >= 0)').apply(db)
    assert checked(0).get(db, 1)
    shop.finish(db)
    assert checked(3).get(db, 1)
    with pytest.raises(CheckViolation):
        users().update(db, 1, credit=-1)
    shop.write(3).deploy(db)
    with pytest.raises(SchemaError):
        checked(3).get(db, 1)


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("correction", ["", f"{BACKFILL}, %s"])
def test_the_deployed_copy_of_a_corrected_file_can_still_be_applied(shop, db, correction):
    check = 'AddCheck("user", "some", c.credit > 0)'
    deployed = shop.write(2, NOTE, check).release(2)
    with pytest.raises(SchemaError, match="does not fit"):
        deployed.deploy(db)
    shop.write(2, NOTE, correction.replace("%s", check), RAISE).finish(db)
    assert deployed.apply(db) == []
    with pytest.raises(SchemaError, match="was edited"):
        deployed.finish(db)


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(("cancels", "found"), [("0003_step", 1), ("", 0)])
def test_an_index_that_comes_back_cancels_its_drop_if_its_field_stays(shop, db, cancels, found):
    index = 'AddIndex("user", "credit")'
    shop.write(2, index).write(3, "", 'DropIndex("user", "credit"), DropField("user", "credit")').apply(db)
    shop.write(4, f'AddField("user", "credit", int, missing=0, cancels={cancels!r}), {index}')
    if not cancels:
        with pytest.raises(SchemaError, match="cancels='0003_step'"):
            shop.apply(db)
    shop.apply(db, stopped=not cancels)
    shop.finish(db)
    assert (users(index=["credit"]).select(credit=3).count(db), users().check(db).problems) == (found, [])


@pytest.mark.parametrize("read", ["row['credit']", "row.get('credit')"])
def test_a_field_is_not_dropped_ahead_of_a_backfill_that_reads_it(shop, db, read):
    shop.write(2, NOTE, 'DropField("user", "credit")')
    shop.write(3, "", BACKFILL, f"def add_one(row): return dict(note=str({read}))")
    with pytest.raises(SchemaError, match="That deletes the values of the field 'credit'"):
        shop.deploy(db)
    assert column(db) == [0, 1, 2, 3, 4]


def test_another_folder_is_refused(shop, db, tmp_path):
    shop.write(2, NOTE).apply(db)
    others = [Folder(tmp_path / "a").write(1, ORDER % ""), Folder(tmp_path / "b").write(1, USER % ", index=['email']")]
    for other in [*others, shop.release(1).write(2, NOTE, name="other")]:
        with pytest.raises(SchemaError, match="another folder"):
            other.apply(db)


def test_a_table_may_refer_to_one_of_another_folder(folder, db, tmp_path):
    other = Folder(tmp_path / "other").write(1, ORDER % ', refs=[Reference("user", "user", on_delete="cascade")]')
    with pytest.raises(SchemaError, match="the database has no table 'user'"):
        other.apply(db)
    folder.write(1, USER % ", shards=4").apply(db)
    other.apply(db)
    fill(db, shards=4)
    orders().put(db, Order(1, 3))
    users(shards=4).delete(db, 3)
    assert rows(db, "order") == []


@pytest.mark.long(on_tikv=True)
def test_a_dropped_table_is_refused_until_its_name_is_freed(shop, db, new_place):
    orders().put(db, Order(1, 1))
    shop.write(2, 'AddReference("order", "user", "user")').write(3, "", 'DropTable("order")').deploy(db)
    assert shop.deploy(db) == shop.release(2).deploy(db) == []
    table = orders()
    assert [key for key, _ in db.snapshot().scan_prefix(table.schema.place.head)] == [table.schema.place.catalog_key]
    assert users().delete(db, 1)
    assert [one.name for one in in_client(db, stored_tables)[0]] == ["user"]
    with new_place().connect() as new:
        shop.apply(new)
        for store in (db, new):
            for call, argument in ((table.get, 1), (table.put, Order(2, 2))):
                with pytest.raises(SchemaError, match="was dropped by a migration"):
                    call(store, argument)
    assert drop_stored_table(db, table) == 0
    table.put(db, Order(2, 2))
    assert (shop.deploy(db), table.get(db, 2)) == ([], Order(2, 2))


@pytest.mark.long(on_tikv=True)
def test_nested_and_grouped_values_are_purged(folder, db):
    line = dataclasses.make_dataclass("Line", [("item", str), ("card", str, "")])
    cls = dataclasses.make_dataclass(
        "Cart", [("id", int), ("lines", list[line] | None), ("photo", str, ""), ("rev", int, 0)]
    )
    carts = Table("cart", cls, key="id", groups={"photo": ["photo"]}, revision="rev", codec="msgpack")
    folder.make([carts], "initial")
    folder.apply(db)
    carts.put(db, cls(1, [line("tea", "secret")], "secret"))
    folder.write(2, "", 'DropField("cart", "lines.card"), DropField("cart", "photo")').deploy(db)
    assert rows(db, "cart") == [{"id": 1, "lines": [{"item": "tea"}], "rev": 1}]
    assert not any(b"secret" in value for value in pairs(db).values())


def test_truncate_keeps_the_records(shop, db):
    shop.write(2, "", BACKFILL, RAISE).deploy(db)
    users().truncate(db)
    fill(db, 2)
    assert (shop.deploy(db), column(db)) == ([], [0, 1])


@pytest.mark.usefixtures("shop")
def test_the_calls_that_go_by_a_declaration_refuse_a_managed_table(db):
    table, before = orders(), pairs(db)
    for call, name in [(table.build_index, "user"), (table.drop_index, "other")]:
        with pytest.raises(SchemaError, match="has migrations, so"):
            call(db, name)
    assert pairs(db) == before


def test_wrong_arguments_are_named(shop, db):
    for name, value in {"stopped": "no", "dry": True, "skip": "a.b", "on_progress": 1, "executor": 4}.items():
        with pytest.raises(WrongType, match=name):
            shop.apply(db, **{name: value})
    with pytest.raises(InvalidArgument, match="cannot skip ''"):
        shop.finish(db, skip=[""])
    with pytest.raises(WrongType, match="transaction client"):
        shop.apply(db.snapshot())
