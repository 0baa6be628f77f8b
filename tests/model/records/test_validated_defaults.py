"""A field that is read on its own has the value that it has in the record, also if pydantic validates its default."""

import dataclasses

import pydantic
import pytest

from pytikv.model import Table
from tests.support.unstored_tables import put_unstored


class Before(pydantic.BaseModel):
    id: int


class ByField(pydantic.BaseModel):
    id: int
    seats: int = pydantic.Field(default="4", validate_default=True)


class ByConfig(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(validate_default=True)
    id: int
    seats: int = "4"


@pytest.mark.parametrize("after", [ByField, ByConfig])
def test_a_row_from_before_the_field_gets_the_validated_default(db, after):
    put_unstored(db, Table("car", Before, key="id"), Before(id=1))
    cars = Table("car", after, key="id")
    assert cars.get(db, 1).seats == 4
    assert cars.get(db, 1, fields=["seats"]) == {"seats": 4}
    assert cars.select().only("seats").all(db) == [{"seats": 4}]
    assert [car.id for car in cars.select(cars.c.seats == 4).allow_scan().iter(db)] == [1]


def test_a_pydantic_dataclass_may_compute_a_field_that_has_no_default(db):
    @pydantic.dataclasses.dataclass
    class Line:
        id: int
        total: int = dataclasses.field(init=False)

        def __post_init__(self):
            self.total = self.id * 2

    table = Table("computed_line", Line, key="id")
    table.put(db, Line(2))
    assert table.get(db, 2).total == 4
