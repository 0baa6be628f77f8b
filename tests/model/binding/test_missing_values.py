"""A row that lacks a field shows the schema's missing value, also where the default of its class would not do."""

import dataclasses
import decimal
import enum
import typing
from typing import Annotated, Literal

import pydantic
import pytest

from pytikv.model import Migrations, Table
from pytikv.model.binding.codec import BoundCodec
from pytikv.model.schema.definition.declared import schema_of
from pytikv.model.schema.definition.fit import fit
from tests.model.binding.stores import dataclass, model, users, validating_model
from tests.support.table_parts import record_access_of

Card = model("Card", kind=(Literal["card"], "card"), number=str)
Bank = model("Bank", kind=(Literal["bank"], "bank"), number=str)
UNIONS = [Bank | Card, Annotated[Bank | Card, pydantic.Field(discriminator="kind")]]


class Status(enum.Enum):
    NEW = "new"


def applied(db, path, table):
    migrations = Migrations(path)
    migrations.make([table], "next")
    migrations.apply(db)
    return migrations


@pytest.mark.parametrize("has_own_release", [False, True])
@pytest.mark.parametrize("union", UNIONS)
def test_a_record_keeps_its_class_when_it_gets_a_tag_and_joins_a_union(db, tmp_path, union, has_own_release):
    old = users(model, pays=model("Card", number=str))
    applied(db, tmp_path, old)
    old.put(db, old.cls(id=1, pays={"number": "1"}))
    if has_own_release:
        applied(db, tmp_path, users(model, pays=Card))

    new = users(model, pays=union)
    migrations = applied(db, tmp_path, new)
    assert new.get(db, 1).pays == Card(number="1")
    migrations.finish(db)
    new.put(db, new.cls(id=2, pays=Bank(number="2")))
    assert new.select().values("pays").all(db) == [Card(number="1"), Bank(number="2")]


def test_records_that_differ_only_in_types_get_the_right_tags(db, tmp_path):
    old = users(model, pays=model("Card", number=str) | model("Cash", number=int))
    applied(db, tmp_path, old)
    old.put_many(db, [old.cls(id=1, pays={"number": "a"}), old.cls(id=2, pays={"number": 2})])
    cash = model("Cash", kind=(Literal["cash"], "cash"), number=int)
    new = users(model, pays=Card | cash)
    applied(db, tmp_path, new)
    assert new.select().values("pays").all(db) == [Card(number="a"), cash(number=2)]


@pytest.mark.parametrize(
    "field", [*UNIONS, (float, 0), (decimal.Decimal, decimal.Decimal(0)), (Status | None, None), (list[str], ["a"])]
)
def test_a_table_that_began_with_tags_or_exact_defaults_needs_no_translation(field):
    table = users(model, pays=field)
    schema = schema_of(table)
    assert not BoundCodec(record_access_of(table), schema, fit(schema, schema)).is_translated


@pytest.mark.parametrize("kind", [dataclass, model, validating_model])
def test_a_default_of_another_class_is_read_with_the_type_of_its_field(db, tmp_path, kind):
    old = users(kind)
    applied(db, tmp_path, old)
    old.put(db, old.cls(id=1))
    new = users(kind, price=(decimal.Decimal, 0), status=(Status | None, "new"))
    applied(db, tmp_path, new)
    user = new.get(db, 1)
    assert (type(user.price), user.status) == (decimal.Decimal, Status.NEW)


@pytest.mark.parametrize("kind", [model, validating_model])
def test_so_are_the_elements_of_a_default(db, tmp_path, kind):
    old = users(kind)
    applied(db, tmp_path, old)
    old.put(db, old.cls(id=1))
    new = users(kind, states=(list[Status], ["new"]))
    applied(db, tmp_path, new)
    assert new.get(db, 1).states == [Status.NEW]


def test_a_model_that_keeps_the_values_of_enums_gets_one_for_its_default_too(db, tmp_path):
    class User(pydantic.BaseModel, use_enum_values=True):
        id: int
        status: Status = Status.NEW

    old = Table("user", model("User", id=int), key="id")
    applied(db, tmp_path, old)
    old.put(db, old.cls(id=1))
    new = Table("user", User, key="id")
    applied(db, tmp_path, new)
    assert new.get(db, 1).status == "new"


def test_a_pydantic_dataclass_that_keeps_the_values_of_enums_gets_one_too(db, tmp_path):
    @pydantic.dataclasses.dataclass(config={"use_enum_values": True})
    class User:
        id: int
        status: Status = Status.NEW

    old = Table("user", model("User", id=int), key="id")
    applied(db, tmp_path, old)
    old.put(db, old.cls(id=1))
    new = Table("user", User, key="id")
    applied(db, tmp_path, new)
    assert new.get(db, 1).status == "new"


def test_a_generic_dataclass_that_keeps_the_values_of_enums_gets_one_too(db, tmp_path):
    Item = typing.TypeVar("Item")

    def table_of(*fields):
        box = dataclasses.make_dataclass("Box", [("item", Item), *fields], bases=(typing.Generic[Item],))
        box = pydantic.with_config(use_enum_values=True)(box)
        return Table("order", pydantic.create_model("Order", id=int, box=box[int]), key="id")

    old, new = table_of(), table_of(("status", Status, Status.NEW))
    applied(db, tmp_path, old)
    old.put(db, old.cls(id=1, box={"item": 1}))
    applied(db, tmp_path, new)
    assert new.get(db, 1).box.status == "new"
