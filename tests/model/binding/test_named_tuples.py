"""A row stores only the positions of a named tuple, so no rule can read its members by name."""

from typing import Literal, NamedTuple

import msgspec
import pytest

from pytikv.model import SchemaError, Table
from tests.model.binding.stores import model, struct
from tests.model.migrations.runner.shop import Folder


class Stay(NamedTuple):
    nights: list[int]
    day: int


class Packed(msgspec.Struct, array_like=True):
    day: int


Hotel = model("Hotel", kind=(Literal["hotel"], "hotel"), stay=Stay)
Tent = model("Tent", kind=(Literal["tent"], "tent"))


@pytest.mark.parametrize(
    ("kind", "hint", "step"),
    [
        (model, Stay, 'AddCheck("trip", "late", c.at["day"] > 1)'),
        (struct, Packed | None, 'AddIndex("trip", c.at["day"])'),
        (model, Hotel | Tent, 'AddIndex("trip", c.at["stay"]["day"])'),
    ],
)
def test_a_migration_refuses_a_rule_on_a_member(db, tmp_path, kind, hint, step):
    folder = Folder(tmp_path)
    folder.make([Table("trip", kind("Trip", id=int, at=hint), key="id")], "initial")
    with pytest.raises(SchemaError, match=r"needs the field 'at\.(stay\.)?day'"):
        folder.write(2, step).apply(db)


def test_a_backfill_may_change_a_list_within_one(db, tmp_path):
    folder, trips = Folder(tmp_path), Table("trip", model("Trip", id=int, at=Stay), key="id")
    folder.make([trips], "initial")
    folder.apply(db)
    trips.put(db, trips.cls(id=1, at=Stay([1], 5)))
    code = "def extend(row):\n    row['at'][0].append(2)\n    return {'at': row['at']}"
    folder.write(2, "", 'Backfill("trip", extend)', code).deploy(db)
    assert trips.get(db, 1).at == Stay([1, 2], 5)
