"""Rows never vanish into one cell by mistake, and real texts of several lines cause no alarm."""

import contextlib
import csv
import dataclasses
import io
import sys

import pytest

from pytikv import IncompleteWrite
from pytikv.files.readers import BadRow, PairOptions, open_source, read_rows
from pytikv.model import Table
from pytikv.model.bulk import load
from pytikv.model.export import export


@dataclasses.dataclass
class Item:
    id: int
    title: str
    stock: int


def refusals_of(tmp_path, text):
    """Return the reasons for which `pytikv import` refuses rows."""
    path = tmp_path / "items.csv"
    path.write_bytes(text.encode())
    with contextlib.closing(open_source(str(path))) as opened:
        rows = list(read_rows(opened, PairOptions(key="id", whole_row=True)))
    return [row.reason for row in rows if isinstance(row, BadRow)]


@pytest.mark.parametrize(("mark", "end"), [(",", "\n"), ("\t", "\r\n")])
@pytest.mark.parametrize("column", range(3))
@pytest.mark.parametrize("last", [3, 300])
def test_two_stray_quotes_are_refused_with_their_lines(tmp_path, mark, end, column, last):
    rows = [["id", "title", "stock"], *([str(n), "Title", "5"] for n in range(400))]
    rows[1][column], rows[last - 1][column] = '"Best of', '12"'
    [reason] = refusals_of(tmp_path, "".join(mark.join(row) + end for row in rows))
    assert reason.startswith(f"lines 2 to {last} look like rows")


@pytest.mark.parametrize(
    ("rows", "lines"),
    [
        ('1,",5\n2,",6\n', "2 to 3"),
        ('1,"Best,5\n\n2,short\n3,short\n4,12",6\n', "2 to 6"),
        ('1,"Best, of,5\n2,Title,5\n3,12",6\n', "2 to 4"),
        ('1,"Best,5,,\n2,12",6,,\n', "2 to 3"),
        ('1,2" pipe,"wide\n2,hose,long\n3,tube,12"\n', "2 to 4"),
        ('1,"Big pipe,5\n2,hose,long\n3,tube 12",3"\n', "2 to 4"),
        ('1,"Heroes","wide\n2,hose,long\n3,tube,12"\n', "2 to 4"),
        ('0,"Heroes",5\n1,"Best,5\n2,12",6\n', "3 to 4"),
        ('1,"Best,5\n2,12",6\n3,"Yes, we do",5\n', "2 to 3"),
        ('1,"Yes, we do","wide\n2,tube,12"\n', "2 to 3"),
        ('0,"Yes, we do",5\n1,"Best,5\n2,12",6\n3,Single 7",1\n', "3 to 4"),
    ],
)
def test_the_swallowed_rows_need_not_be_regular(tmp_path, rows, lines):
    [reason] = refusals_of(tmp_path, "id,title,stock\n" + rows)
    assert reason.startswith(f"lines {lines} ")


@pytest.mark.parametrize(
    "text",
    [
        'id,title,stock\n1,"two\nlines",5\n',
        'id,title,stock\n1,"Dear Ann,\n\nyes, we do, gladly.\nYours, Bo",5\n',
        'id,address\n1,"12 Main St\nSpringfield, IL"\n',
        'id,title,stock\n1,"a,b\n2,""c""",5\n',
        'id,title\na,"ends with a line break\n"\n',
    ],
)
def test_a_text_of_several_lines_is_not_refused(tmp_path, text):
    assert refusals_of(tmp_path, text) == []


def test_a_load_stops_unless_the_user_vouches_for_the_quotes(db, tmp_path):
    path, items = tmp_path / "items.csv", Table("item", Item, key="id")
    path.write_text('id,title,stock\n1,"Best of,5\n2,Single 12",6\n')
    with pytest.raises(IncompleteWrite, match=r"lines 2 to 3 look like rows.*format='csv' and pass escapes='none'"):
        load(db, items, path)
    load(db, items, path, format="csv", escapes="none")
    assert items.select().all(db) == [Item(1, "Best of,5\n2,Single 12", 6)]


def test_an_export_of_lines_that_look_like_rows_loads_back(db, tmp_path):
    items, copies = Table("item", Item, key="id"), Table("copy", Item, key="id")
    items.put(db, Item(1, "Best of,5\n2,Single 12", 6))
    export(db, items, tmp_path / "items.csv")
    load(db, copies, tmp_path / "items.csv")
    assert copies.select().all(db) == items.select().all(db)


@dataclasses.dataclass
class Person:
    id: str
    address: str


people = Table("person", Person, key="id")
ANN = ("ann", "1 Main St\nSpringfield, IL")


def as_csv(rows, **options):
    csv.writer(text := io.StringIO(), **options).writerows([("id", "address"), *rows])
    return text.getvalue().encode()


@pytest.mark.parametrize("is_piped", [False, True])
@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("address", ['The "Oaks"', "Leeds, UK", "two\nlines"])
def test_another_row_may_show_that_the_writer_quotes_on_purpose(db, tmp_path, monkeypatch, address, order, is_piped):
    (path := tmp_path / "people.csv").write_bytes(as_csv([("al", address), ANN][::order]))
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(path.read_bytes())))
    load(db, people, "-" if is_piped else path, format="csv")
    assert people.select().all(db) == [Person("al", address), Person(*ANN)]


def test_a_quoted_header_shows_that_the_writer_quotes_on_purpose(tmp_path):
    assert refusals_of(tmp_path, '"id","title","stock"\n1,"Best of,5\n2,Single 12",6\n') == []


def test_a_load_that_continues_knows_the_quotes_of_the_rows_that_it_skips(db, tmp_path):
    rows = [("al", "Leeds, UK"), *((f"p{number}", "here") for number in range(900)), ("", "nobody"), ANN]
    (path := tmp_path / "people.csv").write_bytes(as_csv(rows))
    with pytest.raises(IncompleteWrite, match="key is empty"):
        load(db, people, path, checkpoint=tmp_path / "state")
    load(db, people, path, checkpoint=tmp_path / "state", max_errors=1)
    assert people.get(db, "ann") == Person(*ANN)


def test_the_rows_of_a_padded_file_are_no_prose(tmp_path):
    [reason] = refusals_of(tmp_path, 'id, title, stock\n1, "a,b", "wide\n2, hose, long\n3, tube, 12"\n')
    assert reason.startswith("lines 2 to 4 ")
