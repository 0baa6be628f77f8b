"""Mistakes in files get an error or a warning, and following its advice works."""

import re

import pytest

from pytikv.model import SchemaError
from tests.model.migrations.runner.shop import BACKFILL, RAISE, Order, column, orders

COUNT = """
from tests.model.migrations.runner.shop import orders, users
def count(db):
    for order in orders().select().allow_scan().all(db):
        users().update(db, order.user, credit=users().c.credit + 10)
"""
TABLE = """
import dataclasses
from pytikv.model import Table
User = dataclasses.make_dataclass("User", [("id", int), ("email", str), %s])
def seed(db):
    Table("user", User, key="id", %s).put(db, User(9, "admin"))
"""


@pytest.mark.parametrize("first", [["user"], ["user", "order"]])
def test_a_finished_run_can_gain_or_lose_a_table(shop, db, first):
    orders().put(db, Order(1, 1))
    deployed = shop.write(2, "", f"Run(count, {first})", COUNT).release(2)
    deployed.deploy(db)
    shop.write(2, "", f"Run(count, {['user', 'order'][: 3 - len(first)]})", COUNT)
    with pytest.raises(SchemaError, match=r"--skip 0002_step\.count"):
        shop.apply(db)
    shop.apply(db, skip=["0002_step.count"])
    assert deployed.apply(db) == []
    assert shop.write(3, 'AddIndex("order", "id")').deploy(db) == ["build the index id of order"]
    assert column(db) == [0, 11, 2, 3, 4]


def test_a_new_store_goes_on_when_a_run_names_all_its_tables(shop, new_place):
    with new_place().connect() as new:
        with pytest.raises(SchemaError, match=r"'order' is still being created\. A Run step must name all"):
            shop.write(2, "", 'Run(count, "user")', COUNT).apply(new)
        shop.write(2, "", 'Run(count, ["user", "order"])', COUNT).apply(new)
        assert shop.states(new) == ["finished"] * 2


@pytest.mark.parametrize("later", [('("note", str, "")', ""), ("", 'index=["email"]')])
def test_a_run_with_a_later_class_is_told_to_declare_its_own(shop, db, new_place, later):
    steps = 'AddField("user", "note", str, missing=""), AddIndex("user", "email")'
    shop.write(2, "", 'Run(seed, "user")', TABLE % ("", "")).deploy(db)
    shop.write(2, "", 'Run(seed, "user")', TABLE % later).write(3, steps)
    with new_place().connect() as new:
        with pytest.raises(SchemaError, match="declare its Table in the migration") as raised:
            shop.apply(new)
        assert "pytikv schema" not in str(raised.value)
        shop.write(2, "", 'Run(seed, "user")', TABLE % ('("credit", int, 7)', "")).apply(new)
        assert column(new) == [7]
    shop.apply(db, skip=re.findall(r"--skip (\S+)", str(raised.value)))
    assert shop.states(db) == ["finished"] * 3


def test_a_list_of_steps_with_an_unknown_name_gets_a_warning(shop, db, caplog):
    shop.write(2, "", "*late", f"{RAISE}late = [{BACKFILL}]").status(db)
    # The tables that other test files declare can cause other warnings.
    assert "never run" not in caplog.text
    for call in (lambda: shop.status(db), lambda: shop.make([], "nothing")):
        caplog.clear()
        shop.write(2, code=f"{RAISE}afer = [{BACKFILL}]")
        call()
        assert "`afer` has steps that never run" in caplog.text


def test_a_backfill_for_a_failed_step_never_gets_the_names_of_a_later_file(shop, db):
    check = 'AddCheck("user", "some", c.credit > 0)'
    shop.write(2, "", check).write(3, 'RenameField("user", "credit", "points")').apply(db)
    advice = "0003_step has already renamed.*\nMove the step to `before` of a new migration"
    with pytest.raises(SchemaError, match="0002_step failed"):
        shop.finish(db)
    shop.write(2, "", f"{BACKFILL}, {check}", RAISE)
    for call in (shop.apply, shop.finish):
        with pytest.raises(SchemaError, match=advice):
            call(db)
    shop.write(2, "", check).write(4, BACKFILL, code=RAISE.replace("credit", "points")).deploy(db)
    assert column(db, "points") == [1, 2, 3, 4, 5]
