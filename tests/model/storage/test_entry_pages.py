"""Taking a page of index entries apart gives the same as decoding each entry."""

import dataclasses
import datetime
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pytikv.model import Desc, Index, RowError, Table
from pytikv.model.storage.entry_pages import EntryPage
from tests.support.table_parts import codec_of, encoded_key_of, inner_table, layout_of

PLAIN = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(),
    st.integers(-(2**80), 2**80),
    st.floats(allow_nan=False),
    st.text("a\0é", max_size=3),
    st.lists(st.sampled_from(b"\0\x01\xff"), max_size=3).map(bytes),
    st.uuids(),
    st.dates(),
    st.datetimes(timezones=st.just(datetime.UTC)),
    st.decimals(allow_nan=False),
)
VALUES = PLAIN | st.tuples(PLAIN, PLAIN)


@dataclasses.dataclass
class Row:
    a: Any
    b: Any
    c: Any
    d: Any
    note: str = "\0"


def table_of(number, descending, unique, covering, shards):
    a, b, c, d = (Desc(name) if name in descending else name for name in "abcd")
    index = Index(c, d, unique=unique, covering=covering, name="i")
    return Table(f"t{number}", Row, key=(a, b), index=[index], shards=shards, codec="msgpack")


TABLES = [
    table_of(*one)
    for one in [
        (0, "", False, (), 0),
        (1, "", True, (), 3),
        (2, "ad", True, (), 0),
        (3, "bc", False, ("note",), 3),
        (4, "", True, ("note",), 0),
    ]
]


def page_of(table, found):
    layout = layout_of(table)
    return EntryPage(layout, table.schema.indexes["i"], found, len(layout.spans("i", b"", b"")[0].head))


def entry_of(table, row):
    (entry,) = layout_of(table).entries(row, encoded_key_of(table, row), (row.a, row.b))
    return entry.key, entry.value


@pytest.mark.long
@settings(max_examples=35)
@given(st.lists(st.builds(Row, VALUES, VALUES, VALUES, VALUES), min_size=1, max_size=4))
def test_a_page_has_the_values_of_its_rows(rows):
    for table in TABLES:
        found = [entry_of(table, row) for row in rows]
        page, index = page_of(table, found), table.schema.indexes["i"]
        assert list(page.encoded_keys) == [encoded_key_of(table, row) for row in rows]
        assert page.columns(tuple("abcd")) == {name: [getattr(row, name) for row in rows] for name in "abcd"}
        assert page.covered() == [layout_of(table).read_entry(index, *pair)[1] for pair in found]
        assert page.belong_to(rows[:1] * len(rows)) <= all((row.c, row.d) == (rows[0].c, rows[0].d) for row in rows)
        assert page_of(table, found[:1]).belong_to(rows[:1])


@pytest.mark.parametrize("table", [TABLES[0], TABLES[3]])
def test_a_truncated_entry_is_an_error(table):
    key, value = entry_of(table, Row("a", 300, "c", 70_000))
    for size in range(len(layout_of(table).spans("i", b"", b"")[0].head), len(key)):
        with pytest.raises(RowError, match="unreadable entry"):
            page_of(table, [(key[:size], value), (key, value)]).columns(("a",))


def test_truncated_covered_fields_are_an_error_and_not_their_defaults():
    table = TABLES[3]
    key, value = entry_of(table, Row(1, 2, 3, 4, "note"))
    for size in range(3, len(value) - 1):
        page = page_of(table, [(key, value[:size] + b"\0")])
        with pytest.raises(RowError):
            inner_table(table).fields_of_entries(page, ("note",))


def test_usual_entries_are_not_decoded_one_by_one(monkeypatch):
    rows, unique, covering = [Row(1, "a", 3, 4), Row(2, "b", 5, 6, "note")], TABLES[1], TABLES[3]
    for table in (unique, covering):
        monkeypatch.setattr(layout_of(table), "read_entry", None)
        page = page_of(table, [entry_of(table, row) for row in rows])
        assert page.columns(("d", "a")) == {"a": [1, 2], "d": [4, 6]}
    assert page.covered() == [codec_of(covering).encode_covered(row, ["note"]) for row in rows]


def test_an_entry_does_not_belong_to_a_row_that_can_have_none():
    table = Table("partial", Row, key=("a", "b"), index=[Index("c", name="i", where=lambda row: row.d)])
    page = page_of(table, [entry_of(table, Row(1, 2, 3, True))])
    assert page.belong_to([Row(1, 2, 3, True)])
    for c, d in [(3, False), (4, True), ([], True), (float("nan"), True)]:
        assert not page.belong_to([Row(1, 2, c, d)])
