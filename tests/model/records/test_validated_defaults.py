"""A field that is read on its own has the value that it has in the record, also if pydantic validates its default."""

import pydantic
import pytest

from pytikv.model import Table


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
    Table("car", Before, key="id").put(db, Before(id=1))
    cars = Table("car", after, key="id")
    assert cars.get(db, 1).seats == 4
    assert cars.get(db, 1, fields=["seats"]) == {"seats": 4}
    assert list(cars.query(db, fields=["seats"])) == [{"seats": 4}]
    assert [car.id for car in cars.query(db, cars.c.seats == 4, scan=True)] == [1]
