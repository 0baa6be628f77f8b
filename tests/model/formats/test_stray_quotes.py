"""Rows never vanish into one cell without a word, and real texts of several lines cause no alarm."""

from __future__ import annotations

import contextlib
import dataclasses

import pytest

from pytikv.files.readers import PairOptions, open_source, read_rows
from pytikv.model import Table
from pytikv.model.bulk import load


@dataclasses.dataclass
class Item:
    id: int
    title: str
    stock: int


def notes_of(tmp_path, text):
    """Return the notes of `pytikv import`."""
    path, notes = tmp_path / "items.csv", []
    path.write_bytes(text.encode())
    with contextlib.closing(open_source(str(path))) as opened:
        list(read_rows(opened, PairOptions(key="id", whole_row=True), notes.append))
    return notes


@pytest.mark.parametrize(("mark", "end"), [(",", "\n"), ("\t", "\r\n")])
@pytest.mark.parametrize("column", range(3))
@pytest.mark.parametrize("last", [3, 300])
def test_two_stray_quotes_are_reported_with_their_lines(tmp_path, mark, end, column, last):
    rows = [["id", "title", "stock"], *([str(n), "Title", "5"] for n in range(400))]
    rows[1][column], rows[last - 1][column] = '"Best of', '12"'
    [note] = notes_of(tmp_path, "".join(mark.join(row) + end for row in rows))
    assert note.startswith(f"lines 2 to {last} look like rows")


@pytest.mark.parametrize(
    ("rows", "lines"),
    [
        ('1,",5\n2,",6\n', "2 to 3"),
        ('1,"Best,5\n\n2,short\n3,short\n4,12",6\n', "2 to 6"),
        ('1,"Best, of,5\n2,Title,5\n3,12",6\n', "2 to 4"),
        ('1,"Best,5,,\n2,12",6,,\n', "2 to 3"),
        ('1,"a\nb","5\n2,Title,6"\n', "3 to 4"),
    ],
)
def test_the_swallowed_rows_need_not_be_regular(tmp_path, rows, lines):
    [note] = notes_of(tmp_path, "id,title,stock\n" + rows)
    assert note.startswith(f"lines {lines} ")


@pytest.mark.parametrize(
    "text",
    [
        'id,title,stock\n1,"two\nlines",5\n',
        'id,title,stock\n1,"Dear Ann,\n\nyes, we do, gladly.\nYours, Bo",5\n',
        'id,address\n1,"12 Main St\nSpringfield, IL"\n',
        'id,title\na,"ends with a line break\n"\n',
    ],
)
def test_a_text_of_several_lines_is_not_reported(tmp_path, text):
    assert notes_of(tmp_path, text) == []


def test_many_such_cells_are_counted(tmp_path):
    notes = notes_of(tmp_path, "id,title,stock\n" + '1,",5\n' * 60)
    assert (len(notes), notes[-1]) == (11, "in total, 30 cells have lines that look like rows")


def test_a_load_warns(db, tmp_path, caplog):
    path = tmp_path / "items.csv"
    path.write_text('id,title,stock\n1,"Best of,5\n2,Single 12",6\n')
    assert load(db, Table("item", Item, key="id"), path).rows == 1
    assert "lines 2 to 3 look like rows" in caplog.text
