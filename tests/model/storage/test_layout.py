"""The stored keys and entries are those of the documented layout, which all releases share."""

import dataclasses
import datetime
import hashlib
import zlib

import pytest

from pytikv.codec.tuples import decode, encode
from pytikv.model import Desc, Index, RowError, Table
from tests.support.table_parts import layout_of

NOON = datetime.datetime(2026, 3, 25, 12, tzinfo=datetime.UTC)


@dataclasses.dataclass
class Row:
    id: int | None
    age: int | None = 30
    name: str = "a"
    until: datetime.datetime = NOON
    tags: tuple[int, ...] = (1, 2, 1)


def new_layout(key="id", **options):
    return layout_of(Table("t", Row, key=key, **options))


def entries_of(layout, row):
    return layout.entries(row, layout.encoded(row.id), (row.id,))


def test_the_keys_beside_the_entries():
    layout = new_layout(groups={"g": ["name"]}, shards=7)
    key = encode([5])
    row_key, shard = layout.row_key(key), 256 + zlib.crc32(key) % 7
    late = (256 + zlib.crc32(b"note") % 7, 9, int(hashlib.sha256(b"note").hexdigest()[:16], 16))
    for stored, parts in [
        (row_key, (0, shard, 5)),
        (layout.group_key(key, "g"), (1, shard, 5, "g")),
        (layout.catalog_key, (2,)),
        (layout.late_key("i", 9, b"note"), (4, "i", *late)),
    ]:
        assert decode(stored) == ("t", *parts)


def test_the_forms_of_entries():
    for index, row, expected in [
        (Index("age"), Row(5), {(30, 5): (None,)}),
        (Index(Desc("age"), unique=True), Row(5), {(Desc(30),): ((5,),)}),
        (Index("age", unique=True), Row(None), {(30,): ((None,),)}),
        (Index("age", unique=True), Row(5, None), {(None, 5): (None,)}),
        (Index("age", covering=["name"]), Row(5), {(30, 5): (None, b'\1\0{"name":"a"}')}),
        (Index("age", "tags", "name", each="tags"), Row(5), {(30, 1, "a", 5): (None,), (30, 2, "a", 5): (None,)}),
    ]:
        layout = new_layout(index=[Index("name", where=lambda row: False), index])
        found = [(decode(entry.key)[2:], entry.value) for entry in entries_of(layout, row)]
        assert found == [(key, b"\1" + encode(value)) for key, value in expected.items()]


@pytest.mark.parametrize("options", [{}, {"shards": 3}, {"keys": "text"}], ids=str)
def test_a_sweep_finds_the_row_of_an_entry_and_the_notes_from_a_timestamp_on(options):
    layout = new_layout(index=["until"], **options)
    (entry,) = entries_of(layout, Row(5))
    assert layout.row_of_timed_entry(layout.schema.indexes["until"], entry.key) == layout.row_key(layout.encoded(5))
    notes, ranges = [layout.late_key("until", ts, b"note") for ts in (9, 10, 100)], layout.late_ranges("until", 10)
    assert [any(low <= note < high for low, high in ranges) for note in notes] == [False, True, True]


def test_an_entry_without_the_key_of_a_row_is_unreadable():
    layout = new_layout(unique=["age"])
    for held in [(), (5,), ("a",), ((5, 6),), ((5,), "covered")]:
        with pytest.raises(RowError, match="unreadable entry in index 'age'"):
            layout.read_entry(layout.schema.indexes["age"], b"", b"\1" + encode(held))


def test_a_tuple_is_one_value_if_the_key_has_one_part():
    assert decode(new_layout("tags").encoded((1, 2))) == ((1, 2),)
    assert decode(new_layout(("id", Desc("age")), prefix=b"two/").encoded((1, 2))) == (1, Desc(2))


def test_the_range_of_a_class_has_all_its_values_and_no_others():
    layout = new_layout()
    values = [None, b"", "", (), -(2**3000), 0, 2**3000, -1.0, False, True, NOON, NOON.date()]
    for sample in values:
        low, high = layout.encoding.of_class(None, (), sample)
        found = [value for value in values if low <= encode([value]) < high]
        assert found == [value for value in values if type(value) is type(sample)]


def test_text_keys_serve_a_range_of_texts_only_in_their_last_part():
    unique = [Index("age", "until", "name", name="last"), Index("name", "age", name="first")]
    layout = new_layout(("id", "until", "name"), unique=unique, index=["name"], keys="text")
    paths = [None, *layout.schema.indexes.values()]
    served = [
        [part.field for part in layout.encoding.parts_of(path) if layout.encoding.serves_range(path, part)]
        for path in paths
    ]
    assert served == [["until", "name"], ["until", "name"], [], []]
    assert [layout.encoding.serves_prefix(None, part) for part in layout.schema.key] == [False, False, True]
    head = b"5_2026-03-25T12:00:00.000000Z_"
    assert layout.encoding.equals(None, [5, NOON]) == (head, head + b"\xff")
    assert layout.encoding.equals(None, [5, NOON, "a_b"]) == (head + b"a_b", head + b"a_b\0")
    assert layout.encoding.between(None, [5, NOON], "a_b", None) == (head + b"a_b", head + b"\xff")
    assert layout.encoding.between(None, [5, NOON], None, "a") == (head, head + b"a")
    key = (5, NOON, "c_d")
    for entry in layout.entries(Row(5), head + b"c_d", key):
        index = layout.schema.indexes[entry.index_name]
        assert layout.entry_values(index, entry.key) == entry.values
        assert layout.read_entry(index, entry.key, entry.value) == (key, None)


def test_a_value_that_no_index_can_hold_is_named():
    with pytest.raises(RowError, match=r"cannot store .* in index 'name'"):
        entries_of(new_layout(index=["age", "name"]), Row(1, name="\ud800"))
