"""Rows and entries that cannot be read, and keys at the limit of their length."""

import dataclasses
import datetime
from typing import Any

import pytest

from pytikv.client.handover import put_all
from pytikv.codec.tuples import encode
from pytikv.model import Index, RowError, Table
from pytikv.model.rows.new_rows import MAX_KEY
from tests.support.table_parts import encoded_row, index_range_of, inner_table, layout_of


@dataclasses.dataclass
class Note:
    id: int
    title: str = ""
    body: Any = None
    rev: int = 0
    until: datetime.datetime | None = None


def overwrite(db, key, value):
    with db.begin() as txn:
        put_all(txn, {key: value})


@pytest.mark.parametrize(
    "options",
    [{"expires": "until", "groups": {"body": ["body"]}}, {"version": 1, "index": ["title"]}],
    ids=["expiry", "index"],
)
@pytest.mark.parametrize("kept_bytes", [0, 5])
def test_a_damaged_row_exists_is_named_and_can_be_deleted(db, options, kept_bytes):
    notes = Table("note", Note, key="id", revision="rev", **options)
    note = notes.put(db, Note(7))
    row = encoded_row(notes, note)
    overwrite(db, row.row_key, row.puts[row.row_key][:kept_bytes] + b"\xff")
    assert notes.exists(db, 7)
    for call in (
        lambda: notes.get(db, 7),
        lambda: notes.get_many(db, [6, 7], fields=["title"]),
        lambda: notes.select().first(db),
        lambda: notes.update(db, 7, title="x"),
        lambda: notes.put(db, note),
    ):
        with pytest.raises(RowError) as caught:
            call()
        assert caught.value.key == 7
    assert notes.delete(db, 7)
    assert notes.get_many(db, [6, 7]) == [None, None]
    assert notes.check(db).is_sound


def test_a_row_with_a_damaged_key_is_named_by_its_stored_key(db):
    notes = Table("note", Note, key="id")
    notes.put(db, Note(1))
    row_key = layout_of(notes).row_key(b"\x7f")
    overwrite(db, row_key, b"\xff")
    with pytest.raises(RowError) as caught:
        notes.select().all(db)
    assert caught.value.key == row_key


def test_a_damaged_unique_entry_is_neither_followed_nor_replaced(db):
    notes = Table("note", Note, key="id", unique=["title"])
    (entry,) = encoded_row(notes, notes.put(db, Note(1, "a"))).entries
    for held in [(), (1,), ((1, 2),), (None,), ((1,), "covered")]:
        overwrite(db, entry.key, b"\x01" + encode(held))
        with pytest.raises(RowError, match="unreadable entry in index 'title'"):
            notes.by(db, title="a")
        with pytest.raises(RowError, match="unreadable entry in index 'title'"):
            notes.put(db, Note(2, "a"))


def test_an_entry_with_a_damaged_text_names_its_index(db):
    notes = Table("note", Note, key="id", index=["title"])
    (entry,) = encoded_row(notes, notes.put(db, Note(1, "?"))).entries
    overwrite(db, entry.key.replace(b"?", b"\xfe"), entry.value)
    with pytest.raises(RowError, match="unreadable entry in index 'title'"):
        notes.select().using("title").only("title").all(db)


def test_only_collections_of_hashable_values_are_indexed_by_their_elements(db):
    notes = Table("note", Note, key="id", index=[Index("body", each="body")])
    for body in ("text", 5, [[1]]):
        with pytest.raises(RowError, match="must be a list of hashable values"):
            notes.put(db, Note(1, body=body))


def test_a_key_may_be_exactly_as_long_as_the_limit():
    rows = inner_table(Table("note", Note, key="id", index=["title"]))
    room = MAX_KEY - len(rows.new_row(Note(1)).entries[0].key)
    assert len(rows.new_row(Note(1, "x" * room)).entries[0].key) == MAX_KEY
    with pytest.raises(RowError, match=f"in index 'title': the stored key would have {MAX_KEY + 1} bytes"):
        rows.new_row(Note(1, "x" * (room + 1)))


def test_a_long_entry_is_deleted_while_another_index_is_missing(db):
    older = Table("note", Note, key="id", index=["title"])
    older.put(db, Note(1, "x" * 7050))
    assert Table("note", Note, key="id", index=["title", "rev"]).delete(db, 1)
    assert list(db.snapshot().scan(*index_range_of(older, "title"))) == []


@pytest.mark.parametrize("groups", [None, {"body": ["body"]}])
def test_a_batch_counts_all_keys_and_values_of_a_row(groups):
    row = encoded_row(Table("note", Note, key="id", index=["title"], groups=groups), Note(1, "a", "b"))
    assert row.size == sum(len(key) + len(value) for key, value in row.puts.items())
