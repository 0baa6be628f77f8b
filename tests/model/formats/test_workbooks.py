"""Loading workbooks: the header rules of CSV, and values as the cells hold them."""

import dataclasses
import datetime
import decimal
import sys
import zipfile
from pathlib import Path

import pytest

from pytikv.errors import ConfigError, InvalidArgument
from pytikv.files.cell_fixes import xlsx
from pytikv.model import Table
from pytikv.model.bulk import load
from tests.model.formats.notes import notes_of
from tests.support.cases import each_value
from tests.support.load_reports import stopped_load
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
    return table.select().all(db.snapshot())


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
    assert (report.is_complete, report.errors, notes_of(report)) == (True, [], [])
    midnight, hours = datetime.datetime(2026, 3, 4), datetime.timedelta(hours=2)
    assert rows_of(db, items) == [
        first,
        Item(3),
        Item(2**53 - 1, "12345", D(5), 3.0, False, day, midnight, None, hours),
    ]


SAMPLES = Path(__file__).with_name("samples")
"""One workbook, saved in three formats by LibreOffice 7.4.

Its sheet of articles has a title, a header from B5 on, and merged, grouped, empty and coloured cells. Most values of
the articles 2 and 3 are formulas. A sheet of notes is before it, and a hidden sheet with the same header after it.
"""


@dataclasses.dataclass
class Article:
    id: int
    name: str = ""
    price: decimal.Decimal | None = None
    share: float | None = None
    is_new: bool | None = None
    day: datetime.date | None = None
    at: datetime.datetime | None = None
    opens: datetime.time | None = None
    lasts: datetime.timedelta | None = None
    code: str = ""


@pytest.mark.parametrize("format", ["xlsx", "xls", "ods"])
def test_a_workbook_of_libreoffice(db, format):
    table, day, hour = Table("article", Article, key="id"), datetime.date(2026, 3, 25), datetime.timedelta(hours=1)
    at, midnight = datetime.datetime(2026, 3, 25, 9, 30, 15), datetime.datetime(2026, 3, 25)
    report = load(db, table, SAMPLES / f"libreoffice.{format}", max_errors=9)
    assert notes_of(report) == [
        "only the sheet 'Café & 東京' is read, not 'Notes'",
        "line 2 is above the header and is ignored",
    ]
    rows, reasons = rows_of(db, table), dict(report.errors)
    assert rows[:4] == [
        Article(1, "Київ 😀", D("19.99"), 0.075, True, day, at, datetime.time(9, 30), 30.25 * hour, "007"),
        Article(
            2, "merged", D("-39.98"), 0.25, False, day + 24 * hour, midnight, datetime.time(), 1.25 * hour, "00501"
        ),
        Article(3, "", D(-3), -3, opens=datetime.time(8, 50), lasts=1208 * hour, code="123456789012345"),
        Article(5, is_new=False, lasts=-6 * hour, code="PT30H15M00S"),
    ]
    assert "#DIV/0!" in reasons.pop(12)
    assert "lost digits" in reasons.pop(14)
    # `.xls` has the four rows from 1850 in different types of records.
    if format == "ods":
        assert (reasons, [(row.day or row.at).year for row in rows[4:]]) == ({}, [1850] * 4)
    else:
        assert (rows[4:], [line for line in reasons if "before 1900" in reasons[line]]) == ([], [15, 16, 17, 18])


@pytest.mark.parametrize("format", ["xlsx", "xlsb", "xls"])
def test_an_early_date_is_not_taken_for_a_time_of_day(db, items, tmp_path, format):
    early = [datetime.datetime(1850, 6, 1, hours, minutes) for hours, minutes in ((0, 0), (6, 0), (7, 1))]
    cells = [*early, datetime.date(1899, 12, 1), -18109, -1.5, datetime.time(6)]
    report = load(
        db, items, write_workbook(tmp_path / f"a.{format}", [["id", "code"], *enumerate(cells)]), max_errors=9
    )
    assert [row.code for row in rows_of(db, items)] == ["-18109", "-1.5", "06:00:00"]
    assert ["before 1900" in reason for _, reason in report.errors] == [True] * 4


def test_a_duration_of_any_length_is_no_text(db, items, path):
    cells = [*(datetime.timedelta(hours=hours) for hours in (23, 24, 29, 30, 99, 100, -6, -30)), "PT30H00M00S"]
    load(db, items, write_workbook(path, [["id", "code"], *enumerate(cells)]))
    texts = [f"{hours}:00:00" for hours in (23, 24, 29, 30, 99, 100, "-06", -30)]
    assert [row.code for row in rows_of(db, items)] == [*texts, "PT30H00M00S"]


def test_a_number_that_excel_may_have_cut_to_15_digits_is_reported_once(db, items, path):
    report = load(db, items, write_workbook(path, [["id"], [10**15 - 10], [4111111111111110], [4111111111111120]]))
    assert report.rows == 3
    assert [note.split(",")[0] for note in notes_of(report)] == ["4111111111111110 may have lost its last digit"]


def test_the_header_is_found_as_in_csv(db, items, path):
    rows = [[]] * 25 + [[None, None, "Stock"], [], [None, None, " ID", "Code ", None, "remark"]]
    rows += [[None, None, 1, " a ", 5, "x"], [], [None, None, "one"]]
    refused = stopped_load(db, items, write_workbook(path, rows), max_errors=1)
    assert "the source has 'remark', values in a column without a name, which" in str(refused.error)
    report = load(db, items, path, max_errors=1, drop_columns=["remark", ""])
    assert rows_of(db, items) == [Item(1, "a")]
    assert [line for line, _ in report.errors] == [31]
    assert notes_of(report) == ["line 26 is above the header and is ignored"]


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
    report = load(
        db, items, write_workbook(path, other=[[ERROR] * 5] * 7, items=rows), max_errors=9, drop_columns=["remark"]
    )
    assert rows_of(db, items) == [Item(2, "a", D(1))]
    reasons = dict(report.errors)
    assert list(reasons) == [2, 4, 5, 6, 7]
    assert "field 'price' of table 'item' cannot be #DIV/0!" in reasons[2]
    assert "lost digits" in reasons[4]
    assert "lost digits" in reasons[5]
    assert "not a whole number" in reasons[6]


def test_a_formula_without_a_result_is_not_an_empty_cell(db, items, tmp_path):
    report = stopped_load(db, items, write_workbook(tmp_path / "a.xlsx", [["id", "price", "code"], [1, "=1+1", "a"]]))
    assert "cannot be a formula without a result" in report.errors[0].reason


@each_value(
    pytest.mark.parametrize("place", [' r="{}"', ""], ids=["named", "counted"]),
    pytest.mark.parametrize("ending", ["/>", ' t="n" />'], ids=["Excel", "openpyxl"]),
)
def test_formatted_empty_cells_are_not_parsed_and_shift_no_error(db, items, tmp_path, monkeypatch, place, ending):
    def row(n):
        price = f'<c{place.format(f"C{n}")} t="e"><v>#N/A</v></c>' if n % 2 else ""
        empty = [f'<c r="{column}{n}" s="0"{ending}' for column in "BDEFGHIJKLMNOPQRSTUVWXYZ"]
        return f'<row r="{n}"><c r="A{n}"><v>{n}</v></c>{empty[0]}{price}{"".join(empty[1:])}</row>'

    lines, path = range(2, 100), tmp_path / "a.xlsx"
    header = write_workbook(tmp_path / "b.xlsx", [["id", "code", "price"]])
    with zipfile.ZipFile(header) as old, zipfile.ZipFile(path, "w") as new:
        for member in old.namelist():
            new.writestr(member, old.read(member).replace(b"</row>", b"</row>" + "".join(map(row, lines)).encode()))
    parsed, of_row = [], xlsx._of_row
    monkeypatch.setattr(xlsx, "_of_row", lambda cells, codes: parsed.extend(cells) or of_row(cells, codes))
    report = load(db, items, path, max_errors=100)
    assert [error.line for error in report.errors] == list(lines[1::2])
    assert all("price" in error.reason and "#N/A" in error.reason for error in report.errors)
    assert rows_of(db, items) == [Item(n) for n in lines[::2]]
    assert len(parsed) < 3 * len(lines)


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
    assert notes_of(load(db, items, path)) == ["only the sheet 'Old' is read, not 'Notes'"]


def test_a_sheet_without_a_header(db, items, tmp_path):
    path = write_workbook(tmp_path / "a.xlsx", [[1, "a"], [2, "b"]])
    assert load(db, items, path, columns=("id", "code")).rows == 2
    assert load(db, items, path, columns=("id", "code", "price")).rows == 2
    with pytest.raises(InvalidArgument, match="has 2 columns, but 1 are named"):
        load(db, items, path, columns=("id",))


def test_a_load_resumes_in_its_own_sheet(db, items, tmp_path):
    path, state = tmp_path / "a.xlsx", tmp_path / "state"
    write_workbook(path, one=[["id"], [1], [2], ["x"], [3]], two=[["id"], [9]])
    assert stopped_load(db, items, path, sheet="one", checkpoint=state, max_bytes=1).acknowledged == 2
    with pytest.raises(InvalidArgument, match="belongs to an import of sheet 'one'"):
        load(db, items, path, sheet="two", checkpoint=state)
    report = load(db, items, path, sheet="one", checkpoint=state, max_errors=1)
    assert (report.skipped, report.rows, report.is_complete) == (2, 1, True)


@each_value(
    pytest.mark.parametrize("format", FORMATS), pytest.mark.parametrize("name", ["a.xls", "a.xlsx", "a.csv", "a"])
)
def test_the_content_decides_and_not_the_suffix(db, items, tmp_path, format, name):
    assert load(db, items, write_workbook(tmp_path / name, [["id"], [1]], format=format)).rows == 1


def test_other_files_with_the_name_of_a_workbook(db, items, tmp_path):
    path = tmp_path / "a.xls"
    path.write_text("id\tcode\n1\ta\n")
    assert notes_of(load(db, items, path)) == ["a.xls is not a workbook but a text file, and is read as CSV"]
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


@pytest.mark.parametrize("cover", [[], [["Report"], ["See the data sheet"]]])
def test_the_error_names_the_hidden_sheets_if_no_visible_one_fits(db, tmp_path, cover):
    import openpyxl

    path = write_workbook(tmp_path / "book.xlsx", Cover=cover, Data=[["id", "name"], [1, "tea"]])
    book = openpyxl.load_workbook(path)
    book["Data"].sheet_state = "hidden"
    book.save(path)
    table = Table("article", Article, key="id")
    with pytest.raises(InvalidArgument, match=r"hidden sheets Data: .*sheet="):
        load(db, table, path)
    assert load(db, table, path, sheet="Data").rows == 1
