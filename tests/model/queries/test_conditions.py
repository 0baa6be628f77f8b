"""Conditions as values: which rows they match, how they print, and what they refuse. No store is needed."""

import copy
import dataclasses
import datetime
import enum
import math
import operator
import re
from decimal import Decimal
from typing import Any

import pytest

from pytikv.errors import InvalidArgument, WrongType
from pytikv.model import Index, RowError, SchemaError, Table, columns
from pytikv.model.queries.language.conditions import MAX_DEPTH, RowValues
from pytikv.model.queries.language.values import equal_numbers, wider_bounds

Size = enum.Enum("Size", ["S", "L"])
NOON = datetime.datetime(2026, 1, 1, 12)


@dataclasses.dataclass
class Thing:
    id: int
    name: str
    data: bytes
    tags: list[str | None]
    any: Any
    number: int | Decimal
    size: Size
    fit: Size | None
    items: list[Any]


things = Table("thing", Thing, key="id", index=[Index("tags", each="tags")], prefix=b"conditions/")
c, types = things.c, things.queries.types


@pytest.mark.parametrize(
    ("condition", "matching", "others"),
    [
        (c.data.startswith(b"a"), [b"a", b"ab"], [b"ba", "a", None]),
        (c.name.contains("b"), ["abc"], ["a", None]),
        (c.any.in_([[1], [2]]), [[2]], [[3], 1]),
        (c.any.in_([1, 2]), [2, 1.0], [[1], None]),
        (c.any.in_([math.nan]), [], [math.nan]),
        (c.any > 1, [2], [1, Decimal("NaN"), "2", None]),
        (c.any < math.nan, [], [1]),
        (c.tags.contains("a"), [["b", "a"], [[], "a"]], [["b"], [[]], [], None]),
        ((c.id > 1) & (c.id <= 3), [2, 3], [1, 4]),
        (~~((c.id > 1) & (c.id < 5)) & (c.id != 3), [2, 4], [1, 3, 5]),
        (c.any.between(1, 2.5), [1, 2], [0, 3, ["a"]]),
        (c.items.contains_range(1, 2.5), [[1], [0, 2]], [[], [0, 2.5], ["a"], [None], None]),
        (c.items.contains_range(1, Decimal("NaN")), [], [[1]]),
        (c.any.contains_range(1, 3), [[0, 2]], [[], [3], ["a"], None]),
        (c.any["a"].contains_range(1, None), [{"a": [0, 2]}], [{"a": [0]}, {}, None]),
        (c.any["a"].contains_prefix("b"), [{"a": ["a", "bc"]}], [{"a": ["ab", 1]}, {}, None]),
        (c.tags.contains_range(None, "b"), [["a", "c"]], [["b"], [None]]),
        (c.tags.contains_prefix("a"), [["b", "ab"]], [["ba"], [None], [], None]),
    ],
    ids=repr,
)
def test_the_values_that_match(condition, matching, others):
    (field,) = {subject.field for subject in condition.subjects()}
    for wanted, values in ((True, matching), (False, others)):
        for value in values:
            read = {field: value}.get
            assert condition.matches(read) is wanted
            assert condition.matches(RowValues(read)) is wanted


def test_a_value_that_cannot_be_judged_is_named():
    for condition, value, text in [
        (c.any < NOON, NOON.replace(tzinfo=datetime.UTC), "give both a time zone, or neither"),
        (c.any > {"a": 1}, {}, "has the value {}, not comparable with {'a': 1}"),
        (c.any.contains("a"), 5, "has the value 5, which cannot contain 'a'"),
        (c.any.contains_prefix("a"), "ba", "has the value 'ba', which has no elements"),
        (c.tags.contains("a"), 5, "has the value 5, which has no elements"),
    ]:
        with pytest.raises(RowError, match=re.escape(text)):
            condition.matches({"any": value, "tags": value}.get)
    assert not (c.any < NOON).matches({"any": 5}.get)


def test_a_condition_prints_as_its_expression():
    for text in [
        "c.id == 1",
        "c.id.in_([1, 2])",
        "(c.id > 1) & (c.id <= 2)",
        "(c.id >= 2) | (c.id < 1)",
        "~(c.data.startswith(b'a'))",
        "c.name.contains('a')",
        "c.tags.contains('a') | c.tags.contains('b')",
        "c.any == {'a', 'b'}",
        "c.tags.contains_prefix('a')",
        "c.tags.contains_range('a', None)",
    ]:
        assert repr(eval(text)) == text
    assert repr((c.id == 2) | (c.id == 1)) == "c.id.in_([1, 2])"
    both = (c.id > 1) & (c.id < 5)
    assert repr(both & both) == repr(both)


def test_conditions_that_are_the_same_for_all_rows_are_recognized():
    never, always, depends = c.id.in_([]), ~c.name.in_([]), c.id > 1
    pairs = [(never, always), (never, depends), (always, depends), (always, ~never), (never, ~always)]
    assert [(one & other).constant() for one, other in pairs] == [False, False, None, True, False]
    assert [(one | other).constant() for one, other in pairs] == [True, None, True, True, False]


def test_each_change_of_the_operator_is_one_level():
    deepest = ~(c.id > 0)
    for level in range(1, MAX_DEPTH):
        deepest = (operator.and_, operator.or_)[level % 2](deepest, c.id > level)
    deepest |= c.id > 0
    with pytest.raises(InvalidArgument, match="nested at most"):
        operator.and_(deepest, c.id > 0)


def test_columns_can_be_listed_hashed_and_copied():
    names = [field.name for field in dataclasses.fields(Thing)]
    assert [column.name for column in c] == names
    assert dir(c) == sorted(names)
    assert repr(c).startswith("<Columns id, name, ")
    assert hash(copy.copy(c.id)) == hash(c["id"])


def test_wrong_operands_and_options_are_named():
    for mistake, error, text in [
        (lambda: c[0], WrongType, "must be a str, not int"),
        (lambda: c.tags[0], WrongType, "c.tags has no items"),
        (lambda: c.id.in_(1), WrongType, "takes a list of values"),
        (lambda: c.name.startswith(b"a"), RowError, "contains str, so it cannot be b'a'"),
        (lambda: c.data.startswith("a"), RowError, "contains bytes, so it cannot be 'a'"),
        (lambda: c.items.contains_range(1, "a"), RowError, "bounds of different types"),
        (lambda: c.tags.contains_range(None, None), RowError, "needs at least one bound"),
        (lambda: c.tags.contains_range(1, None), RowError, "cannot be 1"),
        (lambda: c.name.contains_prefix("a"), RowError, "not declared as a collection.*use startswith"),
        (
            lambda: Table("rule", Thing, key="id", checks={"a": columns(Thing).tags.contains_prefix("a")}),
            SchemaError,
            "cannot be stored",
        ),
        (lambda: things.select().using(1).explain(), WrongType, "the name of an index, not int"),
        (lambda: things.select().limit(True).explain(), WrongType, "an int.*not bool"),
        (lambda: things.select().only(1).explain(), RowError, "has no field"),
        (lambda: things.select().order_by("tags").explain(), RowError, "is indexed by its elements"),
        (lambda: things.delete(None, 1), WrongType, "a transaction or a snapshot, not NoneType"),
    ]:
        with pytest.raises(error, match=text):
            mistake()


def test_a_number_is_searched_in_each_class_that_can_equal_it():
    for field, value, classes in [
        ("any", 1, {bool, int, float, Decimal}),
        ("any", 2, {int, float, Decimal}),
        ("any", 0.5, {float, Decimal}),
        ("any", 10**500, {int, Decimal}),
        ("any", math.inf, {float, Decimal}),
        ("any", -math.inf, {float, Decimal}),
        ("any", 1e300, {int, float, Decimal}),
        ("number", 1, {int, Decimal}),
    ]:
        assert set(map(type, equal_numbers(value, types.of(field)))) == classes


def test_bounds_are_rounded_outward_for_ints():
    bounds = {type(sample): ends for sample, *ends in wider_bounds(-1.5, 2.5, types.of("number"))}
    assert bounds == {int: [-2, 3], Decimal: [-1.5, 2.5]}


def test_a_condition_can_be_shared_because_nothing_changes_it():
    leaves = [c.id == 1, c.id > 1, c.name.startswith("a"), c.name.contains("a"), c.tags.contains("a")]
    others = [c.id != 1, (leaves[0] & leaves[1]).resolved()]
    for condition in leaves + others:
        with pytest.raises(dataclasses.FrozenInstanceError):
            setattr(condition, dataclasses.fields(condition)[-1].name, None)
        # A chain may have thousands of terms, so they are small and are told apart without a comparison.
        assert not hasattr(condition, "__dict__")
        assert copy.copy(condition) != condition


def test_only_alternatives_of_one_form_on_one_field_become_a_list():
    for text in ["(c.id == 1) | (c.number == 2)", "(c.tags == ['a']) | (c.tags.contains('a'))"]:
        assert repr(eval(text)) == text


def test_a_cursor_takes_equal_times_and_lists_in_any_order_for_the_same():
    here, there = map(datetime.datetime.fromisoformat, ["2026-01-01T12:00Z", "2026-01-01T13:00+01:00"])
    assert (c.any == here).identity() == (c.any == there).identity()
    assert (c.any >= here).identity() == (c.any >= there).identity()
    assert (~c.any.in_([here, 1])).identity() == (~c.any.in_([1, there])).identity()
    assert (c.id == 1).identity() != (c.id != 1).identity()
