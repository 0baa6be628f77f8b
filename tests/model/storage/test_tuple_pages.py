"""Cutting a page of tuples gives the same as encoding each piece on its own."""

import datetime
import decimal
import operator
import uuid

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pytikv.codec.tuples import Desc, encode
from pytikv.errors import InvalidArgument
from pytikv.model.storage import tuple_pages
from pytikv.model.storage.tuple_pages import cut, decode_column

# These bytes end or escape a text, begin a part, or separate the tuples of a page.
TRICKY = st.lists(st.sampled_from(b"\0\x01\x02\x15\x7f\xfe\xff"), max_size=4).map(bytes)
TEXTS = st.text("a\0\x02\x7fé", max_size=3)
USUAL = [
    st.none(),
    st.booleans(),
    st.integers(0, 2**64 - 1),
    st.integers(-(2**64) + 1, 2**64 - 1),
    st.builds(operator.lshift, st.integers(-255, 255), st.integers(56, 120)),
    st.floats(allow_nan=False),
    TEXTS,
    TRICKY,
    st.uuids(),
    st.dates(),
    st.datetimes(timezones=st.just(datetime.UTC)),
    st.builds(decimal.Decimal.scaleb, st.integers(-999, 999).map(decimal.Decimal), st.integers(-255, 252)),
    st.sampled_from([decimal.Decimal("Infinity"), decimal.Decimal("-Infinity")]),
]
RARE = [
    st.sampled_from([2**128, -(2**128)]),
    st.tuples(st.none(), TRICKY),
    st.sampled_from(["1e255", "-1e-300"]).map(decimal.Decimal),
]
PIECES = [((0, 3),), ((0, 1), (1, 3)), ((1, 2),), ((0, 1), (2, 3))]


def pages(kinds):
    part = st.one_of(kinds)
    part = part | part.map(Desc)
    return st.lists(st.tuples(part, part, part), min_size=1, max_size=4)


def assert_is_cut(head, rows):
    tuples = [head + encode(row) for row in rows]
    for pieces in PIECES:
        expected = [[encode(row[first:end]) for row in rows] for first, end in pieces]
        assert list(map(list, cut(tuples, len(head), 3, pieces))) == expected
    assert cut(tuples, len(head), 3, ()) == []


@pytest.mark.long
@settings(max_examples=50)
@given(st.sampled_from([b"", b"\xff\x7f"]), pages(USUAL + RARE))
def test_pieces_are_the_encoded_parts(head, rows):
    assert_is_cut(head, rows)


@pytest.mark.long
@settings(max_examples=60)
@given(st.sampled_from([b"", b"\xff\x7f"]), pages(USUAL))
def test_usual_parts_are_cut_without_decoding_them(head, rows):
    with pytest.MonkeyPatch.context() as patch:
        patch.delattr(tuple_pages, "part_ends")
        assert_is_cut(head, rows)


@pytest.mark.long
@given(
    st.sampled_from([*USUAL, *RARE, st.one_of(USUAL)]).flatmap(lambda kind: st.lists(kind, min_size=1)), st.booleans()
)
def test_a_column_has_the_values_and_their_types(values, is_descending):
    found = decode_column([encode([Desc(value) if is_descending else value]) for value in values])
    assert [(type(value), value) for value in found] == [(type(value), value) for value in values]


def test_a_tuple_that_is_too_short_or_too_long_is_an_error_at_any_place_in_a_page():
    good = encode(("a", 300, uuid.UUID(int=0x7F)))
    for bad in [*(good[:size] for size in range(len(good))), good + b"\x14", good + b"\x7f", good + b"\x7f" + good]:
        for page in ([bad], [bad, good], [good, bad], [good, bad, good]):
            with pytest.raises(InvalidArgument, match="tuple"):
                cut(page, 0, 3, ((0, 1),))


def test_a_text_that_is_not_utf_8_is_an_error():
    with pytest.raises(InvalidArgument, match="not an encoded tuple"):
        decode_column([b"\x02a\0", b"\x02\xc3\0"])


def test_a_column_beside_the_quick_ones_is_decoded_part_by_part():
    for values in ([-1, 0], [0, 2**64], [b"a", "a"], ["a", 1], ["a\0", ""], [b"a"]):
        assert decode_column([encode([value]) for value in values]) == values


def test_columns_of_usual_ints_and_texts_are_decoded_at_once(monkeypatch):
    monkeypatch.delattr(tuple_pages, "decode")
    for values in ([0, 2**64 - 1], ["", "é", "ab"]):
        assert decode_column([encode([value]) for value in values]) == values
