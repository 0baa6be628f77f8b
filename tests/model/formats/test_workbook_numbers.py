"""A number of a workbook arrives with the digits that the spreadsheet shows, in every format and layout."""

import dataclasses
import datetime
import decimal
import enum
import random
import zipfile
from typing import Any

import pytest

from pytikv.model import Table
from pytikv.model.bulk import load
from tests.support import workbooks
from tests.support.workbooks import ERROR, FORMATS, Formatted, write_workbook

D = decimal.Decimal
ZIP_CODE = Formatted(2494, "00000", "02494")


class Branch(enum.Enum):
    NEEDHAM = "02494"


@pytest.fixture(params=FORMATS)
def path(request, tmp_path):
    return tmp_path / f"cells.{request.param}"


def table_of(*hints):
    fields = [(f"c{at}", hint) for at, hint in enumerate(hints)]
    return Table("row", dataclasses.make_dataclass("Row", [("id", int), *fields]), key="id")


def loaded(db, path, hints, rows):
    """Load rows of cells into fields of some types. Return the values of the rows, and the report."""
    table = table_of(*hints)
    header = ["id", *(f"c{at}" for at in range(len(hints)))]
    write_workbook(path, [header, *([id, *row] for id, row in enumerate(rows))])
    report = load(db, table, path, max_errors=100)
    return [dataclasses.astuple(row)[1:] for row in table.select().iter(db.snapshot())], report


def rewrite(path, change):
    """Rewrite an archive. `change` takes and returns the name and the data of each member."""
    with zipfile.ZipFile(path) as archive:
        members = [change(name, archive.read(name)) for name in archive.namelist()]
    with zipfile.ZipFile(path, "w") as archive:
        for name, data in members:
            archive.writestr(name, data)


@pytest.mark.long(on_tikv=True)
def test_calculated_amounts_have_no_binary_error(db, path):
    rng = random.Random(1)
    pairs = [(D(rng.randrange(-(10**6), 10**6)) / 100, rng.randrange(1, 1000)) for _ in range(30)]
    rows = [[float(price) * count] * 2 + [float(price) * 100] for price, count in pairs]
    found, report = loaded(db, path, [D, str, int], rows)
    assert found == [(price * n, f"{(price * n).normalize():f}", price * 100) for price, n in pairs]
    assert report.notes == []


def test_a_float_keeps_all_digits_and_nothing_is_rounded_to_an_int(db, path):
    found, report = loaded(db, path, [float, Any, D, int], [[1 / 3, 1 / 3, 1 / 3, 1], [1, 1, 1, 434.9999999999]])
    assert found == [(1 / 3, 1 / 3, D("0.333333333333333"), 1)]
    assert "not a whole number" in report.errors[0].reason


def test_lost_cents_are_reported_once(db, path):
    found, report = loaded(db, path, [D], [[12345678901234.56], [22345678901234.56]])
    assert found[0] == (D("12345678901234.6"),)
    assert [note.split(",")[0] for note in report.notes] == ["12345678901234.56 is rounded to 15 digits"]


def test_a_code_is_its_text_for_a_text_and_its_number_for_a_number(db, path):
    found, _ = loaded(db, path, [str, str | None, Branch, int, float, D], [[ZIP_CODE] * 6])
    assert found == [("02494", "02494", Branch.NEEDHAM, 2494, 2494.0, D(2494))]


CODES = [
    Formatted(0, "000", "000"),
    Formatted(123456, "00000", "123456"),
    Formatted(24941234, "00000\\-0000", "02494-1234"),
    Formatted(123456789, "000-00-0000", "123-45-6789"),
    Formatted(2494, "[<=99999]00000;00000-0000", "02494"),
    Formatted(6175550100, "[<=9999999]###\\-####;\\(###\\)\\ ###\\-####", "(617) 555-0100"),
    Formatted(5550100, "[<=9999999]###\\-####;\\(###\\)\\ ###\\-####", "555-0100"),
    Formatted(612345678, '0#" "##" "##" "##" "##', "06 12 34 56 78"),
    Formatted(1234567890, '000"."000"."000-00', "012.345.678-90"),
    Formatted(1711234, '"0"#', "01711234"),
    Formatted(42, '"INV;"0000', "INV;0042"),
    Formatted(1234, '"INV;"0000', "INV;1234"),
    Formatted(1.1, "00.00", "01.10"),
    Formatted(7, "[Blue]000_);\\(000\\)", "007"),
    Formatted(4.35 * 100, "0000", "0435"),
]
AMOUNTS = {
    Formatted(0.075, "0.00%", "7.50%"): "0.075",
    Formatted(1234.5, "#,##0.00", "1,234.50"): "1234.5",
    Formatted(1234, '"$"#,##0', "$1,234"): "1234",
    Formatted(5, '0" kg"', "5 kg"): "5",
    Formatted(0.05, "#.00", ".05"): "0.05",
    Formatted(1.5, "# ?/?", "1 1/2"): "1.5",
    Formatted(12000, "0.00E+00", "1.20E+04"): "12000",
    Formatted(1234567, "# ##0", "1234 567"): "1234567",
    Formatted(2494.4, "00000", "02494"): "2494.4",
    Formatted(-7, "000", "-007"): "-7",
}


def test_formats_for_codes_are_applied(db, path):
    found, _ = loaded(db, path, [str], [[code] for code in CODES])
    assert found == [(code.shown,) for code in CODES]


def test_other_formats_change_nothing_and_no_format_hides_digits(db, path):
    found, _ = loaded(db, path, [str, str], [[amount, ZIP_CODE] for amount in AMOUNTS])
    assert found == [(text, "02494") for text in AMOUNTS.values()]


@pytest.mark.parametrize("id", [14, 27, 31, 36, 50, 55, 57, 58])
def test_built_in_formats_of_east_asia_are_dates(db, tmp_path, id):
    path = write_workbook(tmp_path / "a.xlsx", [["id", "c0"], [1, Formatted(45761, "mm-dd-yy", "")]])
    rewrite(path, lambda name, data: (name, data.replace(b'numFmtId="14"', b'numFmtId="%d"' % id)))
    table = table_of(datetime.date)
    load(db, table, path)
    assert table.get(db, 1).c0 == datetime.date(2025, 4, 14)


LAYOUTS = {
    "backslashes": lambda name, data: (name.replace("/", "\\"), data),
    "upper case": lambda name, data: (name.upper(), data),
    "no folder": lambda name, data: (name.removeprefix("xl/"), data.replace(b'"/xl/', b'"/').replace(b'"xl/', b'"')),
    "another folder": lambda name, data: (name.replace("xl/", "book/"), data.replace(b"xl/", b"book/")),
    "another sheet name": lambda name, data: (name.replace("sheet1", "Data"), data.replace(b"sheet1", b"data")),
}


@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_parts_of_a_workbook_may_be_anywhere(db, tmp_path, layout):
    path = write_workbook(tmp_path / "download", [["id", "c0"], [1, ZIP_CODE], [2, ERROR]], format="xlsx")
    rewrite(path, LAYOUTS[layout])
    table = table_of(str)
    report = load(db, table, path, max_errors=1)
    assert [row.c0 for row in table.select().iter(db.snapshot())] == ["02494"]
    assert ERROR in report.errors[0].reason


def test_a_chart_is_no_sheet(db, tmp_path):
    import openpyxl.chart

    book = openpyxl.load_workbook(write_workbook(tmp_path / "a.xlsx", [["id"], [1]]))
    book.create_chartsheet("Chart", 0).add_chart(openpyxl.chart.BarChart())
    book.save(tmp_path / "a.xlsx")
    assert load(db, table_of(), tmp_path / "a.xlsx").rows == 1


def test_short_cells_of_xlsb_follow_the_cell_before(db, tmp_path, monkeypatch):
    record = workbooks._record

    def short_record(kind, *fields):
        if kind == 11:
            return record(14, fields[0][4:], fields[1])
        return record(kind + 11, b"".join(fields)[4:]) if kind in (2, 5, 6) and fields[0][0] else record(kind, *fields)

    monkeypatch.setattr(workbooks, "_record", short_record)
    found, report = loaded(db, tmp_path / "a.xlsb", [str] * 3, [["a", 1.5, ZIP_CODE], ["b", ERROR, 1]])
    assert found == [("a", "1.5", "02494")]
    assert f"field 'c1' of table 'row' cannot be {ERROR}" in report.errors[0].reason


def test_a_rich_text_of_xlsb_is_no_empty_cell(db, tmp_path, monkeypatch):
    record = workbooks._record

    def rich_record(kind, *fields):
        is_rich = fields[1:] == (workbooks._wide("bold"),)
        return record(62, fields[0], b"\0", fields[1]) if is_rich else record(kind, *fields)

    monkeypatch.setattr(workbooks, "_record", rich_record)
    assert loaded(db, tmp_path / "a.xlsb", [str], [["bold"]])[0] == [("bold",)]
