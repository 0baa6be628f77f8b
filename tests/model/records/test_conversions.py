"""A value of another class than the declared one is converted with all that it holds, or it is refused."""

import collections
import dataclasses
import datetime
import decimal
import enum
import functools
import itertools
import pathlib
import sys
import typing
import uuid

import msgspec
import pydantic
import pytest

from pytikv.model import RowError, Sequence, Table
from pytikv.model.records.codecs import RowCodec
from pytikv.model.records.kinds import records_of
from tests.support.cases import each_pair, each_value

# Both are valid base64, so JSON can take each for the other.
TEXT, BYTES = "abcd", b"abcd"
DECLARED = [str, bytes, pathlib.PurePosixPath, pydantic.SecretStr, pydantic.SecretBytes]
LIBRARIES = ["dataclass", "struct", "model", "pydantic dataclass"]


def class_with(library, hint):
    fields = [("id", int), ("value", hint)]
    if library == "struct":
        return msgspec.defstruct("Row", fields)
    if library == "model":
        return pydantic.create_model("Row", **{name: (one, ...) for name, one in fields})
    cls = dataclasses.make_dataclass("Row", fields)
    return cls if library == "dataclass" else pydantic.dataclasses.dataclass(cls)


def unchecked(cls, value):
    """Return a record whose field was assigned, which no library validates."""
    if issubclass(cls, pydantic.BaseModel):
        return cls.model_construct(id=1, value=value)
    if issubclass(cls, msgspec.Struct):
        return cls(1, value)
    record = object.__new__(cls)
    vars(record).update(id=1, value=value)
    return record


def inner(hint):
    return dataclasses.make_dataclass("Inner", [("part", hint)])


SHAPES = {
    "field": (lambda hint: hint, lambda value: value, lambda held: held),
    "list": (lambda hint: list[hint], lambda value: [value], lambda held: held[0]),
    "list for a set": (lambda hint: set[hint], lambda value: [value], lambda held: held.pop()),
    "dict": (lambda hint: dict[str, hint], lambda value: {"a": value}, lambda held: held["a"]),
    "dict for a record": (lambda hint: list[inner(hint)], lambda value: [{"part": value}], lambda held: held[0].part),
    "record for a dict": (
        lambda hint: list[dict[str, hint]],
        lambda value: [inner(object)(value)],
        lambda held: held[0]["part"],
    ),
}
"""Each has functions that wrap a type, wrap a value, and unwrap a value."""


def content(value):
    value = getattr(value, "get_secret_value", lambda: value)()
    return value if isinstance(value, bytes) else str(value).encode()


@pytest.mark.parametrize(
    ("library", "shape"),
    # Either msgspec or pydantic converts the value, and both get every shape.
    [*zip(itertools.cycle(LIBRARIES[:2]), SHAPES), *zip(itertools.cycle(LIBRARIES[2:]), SHAPES)],
)
def test_text_and_bytes_keep_their_content_or_are_refused(db, library, shape):
    of_hint, of_value, unwrap = SHAPES[shape]
    kept = 0
    with db.begin() as txn:
        for at, hint in enumerate(DECLARED):
            cls = class_with(library, of_hint(hint))
            for codec in ("json", "msgpack"):
                table = Table(f"{codec}{at}", cls, key="id", codec=codec)
                for value in (TEXT, BYTES):
                    try:
                        table.put(txn, unchecked(cls, of_value(value)))
                    except RowError:
                        continue
                    kept += 1
                    assert content(unwrap(table.get(txn, 1).value)) == BYTES, (hint, codec, value)
    # Only pydantic makes a set of a list.
    assert kept >= 4 or shape == "list for a set"


def test_a_record_that_becomes_a_dict_keeps_its_numbers(db):
    cls = class_with("dataclass", list[dict])
    table, part = Table("row", cls, key="id"), inner(float)
    assert table.put(db, cls(1, [part(1.5)])).value == [{"part": 1.5}]
    with pytest.raises(RowError, match="JSON cannot store NaN"):
        table.put(db, cls(1, [part(float("nan"))]))


@pytest.mark.parametrize("codec", ["json", "msgpack"])
@pytest.mark.parametrize(
    ("base", "arguments"),
    [
        (datetime.datetime, (2026, 1, 2, 3, 4, 5, 6, datetime.UTC)),
        (datetime.datetime, (2026, 1, 2)),
        (datetime.date, (2026, 1, 2)),
        (datetime.time, (3, 4)),
        (datetime.timedelta, (1, 2, 3)),
        (uuid.UUID, ("0" * 32,)),
    ],
)
def test_a_subclass_of_a_time_is_stored_without_pydantic(db, monkeypatch, codec, base, arguments):
    cls = class_with("dataclass", base)
    table = Table("row", cls, key="id", codec=codec)
    monkeypatch.delitem(sys.modules, "pydantic_core")
    table.put(db, cls(1, type("Frozen", (base,), {})(*arguments)))
    assert table.get(db, 1) == cls(1, base(*arguments))


class State(enum.Enum):
    NEW = "new"


@pytest.mark.parametrize("library", [dataclasses.make_dataclass, msgspec.defstruct])
@pytest.mark.parametrize(("hint", "default"), [(decimal.Decimal, 0), (State, "new")])
def test_a_default_of_another_class_does_not_lock_old_rows(db, library, hint, default):
    fields = [("id", int), ("count", int), ("rev", int, 0)]
    old = Table("row", library("Old", fields), key="id", revision="rev")
    old.put_many(db, [old.cls(1, 0), old.cls(2, 0)])
    new = Table("row", library("New", [*fields, ("added", hint, default)]), key="id", revision="rev")
    new.update(db, 1, count=1)
    new.put(db, new.get(db, 2))
    assert [(type(row.added), row.added) for row in new.select().iter(db)] == [(hint, hint(default))] * 2


@each_pair(
    pytest.mark.parametrize("slots", [False, True]),
    pytest.mark.parametrize("codec", ["json", "msgpack"]),
    pytest.mark.parametrize(("hint", "default"), [(str, "free"), (tuple[int, ...], (1,))]),
)
def test_a_put_stores_the_default_that_an_old_row_was_read_with(db, slots, codec, hint, default):
    def release(*added):
        cls = dataclasses.make_dataclass("Row", [("id", int), *added], slots=slots)
        return Table("row", cls, key="id", codec=codec)

    first, second, third = release(), release(("plan", hint, default)), release(("plan", hint))
    first.put(db, first.cls(1))
    second.put(db, second.get(db, 1))
    assert third.get(db, 1).plan == default


@dataclasses.dataclass
class Page:
    id: int | None = None

    @functools.cached_property
    def url(self):
        return f"/{self.id}"


def test_the_returned_record_has_nothing_cached_from_before_its_id(db):
    given = Page()
    assert given.url == "/None"
    assert Table("page", Page, key="id", ids=Sequence("page")).put(db, given).url == "/1"


@dataclasses.dataclass
class Article:
    id: int | None = None
    slug: str = dataclasses.field(init=False)

    def __post_init__(self):
        self.slug = f"article-{self.id}"


def test_a_derived_field_that_is_out_of_date_is_named_as_such(db):
    with pytest.raises(RowError, match=r"field 'slug'.*If the class computes it, make it a property"):
        Table("article", Article, key="id", ids=Sequence("article")).put(db, Article())


@pytest.mark.parametrize("shape", ["field", "list", "dict"])
@pytest.mark.parametrize(("hint", "value"), [(decimal.Decimal, 1999), (float, "1999"), (decimal.Decimal, 19.5)])
def test_a_conversion_does_not_hide_a_validator_that_changes_its_result(db, shape, hint, value):
    of_hint, of_value, _ = SHAPES[shape]
    cls = class_with("model", of_hint(typing.Annotated[hint, pydantic.AfterValidator(lambda cents: cents / 100)]))
    with pytest.raises(RowError, match=r"field 'value'.*changes every time it is read"):
        Table("row", cls, key="id").put(db, unchecked(cls, of_value(value)))


@pytest.mark.parametrize("codec", ["json", "msgpack"])
@each_value(
    pytest.mark.parametrize("shape", ["field", "list", "dict"]),
    pytest.mark.parametrize(
        "values",
        [
            [decimal.Decimal("0.07"), decimal.Decimal("0.19")],
            [(1, "a"), (1, (b"\xff",))],
            [datetime.timedelta(1), datetime.timedelta(2)],
            [datetime.date(2026, 1, 2), "never", 0.5],
        ],
        ids=str,
    ),
)
def test_a_model_reads_an_enum_whose_values_are_stored_in_another_form(db, codec, shape, values):
    of_hint, of_value, _ = SHAPES[shape]
    choices = enum.Enum("Choices", {f"M{at}": value for at, value in enumerate(values)})
    cls = class_with("model", of_hint(choices | None))
    table = Table("row", cls, key="id", codec=codec)
    for member in choices:
        record = cls(id=1, value=of_value(member))
        assert table.put(db, record) == table.update(db, 1, id=1) == table.get(db, 1) == record
        assert table.get(db, 1, fields=["value"]) == {"value": record.value}


class Doctor(pydantic.BaseModel):
    id: int
    first_name: str = pydantic.Field("", alias="firstName")
    boss: "Doctor | None" = None

    def __init__(self, **data):
        super().__init__(**data)


def test_an_own_init_gets_the_aliases_that_it_needs(db):
    table, boss = Table("doctor", Doctor, key="id"), Doctor(id=2, firstName="Bo")
    table.put(db, Doctor(id=1, firstName="Ada", boss=boss))
    assert table.update(db, 1, first_name="Al") == table.get(db, 1) == Doctor(id=1, firstName="Al", boss=boss)


def test_a_validator_that_refuses_the_stored_form_is_named_as_the_cause(db):
    def parsed(value):
        return datetime.date(*map(int, reversed(value.split(".")))) if isinstance(value, str) else value

    cls = class_with("model", typing.Annotated[datetime.date, pydantic.BeforeValidator(parsed)])
    with pytest.raises(RowError, match=r"field 'value'.*validator must also accept the stored form"):
        Table("row", cls, key="id").put(db, cls(id=1, value="01.02.1990"))


class Cat(pydantic.BaseModel):
    kind: typing.Literal["cat"] = "cat"
    data: str


class Dog(pydantic.BaseModel):
    kind: typing.Literal["dog"] = "dog"
    data: bytes


class Tagged(typing.NamedTuple):
    name: str
    data: bytes


class Name(str):
    __slots__ = ()


def test_a_model_finds_bytes_and_members_within_unions_and_containers():
    level, raw = enum.Enum("Level", "LOW"), b"\xff"
    for hint, values in [
        (Cat | Dog, [Cat(data=TEXT), Dog(data=raw)]),
        (dict[str, str] | Dog, [{"data": TEXT, "other": TEXT}]),
        (Cat | dict[str, bytes], [{"a": raw}]),
        (bytes | str, [TEXT]),
        (bytes | typing.Literal[State.NEW] | None, [State.NEW, raw, None]),
        (int | bytes, [1, raw]),
        (str | dict[str, str] | list[bytes], [[raw], {"a": TEXT}]),
        (bytes | list[bytes], [[raw], raw]),
        (tuple[str, bytes, str], [(TEXT, raw, TEXT)]),
        (tuple[bytes, ...], [(raw, raw, raw)]),
        (Tagged, [Tagged(TEXT, raw)]),
        (dict[level, str], [{level.LOW: TEXT}]),
        (dict[bytes, str], [{raw: TEXT}]),
        (pydantic.Secret[bytes], [raw]),
        (pydantic.RootModel[list[bytes]], [[raw]]),
        (pydantic.InstanceOf[Name] | int, [Name("a"), 1]),
    ]:
        cls = class_with("model", hint)
        codec = RowCodec(records_of(cls, "row"), "json")
        for record in (cls(id=1, value=value) for value in values):
            assert codec.decode_one(codec.encode(record)) == record, hint


def test_number_keys_are_read_in_ascending_order_at_any_depth():
    given, ordered = {100: 0, 20: 0}, {20: 0, 100: 0}
    for hint, value, expected in [
        (list[dict[int, int] | None], [given, None], [ordered, None]),
        (dict[str, dict[int, int]], {"100": given, "20": given}, {"100": ordered, "20": ordered}),
        (collections.OrderedDict[int, int], given, given),
        (pydantic.RootModel[dict[int, int]], given, ordered),
    ]:
        cls = class_with("model", hint)
        codec = RowCodec(records_of(cls, "row"), "json")
        assert repr(codec.decode_one(codec.encode(cls(id=1, value=value)))) == repr(cls(id=1, value=expected))
