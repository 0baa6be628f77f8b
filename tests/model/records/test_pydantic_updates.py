"""`update` of a pydantic class follows the same rules for types as that of a dataclass."""

import dataclasses
import datetime
import pathlib
from collections import Counter, OrderedDict
from decimal import Decimal
from fractions import Fraction
from typing import Annotated

import pydantic
import pytest

from pytikv.model import RowError, Table


@dataclasses.dataclass
class Plain:
    id: int
    stock: int = 0
    name: str = ""
    price: Decimal = Decimal(0)
    opens: datetime.time = datetime.time(9)
    folder: pathlib.Path | None = None
    sizes: list[int] = dataclasses.field(default_factory=list)


@pydantic.dataclasses.dataclass
class Validated(Plain):
    pass


class Model(pydantic.BaseModel):
    id: int
    stock: int = 0
    name: str = ""
    price: Decimal = Decimal(0)
    opens: datetime.time = datetime.time(9)
    folder: pathlib.Path | None = None
    sizes: list[int] = []


class WithValidator(Model):
    @pydantic.field_validator("name")
    @classmethod
    def stripped(cls, name):
        return name.strip()


@pytest.mark.parametrize("cls", [Plain, Validated, Model, WithValidator])
def test_a_value_of_another_type_is_refused(db, cls):
    table = Table("updated_shop", cls, key="id")
    table.put(db, cls(id=1))
    wrong = {"stock": [True, "5"], "name": [b"a"], "price": [0.1, "1"], "opens": [10], "folder": ["a"]}
    for name, values in (wrong | {"sizes": [["5"], [True], "5", (5,)]}).items():
        for value in values:
            with pytest.raises(RowError) as raised:
                table.update(db, 1, **{name: value})
            assert raised.value.field == name
    assert table.get(db, 1) == cls(id=1)

    new = table.update(db, 1, stock=3.0, price=2, sizes=[5], folder=pathlib.Path("a"))
    assert new == table.get(db, 1) == cls(id=1, stock=3, price=Decimal(2), sizes=[5], folder=pathlib.Path("a"))
    assert (type(new.stock), type(new.price)) == (int, Decimal)


class Address(pydantic.BaseModel):
    zip: int


class Account(pydantic.BaseModel):
    id: int
    cents: Annotated[int, pydantic.BeforeValidator(lambda value: int(str(value).removesuffix(" ct")))] = 0
    password: pydantic.SecretStr | None = None
    home: Address | None = None
    sizes: pydantic.Json[list[int]] | None = None
    limits: pydantic.Json[list[int]] = pydantic.Field("[]", validate_default=True)


def test_validators_and_the_types_of_pydantic_still_convert_their_input(db):
    table = Table("updated_account", Account, key="id")
    table.put(db, Account(id=1))
    changes = {"cents": "5 ct", "password": "secret", "home": {"zip": 7}, "sizes": "[1]", "limits": "[2]"}
    assert table.update(db, 1, **changes) == table.get(db, 1) == Account(id=1, **changes)


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (list[pydantic.AwareDatetime], [datetime.datetime(2026, 3, 25, tzinfo=datetime.UTC)]),
        (Counter[str], Counter("ab")),
        (OrderedDict[str, int], OrderedDict(a=1)),
        (list[Fraction], [Fraction(1, 3)]),
    ],
)
def test_a_container_with_a_class_that_only_pydantic_knows_takes_its_value(db, hint, value):
    cls = pydantic.create_model("Row", id=(int, ...), held=(hint, ...))
    table = Table("container", cls, key="id")
    row = table.put(db, cls(id=1, held=value))
    assert table.update(db, 1, held=value) == row
    table.upsert(db, row)


@pytest.mark.parametrize(("hint", "default", "stored"), [(Decimal, 0.0, Decimal(0)), (set[str], [], set())])
def test_an_upsert_converts_a_default_as_a_put_does(db, hint, default, stored):
    cls = pydantic.create_model("Row", id=(int, ...), held=(hint, default))
    table = Table("defaulted", cls, key="id")
    for _ in range(2):
        table.upsert(db, cls(id=1))
        assert table.get(db, 1).held == stored
