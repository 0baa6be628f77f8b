"""Applications may declare their records in a module whose annotations are all strings."""

from __future__ import annotations

import dataclasses
import datetime
from typing import Annotated, ClassVar, NotRequired, TypedDict

import msgspec
import pydantic
import pytest

from pytikv.errors import TikvError
from pytikv.model import Table

DAY = datetime.date(2026, 1, 2)


@dataclasses.dataclass
class Plain:
    kind: ClassVar[str] = "plain"
    id: int
    day: datetime.date
    place: Place | None = None


class Struct(msgspec.Struct):
    id: int
    day: Annotated[datetime.date, msgspec.Meta(title="day")]
    place: Place | None = None


@dataclasses.dataclass
class Place:
    name: str


class Model(pydantic.BaseModel):
    id: int
    day: datetime.date
    place: Place | None = None


class Extras(TypedDict):
    day: datetime.date
    place: NotRequired[Place]


@dataclasses.dataclass
class Nesting:
    id: int
    extras: Extras


@pytest.mark.parametrize("cls", [Plain, Struct, Model])
def test_the_fields_have_the_types_that_the_strings_name(db, cls):
    visits = Table("visit", cls, key="id", index=["day"])
    rows = [cls(id=1, day=DAY, place=Place("Oslo")), cls(id=2, day=DAY)]
    for row in rows:
        visits.put(db, row)
    assert visits.select(day=DAY).all(db) == rows
    with pytest.raises(TikvError, match="day"):
        visits.select(day=1).all(db)


def test_a_key_of_a_typed_dict_may_be_optional(db):
    visits = Table("visit", Nesting, key="id")
    rows = [Nesting(1, {"day": DAY}), Nesting(2, {"day": DAY, "place": Place("Oslo")})]
    visits.put_many(db, rows)
    assert [visits.get(db, 1), visits.get(db, 2)] == rows
