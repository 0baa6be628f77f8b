"""A field that an update does not name keeps its value, unless the class derives it from a named one."""

import dataclasses
import random
from datetime import UTC, date, datetime

import msgspec
import pydantic
import pytest
from pydantic.alias_generators import to_camel

from pytikv.model import RowError, Table
from tests.support.cases import each_value
from tests.support.unstored_tables import put_unstored

OLD, NEW = datetime(2020, 1, 1, tzinfo=UTC), datetime(2030, 1, 1, tzinfo=UTC)


class Line(pydantic.BaseModel, alias_generator=to_camel):
    unit_count: int = 0


def before(name, function):
    return pydantic.field_validator(name, mode="before")(function)


def before_all(function):
    return pydantic.model_validator(mode="before")(function)


def derive(record):
    record.total = record.price * sum(line.unit_count for line in record.lines)
    return record


HABITS = {
    "stamp": lambda: before_all(lambda data: {"createdAt": NEW, **data}),
    "look_into": lambda: before_all(lambda data: data if data["home"].keys() else {}),
    "only_dicts": lambda: before("lines", lambda value: [one for one in value if isinstance(one, dict)]),
    "only_texts": lambda: before("day", lambda value: value if isinstance(value, str) else None),
}
"""Validators that leave stored values as they are, but change the same values if they get them as Python objects."""


def drawn_model(rng):
    validators = {name: make() for name, make in HABITS.items() if rng.random() < 0.6}
    validators["derive"] = pydantic.model_validator(mode="after")(derive)
    return pydantic.create_model(
        "Row",
        __config__=pydantic.ConfigDict(alias_generator=to_camel, populate_by_name=True),
        __validators__=validators,
        **dict.fromkeys(["id", "price", "total"], int),
        created_at=datetime,
        day=date | None,
        home=Line,
        lines=list[Line],
        seal=bytes,
    )


@pytest.mark.long(on_tikv=True)
@each_value(pytest.mark.parametrize("codec", ["json", "msgpack"]), pytest.mark.parametrize("seed", range(4)))
def test_validators_change_no_other_field(db, codec, seed):
    cls, line = drawn_model(random.Random(seed)), {"unitCount": 2}
    given = {"id": 1, "price": 1, "total": 0, "createdAt": OLD, "day": "2020-01-01", "seal": b"\xff"}
    given |= {"home": line, "lines": [line]}
    table = Table("row", cls, key="id", codec=codec)
    table.put(db, cls(**given))
    for changes in ({}, {"price": 3}, {"home": {"unitCount": 5}}, {"created_at": OLD.replace(year=2021)}):
        given |= {to_camel(name): value for name, value in changes.items()}
        assert table.update(db, 1, **changes) == table.get(db, 1) == cls(**given), changes
    put_unstored(db, Table("earlier", cls, key="id", codec=codec), cls(**given))
    upgraded = Table("earlier", cls, key="id", codec=codec, version=1, upgrade={0: lambda row: row})
    assert upgraded.get(db, 1) == cls(**given)


@dataclasses.dataclass
class OwnInit:
    id: int
    price: int
    total: int
    password: str

    def __init__(self, id, price, total, password):
        self.id, self.price, self.total, self.password = id, price, 2 * price, f"hash({password})"


@pydantic.dataclasses.dataclass
class Validated:
    id: int
    price: int
    total: int
    password: str
    hashed = pydantic.field_validator("password")(lambda password: f"hash({password})")

    def __post_init__(self):
        self.total = 2 * self.price


@pytest.mark.parametrize("cls", [OwnInit, Validated])
def test_a_constructor_derives_fields_but_does_not_convert_them_again(db, cls):
    table = Table("row", cls, key="id")
    table.put(db, cls(1, 1, 0, "a"))
    assert table.update(db, 1, price=3) == table.update(db, 1) == table.get(db, 1) == cls(1, 3, 0, "a")


class Readers(msgspec.Struct):
    id: int
    owner: str
    names: list[str]
    count: int = 0

    def __post_init__(self):
        self.names += {self.owner}.difference(self.names)
        self.count = len(self.names)


def test_a_field_follows_one_that_the_class_changes_in_place(db):
    table = Table("row", Readers, key="id")
    table.put(db, Readers(1, "ada", []))
    assert table.update(db, 1, owner="bob") == table.get(db, 1) == Readers(1, "bob", ["ada"])


@pytest.mark.parametrize("changes", [{}, {"price": 2}], ids=str)
@pytest.mark.parametrize("is_model", [False, True])
def test_a_default_that_a_validator_changes_does_not_lock_old_rows(db, is_model, changes):
    class Row(pydantic.BaseModel if is_model else object):
        id: int
        price: int
        currency: str = "eur"
        upper = pydantic.field_validator("currency")(lambda text: text.upper())

    old = Table("row", dataclasses.make_dataclass("Old", [("id", int), ("price", int)]), key="id")
    old.put(db, old.cls(1, 1))
    table = Table("row", Row if is_model else pydantic.dataclasses.dataclass(Row), key="id")
    assert table.update(db, 1, **changes).currency == table.get(db, 1).currency == "EUR"


def test_a_strict_model_blames_the_named_field(db):
    class Row(pydantic.BaseModel, strict=True):
        id: int
        at: datetime
        price: int
        positive = pydantic.field_validator("price")(lambda price: max(price, 0))

    table = Table("row", Row, key="id")
    table.put(db, Row(id=1, at=OLD, price=1))
    assert table.update(db, 1, price=-2) == Row(id=1, at=OLD, price=0)
    with pytest.raises(RowError, match=r"field 'price'.*contains int"):
        table.update(db, 1, price="3")


@pytest.mark.parametrize("decorate", [dataclasses.dataclass, pydantic.dataclasses.dataclass])
def test_a_change_of_a_computed_field_is_refused(db, decorate):
    @decorate
    class Order:
        id: int
        price: int
        total: int = dataclasses.field(init=False, default=0)
        state: str = dataclasses.field(init=False, default="new")

        def __post_init__(self):
            self.total, self.state = 2 * self.price, self.state.lower()

    table = Table("order", Order, key="id")
    table.put(db, Order(1, 5))
    with pytest.raises(RowError, match=r"field 'total'.*is computed by __post_init__"):
        table.update(db, 1, total=1)
    assert table.update(db, 1, price=7, total=14, state="NEW") == Order(1, 7)


def test_an_update_does_not_apply_a_handwritten_init_twice(db):
    @dataclasses.dataclass(init=False)
    class Priced:
        id: int
        cents: int
        sold: int

        def __init__(self, id, cents, sold=0):
            self.id, self.cents, self.sold = id, cents * 100, sold

    table = Table("priced", Priced, key="id")
    table.insert(db, Priced(1, 3))
    table.update(db, 1, sold=1)
    assert vars(table.get(db, 1)) == {"id": 1, "cents": 300, "sold": 1}
