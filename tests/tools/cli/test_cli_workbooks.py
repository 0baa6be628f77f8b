"""Workbooks and Parquet on the command line."""

import datetime
import json
import sys

import pytest

from tests.support.workbooks import ERROR, FORMATS, Formatted, write_workbook


@pytest.mark.long
@pytest.mark.parametrize("format", FORMATS)
def test_cells_become_texts_without_a_spreadsheets_formats(run, tmp_path, format):
    rows = [["Flights"], [], ["No", "day", "share", "late"], [7.0, datetime.date(2026, 3, 4), 0.25, True]]
    path = write_workbook(tmp_path / f"a.{format}", rows)
    done = run("import", str(path), "--key", "flight/{no:03}", "--value-json")
    assert (done.code, done.err) == (0, "line 1 is above the header and is ignored\n")
    assert json.loads(run("get", "flight/007").out) == {"No": "7", "day": "2026-03-04", "share": "0.25", "late": "true"}


def test_codes_and_calculated_numbers_become_the_texts_that_are_shown(run, tmp_path):
    path = write_workbook(tmp_path / "a.xlsx", [["key", "value"], [Formatted(2494, "00000", "02494"), 4.35 * 100]])
    assert run("import", str(path)).code == 0
    assert run("get", "02494").out == "435\n"


def test_bad_cells_count_only_in_columns_that_are_used(run, tmp_path):
    rows = [["id", "name", "remark"], [1, 6.02e23, ERROR], [2, ERROR], [2.0**60, "b"], [4, "d"]]
    words = ["import", str(write_workbook(tmp_path / "a.xlsx", rows)), "--key", "id", "--value", "name", "--json"]
    stopped = run(*words, "--resume", str(tmp_path / "state"))
    assert (stopped.code, stopped.json()["acknowledged"]) == (1, 1)
    report = run(*words, "--resume", str(tmp_path / "state"), "--on-bad", "skip").json()
    assert (report["skipped"], report["rows"], [bad["line"] for bad in report["bad"]]) == (1, 1, [3, 4])
    assert run("get", "1").out == "6.02e+23\n"


def test_the_advice_names_options_and_extras(run, tmp_path, monkeypatch):
    rows = [["key", "value"], ["a", "b"]]
    path = str(write_workbook(tmp_path / "a.xlsx", one=rows, two=rows))
    assert "any of the sheets 'one', 'two': add --sheet" in run("import", path).err
    assert run("import", path, "--sheet", "2").code == 0
    (tmp_path / "a.parquet").write_bytes(b"PAR1PAR1")
    assert "pytikv table load" in run("import", str(tmp_path / "a.parquet")).err
    monkeypatch.setitem(sys.modules, "python_calamine", None)
    done = run("import", path, "--format", "csv")
    assert 'xlsx workbooks need python-calamine: run pip install "pytikv[excel]"' in done.err
    assert "encoding" not in done.err


TABLES = """
import dataclasses, datetime
from pytikv.model import Table

@dataclasses.dataclass
class Visit:
    id: int
    at: datetime.datetime

visits, copies = Table("visit", Visit, key="id"), Table("visit-copy", Visit, key="id")
"""


def test_a_table_from_a_workbook_to_parquet_and_back(run, tmp_path, monkeypatch):
    (tmp_path / "visit_tables.py").write_text(TABLES)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(str(tmp_path))
    monkeypatch.setenv("PYTIKV_TABLES", "visit_tables")
    write_workbook(tmp_path / "a.xlsx", one=[["id", "at"]], two=[["id", "at"], [1, datetime.datetime(2026, 3, 4, 9)]])
    try:
        assert run("table", "load", "visit", "a.xlsx", "--sheet", "two").code == 0
        assert "as in --type 'datetime=timestamp[us]'" in run("table", "export", "visit", "a.parquet").err
        assert run("table", "export", "visit", "a.parquet", "--type", "at").code == 2
        assert run("table", "export", "visit", "a.parquet", "--type", "datetime=timestamp[us]").code == 0
        assert run("table", "load", "visit-copy", "a.parquet").code == 0
        assert run("table", "get", "visit-copy", "1", "--json").json() == {"id": 1, "at": "2026-03-04T09:00:00"}
    finally:
        sys.modules.pop("visit_tables", None)
