"""A change is judged by the value that a row without the field gets, and not only by the presence of a default."""

import dataclasses
import datetime
import enum
import uuid
from decimal import Decimal
from typing import Annotated, Any

import msgspec
import pydantic
import pytest

from pytikv.model import SchemaError, Sequence, Table, accept, plan
from tests.model.inferred.changed_tables import assert_refused, db, record, running, table

__all__ = ["db"]


class Color(enum.Enum):
    RED = "red"


class Home(pydantic.BaseModel):
    city: str = ""


def model(**fields):
    return pydantic.create_model("Row", **fields)


def struct(**fields):
    listed = [(name, *kind) if isinstance(kind, tuple) else (name, kind) for name, kind in fields.items()]
    return msgspec.defstruct("Row", listed)


def validated_dataclass(**fields):
    return pydantic.dataclasses.dataclass(record(**fields))


def validated(function, hint, default, **options):
    validators = {"check": pydantic.field_validator("x")(function)}
    field = pydantic.Field(default, **options)
    return table(pydantic.create_model("Row", id=int, x=(hint, field), __validators__=validators))


def to_decide(db, one):
    return [(step.action, step.name) for step in plan(db, [one]) if step.action in ("unsafe", "note")]


def assert_welcome(db, one):
    assert to_decide(db, one) == []
    before = one.get(db, 1)
    one.put(db, before)
    assert one.get(db, 1) == before


each_kind = pytest.mark.parametrize("make", [record, struct, model, validated_dataclass])
UNFIT = [
    (Decimal, 0.19, r"x: Decimal = Decimal\('0.19'\)"),
    (datetime.date, "2020-01-01", r"x: date = datetime.date\(2020, 1, 1\)"),
    (Color, "red", r"x: Color = Color.RED"),
    (str, None, r"x: str \| None = None"),
    (list[str], None, r"x: list\[str\] \| None = None"),
    (int, "many", r"x: int \| None = None"),
]
FITTING = [
    *((float, 0), (Decimal, 0), (Decimal, Decimal("0.19")), (int | None, None), (Color, Color.RED), (Any, None)),
    *((bytes, b"\xff"), (tuple[int, ...], (1,)), (frozenset[str], frozenset("a")), (uuid.UUID, uuid.UUID(int=0))),
    *((datetime.datetime, datetime.datetime(2020, 1, 1)), (datetime.timedelta, datetime.timedelta(1))),
]


@pytest.mark.long(after=2)
@each_kind
@pytest.mark.parametrize(("hint", "default", "line"), UNFIT)
def test_a_new_default_that_does_not_fit_is_refused_with_the_line_to_write(db, make, hint, default, line):
    running(db, table(make(id=int)))
    new = table(make(id=int, x=(hint, default)))
    assert_refused(db, new, "t.x", line)
    assert to_decide(db, new) == [("unsafe", "x")]


@pytest.mark.long(after=1)
@each_kind
@pytest.mark.parametrize(("hint", "default"), FITTING)
def test_a_new_default_that_is_stored_as_an_equal_value_is_welcome(db, make, hint, default):
    running(db, table(make(id=int)))
    assert_welcome(db, table(make(id=int, x=(hint, default))))


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    "field",
    [
        (str, pydantic.Field("", min_length=1)),
        (Annotated[str, pydantic.AfterValidator(str.lower)], "EN"),
        (list[int], pydantic.Field(default_factory=lambda: ["1"])),
        (Home, Home.model_construct(city=None)),
    ],
)
def test_constraints_validators_and_nested_values_count(db, field):
    running(db, table(model(id=int)))
    assert_refused(db, table(model(id=int, x=field)), "t.x", "its default")


@pytest.mark.long(after=1)
@pytest.mark.parametrize(
    "field",
    [
        (Decimal, pydantic.Field(0.19, validate_default=True)),
        (Home, Home()),
        (pydantic.SecretStr, pydantic.SecretStr("")),
        (pydantic.Json[list[int]] | None, None),
    ],
)
def test_the_types_of_pydantic_are_welcome(db, field):
    running(db, table(model(id=int)))
    assert_welcome(db, table(model(id=int, x=field)))


@pytest.mark.long(after=1)
@each_kind
def test_the_default_of_a_nested_field_is_judged(db, make):
    old = make(city=(str, ""))
    running(db, table(make(id=int, home=old)), home=old())
    assert_refused(db, table(make(id=int, home=make(city=(str, ""), zip=(str, None)))), "t.home.zip", "zip: str")


def test_a_field_that_the_release_before_has_is_not_judged(db):
    def release(**fields):
        cls = model(id=(int | None, None), phone=(str, None), **fields)
        return Table("t", cls, key="id", ids=Sequence("t"))

    running(db, release(), phone="1")
    assert_welcome(db, release(age=(int, 0)))


def fill(cls, value):
    return value or uuid.uuid4().hex


def derive(cls, value, info):
    return value or info.data.get("id")


def compare(cls, value, info):
    assert value != info.data["id"]
    return value


def strip(cls, value):
    return value.strip()


@pytest.mark.long(after=1)
@pytest.mark.parametrize("function", [fill, derive])
def test_a_new_default_that_a_validator_computes_is_refused(db, function):
    running(db, table(model(id=int)))
    assert_refused(db, validated(function, str | int | None, None, validate_default=True), "t.x", "validator.*backfill")


def test_a_validator_that_fails_for_the_default_is_refused(db):
    running(db, table(model(id=int)))
    assert_refused(db, validated(strip, str | None, None), "t.x", "let its validator")


@pytest.mark.long(after=1)
@pytest.mark.parametrize(("function", "options"), [(strip, {"validate_default": True}), (strip, {}), (compare, {})])
def test_a_validator_that_keeps_the_default_is_welcome(db, function, options):
    running(db, table(model(id=int)))
    assert_welcome(db, validated(function, str, "", **options))


def assert_adds_no_row(db, one, subject):
    assert [(step.action, step.subject) for step in plan(db, [one]) if step.is_refused] == [("unsafe", subject)]
    assert one.get(db, 1) == one.cls(id=1)
    with pytest.raises(SchemaError, match=f"nothing was written.*no constant default.*accept {subject}"):
        one.put(db, one.cls(id=2))


def test_removing_a_field_with_a_computed_default_needs_a_review(db):
    running(db, table(token=(uuid.UUID, dataclasses.field(default_factory=uuid.uuid4))))
    new = table()
    assert_adds_no_row(db, new, "t.token")
    accept(db, [new], ["t.token"])
    assert new.put(db, new.cls(2)) == new.get(db, 2)


def test_removing_a_field_whose_validator_gets_its_default_needs_a_review(db):
    running(db, validated(fill, str | None, None, validate_default=True))
    assert_adds_no_row(db, table(model(id=int)), "t.x")


def test_removing_a_field_with_a_constant_factory_or_a_plain_validator_is_welcome(db):
    running(db, table(tags=(list[str], dataclasses.field(default_factory=lambda: ["new"]))))
    assert_welcome(db, validated(strip, str, ""))
    assert_welcome(db, table(model(id=int)))
