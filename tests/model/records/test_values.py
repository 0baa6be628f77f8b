"""The one conversion of values for keys, conditions and updates, and what it knows about a type."""

import dataclasses
import datetime
import enum
from decimal import Decimal
from typing import Any, Literal, NamedTuple

import numpy as np
import pydantic
import pytest

from pytikv.model import Ref, RowError, Table
from pytikv.model.records.fields import classes_of
from pytikv.model.records.values import Subject, ValueType, comparable, fits

Month = enum.Enum("Month", list("ABCDEFGHIJKL"))
NOON = datetime.datetime(2026, 3, 25, 12)


class Point(NamedTuple):
    x: float
    y: Decimal


def type_of(hint, **options):
    return ValueType(Subject("row", object, "value"), hint, classes_of(hint), **options)


def test_a_callers_value_is_converted_if_it_stands_for_one_value():
    for hint, given, typed, in_keys in [
        (int | float, 1, 1, 1.0),
        (float, 1, 1.0, 1.0),
        (int, 1.0, 1, 1),
        (int, None, None, None),
        (Month, 1, Month.A, Month.A),
        (type("Name", (str,), {}), "a", "a", "a"),
        (Point, (1, 2, 3), (1.0, Decimal(2), 3), (1.0, Decimal(2), 3)),
        (tuple[float], (1, 2), (1.0, 2), (1.0, 2)),
        (tuple[float, ...], (1, 2), (1.0, 2.0), (1.0, 2.0)),
        (tuple[float] | tuple[Decimal], (1,), (1,), (1,)),
    ]:
        assert repr((type_of(hint).typed(given), type_of(hint).in_keys(given))) == repr((typed, in_keys))


def test_only_a_records_own_value_is_converted_because_it_is_equal():
    for hint, given, expected in [
        (Decimal, 0.5, Decimal("0.5")),
        (int, True, 1),
        (bool, 0, False),
        (int, Month.B, 2),
        (int, np.int64(3), 3),
        (float, Decimal(2), 2.0),
        (int, Decimal("1e4000"), 10**4000),
    ]:
        assert repr(type_of(hint).typed(given, is_held=True)) == repr(expected)
        for convert in (type_of(hint).typed, type_of(hint).in_keys):
            with pytest.raises(RowError, match="so it cannot be"):
                convert(given)


def test_values_that_fit_in_no_case():
    for hint, given, words in [
        *((int, one, "contains int") for one in (1.5, float("nan"), "1", (1,), Decimal("1e4001"))),
        (str, Month.A, "contains str"),
        (float, 10**400, "too large"),
        (datetime.date, NOON, "contains date"),
        (Month, True, "the values are 1, 2, .* 9, 10$"),
    ]:
        with pytest.raises(RowError, match=words):
            type_of(hint).typed(given, is_held=True)
    assert all(fits(value, (object,)) for value in (True, NOON))
    assert all(fits(value, (int, bool, datetime.date, datetime.datetime)) for value in (True, NOON))


def test_conditions_compare_plain_tuples_and_times_in_utc():
    assert repr(type_of(Point).convert(Point(1, 2))) == "(1.0, Decimal('2'))"
    assert type_of(datetime.datetime).convert(NOON) is NOON
    with pytest.raises(RowError, match="has no time zone"):
        type_of(list[datetime.datetime], needs_zone=True).element(is_computed=False).convert(NOON)
    earliest = datetime.datetime.fromisoformat("0001-01-01T00:00+01:00")
    assert comparable(earliest) is earliest


def test_the_classes_that_elements_have_in_keys():
    for hint, is_computed, classes, is_loose, stored in [
        (list[float] | None, False, {float}, False, 1.0),
        (list[float], True, {float, int}, True, 1),
        (tuple[int | float, ...], False, {float, int}, True, 1),
        (dict[Month, str], True, {int}, False, Month.A),
        (tuple[str, int, None], False, {str, int}, True, 1),
        (list, False, None, True, 1),
        (Literal[1], False, None, True, 1),
        (Any, True, None, True, 1),
    ]:
        element = type_of(hint).element(is_computed=is_computed)
        assert (element.key_classes, element.is_loose) == (classes, is_loose), hint
        assert repr(element.in_keys(1, is_held=True)) == repr(stored), hint


def test_only_literals_have_choices():
    hints = [Literal[Month.B, "a"] | None, Literal["a"] | int, None]
    assert [type_of(hint).choices for hint in hints] == [(2, "a"), None, None]


Limit = enum.IntEnum("Limit", {"HOT": 30})


@pytest.mark.parametrize("whole", [Limit.HOT, enum.IntFlag("Bits", {"ALL": 30}).ALL, type("Id", (int,), {})(30)])
def test_a_subclass_of_int_has_the_key_of_its_int(whole):
    for hint in (float, float | None, int | float, float | Decimal):
        for is_held in (False, True):
            assert repr(type_of(hint).in_keys(whole, is_held=is_held)) == "30.0", hint
    assert repr(type_of(tuple[float, int]).in_keys((whole, 1))) == "(30.0, 1)"
    assert repr(type_of(list[float]).element(is_computed=False).convert(whole)) == "30.0"


def test_a_declared_subclass_of_int_stays_beside_floats():
    for hint in (Limit | float, Limit | int | float):
        assert type_of(hint).in_keys(Limit.HOT) is Limit.HOT


@dataclasses.dataclass
class Reading:
    degrees: float


def test_a_member_of_an_int_enum_is_searched_among_floats(db):
    readings = Table("reading", Reading, key="degrees")
    readings.put_many(db, map(Reading, [10.0, 30.0, 40.0]))
    assert readings.select(readings.c.degrees > Limit.HOT).all(db) == [Reading(40.0)]
    assert readings.get(db, Limit.HOT) == Reading(30.0)


def test_a_parent_is_found_by_an_enum_of_bools(db):
    Answer = enum.Enum("Answer", {"YES": True, "NO": False})
    Option = pydantic.create_model("Option", answer=(Answer, ...))
    Vote = pydantic.create_model("Vote", id=(int, ...), answer=(Answer, ...))
    options = Table("option", Option, key="answer")
    votes = Table("vote", Vote, key="id", index=["answer"], refs={"answer": Ref(options)})
    option = options.put(db, Option(answer=Answer.YES))
    vote = votes.put(db, Vote(id=1, answer=Answer.YES))
    assert votes.select().with_related(options).all(db) == [(vote, option)]
