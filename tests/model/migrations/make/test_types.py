"""Types from hints, their text in files, and how they compare."""

import collections
import datetime
import decimal
import enum
import itertools
import pathlib
import uuid
from typing import Annotated, Any, Literal, NewType, TypedDict

import msgspec
import pydantic
import pytest

import pytikv
from pytikv.model import Migrations
from pytikv.model.migrations import Limits
from pytikv.model.schema.definition.declared import schema_of
from pytikv.model.schema.definition.hints import type_of
from pytikv.model.schema.definition.subtypes import includes, joined
from pytikv.model.schema.definition.text import type_text
from pytikv.model.schema.definition.values import fault_of
from tests.model.migrations.make.folders import record, table

pytestmark = pytest.mark.python_version

DAY = datetime.date(2027, 1, 2)
NOON = datetime.datetime(2027, 1, 2, 12, tzinfo=datetime.timezone(datetime.timedelta(hours=1)))
Bits = enum.IntFlag("Bits", "A B")


class Page[T](pydantic.BaseModel):
    items: list[T] = []


@pytest.mark.parametrize(
    ("hint", "default", "text"),
    [
        (NewType("Id", int), 1, "int"),
        (float, float("inf"), "float"),
        (bytes, b"'\xff", "bytes"),
        (str, "'\"\\\n\u00e9 date", "str"),
        (pathlib.Path, pathlib.Path("a"), "str"),
        (pydantic.HttpUrl | None, None, "str | None"),
        (pydantic.SecretStr, ..., "str"),
        (pydantic.Json[int], ..., "Any"),
        (pydantic.UUID4, ..., "Annotated[UUID, Limits(uuid_version=4)]"),
        (pydantic.AwareDatetime, NOON, "Annotated[datetime, Limits(tz=True)]"),
        (pydantic.PositiveInt | None, 1, "Annotated[int, Limits(gt=0)] | None"),
        (pydantic.confloat(le=0.5), 0, "Annotated[float, Limits(le=0.5)]"),
        (pydantic.condate(ge=DAY), DAY, "Annotated[date, Limits(ge=date(2027, 1, 2))]"),
        (pydantic.condecimal(gt=0.1), decimal.Decimal(1), 'Annotated[Decimal, Limits(gt=Decimal("0.1"))]'),
        (pydantic.constr(pattern="^a"), "a", 'Annotated[str, Limits(pattern="^a")]'),
        (pydantic.constr(pattern=r"\p{L}"), "a", "str"),
        (pydantic.RootModel[list[int]], ..., "list[int]"),
        (Page[int], Page[int](items=[1]), 'Record("Page_int")'),
        (record("Empty"), ..., 'Record("Empty")'),
        (frozenset[int], frozenset({2, 1}), "set[int]"),
        (tuple[datetime.time, bool], (datetime.time(1), True), "tuple[time, bool]"),
        (dict[uuid.UUID, Any], {uuid.UUID(int=1): [1]}, "dict[UUID, Any]"),
        (collections.Counter[str], ..., "dict[str, Any]"),
        (Literal["b", 1, "a", None], "a", 'Literal[1] | Literal["a", "b"] | None'),
        (enum.Enum("Days", {"FIRST": DAY}), ..., "date"),
        (Annotated[datetime.datetime, pydantic.Field(gt=NOON)], ..., "datetime"),
        (Bits, Bits.A | Bits.B, 'IntFlag("Bits", {"A": 1, "B": 2})'),
    ],
)
def test_a_type_and_its_default_come_back_from_the_file(folder, hint, default, text):
    declared = table(pydantic.create_model("Row", id=(int, ...), x=(hint, default)))
    folder.make(declared)
    field = folder.finished["made"].fields["x"]
    assert field == schema_of(declared).fields["x"]
    assert (type_text(field.type), field.is_required) == (text, default is ...)


@pytest.mark.long
@pytest.mark.parametrize(
    ("hint", "value"),
    [(pydantic.AnyUrl, pydantic.AnyUrl("http://127.0.0.1/")), (TypedDict("Labels", {"a.b": int}), {"a.b": 1})],
)
def test_a_type_that_descriptions_have_in_another_form_is_adopted(folder, hint, value):
    declared = table({"x": hint})
    folder.make(declared)
    with pytikv.connect("embedded://:memory:") as db:
        declared.put(db, declared.cls(id=1, x=value))
        Migrations(folder.path).apply(db, stopped=True)
        assert declared.get(db, 1).x == value


LIMITED = [
    *((int, limits) for limits in ({"ge": 0}, {"gt": 0}, {"ge": 1, "lt": 4}, {"multiple_of": 2}, {"multiple_of": 4})),
    *((str, limits) for limits in ({"max_length": 1}, {"min_length": 1, "max_length": 2}, {"pattern": "b"})),
    (list[int], {"max_length": 1}),
]
HINTS = [
    *(int, str, bool, Any, int | None, int | str, Literal[0, 2], Literal["a"], Literal["a", "ab"], datetime.date),
    *(list[int], list[int | None], list[Literal[1]], tuple[int, int], dict[str, int], dict[str, str | None]),
    *(Annotated[cls, msgspec.Meta(**limits)] for cls, limits in LIMITED),
]
VALUES = [None, True, -1, 0, 1, 2, 4, 1.5, "", "a", "ab", "2027-01-02", [], [1], [1, 2], [None], {"a": 1}, {"a": None}]


def allowed(type_):
    return {repr(value) for value in VALUES if fault_of(type_, value) is None}


def test_values_fit_where_msgspec_decodes_them():
    for hint, value in itertools.product(HINTS, VALUES):
        try:
            msgspec.json.decode(msgspec.json.encode(value), type=hint)
        except msgspec.ValidationError:
            assert fault_of(type_of(hint), value), (hint, value)
        else:
            assert not fault_of(type_of(hint), value), (hint, value)


@pytest.mark.long
def test_inclusion_and_joins_agree_with_the_values():
    types = [(one, allowed(one)) for one in map(type_of, HINTS)]
    for (first, of_first), (second, of_second) in itertools.product(types, repeat=2):
        both = joined(first, second)
        assert of_first >= of_second or not includes(first, second)
        assert allowed(both) >= of_first | of_second
        assert includes(both, first)
        assert includes(both, second)


def test_digits_are_counted_as_pydantic_does():
    limits = {"max_digits": 4, "decimal_places": 2}
    adapter = pydantic.TypeAdapter(pydantic.condecimal(**limits))
    type_ = type_of(Annotated[decimal.Decimal, Limits(**limits)])
    for text in ("0", "12.34", "-12.340", "123.4", "1.234", "0.01", "0.001", "1E+1", "1E+2", "1E+999", "NaN"):
        try:
            adapter.validate_python(text)
        except pydantic.ValidationError:
            assert fault_of(type_, text), text
        else:
            assert not fault_of(type_, text), text
