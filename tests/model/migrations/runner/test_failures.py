"""A step that fails names its rows and stops being enforced. It can then be corrected or cancelled."""

import asyncio
import contextlib
import dataclasses
import datetime

import pydantic
import pytest

import pytikv
from pytikv.model import RowError, SchemaError, Table, UniqueViolation
from tests.jobs.counting import stored_jobs
from tests.model.migrations.runner.shop import BACKFILL, ORDER, RAISE, USER, Order, User, column, orders, users
from tests.support.stopped_jobs import interrupt

TYPING = "from typing import Annotated"
RULES = {
    "index": ('AddIndex("user", "credit", unique=True)', 'DropIndex("user", "credit")'),
    "check": ('AddCheck("user", "low", c.credit < 9)', 'DropCheck("user", "low")'),
    "type": ('AlterField("user", "credit", Annotated[int, Limits(lt=9)])', 'AlterField("user", "credit", int)'),
    "reference": ('AddReference("order", "user", "user")', 'DropReference("order", "user")'),
}
FAILS_AT_3 = RAISE.replace("+ 1", '+ 1 // (row["id"] != 3)')
CHECKED = 'AddCheck("user", "some", c.credit > 0)'


def break_rules(db, *keys):
    users().put_many(db, [User(key, "", 9) for key in keys])
    orders().put_many(db, [Order(key, -1) for key in keys])


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("rule", RULES)
def test_a_rule_that_rows_break_is_taken_back_until_they_are_corrected(shop, db, rule):
    break_rules(db, 71, 72)
    with pytest.raises(SchemaError, match=r"0002_step failed to .*71.*72"):
        shop.write(2, "", RULES[rule][0], TYPING).deploy(db, batch=2)
    ((step,), jobs) = shop.status(db)[1].steps, stored_jobs(db)
    assert (step.state, "71" in step.error, jobs) == ("failed", True, [])
    break_rules(db, 73)
    assert shop.apply(db) == []

    for table in (users(), orders()):
        table.delete_many(db, [71, 72, 73])
    shop.finish(db)
    with pytest.raises((RowError, UniqueViolation)):
        break_rules(db, 71, 72)


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize(("rule", "when"), [("index", "before"), *((rule, "after") for rule in RULES)])
def test_a_later_file_cancels_a_rule(shop, db, rule, when):
    break_rules(db, 71, 72)
    added, dropped = RULES[rule]
    shop.write(2, **{when: added}, code=TYPING).write(3, "", dropped).apply(db)
    assert shop.release(2).deploy(db) == []
    shop.finish(db)
    assert [step.state for file in shop.status(db)[1:] for step in file.steps] == ["skipped", "done"]
    break_rules(db, 73)


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("rule", RULES)
def test_an_interrupted_rule_is_taken_back_when_its_file_loses_it(shop, db, rule):
    orders().put(db, Order(1, 1))
    interrupt(shop.write(2, "", RULES[rule][0], TYPING).deploy, db)
    assert (shop.apply(db), shop.status(db)[1].steps[0].state) == ([], "running")
    shop.write(2).deploy(db)
    break_rules(db, 71, 72)
    assert stored_jobs(db) == list(db.snapshot().scan_prefix(users().schema.place.index_head("credit"))) == []


@pytest.mark.long(on_tikv=True)
def test_a_file_whose_first_step_has_failed_can_be_replaced(shop, db):
    break_rules(db, 71, 72)
    with pytest.raises(SchemaError):
        shop.write(2, RULES["index"][0]).apply(db)
    assert shop.release(1).states(db) == ["finished"]
    shop.write(2, 'AddIndex("user", "credit")', name="plain").deploy(db)
    assert users(index=["credit"]).select(credit=9).count(db) == 2


@pytest.mark.long(on_tikv=True)
@pytest.mark.parametrize("batch", [2, 100])
def test_a_corrected_backfill_changes_each_row_once(shop, db, batch, caplog):
    with pytest.raises(ZeroDivisionError) as raised:
        shop.write(2, "", BACKFILL, FAILS_AT_3).deploy(db, batch=batch)
    assert "the key 3" in shop.status(db)[1].steps[0].error
    assert "0002_step failed to backfill" in raised.value.__notes__[-1]
    with pytest.raises(SchemaError, match="Keep the name") if batch == 2 else contextlib.nullcontext():
        shop.write(2, "", BACKFILL.replace("add_one", "other"), RAISE.replace("add_one", "other")).apply(db)
    shop.write(2, "", BACKFILL, RAISE).finish(db)
    assert column(db) == [1, 2, 3, 4, 5]
    for text in (raised.value.__notes__[-1], caplog.text):
        assert ("does not visit those rows again" in text) == (batch == 2)


@pytest.mark.long(on_tikv=True)
def test_nobody_reads_a_table_that_is_half_dropped(shop, db):
    orders().put(db, Order(1, 1))
    shop.write(2, 'AddReference("order", "user", "user")').write(3, "", 'DropTable("order")').apply(db)
    interrupt(shop.finish, db)
    shop.write(4, 'AddIndex("user", "credit")').apply(db)
    with pytest.raises(SchemaError, match="was dropped"):
        orders().get(db, 1)
    assert users().delete(db, 1)
    assert shop.deploy(db) == ["drop the table order"]


@pytest.mark.parametrize("stop", ["", "stopped = True"])
def test_a_file_may_cancel_a_backfill_in_after_beside_a_narrower_type(shop, db, caplog, stop):
    shop.write(2, "", BACKFILL, RAISE).apply(db)
    after = 'Cancel("0002_step", "add_one"), AlterField("user", "credit", Annotated[int, Limits(ge=0)])'
    shop.write(3, "", after, f"from typing import Annotated\n{stop}").deploy(db)
    assert shop.states(db) == ["finished"] * 3
    assert "interrupted" not in caplog.text


def test_a_cancelled_backfill_leaves_no_job(shop, db):
    interrupt(shop.write(2, "", BACKFILL, RAISE).deploy, db)
    shop.write(3, 'Cancel("0002_step", "add_one")').deploy(db)
    assert (column(db), stored_jobs(db), shop.states(db)) == ([1, 2, 2, 3, 4], [], ["finished"] * 3)


@pytest.mark.long(on_tikv=True)
def test_a_backfill_ends_after_a_truncation(shop, db):
    interrupt(shop.write(2, "", BACKFILL, RAISE).deploy, db)
    users().truncate(db)
    shop.finish(db)
    assert shop.states(db) == ["finished"] * 2


@pytest.mark.long(on_tikv=True)
def test_a_backfill_must_return_what_it_changes(shop, db):
    code = "def add_one(row):\n    row['credit'] += 1\n"
    with pytest.raises(SchemaError, match="add_one has modified its row"):
        shop.write(2, "", BACKFILL, code).deploy(db)
    shop.write(2, "", BACKFILL, code + "    return row").finish(db)
    assert column(db) == [1, 2, 3, 4, 5]


@pytest.mark.parametrize("result", ["None", "{'credit': 1}"])
def test_a_backfill_must_return_what_it_changes_in_place(shop, db, result):
    code = f"def add_one(row): row['tags'][0].append(1); return {result}"
    with pytest.raises(SchemaError, match=r"add_one has (modified|changed) .* row"):
        shop.write(2, 'AddField("user", "tags", list[list[int]], missing=[[]])', BACKFILL, code).deploy(db)


def test_extra_members_must_fit_the_field_that_takes_their_name(folder, db):
    class Loose(pydantic.BaseModel, extra="allow"):
        id: int

    table = Table("user", Loose, key="id")
    folder.make([table], "initial")
    folder.apply(db)
    table.put(db, Loose(id=71, color=5))
    with pytest.raises(SchemaError, match=r"the key 71.*'color'"):
        folder.write(2, 'AddField("user", "color", str | None)').apply(db)
    table.put(db, Loose(id=71, color="red"))
    folder.apply(db)
    assert column(db, "color") == ["red"]


@pytest.mark.parametrize("step", ['AddCheck("login", "id", c.id > 0)', 'AlterTable("login", expires=None)'])
def test_an_expired_row_neither_fails_a_check_nor_comes_back(folder, db, step):
    cls = dataclasses.make_dataclass("Login", [("id", int), ("until", datetime.datetime)])
    logins = Table("login", cls, key="id", expires="until")
    folder.make([logins], "initial")
    folder.apply(db)
    logins.put(db, cls(-1, datetime.datetime(2001, 1, 1, tzinfo=datetime.UTC)))
    folder.write(2, "", step).deploy(db)
    assert list(db.snapshot().scan_prefix(logins.schema.place.rows_head)) == []


@pytest.mark.long(on_tikv=True)
def test_no_release_inserts_rows_that_have_already_expired(shop, db):
    code = "from datetime import UTC, datetime\nat = datetime(%d, 1, 1, tzinfo=UTC)"
    add = 'AddField("user", "end", datetime, missing=at), AddIndex("user", "end"), AlterTable("user", expires="end")'
    drop = 'AlterTable("user", expires=None), DropIndex("user", "end"), DropField("user", "end", fill=at)'
    for file in ((2, add, ""), (3, "", drop)):
        with pytest.raises(SchemaError, match="would vanish at once"):
            shop.write(*file, code % 2001).apply(db)
        shop.write(*file, code % 9999).apply(db)
    assert [step.deletes_data for step in shop.finish(db)[:3]] == [True, False, True]
    assert column(db) == [0, 1, 2, 3, 4]


def test_an_index_cannot_take_the_text_keys_of_another_table(folder, db):
    folder.write(1, f"{USER % ', keys=TEXT'}, {ORDER % ', keys=TEXT'}", code="TEXT = 'text'").apply(db)
    with pytest.raises(SchemaError, match="overlap with those of an index of table 'order'"):
        folder.write(2, 'AddIndex("user", "email", name="user")').apply(db)
    assert folder.status(db)[1].steps[0].state == "pending"


def test_a_plain_function_cannot_share_an_unnamed_store_with_an_asyncio_client(folder):
    async def main():
        async with await pytikv.connect_async("embedded://:memory:") as db:
            await folder.write(1, USER % "", 'Run(plain, "user")', "def plain(db): pass").apply(db)

    with pytest.raises(pytikv.InvalidArgument, match="give a store in memory a name"):
        asyncio.run(main())


@pytest.mark.parametrize(
    ("first", "corrected"),
    [
        (("", BACKFILL, FAILS_AT_3), ("", BACKFILL, RAISE)),
        ((BACKFILL, "", FAILS_AT_3), (BACKFILL, "", RAISE)),
        (("", CHECKED), ("", f"{BACKFILL}, {CHECKED}", RAISE)),
    ],
)
def test_a_store_that_has_passed_a_file_can_skip_the_function_that_another_needs(shop, db, new_place, first, corrected):
    with new_place().connect() as staging:
        shop.apply(staging)
        users().put(staging, User(1, "", 1))
        deployed = shop.write(2, *first).release(2)
        deployed.deploy(staging)
        with pytest.raises((ZeroDivisionError, SchemaError), match=r"--skip|failed to add the check"):
            shop.deploy(db, batch=2)
        shop.write(2, *corrected).deploy(db)

        before = column(staging)
        with pytest.raises(SchemaError, match=r"(?s)was edited.*--skip 0002_step\.add_one"):
            shop.apply(staging)
        shop.apply(staging, skip=["0002_step.add_one"])
        assert deployed.apply(staging) == []
        for store in (db, staging):
            assert shop.write(3, 'AddField("user", "note", str | None)').deploy(store) == ["add the field user.note"]
        assert (column(db), column(staging)) == ([1, 2, 3, 4, 5], before)


def test_an_edited_function_cannot_be_skipped_while_a_table_still_needs_it(shop, db):
    orders().put(db, Order(1, 0))
    steps, code = 'Backfill("user", look), Backfill("order", look)', 'def look(row): 1 // row.get("user", 1)'
    with pytest.raises(ZeroDivisionError):
        shop.write(2, "", steps, code).deploy(db)
    with pytest.raises(SchemaError, match="was edited") as raised:
        shop.write(2, "", steps, "def look(row): pass").finish(db, skip=["0002_step.look"])
    assert "--skip" not in str(raised.value)


@pytest.mark.long
@pytest.mark.parametrize("progress", ["none", "some", "all"])
def test_a_backfill_in_place_of_a_cancelled_one_warns_of_the_rows_that_were_changed(shop, db, progress, caplog):
    shop.write(2, "", BACKFILL, RAISE).apply(db)
    if progress == "some":
        interrupt(shop.finish, db)
    if progress == "all":
        shop.finish(db)
    shop.write(3, 'Cancel("0002_step", "add_one")', BACKFILL, RAISE).apply(db)
    assert ("twice" in caplog.text) == (progress != "none")


@pytest.mark.long(on_tikv=True)
def test_skipping_a_corrected_function_keeps_its_later_use(shop, db):
    shop.write(2, BACKFILL, BACKFILL, RAISE).apply(db)
    shop.write(2, BACKFILL, BACKFILL, RAISE.replace("+ 1", "+ 10"))
    with pytest.raises(SchemaError, match="--skip"):
        shop.apply(db)
    shop.apply(db, skip=["0002_step.add_one"])
    shop.deploy(db)
    assert (column(db), shop.deploy(db)) == ([11, 12, 13, 14, 15], [])


@pytest.mark.long
def test_a_corrected_function_does_not_repeat_a_use_in_an_unfinished_file(shop, db):
    after = f'{BACKFILL}, AddCheck("user", "rich", c.credit > 99)'
    with pytest.raises(SchemaError, match="rich"):
        shop.write(2, BACKFILL, after, RAISE).deploy(db)
    with pytest.raises(SchemaError, match="Undo the edit"):
        shop.write(2, BACKFILL, after, RAISE.replace("+ 1", "+ 10")).apply(db, skip=["0002_step.add_one"])


@pytest.mark.long
def test_a_corrected_function_can_be_skipped_after_one_of_its_tables_was_dropped(shop, db):
    step = 'Run(move, ["order", "user"])'
    shop.write(2, "", step, "def move(db): pass").deploy(db)
    shop.write(3, "", 'DropTable("order")').deploy(db)
    shop.write(2, "", step, "def move(db): 1 / 0").apply(db, skip=["0002_step.move"])
    assert (shop.states(db), shop.deploy(db)) == (["finished"] * 3, [])


@pytest.mark.long
def test_a_function_that_was_added_for_a_dropped_table_must_be_skipped(shop, db):
    shop.write(2).write(3, "", 'DropTable("order")').deploy(db)
    with pytest.raises(SchemaError, match=r"--skip 0002_step\.look"):
        shop.write(2, "", 'Backfill("order", look)', "def look(row): pass").apply(db)
    shop.apply(db, skip=["0002_step.look"])
    assert shop.deploy(db) == []


@pytest.mark.long
def test_a_corrected_conversion_still_needs_its_second_release(shop, db):
    shop.write(2, "", BACKFILL, RAISE).deploy(db)
    shop.write(2, "", BACKFILL, RAISE.replace("+ 1", "+ 10")).apply(db, skip=["0002_step.add_one"])
    with pytest.raises(SchemaError, match="First deploy the release with 0003"):
        shop.write(3).write(4, "", 'DropField("user", "credit")').apply(db)


def test_the_correction_of_a_failed_reference_can_be_run_again(shop, db):
    orders().put(db, Order(1, 99))
    with pytest.raises(SchemaError, match="failed to add the reference"):
        shop.write(2, "", 'AddReference("order", "user", "user")').deploy(db)
    steps = 'AddField("order", "note", str | None), Run(correct, "order")'
    with pytest.raises(ZeroDivisionError):
        shop.write(3, steps, "", "def correct(db): 1 / 0").apply(db)
    code = "from tests.model.migrations.runner.shop import orders\ndef correct(db): orders().delete(db, 1)"
    shop.write(3, steps, "", code).deploy(db)
    assert shop.states(db) == ["finished"] * 3
