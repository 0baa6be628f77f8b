"""A row does not name the member of a union that it has, but all programs must take it for the same one."""

import datetime
import decimal
import uuid
from typing import Literal

import pytest

from pytikv.model import CheckViolation, Index, RowError, Table, columns
from pytikv.model.migrations.runner.schema_table import table_of
from pytikv.model.schema.definition.declared import schema_of
from tests.model.binding.stores import dataclass, managed, model, struct, users, validating_model
from tests.model.migrations.runner.shop import Folder

DAY = datetime.date(2020, 1, 1)
Card = model("Card", kind=(Literal["card"], "card"), cents=int)
Bank = model("Bank", kind=(Literal["bank"], "bank"), cents=int, iban=(str, ""))
SHAPES = {
    "plain": (lambda hint: hint, lambda value: value),
    "list": (lambda hint: list[hint], lambda value: [value]),
    "nested": (lambda hint: model("Box", item=hint), lambda value: {"item": value}),
}


def deployed(db, path, table):
    folder = Folder(path)
    folder.make([table], "next")
    folder.deploy(db)
    return table


@pytest.mark.parametrize(("kind", "shape"), [(model, shape) for shape in SHAPES] + [(dataclass, "plain")])
def test_a_class_from_before_a_union_cannot_read_its_other_members(db, tmp_path, kind, shape):
    hint, value = SHAPES[shape]
    old = deployed(db, tmp_path, users(kind, pays=hint(kind("Card", cents=int))))
    new = deployed(db, tmp_path, users(model, pays=hint(Card | Bank)))
    new.put_many(db, [new.cls(id=1, pays=value(Card(cents=1))), new.cls(id=2, pays=value(Bank(cents=2)))])
    old.put(db, old.get(db, 1))
    with pytest.raises(RowError, match="pays"):
        old.get(db, 2)
    assert new.get(db, 1) == new.cls(id=1, pays=value(Card(cents=1)))


def test_a_release_without_the_first_member_does_not_take_it_for_another(db, tmp_path):
    old = deployed(db, tmp_path, users(model, pays=model("Card", cents=int)))
    old.put(db, old.cls(id=1, pays={"cents": 1}))
    deployed(db, tmp_path, users(model, pays=Card | Bank))
    with pytest.raises(RowError, match="pays"):
        users(model, pays=Bank).get(db, 1)
    assert users(struct).get(db, 1).id == 1


@pytest.mark.parametrize("default", [(), (None,)])
@pytest.mark.parametrize("name", ["Bill", "Slip"])
def test_rules_get_the_types_of_the_right_record_without_tags(db, name, default):
    bill = model(name, due=(datetime.date | None, *default), total=(decimal.Decimal | None, *default))
    cls = model("User", id=int, pays=model("Cash", till=(int, 0)) | bill)
    c = columns(cls)
    table = Table("user", cls, key="id", index=[Index(c.pays.due)], checks={"paid": c.pays.total >= 0})
    managed(db, table, {"pays": bill(due=DAY, total=5)})
    assert table.select(c.pays.due == DAY).count(db) == 1
    # A Backfill gets the values of this table.
    assert table_of(schema_of(table)).get(db, 1).pays == {"due": DAY, "total": decimal.Decimal(5)}
    with pytest.raises(CheckViolation):
        table.put(db, cls(id=2, pays=bill(due=DAY, total=-5)))


@pytest.mark.parametrize("value", [DAY, decimal.Decimal(12), uuid.UUID(int=5)])
def test_a_text_that_looks_like_another_member_is_indexed_as_a_text(db, value):
    table = managed(db, users(validating_model, {"index": ["code"]}, code=type(value) | str), {"code": str(value)})
    assert table.select(code=str(value)).count(db) == 1
