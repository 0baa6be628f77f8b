"""Loading workbooks: the header rules of CSV, and values as the cells hold them."""

from __future__ import annotations

import dataclasses
import datetime
import decimal
import sys
import zipfile

import pytest

from pytikv.errors import ConfigError, InvalidArgument
from pytikv.model import Table
from pytikv.model.bulk import load
from tests.support.workbooks import ERROR, FORMATS, write_workbook

D = decimal.Decimal


@dataclasses.dataclass
class Item:
    id: int
    code: str = ""
    price: decimal.Decimal | None = None
    weight: float = 1.0
    is_new: bool = False
    day: datetime.date | None = None
    at: datetime.datetime | None = None
    opens: datetime.time | None = None
    lasts: datetime.timedelta | None = None


@pytest.fixture
def items():
    return Table("item", Item, key="id")


@pytest.fixture(params=FORMATS)
def path(request, tmp_path):
    return tmp_path / f"items.{request.param}"


def rows_of(db, table):
    return list(table.query(db.snapshot()))


def test_cells_keep_their_values(db, items, path):
    day, at = datetime.date(2026, 3, 4), datetime.datetime(2026, 3, 4, 9, 30, 15)
    first = Item(1, "007", D("1.234"), 0.1, True, day, at, datetime.time(9, 30), datetime.timedelta(hours=30))
    rows = [
        [field.name for field in dataclasses.fields(Item)],
        [1.0, "007", 1.234, 0.1, True, day, at, first.opens, first.lasts],
        [2**53 - 1, 12345.0, 5, 3, 0, datetime.datetime(2026, 3, 4), day, None, datetime.time(2, 0)],
        [3],
    ]
    report = load(db, items, write_workbook(path, rows))
    assert (report.is_complete, report.errors, report.notes) == (True, [], [])
    midnight, hours = datetime.datetime(2026, 3, 4), datetime.timedelta(hours=2)
    assert rows_of(db, items) == [
        first,
        Item(3),
        Item(2**53 - 1, "12345", D(5), 3.0, False, day, midnight, None, hours),
    ]


def test_a_number_that_excel_may_have_cut_to_15_digits_is_reported_once(db, items, path):
    report = load(db, items, write_workbook(path, [["id"], [10**15 - 10], [4111111111111110], [4111111111111120]]))
    assert report.rows == 3
    assert [note.split(",")[0] for note in report.notes] == ["4111111111111110 may have lost its last digit"]


def test_the_header_is_found_as_in_csv(db, items, path):
    rows = [[]] * 25 + [[None, None, "Stock"], [], [None, None, " ID", "Code ", None, "remark"]]
    rows += [[None, None, 1, " a ", 5, "x"], [], [None, None, "one"]]
    report = load(db, items, write_workbook(path, rows), max_errors=1)
    assert rows_of(db, items) == [Item(1, "a")]
    assert [line for line, _ in report.errors] == [31]
    assert report.notes == [
        "line 26 is above the header and is ignored",
        "column 3 has no name and is ignored",
        "column 'remark' is not a field of table 'item' and is ignored",
    ]


def test_error_cells_and_lost_digits_make_bad_rows(db, items, path):
    rows = [
        [None, "id", "code", "price", "remark"],
        [None, 1, "a", ERROR],
        [None, 2, "a", 1, ERROR],
        [None, 2.0**53],
        [None, 3, 4.111111111111111e18],
        [None, 4.5],
        [None, ERROR],
    ]
    report = load(db, items, write_workbook(path, other=[[ERROR] * 5] * 7, items=rows), max_errors=9)
    assert rows_of(db, items) == [Item(2, "a", D(1))]
    reasons = dict(report.errors)
    assert list(reasons) == [2, 4, 5, 6, 7]
    assert "field 'price' of table 'item' cannot be #DIV/0!" in reasons[2]
    assert "lost digits" in reasons[4]
    assert "lost digits" in reasons[5]
    assert "not a whole number" in reasons[6]


def test_a_formula_without_a_result_is_not_an_empty_cell(db, items, tmp_path):
    report = load(db, items, write_workbook(tmp_path / "a.xlsx", [["id", "price", "code"], [1, "=1+1", "a"]]))
    assert "cannot be a formula without a result" in report.errors[0].reason


def test_the_format_of_texts_does_not_apply_to_numbers_and_dates(db, items, tmp_path):
    at = datetime.datetime(2026, 3, 4, 12)
    rows = [["id", "price", "day", "at"], [1, "1.234,5", "25/03/2026"], [2, 1.234, "03/04/2026", at], [3, "NULL"]]
    assert load(db, items, write_workbook(tmp_path / "a.xlsx", rows), time_zone="+01:00").is_complete
    assert [(one.price, one.day, one.at) for one in rows_of(db, items)] == [
        (D("1234.5"), datetime.date(2026, 3, 25), None),
        (D("1.234"), datetime.date(2026, 4, 3), datetime.datetime(2026, 3, 4, 11, tzinfo=datetime.UTC)),
        (None, None, None),
    ]


def test_a_sheet_is_chosen_only_if_the_choice_is_clear(db, items, path):
    write_workbook(path, Notes=[["read me"]], Empty=[], Old=[["id"], [1]], New=[["id"], [2]])
    with pytest.raises(InvalidArgument, match="any of the sheets 'Old', 'New': pass sheet="):
        load(db, items, path)
    with pytest.raises(InvalidArgument, match="no sheet 'x'; the sheets are: Notes, Empty, Old, New"):
        load(db, items, path, sheet="x")
    with pytest.raises(InvalidArgument, match="the sheet is empty"):
        load(db, items, path, sheet="Empty")
    with pytest.raises(InvalidArgument, match="needs the column 'id'"):
        load(db, items, path, sheet="1")
    assert load(db, items, path, sheet="new").is_complete
    assert rows_of(db, items) == [Item(2)]
    write_workbook(path, Notes=[["read me"]], Old=[["id"], [1]])
    assert load(db, items, path).notes == ["only the sheet 'Old' is read, not 'Notes'"]


def test_a_sheet_without_a_header(db, items, tmp_path):
    path = write_workbook(tmp_path / "a.xlsx", [[1, "a"], [2, "b"]])
    assert load(db, items, path, columns=("id", "code")).rows == 2
    with pytest.raises(InvalidArgument, match="has 2 columns, but 1 are named"):
        load(db, items, path, columns=("id",))


def test_a_load_resumes_in_its_own_sheet(db, items, tmp_path):
    path, state = tmp_path / "a.xlsx", tmp_path / "state"
    write_workbook(path, one=[["id"], [1], [2], ["x"], [3]], two=[["id"], [9]])
    assert load(db, items, path, sheet="one", checkpoint=state, max_bytes=1).acknowledged == 2
    with pytest.raises(InvalidArgument, match="belongs to an import of sheet 'one'"):
        load(db, items, path, sheet="two", checkpoint=state)
    report = load(db, items, path, sheet="one", checkpoint=state, max_errors=1)
    assert (report.skipped, report.rows, report.is_complete) == (2, 1, True)


@pytest.mark.parametrize("format", FORMATS)
@pytest.mark.parametrize("name", ["a.csv", "a.xls", "a.xlsx", "a"])
def test_the_content_decides_and_not_the_suffix(db, items, tmp_path, format, name):
    assert load(db, items, write_workbook(tmp_path / name, [["id"], [1]], format=format)).rows == 1


def test_other_files_with_the_name_of_a_workbook(db, items, tmp_path):
    path = tmp_path / "a.xls"
    path.write_text("id\tcode\n1\ta\n")
    assert load(db, items, path).notes == ["a.xls is not a workbook but a text file, and is read as CSV"]
    with pytest.raises(InvalidArgument, match="not a workbook, so it has no sheet"):
        load(db, items, path, sheet="1")
    path.write_text("<html><table><tr><td>id")
    with pytest.raises(InvalidArgument, match="is HTML or XML"):
        load(db, items, path)
    with pytest.raises(InvalidArgument, match="cannot be read from a stream"):
        load(db, items, "-", format="xlsx")
    with pytest.raises(FileNotFoundError):
        load(db, items, tmp_path / "missing.xlsx")


def test_a_damaged_workbook_is_refused(db, items, path):
    data = write_workbook(path, [["id"], *([n] for n in range(300))]).read_bytes()
    path.write_bytes(data[: len(data) // 2])
    with pytest.raises(InvalidArgument, match="damaged, too large or protected"):
        load(db, items, path)


def test_a_changed_byte_in_a_sheet_is_noticed(db, items, tmp_path):
    path = tmp_path / "a.xlsx"
    with (
        zipfile.ZipFile(write_workbook(tmp_path / "b.xlsx", [["id"], [1234]])) as old,
        zipfile.ZipFile(path, "w") as new,
    ):
        for member in old.namelist():
            new.writestr(member, old.read(member))
    path.write_bytes(path.read_bytes().replace(b">1234<", b">1235<"))
    with pytest.raises(InvalidArgument, match="damaged"):
        load(db, items, path)


def test_without_the_extra_the_error_names_the_format_and_the_extra(db, items, path, monkeypatch):
    write_workbook(path, [["id"], [1]])
    monkeypatch.setitem(sys.modules, "python_calamine", None)
    with pytest.raises(ConfigError, match=rf"{path.suffix[1:]} workbooks need .*pytikv\[excel\]"):
        load(db, items, path)
