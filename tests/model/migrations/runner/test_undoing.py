"""An unfinished step that a later file undoes never runs, unless a step in between needs it."""

import datetime
import itertools

import pytest

from pytikv.model import Index, Ref, SchemaError, Table, columns
from tests.model.migrations.make.folders import record
from tests.model.migrations.runner.shop import BACKFILL, RAISE, Folder, Order, column, fill, orders, rows, users

PAST, FUTURE = (datetime.datetime(year, 1, 1, tzinfo=datetime.UTC) for year in (2001, 9000))
Time = datetime.datetime
Bill = record("Bill", id=int, payer=int, rev=(int, 0), due=Time, end=Time, at=(Time | None, None))
Payer = record("Payer", id=int)
RULES = {
    "expires": [None, "due", "end"],
    "on_delete": [None, "restrict", "cascade"],
    "above": [None, 0, -1],
    "revision": [None, "rev"],
    "updated": [None, "at"],
    "unique": [(), ("due",)],
}
CHANGES = [(rule, *pair) for rule, values in RULES.items() for pair in itertools.permutations(values, 2)]


def tables(on_delete=None, above=None, **options):
    payers = Table("payer", Payer, key="id")
    if on_delete:
        options |= {"index": ["payer"], "refs": {"payer": Ref(payers, on_delete)}}
    if above is not None:
        options["checks"] = {"known": columns(Bill).payer > above}
    return payers, Table("bill", Bill, key="id", **options)


def start(folder, db, release, mistake):
    """Store a row that only a mistaken `expires` would delete."""
    payers, bills = release
    folder.make(release, "initial")
    folder.apply(db)
    payers.put(db, Payer(id=1))
    bills.put(db, Bill(id=1, payer=1, **{name: PAST if name == mistake else FUTURE for name in ("due", "end")}))


@pytest.mark.parametrize(("rule", "kept", "mistake"), CHANGES)
def test_a_change_of_a_rule_is_undone_while_both_releases_run(folder, db, rule, kept, mistake):
    old, new = tables(**{rule: kept}), tables(**{rule: mistake})
    start(folder, db, old, mistake)
    folder.make(new, "mistake")
    folder.apply(db)
    folder.make(old, "undo")
    folder.apply(db)
    assert all(bills.update(db, 1, payer=1) for _, bills in (old, new))
    folder.finish(db)
    assert all(step.state == "skipped" for step in folder.status(db)[1].steps if step.when == "after")
    assert (old[1].exists(db, 1), old[1].check(db).problems, folder.deploy(db)) == (True, [], [])


@pytest.mark.parametrize("finishes_first", [False, True])
@pytest.mark.parametrize(("first", "last"), [(None, None), (None, "end"), ("end", "end")])
def test_no_command_lets_an_undone_expiry_delete_rows(folder, db, first, last, finishes_first):
    start(folder, db, tables(expires=first), "due")
    folder.make(tables(expires="due"), "mistake")
    folder.apply(db)
    folder.make(tables(expires=last), "undo")
    if finishes_first:
        folder.finish(db)
    folder.apply(db, stopped=True)
    assert tables(expires=last)[1].exists(db, 1)


@pytest.mark.long(on_tikv=True)
def test_the_advice_for_a_mistaken_expiry_that_replaces_another_keeps_the_rows(folder, db):
    start(folder, db, tables(expires="end"), "due")
    folder.make(tables(expires="due"), "mistake")
    path = folder.make(tables(), "never")
    with pytest.raises(SchemaError, match=r"That deletes the rows.*expires='end'"):
        folder.apply(db)
    path.unlink()
    folder.make(tables(expires="end"), "undo")
    folder.make(tables(), "never")
    folder.apply(db, stopped=True)
    assert tables()[1].exists(db, 1)


@pytest.mark.long(on_tikv=True)
def test_a_check_is_dropped_for_a_function_that_breaks_it_meanwhile(shop, db):
    check = 'AddCheck("user", "low", c.credit < 5)'
    shop.write(2, check).write(3, "", f'DropCheck("user", "low"), {BACKFILL}', RAISE)
    shop.write(4, "", f"{BACKFILL}, {check}", RAISE.replace("+", "-")).apply(db, stopped=True)
    assert column(db) == [0, 1, 2, 3, 4]


@pytest.mark.long(on_tikv=True)
def test_a_reference_is_dropped_if_its_index_goes_meanwhile(shop, db):
    refer = 'AddReference("order", "user", "user")'
    shop.write(2, refer).write(3, "", 'DropReference("order", "user"), DropIndex("order", "user")')
    shop.write(4, 'AddIndex("order", "user", "id")', refer).apply(db, stopped=True)
    assert {step.state for step in shop.status(db)[2].steps} == {"done"}


@pytest.mark.parametrize("stored_name", ["credit", "credit-2", "other"])
def test_make_undoes_the_drop_of_an_index_whatever_its_stored_name(db, tmp_path, stored_name):
    folder = Folder(tmp_path)
    folder.make([users(index=[Index("credit", name=stored_name)])], "first")
    folder.deploy(db)
    fill(db)
    folder.make([users()], "mistake")
    folder.apply(db)
    folder.make([users(index=["credit"])], "undo")
    assert f"skip: drop the index {stored_name} of user" in folder.deploy(db)
    assert list(Table.reflect(db, "user").schema.indexes) == [stored_name]


@pytest.mark.parametrize("last", ['AddReference("post", "user", "user")', 'DropReference("post", "user")'])
@pytest.mark.parametrize("between", ['AlterField("post", "user", int)', 'Run(purge, "user")', 'Run(purge, "order")'])
def test_the_rule_of_a_reference_is_replaced_if_a_step_needs_that_meanwhile(shop, db, between, last):
    refs = '[Reference("user", "user", on_delete="set_null")]'
    fields = '[Field("id", int), Field("user", int | None)]'
    shop.write(2, f'CreateTable("post", {fields}, key="id", index=["user"], refs={refs})').deploy(db)
    shop.write(3, "", f'AddReference("post", "user", "user", on_delete="cascade"), {between}', "def purge(db): pass")
    shop.write(4, "", last).apply(db, stopped=True)
    assert {step.state for step in shop.status(db)[2].steps} == {"done"}


CASCADE = 'AddReference("order", "user", "user", on_delete="cascade")'
PURGE = """
from tests.model.migrations.runner.shop import users
def purge(db):
    users().delete(db, 1)
"""


@pytest.mark.parametrize("to", [None, "0002_step"])
@pytest.mark.parametrize("undo", ['DropReference("order", "user")', 'AddReference("order", "user", "user")'])
def test_a_cascade_is_not_skipped_before_a_function_that_deletes_parents(shop, db, undo, to):
    orders().put_many(db, [Order(1, 1), Order(2, 2)])
    shop.write(2, "", f'{CASCADE}, Run(purge, "user")', PURGE).write(3, "", undo).apply(db, stopped=True, to=to)
    assert [row["id"] for row in rows(db, "order")] == [2]


def test_a_cascade_that_has_failed_can_be_undone_after_a_function_that_did_not_help(shop, db):
    orders().put(db, Order(1, 99))
    with pytest.raises(SchemaError, match="failed to add the reference"):
        shop.write(2, "", CASCADE).deploy(db)
    shop.write(3, 'Run(look, "order")', "", "def look(db): pass")
    shop.write(4, "", 'DropReference("order", "user")').deploy(db)
    assert (len(rows(db, "order")), set(shop.states(db))) == (1, {"finished"})


def test_the_error_of_an_undone_cascade_names_the_function_that_keeps_it(shop, db):
    orders().put(db, Order(1, 99))
    undo, cancel = 'DropReference("order", "user")', "Cancel('0002_step', 'purge')"
    shop.write(2, "", f'{CASCADE}, Run(purge, "user")', PURGE).write(3, "", undo)
    with pytest.raises(SchemaError) as raised:
        shop.deploy(db)
    assert cancel in str(raised.value)
    shop.write(4, cancel).deploy(db)
    assert (column(db), set(shop.states(db))) == ([0, 1, 2, 3, 4], {"finished"})
