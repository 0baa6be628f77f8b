"""A field is read only from its own stored name, whatever aliases it has."""

import dataclasses
import functools
import json
from typing import Annotated

import msgspec
import pydantic
import pytest
import sqlmodel
from pydantic import AliasChoices, AliasPath
from sqlalchemy.orm import registry
from typing_extensions import TypedDict

from pytikv.model import RowError, Table
from pytikv.model.bulk import load
from tests.support.table_parts import codec_of
from tests.support.unstored_tables import put_unstored

ALIASES = {
    "alias": ({"alias": "price"}, {}),
    "validation alias": ({"validation_alias": "price"}, {}),
    "choices": ({"validation_alias": AliasChoices("price", AliasPath("box", 0), "cost")}, {}),
    "choices with the name": ({"validation_alias": AliasChoices("price", "cents")}, {}),
    "path": ({"validation_alias": AliasPath("box", 0)}, {}),
    "also by name": ({"alias": "price"}, {"validate_by_name": True}),
    "only by name": ({"alias": "price"}, {"validate_by_name": True, "validate_by_alias": False}),
    "generator": ({}, {"alias_generator": lambda name: name.replace("cents", "price")}),
    "extra fields": ({"alias": "price"}, {"extra": "allow"}),
}
STRAYS = {"price": 12, "cost": 13, "box": [14]}


class OwnInit(pydantic.BaseModel):
    def __init__(self, **data):
        super().__init__(**data)


BASES = {"pydantic": pydantic.BaseModel, "own init": OwnInit, "SQLModel": sqlmodel.SQLModel}


def model(base, fields, config=None, **options):
    members = {name: default for name, (_, default) in fields.items()}
    hints = {name: hint for name, (hint, _) in fields.items()}
    body = {**members, "__annotations__": hints, "model_config": config or {}, "__module__": __name__}
    return type(base)("Row", (base,), body, **options)


def priced(base, alias, config):
    return model(base, {"id": (int, 1), "cents": (int, pydantic.Field(0, **alias))}, config)


@functools.lru_cache(maxsize=8)
def codec_for(cls):
    return codec_of(Table("row", cls, key="id"))


def read(cls, stored):
    """Return the record of a stored body, after checking that it survives a write."""
    codec = codec_for(cls)
    record = codec.decode([codec.framed(json.dumps(stored).encode(), 0)])
    assert codec.check_for_write(record)[0] == record
    return record


def part(cls, stored, name):
    codec = codec_for(cls)
    return codec.body.decode_fields([json.dumps(stored).encode()], {}, [name]).get(name)


@pytest.mark.long
@pytest.mark.parametrize("base", BASES.values(), ids=BASES)
@pytest.mark.parametrize(("alias", "config"), ALIASES.values(), ids=ALIASES)
def test_an_alias_reads_no_other_member(base, alias, config):
    inner = priced(base, alias, config)
    holders = [model(one, {"id": (int, 1), "items": (dict[str, list[inner | None]], {})}) for one in BASES.values()]
    holders.append(dataclasses.make_dataclass("Row", [("id", int), ("items", dict[str, list[inner]])]))
    holders.append(msgspec.defstruct("Row", [("id", int), ("items", dict[str, list[inner]])]))
    for stored, cents in [(STRAYS, 0), ({"cents": 5, **STRAYS}, 5), ({**STRAYS, "cents": 5}, 5)]:
        assert read(inner, stored).cents == cents
        for holder in holders:
            row = {"id": 1, "items": {"a": [stored]}}
            assert read(holder, row).items["a"][0].cents == part(holder, row, "items")["a"][0].cents == cents


def test_other_kinds_of_records_within_sqlmodel_are_read_by_name():
    cents = Annotated[int, pydantic.Field(alias="price")]

    class Typed(TypedDict, total=False):
        cents: Annotated[int, pydantic.Field(alias="price")]

    plain = dataclasses.make_dataclass("Plain", [("cents", cents, 0)])
    checked = pydantic.dataclasses.dataclass(dataclasses.make_dataclass("Checked", [("cents", cents, 0)]))
    listed = pydantic.RootModel[list[plain]]
    kinds = {"a": (Typed, None), "b": (plain, None), "c": (checked, None), "d": (listed, None)}
    cls = model(sqlmodel.SQLModel, {"id": (int, 1), **kinds})
    for stored, value in [(STRAYS, 0), ({"cents": 5, **STRAYS}, 5)]:
        row = read(cls, {"a": stored, "b": stored, "c": stored, "d": [stored]})
        assert [row.a.get("cents", 0), row.b.cents, row.c.cents, row.d.root[0].cents] == [value] * 4


def test_a_field_keeps_its_value_when_it_takes_the_name_of_a_removed_one(db):
    class Base(sqlmodel.SQLModel, registry=registry()):
        id: int = sqlmodel.Field(primary_key=True)

    class Before(Base, table=True):
        price: float = 0.0
        cents: int | None = None

    class After(Base, table=True):
        cents: int | None = sqlmodel.Field(None, alias="price")
        size: int = sqlmodel.Field(0, validation_alias=AliasPath("box", "size"))

    put_unstored(db, Table("aliased_item", Before, key="id"), Before(id=1, price=12.0, cents=1200))
    items = Table("aliased_item", After, key="id")
    assert items.get(db, 1).cents == 1200
    items.update(db, 1, cents=500, size=3)
    assert items.put(db, items.get(db, 1)).model_dump() == {"id": 1, "cents": 500, "size": 3}


def test_an_alias_that_is_another_field_gives_an_error_and_no_wrong_value():
    cls = model(sqlmodel.SQLModel, {"id": (int, 1), "cents": (int, pydantic.Field(0, alias="id"))})
    assert read(cls, {"id": 2, "cents": 2}).cents == 2
    for stored in ({"id": 2}, {"id": 2, "cents": 3}):
        with pytest.raises(RowError, match="its own alias"):
            read(cls, stored)
    swapped = {"id": (int, pydantic.Field(alias="cents")), "cents": (int, pydantic.Field(alias="id"))}
    assert read(model(sqlmodel.SQLModel, swapped), {"id": 2, "cents": 3}).model_dump() == {"id": 2, "cents": 3}


def test_an_update_does_not_take_an_extra_field_for_an_alias(db):
    inner = priced(pydantic.BaseModel, {}, {})
    fields = {"id": (int, 1), "cents": (int, pydantic.Field(0, alias="price")), "inner": (inner | None, None)}
    cls = model(pydantic.BaseModel, fields, {"extra": "allow"})
    table = Table("extra_alias", cls, key="id")
    table.put(db, cls.model_validate({"cents": 5, "price": "old"}, by_name=True, by_alias=False))
    table.update(db, 1, inner={"cents": 1})
    assert (table.get(db, 1).cents, table.get(db, 1).model_extra) == (5, {"price": "old"})


def test_rows_that_were_stored_under_aliases_still_open():
    # The first releases stored the result of `model_dump`.
    inner = priced(sqlmodel.SQLModel, {"alias": "price"}, {"serialize_by_alias": True})
    holder = model(pydantic.BaseModel, {"id": (int, 1), "item": (inner, None)})
    assert read(holder, {"item": {"id": 1, "price": 12}}).item.cents == 12
    assert read(holder, {"item": {"id": 1, "cents": 5, "price": 12}}).item.cents == 5

    # A field's own serializer chooses the stored form.
    inner = priced(sqlmodel.SQLModel, {"alias": "price"}, {})
    dumped = Annotated[inner, pydantic.PlainSerializer(lambda item: item.model_dump(by_alias=True))]
    for base in BASES.values():
        holder, row = model(base, {"id": (int, 1), "item": (dumped, None)}), {"item": {"price": 12}}
        assert read(holder, row).item.cents == part(holder, row, "item").cents == 12


@pytest.mark.parametrize("name", ["price", "cents"])
def test_input_may_still_use_aliases(db, tmp_path, name):
    inner = priced(sqlmodel.SQLModel, {"alias": "price"}, {})
    outer = model(sqlmodel.SQLModel, {"id": (int, 1), "item": (inner, None)})
    plain = dataclasses.make_dataclass("Row", [("id", int), ("item", inner)])
    path = tmp_path / "rows.jsonl"
    path.write_text(json.dumps({"id": 1, "item": {name: 7}}))
    for at, cls in enumerate((plain, outer)):
        table = Table(f"input_{name}_{at}", cls, key="id")
        load(db, table, path)
        assert table.get(db, 1).item.cents == 7
    assert table.update(db, 1, item={"price": 8}).item.cents == 8
