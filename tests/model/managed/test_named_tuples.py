"""A row stores only the positions of a named tuple, but the rules of a migration read its members by name."""

import datetime
from typing import Literal, NamedTuple

import msgspec
import pytest

from pytikv.model import CheckViolation, SchemaError, Table, UniqueViolation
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
    "tuple": (model("Trip", id=int, at=Stay), lambda day: Stay([1], day), 'c.at["day"]'),
    "struct": (struct("Trip", id=int, at=Packed | None), lambda day: Packed([1], day), 'c.at["day"]'),
    "union": (model("Trip", id=int, at=Hotel | Tent), lambda day: Hotel(stay=Stay([1], day)), 'c.at["stay"]["day"]'),
}


def deployed(db, folder, cls, day):
    trips = Table("trip", cls, key="id")
    folder.make([trips], "initial")
    steps = f'AddIndex("trip", {day}, unique=True, name="day"), AddCheck("trip", "late", {day} > {EARLY!r})'
    folder.write(2, steps, "", "import datetime").deploy(db)
    return trips


@pytest.mark.parametrize("shape", SHAPES)
def test_checks_and_indexes_read_the_members(db, tmp_path, shape):
    cls, value, day = SHAPES[shape]
    trips = deployed(db, Folder(tmp_path), cls, day)
    trips.put(db, cls(id=1, at=value(LATE)))
    with pytest.raises(CheckViolation):
        trips.put(db, cls(id=2, at=value(EARLY)))
    with pytest.raises(UniqueViolation):
        trips.put(db, cls(id=2, at=value(LATE)))


@pytest.mark.parametrize("result", ["row['at']", "tuple(row['at'])"])
def test_a_backfill_may_change_a_list_within_one(db, tmp_path, result):
    (cls, _, day), folder = SHAPES["tuple"], Folder(tmp_path)
    trips = deployed(db, folder, cls, day)
    trips.put(db, trips.cls(id=1, at=Stay([1], LATE)))
    code = f"def extend(row):\n    row['at'][0].append(2)\n    return {{'at': {result}}}"
    folder.write(3, "", 'Backfill("trip", extend)', code).deploy(db)
    assert trips.get(db, 1).at == Stay([1, 2], LATE)


def test_a_rule_cannot_name_an_unknown_member(db, tmp_path):
    folder = Folder(tmp_path)
    folder.make([Table("trip", SHAPES["tuple"][0], key="id")], "initial")
    with pytest.raises(SchemaError, match=r"needs the field 'at\.date'"):
        folder.write(2, "", 'AddCheck("trip", "late", c.at["date"] != None)').apply(db)
