"""A `type` statement means what it names, and annotations that only type checkers can evaluate do no harm.

This module must not import `annotations` from `__future__`, which would turn its annotations into strings.
"""

import dataclasses
import datetime
import uuid
from typing import TYPE_CHECKING, Annotated, Any, NewType

import msgspec
import pydantic
import pytest

from pytikv.model import SchemaError, Table
from pytikv.model.bulk import load
from pytikv.model.records.hints import arms, notes_of

if TYPE_CHECKING:
    from logging import Logger

type Maybe[T] = T | None
type Same[T] = T
type Noted[T] = Annotated[T, "outer"]
type Second[A, B] = B | list[A]
type Tree[T] = Annotated[T, "leaf"] | list[Tree[T]]
type Row[T, *Ts] = tuple[T, *Ts]
type Pair[A = int, B = list[A]] = A | B
type Local = Annotated[datetime.datetime, msgspec.Meta(tz=False)]

MEANINGS = {
    Maybe: lambda hint: hint | None,
    Same: lambda hint: hint,
    Noted: lambda hint: Annotated[hint, "outer"],
}


@pytest.mark.parametrize("outer", MEANINGS)
@pytest.mark.parametrize("inner", MEANINGS)
def test_an_alias_has_the_arms_and_the_notes_of_its_meaning(outer, inner):
    for hint in (int, list[str], Annotated[uuid.UUID, "inner"], int | Annotated[str, "arm"]):
        alias, meaning = outer[inner[hint]], MEANINGS[outer](MEANINGS[inner](hint))
        assert set(arms(alias)) == set(arms(meaning))
        assert set(notes_of(alias)) == set(notes_of(meaning))


def test_arguments_go_by_name_and_an_alias_may_contain_itself():
    assert arms(Second[int, str]) == [str, list[int]]
    assert arms(Tree[int]) == [int, list[Tree[int]]]
    assert list(notes_of(Tree[int])) == ["leaf"]
    assert list(notes_of(NewType("Stamp", Local))) == [msgspec.Meta(tz=False)]


def test_parameters_may_be_variadic_or_have_defaults():
    assert arms(Row[int]) == [tuple[int]]
    assert arms(Row[int, str, bytes]) == [tuple[int, str, bytes]]
    assert arms(Pair) == [int, list[int]]
    assert arms(Pair[str]) == [str, list[str]]
    assert arms(Pair[str, bytes]) == [str, bytes]


def test_a_load_reads_cells_by_the_types_behind_aliases(db, tmp_path):
    @dataclasses.dataclass
    class Visit:
        id: int
        text: Maybe[str]
        day: Maybe[datetime.date]
        at: Local

    visits = Table("visit", Visit, key="id", index=["day"])
    (tmp_path / "visits.csv").write_text('id,text,day,at\n1,"""Hi""",2020-01-01,2020-01-01 12:00\n')
    load(db, visits, tmp_path / "visits.csv", time_zone="Europe/Oslo")
    expected = Visit(1, '"Hi"', datetime.date(2020, 1, 1), datetime.datetime(2020, 1, 1, 12))
    assert visits.select().order_by("day").limit(1).all(db) == [expected]


def test_methods_and_private_attributes_may_name_types_that_are_not_imported(db, tmp_path):
    class Address(pydantic.BaseModel):
        city: str

        def __init__(self, log: Logger | None = None, **data):
            super().__init__(**data)

    class Base(pydantic.BaseModel):
        id: int
        _log: Logger | None = None

    class User(Base):
        address: Address

        @classmethod
        def model_validate(cls, obj: Logger, **options):
            return super().model_validate(obj, **options)

    class Guest(Base): ...

    @dataclasses.dataclass(init=False)
    class Own:
        id: int

        def __init__(self, id: int, log: Logger | None = None):
            self.id = id

    users, guests = Table("user", User, key="id"), Table("guest", Guest, key="id")
    user = users.put(db, User(id=1, address=Address(city="x")))
    assert users.select().order_by(guests.c.id).limit(1).all(db) == [user]
    (tmp_path / "own.csv").write_text("id\n1\n")
    assert load(db, Table("own", Own, key="id"), tmp_path / "own.csv").rows == 1


def test_a_member_that_hides_a_type_is_named_as_a_cause():
    class Token(msgspec.Struct):
        id: int
        uuid: uuid.UUID

    @dataclasses.dataclass
    class Event:
        id: int
        meta: dict[str, int]

        def dict(self): ...

    class Sized(msgspec.Struct):
        id: int
        bytes: bytes

    for cls in (Token, Event, Sized):
        with pytest.raises(SchemaError, match="hides a type"):
            Table("hidden", cls, key="id")


type Json = int | str | list[Json] | dict[str, Json]
type Shallow = int | str | list[Any] | dict[str, Any]


@dataclasses.dataclass
class Envelope:
    content: Json


@pytest.mark.parametrize("codec", ["json", "msgpack"])
@pytest.mark.parametrize("hint", [Json, list[Json] | None, Envelope])
@pytest.mark.parametrize("make_class", [dataclasses.make_dataclass, msgspec.defstruct])
def test_a_recursive_alias_is_refused_with_advice(make_class, hint, codec):
    with pytest.raises(SchemaError, match=r"type alias that refers to itself.*Any.*pydantic"):
        Table("page", make_class("Page", [("id", int), ("body", hint)]), key="id", codec=codec)


@pytest.mark.parametrize(
    "cls",
    [
        dataclasses.make_dataclass("Page", [("id", int), ("body", Shallow)]),
        pydantic.create_model("Page", id=int, body=Json),
    ],
)
def test_the_advice_for_a_recursive_alias_works(db, cls):
    pages, page = Table("page", cls, key="id"), cls(id=1, body={"a": [1, {"b": ["c"]}]})
    pages.put(db, page)
    assert pages.get(db, 1) == page
