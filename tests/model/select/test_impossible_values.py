"""A value that a field cannot have is refused in conditions and in changes, also with `strict=False`."""

import dataclasses
import enum
from typing import Literal

import pydantic
import pytest
from typing_extensions import TypedDict

from pytikv.model import Index, RowError, Table

pytestmark = pytest.mark.python_version

Status = Literal["open", "paid"]
Color = enum.Enum("Color", "RED BLUE")


@dataclasses.dataclass(frozen=True)
class Place:
    name: str = "Oslo"
    status: Status = "open"


class Stop(TypedDict):
    name: str


@dataclasses.dataclass
class Order:
    id: int
    status: Status = "open"
    past: list[Status] = dataclasses.field(default_factory=list)
    code: Status | int = 0
    place: Place = Place()
    color: Color = Color.RED
    note: str = ""


class Address(pydantic.BaseModel):
    name: str


class Trip(pydantic.BaseModel):
    id: int
    place: Place | None = None
    stops: list[Stop] = []


class Customer(pydantic.BaseModel):
    id: int
    mail: str = ""
    address: Address | None = None

    @pydantic.field_validator("mail")
    @classmethod
    def lower(cls, mail):
        return mail.lower()


@dataclasses.dataclass
class Audit:
    id: int
    field: str


orders = Table("order", Order, key="id", index=["note", Index("past", each="past")])
trips, customers = Table("trip", Trip, key="id"), Table("customer", Customer, key="id")
audits = Table("audit", Audit, key="id", index=["field"])
c = orders.c
ORDERS = [Order(1), Order(2, "paid", ["open"], note="color")]


@pytest.fixture(params=[True, False], ids=["default", "not strict"])
def db(request, new_place):
    with new_place().connect(strict=request.param) as client:
        orders.put_many(client, ORDERS)
        yield client


def test_a_condition_with_an_impossible_value_is_refused(db):
    # Some operators already raise when the condition is built.
    for condition in (
        lambda: c.past == ["held"],
        lambda: c.past != ["held"],
        lambda: c.past.contains("held"),
        lambda: c.past.in_([["open"], ["held"]]),
        lambda: ~c.past.in_([["held"], ["open", "held"]]),
        lambda: c.place != Place(status="held"),
        lambda: c.status != "held",
        lambda: ~c.status.in_(["open", "held"]),
        lambda: (c.code == "held") | (c.id == 1),
        lambda: ~((c.code == "held") | (c.id == 7)),
        lambda: (c.code != "held") & (c.status != "paid"),
        lambda: (c.code != "held") | (c.code == "open"),
    ):
        with pytest.raises(RowError, match="contain 'held'"):
            orders.select(condition()).allow_scan().delete(db)
    with pytest.raises(RowError, match="contain 'held'"):
        orders.select(status="held").allow_scan().count(db)
    assert orders.select().all(db) == ORDERS


@pytest.mark.parametrize("id", [1, 9], ids=["stored", "missing"])
def test_an_impossible_value_is_not_stored(db, id):
    for changes in ({"status": "held"}, {"past": ["held"]}, {"place": Place(status="held")}):
        with pytest.raises(RowError, match="held"):
            orders.update(db, id, **changes)
        with pytest.raises(RowError, match="held"):
            orders.select(id=id).update(db, **changes)
    with pytest.raises(RowError, match="held"):
        orders.select(id=1).backfill(db, lambda order: {"status": "held"})
    assert orders.select().all(db) == ORDERS


def test_a_nested_key_that_the_class_would_ignore_is_refused(db):
    plain = Table("plain", pydantic.create_model("Plain", id=int, homes=(dict[str, list[Address]], {})), key="id")
    rome = {"name": "Rome", "latitude": 41.9}
    for table, changes in [
        (customers, {"address": rome}),
        (trips, {"place": rome}),
        (trips, {"stops": [rome]}),
        (plain, {"homes": {"old": [rome]}}),
    ]:
        stored = table.put(db, table.cls(id=1))
        with pytest.raises(RowError, match="no field 'latitude'"):
            table.update(db, 1, **changes)
        with pytest.raises(RowError, match="no field 'latitude'"):
            table.select(id=1).update(db, **changes)
        assert table.get(db, 1) == stored
