"""Which values count as having come back from a codec as they were given."""

import collections.abc
import dataclasses
import datetime
import enum
import pathlib
import threading
from collections import OrderedDict
from decimal import Decimal
from typing import Any, Literal, NamedTuple, TypedDict
from zoneinfo import ZoneInfo

import msgspec
import pydantic

from pytikv.model.records.equality import comparer_of, is_exact, is_kept

BERLIN = ZoneInfo("Europe/Berlin")
REPEATED = datetime.datetime(2026, 10, 25, 2, 30, tzinfo=BERLIN)
IN_UTC = datetime.datetime(2026, 10, 25, 0, 30, tzinfo=datetime.UTC)
NINE, NINE_IN_BERLIN = datetime.time(9), datetime.time(9, tzinfo=BERLIN)
Size = enum.Enum("Size", {"SMALL": "s"})


@dataclasses.dataclass
class Box:
    x: Any = dataclasses.field(compare=False)


class Renamed(msgspec.Struct, rename="upper"):
    x: int = 0
    y: int = 0


class Pair(NamedTuple):
    number: int
    other: Any


class Point(TypedDict):
    x: int


class WithoutEq:
    def __init__(self, x):
        self.x = x


def test_values_that_are_kept():
    for case in [
        (float("nan"), float("nan")),
        (Decimal("sNaN"), Decimal("NaN")),
        (REPEATED, IN_UTC),
        ({REPEATED}, {IN_UTC}),
        (WithoutEq(1), WithoutEq(1)),
        (OrderedDict(a=1, b=2), {"b": 2, "a": 1}),
        ({"a": 1, "b": 2}, {"b": 2, "a": 1}),
        ({1}, frozenset({1})),
        (Size.SMALL, "s", Size),
        ({"s"}, {Size.SMALL}, set[Size]),
        ("1", 1, Literal[1]),
        (("1", "2"), [1, 2], list[int]),
        (("1", "2"), (1, 2), tuple[int, ...]),
        (Pair("1", 2), Pair(1, 2), Pair),
        (["1"], [1], collections.abc.Sequence[int] | None),
        ({"1": "2"}, {1: 2}, dict[int, int]),
        ({"x": "1"}, {"x": 1}, Point),
        ([1], {1}, set[int]),
        (["1"], {1}, set[int]),
        (["a"], {b"a"}, set[bytes]),
        (b"1", 1, int),
        (b"a", pathlib.Path("a"), pathlib.Path),
        ({"X": "1"}, Renamed(1), Renamed),
        (Box(1), Renamed(1), Renamed),
        ("1/2", Renamed(1, 2), Renamed),
        (Renamed(1), {"X": 1}, dict),
        ({"a": 1}, pydantic.RootModel[dict]({"a": 1}), pydantic.RootModel[dict]),
    ]:
        assert is_kept(*case), case


def test_values_that_have_changed():
    for case in [
        (float("nan"), None, int | None),
        (1.5, "1.5"),
        (1.5, 2.5),
        (Decimal("NaN"), Decimal(1)),
        (Decimal("NaN"), "NaN"),
        (REPEATED.replace(fold=1), IN_UTC),
        (IN_UTC, IN_UTC.replace(tzinfo=None)),
        (IN_UTC.replace(tzinfo=None), IN_UTC),
        (IN_UTC, str(IN_UTC)),
        (NINE_IN_BERLIN, NINE),
        (NINE, datetime.time(10)),
        (WithoutEq(1), WithoutEq(2)),
        (object(), object()),
        (Box(1), Box(2)),
        (OrderedDict(a=1, b=2), OrderedDict(b=2, a=1)),
        ((1,), [1]),
        ((1,), [1], collections.abc.Sequence[int]),
        ([1], [1, 2]),
        ([1, 2], [1, 3]),
        ({1}, {1, 2}),
        ({1}, {2}, set[str]),
        ({"a": 1}, "a"),
        (Size.SMALL, "s", Size | str),
        (Size.SMALL, "s", str),
        ("1", 1, Literal["1", 1]),
        (Pair(1, "2"), Pair(1, 2), Pair),
        (["1"], [1], list[int] | list[str]),
        ({"y": "1"}, {"y": 1}, Point),
        ((1,), [2], list[int]),
        (["a"], {b"b"}, set[bytes]),
        ("a", pydantic.RootModel[bytes](b"b"), pydantic.RootModel[bytes]),
        ({"X": 1, "z": 2}, Renamed(1), Renamed),
        (Box(2), Renamed(1), Renamed),
        (Renamed(1), {"X": 2}, dict),
    ]:
        assert not is_kept(*case), case


def test_an_exact_value_keeps_digits_and_offsets_at_any_depth():
    for given, back in [(Decimal("1.50"), Decimal("1.5")), (REPEATED, IN_UTC), (1, 2)]:
        assert is_exact(Box({"a": [given]}), Box({"a": [given]}))
        assert not is_exact(Box({"a": [given]}), Box({"a": [back]}))


def test_the_quick_comparison_sees_what_eq_ignores():
    cls = dataclasses.make_dataclass("Row", [("value", list[Box])])
    is_equal = comparer_of(cls).is_equal
    assert is_equal(*(cls([(Box(1), None), {"a": Box(2), "b": float("1.5")}]) for _ in range(2)))
    for given, back in [
        ([Box(1)], [Box(2)]),
        ([Box(1)], [Box(1), Box(1)]),
        ([1], (1,)),
        (["a"], ["b"]),
        ({"a": Box(1)}, {"a": Box(2)}),
        ({"a": 1}, {"a": 1, "b": 2}),
        ({NINE_IN_BERLIN: 1}, {NINE: 1}),
        (Box(Decimal("sNaN")), Box(Decimal(1))),
    ]:
        assert not is_equal(cls(given), cls(back)), given


def test_the_first_changed_field_is_named():
    cls = dataclasses.make_dataclass("Row", ["first", "second", "third"])
    assert comparer_of(cls).change(cls(Decimal("sNaN"), 1, 1), cls(Decimal("sNaN"), 2, 2)) == ("second", 1, 2)


def test_only_a_hook_that_replaces_a_field_excuses_its_change():
    for hook, is_excused in [
        (lambda self: setattr(self, "x", ""), True),
        (lambda self: None, False),
        (lambda self: self.x.upper(), False),
    ]:
        cls = type("Row", (Box,), {"__post_init__": hook})
        assert is_kept(cls(1), cls("1")) == is_excused


def test_extra_and_private_data_of_a_model_count_but_not_a_lock():
    class Row(pydantic.BaseModel, extra="allow"):
        _held: Any = 0

    change = comparer_of(Row).change
    assert change(Row(a=1, b=2), Row(a=1)) == ("b", 2, None)
    for held, expected in [(None, ("_held", None, 0)), (1, ("_held", 1, 0)), (0, None), (threading.Lock(), None)]:
        given = Row()
        given._held = held
        assert change(given, Row()) == expected


def test_a_private_field_of_a_dataclass_counts():
    cls = dataclasses.make_dataclass("Row", ["id", ("_seen", int, dataclasses.field(default=0, init=False))])
    given = cls(1)
    assert is_kept(given, cls(1))
    given._seen = 2
    assert comparer_of(cls).change(given, cls(1)) == ("_seen", 2, 0)


def test_the_quick_comparison_sees_a_models_conversion_between_equal_values():
    model, struct = pydantic.create_model("Row", x=int), msgspec.defstruct("Row", [("x", int)])
    assert not comparer_of(model).is_equal(model.model_construct(x=True), model(x=1))
    assert comparer_of(model).is_equal(model(x=1), model(x=1))
    assert comparer_of(struct).is_equal(struct(True), struct(1))


def test_a_hook_excuses_only_fields_that_eq_ignores():
    cls = dataclasses.make_dataclass("Row", ["x"], namespace={"__post_init__": lambda self: setattr(self, "x", 0)})
    given = cls(0)
    given.x = 1
    assert not is_kept(given, cls(0))


def test_a_field_that_was_never_set_has_not_changed_but_a_lost_one_has():
    cls = dataclasses.make_dataclass("Row", [("x", int)])
    assert is_kept(object.__new__(cls), cls(1))
    assert not is_kept(cls("1"), object.__new__(cls))
