"""A load never resets a stored value that its source does not give, unless it is told to."""

import csv
import datetime
import json
import uuid
from dataclasses import dataclass, field
from typing import Literal, NamedTuple, NotRequired, TypedDict

import msgspec
import pyarrow as pa
import pydantic
import pytest

from pytikv import IncompleteWrite, InvalidArgument, Outcome
from pytikv.model import Table
from pytikv.model.bulk import load
from pytikv.model.rows.writer import Writer
from tests.support.rivals import as_rival


@dataclass
class Address:
    city: str
    zip: str | None = None


class Hours(TypedDict):
    opens: int
    closes: NotRequired[int]


class Spot(NamedTuple):
    street: str
    floor: int = 0


@dataclass
class Shop:
    id: int
    address: Address | None = None
    branches: list[Address] = field(default_factory=list)
    by_floor: dict[int, Address] = field(default_factory=dict)
    hours: Hours | None = None
    spot: Spot | None = None


@dataclass
class Item:
    id: int
    name: str
    stock: int = 0
    note: str | None = None
    label: str = ""
    size: Literal["s", "m"] | None = None


@dataclass
class Page:
    id: int
    title: str
    slug: str = ""
    token: str = ""

    def __post_init__(self):
        self.slug = self.slug or self.title.lower()
        self.token = self.token or uuid.uuid4().hex


class PageModel(pydantic.BaseModel):
    id: int
    title: str
    slug: str = ""
    token: str = ""

    @pydantic.model_validator(mode="after")
    def fill(self):
        Page.__post_init__(self)
        return self


shops = Table("reset_shop", Shop, key="id")
items = Table("reset_item", Item, key="id")


@pytest.fixture(params=["mappings", "jsonl", "csv"])
def source(request, tmp_path):
    def make(*rows):
        path = tmp_path / f"rows.{request.param}"
        if request.param == "mappings":
            return list(rows)
        if request.param == "frame":
            return pa.Table.from_pylist(list(rows))
        if request.param == "jsonl":
            path.write_text("".join(json.dumps(row) + "\n" for row in rows))
        else:
            cells = [[one if isinstance(one, str) else json.dumps(one) for one in row.values()] for row in rows]
            with path.open("w", newline="") as file:
                csv.writer(file).writerows([list(rows[0]), *cells])
        return path

    return make


def assert_protected(db, table, stored, rows, name, **options):
    stored = table.put(db, stored)
    with pytest.raises(IncompleteWrite, match=f"lacks '{name}', so the stored row 1 ") as caught:
        load(db, table, rows, max_errors=10, **options)
    assert isinstance(caught.value.result.error, InvalidArgument)
    assert (caught.value.outcome, table.get(db, 1)) == (Outcome.NOT_APPLIED, stored)
    assert load(db, table, rows, reset_fields=[name], **options).is_complete
    assert table.get(db, 1) != stored


@pytest.mark.long(on_tikv=True)
def test_fields_within_fields(db, source):
    oslo, given = Address("Oslo", "0150"), {"city": "Oslo"}
    for stored, row, name in [
        (Shop(1, oslo), {"address": given}, "address.zip"),
        (Shop(1, branches=[Address("Rome"), oslo]), {"branches": [given, {"city": "Rome"}]}, "branches.zip"),
        (Shop(1, branches=[oslo]), {"branches": [{"city": "Olso"}]}, "branches.zip"),
        (Shop(1, by_floor={2: oslo}), {"by_floor": {2: given}}, "by_floor.zip"),
        (Shop(1, hours={"opens": 8, "closes": 17}), {"hours": {"opens": 9}}, "hours.closes"),
        (Shop(1, spot=Spot("a", 2)), {"spot": ["b"]}, "spot.floor"),
    ]:
        assert_protected(db, shops, stored, source({"id": 1, **row}), name)


@pytest.mark.parametrize("source", ["frame"], indirect=True)
def test_structs_and_nulls_of_a_frame(db, source):
    rows = source({"id": 1, "address": {"city": "Oslo"}})
    assert_protected(db, shops, Shop(1, Address("Oslo", "0150")), rows, "address.zip")
    rows = source({"id": 1, "name": "a", "stock": None}, {"id": 2, "name": "b", "stock": 3})
    assert_protected(db, items, Item(1, "a", 40), rows, "stock")


def test_what_the_source_gives_within_a_field_is_stored(db, source):
    oslo = Address("Oslo", "0150")
    shops.put(db, Shop(1, oslo, [oslo, Address("Bern", "3000")], {1: oslo}))
    branches = [{"city": "Rome"}, {"city": "Bern", "zip": "3001"}, {"city": "Oslo", "zip": "0150"}]
    load(db, shops, source({"id": 1, "address": {"city": "Oslo", "zip": None}, "branches": branches, "by_floor": {}}))
    assert shops.get(db, 1) == Shop(1, Address("Oslo"), [Address("Rome"), Address("Bern", "3001"), oslo])


def test_nested_fields_under_other_names(db, source):
    class Place(msgspec.Struct, rename="camel"):
        zip_code: str = ""
        door_code: str = ""

    class Office(msgspec.Struct, rename="camel"):
        id: int
        main_place: Place

    offices = Table("reset_office", Office, key="id")
    rows = source({"id": 1, "mainPlace": {"zipCode": "2"}})
    assert_protected(db, offices, Office(1, Place("1", "x")), rows, "main_place.door_code")


def test_a_source_may_reuse_its_mapping(db):
    def rows():
        address = {"city": "Oslo"}
        yield {"id": 1, "address": address}
        address["zip"] = "1"
        yield {"id": 2, "address": address}

    shops.put(db, Shop(1, Address("Oslo", "0150")))
    with pytest.raises(IncompleteWrite, match=r"address\.zip"):
        load(db, shops, rows())


@pytest.mark.parametrize(
    ("line", "stored", "name"),
    [("1,green t", {"stock": 40}, "stock"), ("1,a,,,,", {"stock": 40}, "stock"), ("1,a,0", {"note": "n"}, "note")],
)
def test_a_short_line_and_a_cell_that_stands_for_the_default(db, tmp_path, line, stored, name):
    path = tmp_path / "items.csv"
    path.write_text(f"id,name,stock,note,label,size\n2,milk,7,,,\n{line}\n")
    assert_protected(db, items, Item(1, "a", **stored), path, name)


def test_an_empty_cell_gives_none_or_an_empty_text(db, tmp_path):
    path = tmp_path / "items.csv"
    path.write_text("id,name,stock,note,label,size\n1,a,0,,,\n2,b,,,,\n")
    items.put(db, Item(1, "a", 40, "note", "label", "s"))
    load(db, items, path)
    assert items.get_many(db, [1, 2]) == [Item(1, "a"), Item(2, "b")]


@pytest.mark.parametrize("cls", [Page, PageModel])
def test_a_field_that_the_class_fills_may_change_only_if_its_stored_value_was_derived(db, source, cls):
    pages = Table(f"reset_{cls.__name__}", cls, key="id")
    assert_protected(db, pages, cls(id=1, title="A"), source({"id": 1, "title": "B"}), "token")
    rows = source({"id": 1, "title": "B", "token": "t"})
    assert_protected(db, pages, cls(id=1, title="A", slug="custom"), rows, "slug")
    load(db, pages, source({"id": 1, "title": "C", "token": "t"}))
    assert pages.get(db, 1).slug == "c"


def test_the_items_of_a_list_are_each_made_again_only_once(db):
    made = []

    @dataclass
    class Line:
        number: int
        price: int
        double: int = 0
        note: str = ""

        def __post_init__(self):
            self.double = self.double or 2 * self.price

    @dataclass
    class Order:
        id: int
        lines: list[Line]

        def __post_init__(self):
            made.append(self.id)

    orders = Table("reset_order", Order, key="id")
    orders.put(db, Order(1, [Line(number, 1, note="n") for number in range(100)]))
    rows = [{"id": 1, "lines": [{"number": number, "price": 2} for number in range(100)]}]
    assert_protected(db, orders, orders.get(db, 1), rows, "lines.note")
    assert len(made) < 100


def test_a_class_may_derive_a_field_within_another(db):
    @dataclass
    class Letter:
        id: int
        to: Address

        def __post_init__(self):
            self.to.zip = self.to.zip or self.to.city[0]

    letters = Table("reset_letter", Letter, key="id")
    letters.put(db, Letter(1, Address("Oslo")))
    load(db, letters, [{"id": 1, "to": {"city": "Rome"}}])
    assert letters.get(db, 1).to.zip == "R"


@pytest.mark.parametrize("source", ["mappings", "jsonl"], indirect=True)
def test_a_validator_may_fill_a_field_from_other_members(db, source):
    class Person(pydantic.BaseModel):
        id: int
        name: str = ""
        age: int = 0

        @pydantic.model_validator(mode="before")
        @classmethod
        def reshape(cls, data):
            return {"name": data["called"], **data} if "called" in data else data

    people = Table("reset_person", Person, key="id")
    rows = source({"id": 1, "called": "b"})
    assert_protected(db, people, Person(id=1, name="a", age=3), rows, "age", drop_columns=["called"])


def test_extra_fields(db, source):
    class Open(pydantic.BaseModel, extra="allow"):
        id: int

    assert_protected(db, Table("reset_open", Open, key="id"), Open(id=1, colour="red"), source({"id": 1}), "colour")


def test_groups_count_and_expired_rows_do_not(db):
    @dataclass
    class Session:
        id: int
        until: datetime.datetime | None
        photo: str = ""

    sessions = Table("reset_session", Session, key="id", groups={"photo": ["photo"]}, expires="until")
    rows = [{"id": 1, "until": None}]
    assert_protected(db, sessions, Session(1, None, "p"), rows, "photo")
    sessions.put(db, Session(1, datetime.datetime(2000, 1, 1, tzinfo=datetime.UTC), "p"))
    assert load(db, sessions, rows).rows == 1


def test_a_write_that_commits_beside_the_load(db, monkeypatch):
    items.put(db, Item(1, "tea"))
    put_rows = Writer.put_rows

    async def with_a_delivery(self, txn, rows):
        monkeypatch.undo()
        released = await put_rows(self, txn, rows)
        with as_rival():
            await db._core.run(lambda other: items.update(other, 1, stock=40))
        return released

    monkeypatch.setattr(Writer, "put_rows", with_a_delivery)
    with pytest.raises(IncompleteWrite, match="lacks 'stock'"):
        load(db, items, [{"id": 1, "name": "green tea"}])
    assert items.get(db, 1) == Item(1, "tea", 40)
