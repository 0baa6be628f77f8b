"""The text operators of columns, `between`, and nested values."""

import dataclasses
import itertools
import pickle
import typing

import msgspec
import pydantic
import pytest
from google.protobuf import descriptor_pb2

from pytikv.errors import WrongType
from pytikv.model import CursorError, RowError, Table

TEXTS = ["", "Tea", "green TEA", "Straße", "STRASSE", "ΟΔΟΣ", "100%"]


class Point(typing.NamedTuple):
    x: int
    y: int


class Owner(typing.TypedDict, total=False):
    name: str


class Door(msgspec.Struct, rename="camel"):
    floor_number: int


@dataclasses.dataclass
class Address:
    city: str
    at: Point | None = None
    door: Door | None = None
    lines: list[str] = dataclasses.field(default_factory=list)

    @property
    def initial(self) -> str:
        return self.city[0]


@dataclasses.dataclass
class Shop:
    id: int
    title: str | None = None
    data: bytes = b""
    address: Address | None = None
    owner: Owner | None = None
    stock: dict[str, int] = dataclasses.field(default_factory=dict)
    extra: typing.Any = None


c = Table("shop", Shop, key="id", prefix=b"columns/").c


def ids(table, db, condition):
    return sorted(row["id"] for row in table.select(condition).allow_scan().only("id").iter(db))


@pytest.mark.parametrize("index", [[], ["title"]])
def test_text_operators_and_between_agree_with_python(db, new_prefix, index):
    shops = Table("shop", Shop, key="id", index=index, prefix=new_prefix())
    rows = shops.put_many(db, [Shop(id, title) for id, title in enumerate([*TEXTS, None])])

    def compare(condition, test):
        wanted = [row.id for row in rows if row.title is not None and test(row.title)]
        assert ids(shops, db, condition) == wanted, condition
        assert ids(shops, db, ~condition) == [row.id for row in rows if row.id not in wanted], condition

    for part in [*TEXTS, "ea", "ß", "%", "οδος"]:
        folded = part.casefold()
        compare(c.title.endswith(part), lambda title, part=part: title.endswith(part))
        compare(c.title.icontains(part), lambda title, folded=folded: folded in title.casefold())
        compare(c.title.istartswith(part), lambda title, folded=folded: title.casefold().startswith(folded))
    for low, high in itertools.product(TEXTS[:4], repeat=2):
        compare(c.title.between(low, high), lambda title, low=low, high=high: low <= title <= high)


@pytest.fixture(scope="module")
def shops(db, new_prefix):
    table = Table("shop", Shop, key="id", prefix=new_prefix())
    table.put(db, Shop(1, address=Address("Oslo", Point(1, 2), Door(3), ["a"]), owner={"name": "Ada"}, data=b"ab"))
    table.put(db, Shop(2, address=Address("Rome"), owner={}, stock={"tea": 4}, extra={"a": {"b": 1}}))
    table.put(db, Shop(3, extra="text"))
    return table


def test_between_is_one_range_of_the_key(shops):
    assert shops.select(c.id.between(1, 2)).explain() == "1 range of the key"


@pytest.mark.parametrize(
    ("condition", "wanted"),
    [
        (c.data.endswith(b"b"), [1]),
        (c.address.city == "Oslo", [1]),
        (c.address.city != "Oslo", [2, 3]),
        (c.address.city.in_([None]), [3]),
        (c.address.city.icontains("o"), [1, 2]),
        ((c.address.city == "Oslo") | (c.address.initial == "R"), [1, 2]),
        (c.address.at.y.between(2, 3), [1]),
        (c.address.door.floor_number > 2, [1]),
        (c.address.lines.contains("a"), [1]),
        (c.owner["name"].startswith("A"), [1]),
        (c.stock["tea"] >= 1, [2]),
        (c.extra["a"]["b"] == 1, [2]),
    ],
    ids=repr,
)
def test_a_condition_finds_its_rows_also_after_pickling_and_from_its_repr(db, shops, condition, wanted):
    for form in (condition, pickle.loads(pickle.dumps(condition)), eval(repr(condition))):
        assert ids(shops, db, form) == wanted


def test_a_cursor_belongs_to_one_nested_value(db, shops):
    page = shops.select(c.address.city > "A").allow_scan().limit(1).page(db)
    with pytest.raises(CursorError):
        shops.select(c.address.initial > "A").allow_scan().limit(1).page(db, page.cursor)


def test_an_index_on_a_field_is_not_searched_for_its_members(db, new_prefix):
    cls = dataclasses.make_dataclass("Place", [("id", int), ("at", Point)])
    places = Table("place", cls, key="id", index=["at"], prefix=new_prefix())
    places.put_many(db, [cls(1, Point(1, 2)), cls(2, Point(2, 1))])
    assert ids(places, db, places.c.at.y == 1) == [2]


def test_pydantic_models_and_protobuf_messages_have_nested_fields(db, new_prefix):
    inner = pydantic.create_model("Inner", size=(int, 0))
    outer = pydantic.create_model("Outer", id=(int, ...), inner=(inner | None, None))
    models = Table("model", outer, key="id", prefix=new_prefix())
    models.put_many(db, [outer(id=1), outer(id=2, inner=inner())])
    assert ids(models, db, models.c.inner.size == 0) == [2]

    message = descriptor_pb2.FileDescriptorProto
    files = Table("file", message, key="name", prefix=new_prefix())
    files.put_many(
        db, [message(name="a", options={"go_package": ""}), message(name="b", options={}), message(name="c")]
    )
    assert [one.name for one in files.select(files.c.options.go_package == "").allow_scan().iter(db)] == ["a"]


@pytest.mark.parametrize(
    ("mistake", "error", "text"),
    [
        (lambda: c.address.town, RowError, "its fields are city, at, door, lines"),
        (lambda: c.owner["age"], WrongType, "its fields are name"),
        (lambda: c.stock.tea, RowError, r"write c.stock\['tea'\]"),
        (lambda: c.address.city == 1, RowError, "'address.city' of table 'shop' contains str"),
        (lambda: c.stock["tea"] == "a", RowError, "contains int"),
        (lambda: c.id.icontains("a"), RowError, "contains int"),
        (lambda: c.data.istartswith(b"a"), RowError, "only in a str"),
        (lambda: c.id.between(None, 3), RowError, "cannot be compared with None"),
    ],
)
def test_a_mistake_is_named(mistake, error, text):
    with pytest.raises(error, match=text):
        mistake()
