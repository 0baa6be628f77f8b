"""Limits apply before the input is read, and large cells below them are read."""

import contextlib
import csv
import io
import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pytikv.errors import InvalidArgument
from pytikv.files import csv_rows, readers
from pytikv.files.csv_layout import ExpectedColumns
from pytikv.files.readers import PairOptions, open_source, read_objects, read_rows
from pytikv.files.workbooks import read_sheet


@pytest.fixture
def small_limit(monkeypatch):
    for module in (csv_rows, readers):
        monkeypatch.setattr(module, "MAX_ROW_CHARS", 100_000)


def test_an_array_on_one_line_is_read_in_pieces():
    text = io.StringIO("[" + ", ".join(['{"id": 1}'] * 20_000) + "]")
    found = read_objects(text)
    assert next(found) == (1, '{"id": 1}')
    assert text.tell() < 100_000
    assert sum(1 for _ in found) == 19_999


@pytest.mark.usefixtures("small_limit")
@pytest.mark.parametrize("start", ['{"a": "', '[{"a": "', '{}\n{"a": "'])
def test_a_long_object_is_refused_before_its_end(start):
    text = io.StringIO(start + "x" * 1_000_000 + '"}')
    with pytest.raises(InvalidArgument, match=r"line [12] has more than 100,000 characters"):
        list(read_objects(text))
    assert text.tell() < 200_000


@pytest.mark.usefixtures("small_limit")
def test_objects_on_one_line_may_exceed_the_limit_together():
    assert len(list(read_objects(io.StringIO('{"a": 1}' * 20_000)))) == 20_000


def test_a_mistake_far_into_a_line_names_its_column():
    start = "[" + '{"a": 1}, ' * 20_000
    with pytest.raises(InvalidArgument, match=f"line 1: not JSON: Expecting value at column {len(start) + 7}"):
        list(read_objects(io.StringIO(start + '{"a": ?}, ' + '{"b": 1}, ' * 20_000 + "]")))


@pytest.mark.long
@settings(max_examples=40, deadline=None)
@given(
    st.lists(st.dictionaries(st.text(), st.text() | st.integers(), max_size=3), max_size=3),
    st.integers(1, 20),
    st.sampled_from([None, 1]),
)
def test_the_size_of_the_pieces_changes_nothing(objects, piece, indent):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(readers, "_CHUNK_CHARS", piece)
        for text in (json.dumps(objects, indent=indent), "\n".join(map(json.dumps, objects))):
            assert [json.loads(record) for _, record in read_objects(io.StringIO(text))] == objects


def rows_of(path, **options):
    with contextlib.closing(open_source(str(path))) as opened:
        return list(read_rows(opened, PairOptions(**options)))


@pytest.mark.parametrize("columns", [None, ("key", "value")])
def test_a_large_cell_in_the_first_rows_is_read(tmp_path, columns):
    csv.field_size_limit(128 << 10)
    (tmp_path / "in.csv").write_text(f"key,value\nk,{'x' * 200_000}\nl,y\n")
    assert rows_of(tmp_path / "in.csv", columns=columns)[-2].value == b"x" * 200_000


@pytest.mark.usefixtures("small_limit")
def test_a_long_line_of_csv_is_refused(tmp_path):
    (tmp_path / "in.csv").write_text(f"key,value\nk,{'x' * 200_000}\n")
    with pytest.raises(InvalidArgument, match="line 2 has more than 100,000 characters"):
        rows_of(tmp_path / "in.csv")


def write_xlsx(path, row, column):
    import openpyxl

    book = openpyxl.Workbook()
    book.active["A1"] = "id"
    book.active.cell(row, column, " ")
    book.save(path)


def write_xls(path, row, column):
    import xlwt

    book = xlwt.Workbook()
    sheet = book.add_sheet("Sheet")
    sheet.write(0, 0, "id")
    sheet.write(row - 1, column - 1, " ")
    book.save(path)


def write_ods(path, row, column):
    from odf import opendocument, table, text

    def line(*cells, **options):
        made = table.TableRow(**options)
        for cell in cells:
            made.addElement(cell)
        sheet.addElement(made)

    def filled(content):
        cell = table.TableCell(valuetype="string")
        cell.addElement(text.P(text=content))
        return cell

    book, sheet = opendocument.OpenDocumentSpreadsheet(), table.Table(name="Sheet")
    line(filled("id"))
    line(table.TableCell(), numberrowsrepeated=row - 2)
    line(table.TableCell(numbercolumnsrepeated=column - 1), filled(" "))
    book.spreadsheet.addElement(sheet)
    book.save(str(path))


@pytest.mark.parametrize(("format", "write"), [("xlsx", write_xlsx), ("xls", write_xls), ("ods", write_ods)])
def test_a_stray_cell_is_refused_only_if_it_is_far_away(tmp_path, format, write):
    path = tmp_path / f"in.{format}"

    def read():
        return read_sheet(str(path), format, ExpectedColumns(), print, sheet=None, columns=None)

    write(path, 100, 20)
    assert read().head.names[0] == "id"
    write(path, 65_000, 250)
    with pytest.raises(
        InvalidArgument, match="sheet 'Sheet' is nearly empty, but reaches to row 65,000 and column 250"
    ):
        read()
