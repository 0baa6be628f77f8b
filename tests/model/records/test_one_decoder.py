"""Single fields are decoded only for classes on the short list, and types and defaults are those of the decoder."""

import dataclasses
import datetime
import enum
import ipaddress
import uuid
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

from pytikv.model import RowError, Table
from pytikv.model.records.fields import view_of
from pytikv.model.records.kinds import records_of
from tests.support.table_parts import bound_table


def dataclass(hint, default=dataclasses.MISSING, **namespace):
    field = default if isinstance(default, dataclasses.Field) else dataclasses.field(default=default)
    return dataclasses.make_dataclass("Row", [("id", int), ("value", hint, field)], namespace=namespace)


def model(hint, default=..., **config):
    return pydantic.create_model("Row", __config__=config, id=int, value=(hint, default))


class Lenient(enum.Enum):
    A = "a"

    @classmethod
    def _missing_(cls, value):
        return cls.A


class Point(NamedTuple):
    x: float
    y: float


@dataclasses.dataclass
class Box[T]:
    value: T


@dataclasses.dataclass(frozen=True, slots=True)
class Frozen:
    id: int


@dataclasses.dataclass
class Owned(Box[uuid.UUID]):
    id: int


@pydantic.dataclasses.dataclass(config={"str_strip_whitespace": True})
class Checked:
    id: int
    name: Annotated[str, pydantic.AfterValidator(str.lower)] = pydantic.Field(default="none", alias="Name")
    tags: list[str] = pydantic.Field(default_factory=list)

    def __post_init__(self):
        self.tags = sorted(self.tags)


PLAIN = {
    "containers": dataclass(dict[str, list[Decimal | None]], dataclasses.field(default_factory=dict)),
    "nested": dataclass(tuple[Frozen, Point, Box[int], Any]),
    "remark": dataclass(Annotated[int | msgspec.UnsetType, "a remark"], msgspec.UNSET),
    "nested default": model(Any, {"a": [enum.Enum("Size", "SMALL").SMALL]}),
    "aware time": model(pydantic.AwareDatetime),
    "serializer for JSON": model(Annotated[int, pydantic.PlainSerializer(str, when_used="json")]),
    "generic base": Owned,
    "constraint": dataclass(Annotated[int, msgspec.Meta(ge=0)], 1),
    "struct": msgspec.defstruct("Row", [("id", int), ("tags", list[str], [])], rename="camel", frozen=True),
    "model": model(list[datetime.date] | Literal["a"] | None, None, frozen=True),
    "model with a constraint": model(Decimal, pydantic.Field(Decimal(1), ge=0, alias="Value")),
}
UNKNOWN = {
    "type variable": Box,
    "factory": dataclass(uuid.UUID, dataclasses.field(default_factory=uuid.uuid4)),
    "default of an unknown class": dataclass(int, pydantic.Field(3)),
    "annotation": dataclass(Annotated[int, object()]),
    "subclass of str": dataclass(type("Name", (str,), {})),
    "enum with _missing_": dataclass(Lenient),
    "__post_init__": dataclass(int, __post_init__=lambda self: None),
    "class without a module": dataclass(int, __post_init__=lambda self: None, __module__="builtins"),
    "__getattr__": dataclass(int, __getattr__=lambda self, name: object.__getattribute__(self, name)),
    "nested hook": dataclass(list[dataclass(int, __post_init__=lambda self: None)]),
    "pydantic dataclass": Checked,
    "validator": model(list[Annotated[str, pydantic.AfterValidator(str.lower)]]),
    "converting constraint": model(Annotated[str, pydantic.StringConstraints(to_lower=True)]),
    "setting": model(str, str_to_lower=True),
    "validated default": model(int, pydantic.Field("1", validate_default=True)),
    "factory that reads fields": model(int, pydantic.Field(default_factory=lambda data: data["id"])),
    "serializer": model(Annotated[int, pydantic.PlainSerializer(str)]),
    "unknown class within a default": model(Any, {"a": [object()]}),
    "type of pydantic": model(pydantic.IPvAnyAddress),
}


@pytest.mark.parametrize("name", [*PLAIN, *UNKNOWN])
def test_only_listed_constructs_allow_single_fields(name):
    assert records_of((PLAIN | UNKNOWN)[name], "row").has_exact_fields == (name in PLAIN)


def test_the_view_has_the_types_and_defaults_of_the_library():
    assert [(one.name, one.hint) for one in view_of(Owned).fields] == [("value", uuid.UUID), ("id", int)]
    assert view_of(Box[list[int]]).fields[0].hint == list[int]
    assert [one.constant for one in view_of(Checked).fields] == [(), ("none",), ([],)]
    assert [one.is_required for one in view_of(Checked).fields] == [True, False, False]


@pytest.mark.parametrize("method", ["delete_in_steps", "backfill"])
def test_a_call_that_changes_rows_does_not_decode_single_fields(db, monkeypatch, method):
    table = Table("row", Owned, key="id", index=["value"])
    table.put_many(db, [Owned(uuid.UUID(int=id), id) for id in (1, 2)])
    for name in ("decode_fields", "decode_page_fields", "stored_fields"):
        monkeypatch.setattr(bound_table(table).codec, name, None)
    function = [lambda _: {"value": uuid.UUID(int=9)}] if method == "backfill" else []
    other = table.c.value != uuid.UUID(int=1)
    assert getattr(table.select(other, table.c.id > 0), method)(db, *function).changed == 1
    assert table.get(db, 1) == Owned(uuid.UUID(int=1), 1)


@pytest.mark.parametrize("codec", ["json", "msgpack"])
def test_old_rows_of_a_pydantic_dataclass_get_its_defaults_and_validators(db, codec):
    before = dataclasses.make_dataclass("Before", [("id", int), ("name", str)])
    Table("row", before, key="id", codec=codec).put(db, before(1, " Ada "))
    table = Table("row", Checked, key="id", codec=codec)
    assert table.get(db, 1) == Checked(1, Name="ada")
    assert table.get(db, 1, fields=["name", "tags"]) == {"name": "ada", "tags": []}
    assert table.update(db, 1, name="BOB") == table.get(db, 1) == Checked(1, Name="bob")
    with pytest.raises(RowError, match="'tags'"):
        table.update(db, 1, tags=5)


@pytest.mark.parametrize("outer", [dataclass, model, lambda hint: msgspec.defstruct("Row", ["id", ("value", hint)])])
def test_a_nested_pydantic_dataclass_gets_them_too(db, outer):
    @pydantic.dataclasses.dataclass
    class Inner:
        name: Annotated[str, pydantic.AfterValidator(str.lower)]
        size: int = pydantic.Field(default=3)

    inner = dataclasses.make_dataclass("Inner", [("name", str)])
    before = dataclass(list[inner])
    Table("row", before, key="id").put(db, before(1, [inner("Ada")]))
    table = Table("row", outer(list[Inner]), key="id")
    assert table.get(db, 1).value == [Inner("ada", 3)]


def test_an_address_of_any_version_is_compared_as_the_record_has_it(db):
    table = Table("row", model(pydantic.IPvAnyAddress), key="id")
    table.put_many(db, [table.cls(id=1, value="10.0.0.1"), table.cls(id=2, value="::1")])
    for given in ("::1", ipaddress.ip_address("::1")):
        assert [row.id for row in table.select(table.c.value == given).allow_scan().iter(db)] == [2]
    with pytest.raises(RowError, match="IPv4Address or IPv6Address, so it cannot be 'here'"):
        table.select(value="here").allow_scan().count(db)


@pytest.mark.parametrize("hint", [tuple[float, float], tuple[float, ...], tuple[Decimal, float], Point])
def test_the_members_of_a_key_are_converted(db, hint):
    table = Table("row", dataclass(hint), key="value")
    stored = table.put(db, table.cls(1, Point(52, 13.4) if hint is Point else (52, 13.4)))
    assert table.get(db, (52, 13.4)) == table.get(db, stored.value) == table.by(db, value=(52, 13.4)) == stored
    assert table.update(db, (52, 13.4), id=2).id == 2
    assert table.delete(db, (52, 13.4))


@pytest.mark.parametrize("make", [dataclass, lambda hint: model(hint, strict=True)])
@pytest.mark.parametrize(("hint", "given", "stored"), [(Decimal, 0, Decimal(0)), (int, 2.0, 2), (float, 2, 2.0)])
def test_an_update_converts_a_value_as_a_condition_does(db, make, hint, given, stored):
    table = Table("row", make(hint), key="id")
    table.put(db, table.cls(id=1, value=hint(7)))
    assert repr(table.update(db, 1, value=given).value) == repr(table.get(db, 1).value) == repr(stored)


def test_put_returns_a_time_with_the_zone_that_is_stored(db):
    table = Table("row", dataclass(datetime.datetime), key="id")
    stored = table.put(db, table.cls(1, datetime.datetime(2026, 3, 15, tzinfo=ZoneInfo("Europe/Berlin"))))
    assert repr(stored) == repr(table.get(db, 1))


def test_a_validator_that_takes_only_texts_leaves_stored_values_alone(db):
    @pydantic.dataclasses.dataclass
    class Row:
        id: int
        tags: Annotated[list[str], pydantic.BeforeValidator(lambda text: text.split(","))]

    table = Table("row", Row, key="id")
    assert table.put(db, Row(1, "a,b")).tags == table.get(db, 1).tags == ["a", "b"]


@pytest.mark.parametrize("hint", [Any, list[Any]])
def test_a_value_that_is_nested_too_deeply_is_refused(db, hint):
    table, value = Table("row", dataclass(hint), key="id"), []
    # Python 3.14 allows as many levels as fit into the stack.
    for _ in range(200_000):
        value = [value]
    with pytest.raises(RowError):
        table.put(db, table.cls(1, value))
