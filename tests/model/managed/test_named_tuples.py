"""A row stores only the positions of a named tuple, but rules read its members by name."""

import datetime
from typing import Literal, NamedTuple

import msgspec
import pytest

from pytikv.model import CheckViolation, Index, SchemaError, Table, columns
from tests.model.managed.stores import model, struct
from tests.model.migrations.runner.shop import Folder

pytestmark = pytest.mark.long(after=1)

EARLY, LATE = datetime.date(2020, 1, 1), datetime.date(2030, 1, 1)


class Stay(NamedTuple):
    nights: list[int]
    day: datetime.date


class Packed(msgspec.Struct, array_like=True):
    nights: list[int]
    day: datetime.date


Hotel = model("Hotel", kind=(Literal["hotel"], "hotel"), stay=Stay)
Tent = model("Tent", kind=(Literal["tent"], "tent"))
SHAPES = {
    "tuple": (model("Trip", id=int, at=Stay), lambda day: Stay([1], day), lambda c: c.at.day),
    "struct": (struct("Trip", id=int, at=Packed | None), lambda day: Packed([1], day), lambda c: c.at.day),
    "union": (model("Trip", id=int, at=Hotel | Tent), lambda day: Hotel(stay=Stay([1], day)), lambda c: c.at.stay.day),
}


@pytest.mark.parametrize("shape", SHAPES)
def test_checks_and_indexes_read_the_members(db, tmp_path, shape):
    cls, value, column = SHAPES[shape]
    day, folder = column(columns(cls)), Folder(tmp_path)
    trips = Table("trip", cls, key="id", index=[Index(day, name="day")], checks={"late": day > EARLY})
    folder.make([trips], "initial")
    folder.apply(db)
    trips.put(db, cls(id=1, at=value(LATE)))
    with pytest.raises(CheckViolation):
        trips.put(db, cls(id=2, at=value(EARLY)))
    assert trips.select(day == LATE).using("day").values("id").all(db) == [1]


@pytest.mark.parametrize("result", ["row['at']", "tuple(row['at'])"])
def test_a_backfill_may_change_a_list_within_one(db, tmp_path, result):
    cls, folder = SHAPES["tuple"][0], Folder(tmp_path)
    trips = Table("trip", cls, key="id", checks={"late": columns(cls).at.day > EARLY})
    folder.make([trips], "initial")
    folder.apply(db)
    trips.put(db, trips.cls(id=1, at=Stay([1], LATE)))
    code = f"def extend(row):\n    row['at'][0].append(2)\n    return {{'at': {result}}}"
    folder.write(2, "", 'Backfill("trip", extend)', code).deploy(db)
    assert trips.get(db, 1).at == Stay([1, 2], LATE)


def test_a_rule_cannot_name_an_unknown_member(db, tmp_path):
    folder = Folder(tmp_path)
    folder.make([Table("trip", SHAPES["tuple"][0], key="id")], "initial")
    with pytest.raises(SchemaError, match=r"needs the field 'at\.date'"):
        folder.write(2, "", 'AddCheck("trip", "late", c.at["date"] != None)').apply(db)
