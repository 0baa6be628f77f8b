"""Encoded tuples sort like their values and can be decoded exactly."""

import contextlib
import datetime
import decimal
import enum
import uuid
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pytikv.codec.tuples import Desc, decode, encode, encode_all, encode_ordered, prefix_range
from pytikv.errors import InvalidArgument, WrongType

ZONES = st.sampled_from([datetime.UTC, datetime.timezone(datetime.timedelta(hours=5, minutes=30))])
KINDS: dict[str, st.SearchStrategy[Any]] = {
    "int": st.integers() | st.integers(-(1 << 2100), 1 << 2100) | st.sampled_from([0, 255, 256, -255, -256, 1 << 64]),
    "float": st.floats(allow_nan=False),
    "str": st.text(st.characters(codec="utf-8")),
    "bytes": st.binary(),
    "bool": st.booleans(),
    "uuid": st.uuids(),
    "datetime": st.datetimes(timezones=ZONES),
    "date": st.dates(),
    "decimal": st.decimals(allow_nan=False),
    "none": st.none(),
}


def tuples_of(kinds: list[str], descending: list[bool]) -> st.SearchStrategy[tuple[Any, ...]]:
    return st.tuples(*(KINDS[kind] for kind in kinds))


@st.composite
def two_of_one_shape(draw: st.DrawFn) -> tuple[list[bool], tuple[Any, ...], tuple[Any, ...]]:
    kinds = draw(st.lists(st.sampled_from(sorted(KINDS)), min_size=1, max_size=4))
    descending = draw(st.lists(st.booleans(), min_size=len(kinds), max_size=len(kinds)))
    first = draw(tuples_of(kinds, descending))
    # Often all parts except one are equal, so that later parts decide.
    second = list(first)
    at = draw(st.integers(0, len(kinds) - 1))
    second[at] = draw(KINDS[kinds[at]])
    return descending, first, tuple(second)


def compare(descending: list[bool], first: tuple[Any, ...], second: tuple[Any, ...]) -> int:
    for down, one, other in zip(descending, first, second, strict=True):
        if one != other:
            return (1 if one > other else -1) * (-1 if down else 1)
    return 0


def marked(descending: list[bool], values: tuple[Any, ...]) -> tuple[Any, ...]:
    return tuple(Desc(value) if down else value for down, value in zip(descending, values, strict=True))


@pytest.mark.long
@settings(max_examples=100)
@given(two_of_one_shape())
def test_bytes_sort_like_values(case: tuple[list[bool], tuple[Any, ...], tuple[Any, ...]]) -> None:
    descending, first, second = case
    one, other = encode(marked(descending, first)), encode(marked(descending, second))
    assert (one > other) - (one < other) == compare(descending, first, second)


@st.composite
def rows_with_directions(draw: st.DrawFn) -> tuple[list[bool], list[tuple[Any, ...]]]:
    """Return flags for descending parts, and rows that may lack their last parts, as the prefix of an index does."""
    unsigned = st.integers(0, 1 << 64) | st.sampled_from([0, 255, 256, (1 << 64) - 1])
    kinds = st.sampled_from([*KINDS.values(), unsigned, st.just(300), st.one_of(*KINDS.values()), st.just((1, "a"))])
    columns = draw(st.lists(kinds, min_size=1, max_size=3))
    descending = draw(st.lists(st.booleans(), min_size=len(columns), max_size=4))
    size = draw(st.sampled_from([1, 7]))
    return descending, draw(st.lists(st.tuples(*columns), min_size=size, max_size=size))


@settings(max_examples=150)
@given(rows_with_directions())
def test_flags_for_descending_parts_give_the_bytes_of_desc(case: tuple[list[bool], list[tuple[Any, ...]]]) -> None:
    descending, rows = case
    expected = [encode(marked(descending[: len(row)], row)) for row in rows]
    assert [encode_ordered(row, descending) for row in rows] == expected
    assert encode_all(rows, descending) == expected


PART = st.recursive(
    st.one_of(*KINDS.values()), lambda inner: st.lists(inner | inner.map(Desc), max_size=3).map(tuple), max_leaves=6
)
TUPLE = st.lists(PART | PART.map(Desc), max_size=5).map(tuple)


@pytest.mark.long
@given(TUPLE)
def test_tuples_round_trip(values: tuple[Any, ...]) -> None:
    assert decode(encode(values)) == values


@pytest.mark.long
@given(st.lists(st.sampled_from(list(KINDS.values())), min_size=1, max_size=3), st.data())
def test_many_tuples_are_encoded_like_single_ones(kinds: list[Any], data: st.DataObject) -> None:
    rows = data.draw(st.lists(st.tuples(*kinds), min_size=4, max_size=8))
    assert encode_all(rows) == list(map(encode, rows))


@pytest.mark.long
@given(TUPLE, TUPLE)
def test_different_tuples_have_different_bytes(first: tuple[Any, ...], second: tuple[Any, ...]) -> None:
    if repr(first) != repr(second) and encode(first) == encode(second):
        assert decode(encode(first)) == second  # equal values with two notations, such as 1.0 and 1.00


@pytest.mark.long
@given(TUPLE, TUPLE)
def test_tuples_with_the_same_beginning_are_a_range(first: tuple[Any, ...], rest: tuple[Any, ...]) -> None:
    low, high = prefix_range(encode(first))
    assert low <= encode(first + rest) < high


@given(st.tuples(KINDS["str"], KINDS["int"]), st.tuples(KINDS["str"], KINDS["int"]))
def test_nested_tuples_sort_like_values(first: tuple[str, int], second: tuple[str, int]) -> None:
    assert (encode((first, 1)) < encode((second, 1))) == (
        (first[0].encode(), first[1]) < (second[0].encode(), second[1])
    )
    assert (encode((Desc(first),)) > encode((Desc(second),))) == (
        (first[0].encode(), first[1]) < (second[0].encode(), second[1])
    )


@given(st.binary(max_size=40))
def test_bytes_of_other_programs_are_decoded_or_refused(data: bytes) -> None:
    with contextlib.suppress(InvalidArgument):
        assert decode(encode(decode(data))) == decode(data)


VECTORS = [
    ((), ""),
    ((None, b"\x00a", "ü"), "0001" + "00ff6100" + "02c3bc00"),
    (("", "a\0b", "a\n"), "0200" + "026100ff6200" + "02610a00"),
    ((0, 1, -1, 255, 256, -255, -256), "14" + "1501" + "13fe" + "15ff" + "160100" + "1300" + "12feff"),
    (((1 << 64), -(1 << 64)), "1d09010000000000000000" + "0bf6feffffffffffffffff"),
    ((1.5, -1.5, -0.0), "21bff8000000000000" + "214007ffffffffffff" + "218000000000000000"),
    ((False, True), "2627"),
    (((None, "a"),), "0500ff02610000"),
    ((uuid.UUID(int=1),), "30" + "00" * 15 + "01"),
    ((datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC),), "408000000000000000"),
    ((datetime.date(1970, 1, 2),), "4180000001"),
    ((decimal.Decimal("12.50"), decimal.Decimal("-0.07")), "4203" + "15020203" + "0600" + "4201" + "ec01f7ff"),
    ((Desc(1), Desc("a"), Desc(None)), "e9fe" + "fc9efffe" + "fe"),
]


@pytest.mark.parametrize(("values", "data"), VECTORS, ids=[repr(values)[:40] for values, _ in VECTORS])
def test_vectors(values: tuple[Any, ...], data: str) -> None:
    assert encode(values).hex() == data
    assert decode(bytes.fromhex(data)) == values


class Colour(enum.Enum):
    RED = 1


class Name(str):
    __slots__ = ()


def test_extreme_decimals_are_refused() -> None:
    exponent = encode((10**30,))
    for data in (b"\x42\x03" + exponent + b"\x02\0", b"\x42\x03" + encode((2**62,)) + b"\x02\0", b"\x42\x03\x14\xff\0"):
        with pytest.raises(InvalidArgument):
            decode(data)


def test_enums_and_subclasses_are_stored_as_plain_values() -> None:
    assert encode((Colour.RED, Name("a"))) == encode((1, "a"))


@pytest.mark.parametrize(
    ("value", "kind"),
    [
        (float("nan"), InvalidArgument),
        (decimal.Decimal("NaN"), InvalidArgument),
        (datetime.datetime(2026, 1, 1), InvalidArgument),
        ("\ud800", InvalidArgument),
        (Desc(Desc(1)), InvalidArgument),
        ([1], WrongType),
        (object(), WrongType),
    ],
)
def test_values_without_an_order_are_refused(value: Any, kind: type[Exception]) -> None:
    with pytest.raises(kind):
        encode((value,))


def test_depth_is_bounded() -> None:
    deep: Any = 1
    for _ in range(40):
        deep = (deep,)
    with pytest.raises(InvalidArgument):
        encode(deep)
    with pytest.raises(InvalidArgument):
        decode(b"\x05" * 2000)


def test_ints_change_their_form_after_8_and_255_bytes() -> None:
    for size, positive, negative in [
        (8, "1c", "0c"),
        (9, "1d09", "0bf6"),
        (255, "1dff", "0b00"),
        (256, "1e00000100", "0afffffeff"),
    ]:
        number = 256**size - 1
        data = bytes.fromhex(positive + "ff" * size + negative + "00" * size)
        assert encode((number, -number)) == data
        assert decode(data) == (number, -number)


def test_tuples_can_be_nested_32_deep() -> None:
    data = b"\x05" * 32 + b"\0" * 32
    assert encode(decode(data)) == data
    with pytest.raises(InvalidArgument, match="at most 32 deep"):
        encode((decode(data),))
    with pytest.raises(InvalidArgument):
        decode(b"\x05" + data + b"\0")


def test_a_part_that_is_cut_off_is_refused_with_its_position() -> None:
    for part in (256, -256, 1 << 70, 1.5, "ab", Desc("ab"), (1,), decimal.Decimal(5), uuid.UUID(int=1)):
        with pytest.raises(InvalidArgument, match="the part at byte 2"):
            decode(encode((1, part))[:-1])


def test_a_subclass_of_a_number_is_stored_as_that_number() -> None:
    assert encode((type("Meters", (float,), {})(1.5),)) == encode((1.5,))


def test_descending_parts_are_equal_by_their_values() -> None:
    assert [other == Desc(1) for other in (Desc(1), Desc(2), 1)] == [True, False, False]


def test_every_small_int_and_every_kind_of_end_round_trips() -> None:
    numbers = tuple(range(-300, 300))
    assert decode(encode((*numbers, numbers))) == (*numbers, numbers)
    decimals = map(decimal.Decimal, ["-Infinity", "-10.5", "0", "0.009", "1e300", "Infinity"])
    for part in (*decimals, bytes(range(256)), b"\0\0", (None, None, ("",)), 2**2040, -(2**2040), 5e-324, -5e-324):
        parts = (part, None, Desc(part), None, (part, 1))
        assert decode(encode(parts)) == parts


def test_an_unknown_code_is_refused_whatever_follows() -> None:
    for head in (b"\x03", b"\x09", b"\x1f", b"\x7f", b"\x80", b"\xff", b"\x42\x05"):
        with pytest.raises(InvalidArgument, match="the part at byte 0"):
            decode(head + b"\x14" * 30 + b"\0")
