"""With default options, a file gives the rows that it means, or the load stops and says why."""

import csv
import dataclasses
import io
import json
import sys
import tempfile
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Annotated

import msgspec
import pyarrow as pa
import pydantic
import pytest
from google.protobuf.type_pb2 import EnumValue
from hypothesis import example, given
from hypothesis import strategies as st

import pytikv
from pytikv import IncompleteWrite, InvalidArgument
from pytikv.files.formulas import is_formula
from pytikv.model import Sequence, Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from tests.support.load_reports import stopped_load
from tests.support.workbooks import write_workbook


@dataclasses.dataclass
class Plot:
    code: str
    area: float = 0.0
    price: float = 0.0
    country: str = ""


@dataclasses.dataclass
class Member:
    name: str
    id: int = 0


@dataclasses.dataclass
class Word:
    text: str
    other: str | None


plots = Table("plot", Plot, key="code")
numbered = Table("numbered", Member, key="id", ids=Sequence("numbered"))
members = Table("member", Member, key="id")


def rows_of(db, table):
    return table.select().allow_scan().all(db)


@pytest.fixture
def saved(tmp_path):
    """Write text, or lines with commas as a workbook, with numbers as such."""

    def saved(text, name="rows.csv"):
        (path := tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        if name.endswith(".xlsx"):
            rows = [line.split(",") for line in text.splitlines()]
            write_workbook(path, [[int(cell) if cell.isdigit() else cell or None for cell in row] for row in rows])
        else:
            path.write_text(text, "utf-8", newline="")
        return path

    return saved


def pipe(monkeypatch, text):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(text.encode())))
    return "-"


@pytest.mark.parametrize(
    ("format", "text"),
    [
        ("csv", "code;area;price\na;141.264;12,50\n"),
        ("csv", "code;area\na;141.264\n"),
        ("csv", 'code,area,price\na,141.264,"12,50"\n'),
        ("jsonl", '{"code": "a", "area": "141.264", "price": "12,50"}\n'),
    ],
)
def test_a_point_that_may_separate_thousands_needs_the_option(db, saved, monkeypatch, format, text):
    for source in (saved(text), pipe(monkeypatch, text)):
        with pytest.raises(InvalidArgument, match=r"'141\.264'.*decimal='comma'"):
            load(db, plots, source, format=format)
    load(db, plots, saved(text), format=format, decimal="comma")
    assert plots.get(db, "a").area == 141_264


@pytest.mark.parametrize("text", ["code,area\na,1.250\n", "code;area;price\na;1.250;2.5\n", "code\tarea\na\t1.250\n"])
def test_a_point_is_otherwise_a_decimal_mark(db, saved, text):
    load(db, plots, saved(text))
    assert plots.get(db, "a").area == 1.25


@pytest.mark.parametrize("table", [members, numbered])
@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("rows.csv", "name,id\nAnn,1\nBo,\n"),
        ("rows.csv", 'name,id\n"Bo",""\n"Ann","1"\n'),
        ("rows.csv", "name,id\nAnn,1\nBo,NULL\n"),
        ("rows.csv", "name,id\nAnn,1\nBo\n"),
        ("rows.xlsx", "name,id\nAnn,1\nBo,\n"),
        ("rows.jsonl", '{"name": "Ann", "id": 1}\n{"name": "Bo"}\n'),
        ("rows.jsonl", '{"name": "Ann", "id": 1}\n{"name": "Bo", "id": ""}\n'),
    ],
)
def test_a_row_without_its_id_does_not_become_row_zero(db, saved, table, name, text):
    assert len(load(db, table, saved(text, name), max_errors=1).errors) == 1
    assert rows_of(db, table) == [Member("Ann", 1)]


def test_a_frame_or_a_mapping_without_its_id_does_not_become_row_zero(db):
    for source in (pa.table({"name": ["Ann", "Bo"], "id": [1, None]}), [{"name": "Ann", "id": 1}, {"name": "Bo"}]):
        assert [line for line, _ in stopped_load(db, numbered, source).errors] == [2]


def test_rows_that_all_lack_ids_get_them_and_zero_can_be_given(db, saved):
    load(db, numbered, saved("name,id\nAnn,\nBo,\n"))
    load(db, numbered, saved("name,id\nCy,0\nDi,7\n"))
    assert [(row.id, row.name) for row in rows_of(db, numbered)] == [(0, "Cy"), (1, "Ann"), (2, "Bo"), (7, "Di")]


@pytest.mark.parametrize("null", [None, "NA"])
def test_an_empty_text_is_a_key_only_in_quotes(db, saved, null):
    report = load(db, plots, saved('code,area\n"",1\n,99\n'), null=null, max_errors=1)
    assert ([line for line, _ in report.errors], rows_of(db, plots)) == ([3], [Plot("", 1)])


@pytest.mark.parametrize(
    ("name", "first", "second"),
    [
        ("rows.csv", "code,country", "CODE,Country"),
        ("rows.csv", "code,country", '"code","country"'),
        ("rows.csv", "code,country,area", "code,country"),
        ("rows.csv", '"code","country"', '"code","country"'),
        ("rows.csv", '"code","country"', "code,country"),
        ("rows.csv", "code,country", '\ufeff"code","country"'),
        ("rows.xlsx", "code,country", "code,country"),
    ],
)
def test_a_second_header_is_a_bad_row(db, saved, name, first, second):
    report = load(db, plots, saved(f"{first}\na,NO\n{second}\nb,SE\n", name), max_errors=1)
    assert ([line for line, _ in report.errors], report.rows) == ([3], 2)


@pytest.mark.parametrize("options", [{}, {"format": "dump", "delimiter": ","}])
def test_a_file_that_ends_within_a_row_stops_the_load(db, saved, options):
    with pytest.raises((InvalidArgument, IncompleteWrite), match=r"cut off.* 2 of 3"):
        load(db, plots, saved("code,area,price\na,1,2\nb,12"), max_errors=5, **options)
    assert load(db, plots, saved("code,area,price\na,1,2\nb,12,3"), **options).rows == 2


@pytest.mark.parametrize("name", ["rows.csv", "rows.xlsx"])
def test_rows_above_the_header_stop_the_load_but_titles_do_not(db, saved, name):
    rest = "code,area,price,country\nz,1,2,NO\n"
    for above in ("a,1,2,NO", "a,1,,", "a,1"):
        path = saved(f"{above}\n{rest}", name)
        assert [line for line, _ in stopped_load(db, plots, path).errors] == [1]
        report = load(db, plots, path, max_errors=1)
        assert (report.rows, "looks like a row" in report.errors[0][1]) == (1, True)
    for title in ("Plots", "Plots,,,", "Exported,2026-01-05,,", "Plot,Size,Money,Place"):
        assert load(db, plots, saved(f"{title}\n{rest}", name)).rows == 1


@pytest.mark.parametrize("title", ["# generated, do not edit", "Exported by,Ann\nDate,today\n"])
def test_a_comment_or_texts_above_a_blank_line_are_titles(db, saved, title):
    assert load(db, plots, saved(f"{title}\ncode,country\na,NO\n")).rows == 1


def test_a_load_continues_after_a_skipped_row_above_the_header(db, saved, tmp_path):
    options = {"checkpoint": tmp_path / "state", "max_errors": 1}
    text = "a,1\ncode,area\n" + "".join(f"c{number},1\n" for number in range(300))
    stopped_load(db, plots, saved(text + "z,bad\n"), **options)
    assert load(db, plots, saved(text + "z,2\n"), **options).rows == 1
    assert plots.select().count(db) == 301


@pytest.mark.parametrize("name", ["rows.csv", "rows.xlsx"])
def test_rows_below_a_skipped_header_follow_its_order(db, saved, tmp_path, name):
    options = {"checkpoint": tmp_path / "state", "max_errors": 2}
    swapped = "".join(f"SE,1,c{number}\n" for number in range(900))
    text = f"code,area,country\na,1,NO\ncountry,area,code\n{swapped}code,area,country\nb,1,DK\narea,code,country\n"
    path = saved(text + "1,z,FI\n", name)
    assert [line for line, _ in stopped_load(db, plots, path, **options).errors] == [3, 904, 906]
    load(db, plots, path, **options | {"max_errors": 3})
    expected = {"a": "NO", "b": "DK", "z": "FI"} | {f"c{number}": "SE" for number in range(900)}
    assert {row.code: row.country for row in rows_of(db, plots)} == expected


def test_a_load_that_continues_below_a_skipped_header_knows_its_order(db, saved, tmp_path):
    rows = "".join(f"1,c{number}\n" for number in range(900))
    path, state = saved(f"code,area\narea,code\n{rows}bad,y\n2,z\n"), tmp_path / "state"
    stopped_load(db, plots, path, checkpoint=state, max_errors=1)
    load(db, plots, path, checkpoint=state, max_errors=2)
    assert plots.get(db, "z").area == 2


def test_a_header_with_other_columns_cannot_be_skipped(db, saved):
    with pytest.raises((InvalidArgument, IncompleteWrite), match="line 3 looks like a second header"):
        load(db, plots, saved("code,area,price\na,1,2\ncode,price\nb,3\n"), max_errors=5)


def test_the_value_of_a_folder_gives_no_key_to_a_line_of_totals(db, saved):
    table = Table("plot_by_country", Plot, key=("country", "code"))
    report = load(db, table, saved("code,area\na,1\n,1\n", "country=NO/a.csv"), max_errors=1)
    assert (report.rows, [line for line, _ in report.errors]) == (1, [3])


def test_a_file_is_cut_off_within_quotes_but_not_before_a_column_without_a_name(db, saved):
    with pytest.raises((InvalidArgument, IncompleteWrite), match=r"cut off.* an open quote"):
        load(db, plots, saved('code,country\na,NO\nb,"S'), max_errors=5)
    assert load(db, plots, saved("code,country,\na,NO\nb,SE")).rows == 2


@dataclasses.dataclass
class Parcel:
    id: int
    kg: Decimal


def test_an_export_with_semicolons_has_no_ambiguous_number(db, saved, tmp_path):
    parcels, copies = Table("parcel", Parcel, key="id"), Table("copy", Parcel, key="id")
    weights = ["1.250", "-141.264", "0.125", "1250.000"]
    parcels.put_many(db, [Parcel(id, Decimal(kg)) for id, kg in enumerate(weights)])
    export(db, parcels, tmp_path / "out.csv", delimiter=";")
    assert load(db, copies, tmp_path / "out.csv").notes == []
    assert [str(row.kg) for row in rows_of(db, copies)] == weights
    with pytest.raises(InvalidArgument, match=r"semicolons.*decimal='point'"):
        load(db, copies, saved("id;kg\n1;1.250\n"))


def test_a_line_of_totals_below_an_export_of_messages_is_a_bad_row(db, saved):
    values = Table("value", EnumValue, key="number")
    report = load(db, values, saved("name,number,options\none,1,\nTotal,,\n"), max_errors=1)
    assert ([line for line, _ in report.errors], rows_of(db, values)) == ([3], [EnumValue(name="one", number=1)])


@pytest.mark.parametrize("order", [1, -1])
def test_a_new_record_among_records_with_ids_does_not_become_row_zero(db, order):
    records = [Member("Ann", 5), Member("Bo")]
    [(_, reason)] = load(db, numbered, records[::order], max_errors=1).errors
    assert ("has no id" in reason, rows_of(db, numbered)) == (True, records[:1])


def test_a_padded_cell_is_empty_unless_its_field_takes_text(db, saved):
    report = load(db, members, saved("name,id\n  ,  1\nTotal,   \n"), max_errors=1)
    assert ([line for line, _ in report.errors], rows_of(db, members)) == ([3], [Member("  ", 1)])


@pytest.mark.parametrize("amounts", [("$1", "€2"), ("$1", "2"), ("1", "$2"), ("$1", "R$2"), ("$1", "$")])
def test_another_currency_is_a_bad_row_also_when_the_load_continues(db, saved, tmp_path, amounts):
    usual, odd = amounts
    path = saved("code,price\n" + "".join(f"c{number},{usual}\n" for number in range(600)) + f"z,{odd}\n")
    for _ in range(2):
        assert [line for line, _ in stopped_load(db, plots, path, checkpoint=tmp_path / "state").errors] == [602]
    assert {row.price for row in rows_of(db, plots)} == {1}


def test_an_amount_whose_point_may_separate_thousands_needs_the_option(db, saved):
    with pytest.raises(InvalidArgument, match="decimal='comma'"):
        load(db, plots, saved("code,price\na,1.250 €\n"))
    load(db, plots, saved("code,price\na,1.250 €\n"), decimal="comma")
    assert plots.get(db, "a").price == 1250


def test_such_an_amount_needs_the_option_also_on_standard_input_and_below_a_null(db, saved, monkeypatch):
    text = "code,price\na,€950\nb,€1.250\n"
    with pytest.raises((InvalidArgument, IncompleteWrite), match="decimal='comma'"):
        load(db, plots, pipe(monkeypatch, text), format="csv")
    with pytest.raises(InvalidArgument, match="decimal='comma'"):
        load(db, plots, saved(text.replace("€950", "-999")), null="-999")
    assert plots.get(db, "b") is None
    load(db, plots, pipe(monkeypatch, "code,price\na,$9.50\nb,$1.250\n"), format="csv")
    assert plots.get(db, "b").price == 1.25


@pytest.mark.parametrize(
    ("text", "options"),
    [
        ("code,price\nb,¥500\n", {}),
        ("code,price\nb,¥500\n", {"decimal": "point", "date_format": "DD.MM.YYYY", "escapes": "none"}),
        ("code;price\nb;7,50 €\n", {}),
    ],
)
def test_a_folder_with_two_currencies_stops_before_the_first_write(db, saved, tmp_path, text, options):
    saved("code,price\na,$5.00\n", "in/a.csv")
    saved(text, "in/b.csv")
    with pytest.raises(InvalidArgument, match=r"'price' has different currency signs in a\.csv and b\.csv"):
        load(db, plots, tmp_path / "in", **options)
    assert rows_of(db, plots) == []
    saved(text.replace("¥", "$").replace("€", "$"), "in/b.csv")
    assert load(db, plots, tmp_path / "in", **options).rows == 2


@pytest.mark.parametrize("amount", ["1.5M$", "20 K€", "300 T€", "K€ 20", "M$1.5", "2 MM$", "3 MUS$"])
def test_a_scale_is_no_part_of_a_currency_sign(db, saved, amount):
    assert len(stopped_load(db, plots, saved(f"code,price\na,{amount}\n")).errors) == 1


@pytest.mark.parametrize("amount", ["US$5", "R$ 5", "HK$5", "MX$5", "CN¥5", "5 US$", "5 €"])
def test_a_country_may_be_a_part_of_a_currency_sign(db, saved, amount):
    load(db, plots, saved(f"code,price\na,{amount}\n"))
    assert plots.get(db, "a").price == 5


def test_a_key_of_blanks_is_empty_unless_it_is_quoted(db, saved):
    report = load(db, plots, saved('code,area,price\n" ","  ",5\n  ,   ,5\n'), max_errors=1)
    assert [line for line, _ in report.errors] == [3]
    assert [(row.code, row.price) for row in rows_of(db, plots)] == [(" ", 5)]


def test_the_time_zone_leaves_a_day_alone(db):
    cls = pydantic.create_model("Plan", id=(int, ...), days=(list[pydantic.AwareDatetime | date], ...))
    load(db, table := Table("plan", cls, key="id"), [{"id": 1, "days": ["2026-01-01"]}], time_zone="+01:00")
    assert table.get(db, 1).days == [date(2026, 1, 1)]


def test_other_columns_of_other_files_do_not_show_the_decimal_mark(db, saved, tmp_path):
    saved("code;area;price\na;141.264;2\n", "in/a.csv")
    saved("code;area;price\nb;5;2.5\n", "in/b.csv")
    with pytest.raises(InvalidArgument, match=r"a\.csv: .*semicolons.*decimal='point'"):
        load(db, plots, tmp_path / "in")
    saved("code\tarea\tprice\na\t141.264\t2\n", "tabs/a.tsv")
    saved("code\tarea\tprice\nb\t5\t2,5\n", "tabs/b.tsv")
    with pytest.raises(InvalidArgument, match="decimal='comma'"):
        load(db, plots, tmp_path / "tabs")


@pytest.mark.parametrize("key", ["number", "name"])
def test_a_message_whose_key_is_its_default_loads_back(db, tmp_path, key):
    values, copies = Table("value", EnumValue, key=key), Table("copy", EnumValue, key=key)
    values.put_many(db, [EnumValue(name="zero"), EnumValue(number=1)])
    export(db, values, tmp_path / "out.csv")
    assert (tmp_path / "out.csv").read_text().splitlines()[1] == {"number": "zero,0,[]", "name": '"",1,[]'}[key]
    load(db, copies, tmp_path / "out.csv")
    assert rows_of(db, copies) == rows_of(db, values)


@pytest.mark.parametrize("hint", [int, str])
@pytest.mark.parametrize("size", [None, 1])
def test_a_row_whose_key_is_none_loads_back(db, tmp_path, hint, size):
    cls = dataclasses.make_dataclass("Box", [("id", hint | None), ("size", int | None)])
    boxes, copies = Table("box", cls, key="id"), Table("copy", cls, key="id")
    boxes.put(db, cls(None, size))
    export(db, boxes, tmp_path / "out.csv")
    load(db, copies, tmp_path / "out.csv")
    assert rows_of(db, copies) == [cls(None, size)]


def test_a_second_line_with_the_separator_is_a_bad_row(db, saved):
    report = load(db, plots, saved("sep=;\ncode;country\na;NO\n" + "sep=;\ncode;country\nb;SE\n"), max_errors=2)
    assert ([line for line, _ in report.errors], report.rows) == ([4, 5], 2)


def test_a_short_row_of_strings_above_the_header_is_a_bad_row(db, saved):
    report = stopped_load(db, plots, saved("a,NO\ncode,country,area\nb,SE,1\n"))
    assert [line for line, _ in report.errors] == [1]


def test_empty_bytes_are_a_key_in_json(db, saved):
    table = Table("blob", dataclasses.make_dataclass("Blob", [("id", bytes, b"")]), key="id")
    assert load(db, table, saved('{"id": ""}\n', "rows.jsonl")).rows == 1


def test_a_dropped_column_in_another_case_replaces_nothing(db, saved):
    plots.put(db, Plot("a", 1))
    for source in (
        saved("Code,Area\na,2\n"),
        saved("Code,Area\na,2\n", "rows.xlsx"),
        saved('{"code": "a", "Area": 2}\n', "rows.jsonl"),
        pa.table({"code": ["a"], "Area": [2.0]}),
    ):
        with pytest.raises((InvalidArgument, IncompleteWrite), match="'Area' is a field"):
            load(db, plots, source, drop_columns=["Area"])
    assert plots.get(db, "a").area == 1
    load(db, plots, saved("code,area,Area\na,3,2\n"), drop_columns=["Area"])
    assert plots.get(db, "a").area == 3


def test_a_load_reports_that_it_removes_apostrophes(db, saved):
    report = load(db, plots, saved("code,area,price,country\n'+47 22,0,0,\n'=1,0,0,\n"))
    assert ["spreadsheet=False" in note for note in report.notes] == [True]


class Visit(pydantic.BaseModel):
    at: pydantic.AwareDatetime
    label: str


class Tour(pydantic.BaseModel):
    id: int
    local: pydantic.NaiveDatetime
    times: list[pydantic.AwareDatetime]
    visits: dict[str, Visit | None]


class VisitStruct(msgspec.Struct):
    at: Annotated[datetime, msgspec.Meta(tz=True)]
    label: str


class TourStruct(msgspec.Struct):
    id: int
    local: Annotated[datetime, msgspec.Meta(tz=False)]
    times: list[Annotated[datetime, msgspec.Meta(tz=True)]]
    visits: dict[str, VisitStruct | None]


@pytest.mark.parametrize("cls", [Tour, TourStruct])
@pytest.mark.parametrize("source", ["jsonl", "csv", "mappings"])
def test_the_time_zone_reaches_times_that_must_have_one(db, saved, cls, source):
    table, ten = Table("tour", cls, key="id"), "2026-01-05T10:00:00"
    row = {"id": 1, "local": ten, "times": [ten], "visits": {"a": {"at": ten, "label": ten}}}
    csv.writer(text := io.StringIO()).writerows([row, [1, ten, json.dumps([ten]), json.dumps(row["visits"])]])
    rows = {"jsonl": saved(json.dumps(row), "a.jsonl"), "csv": saved(text.getvalue()), "mappings": [row]}[source]
    load(db, table, rows, time_zone="+01:00")
    tour, zoned = table.get(db, 1), datetime(2026, 1, 5, 9, tzinfo=UTC)
    assert (tour.local, tour.times) == (datetime(2026, 1, 5, 10), [zoned])
    assert (tour.visits["a"].at, tour.visits["a"].label) == (zoned, ten)


def test_text_files_get_the_columns_of_their_folders(db, saved, tmp_path):
    saved("code,area\na\n", "in/country=NO/price=1.250/a.csv")
    saved('{"code": "b"}\n', "in/country=NULL/price=2/b.jsonl")
    saved("code,country\nc,DK\n", "in/country=SE/c.csv")
    load(db, plots, tmp_path / "in")
    load(db, plots, saved("Title\narea\n5\n", "code=d/a.xlsx"))
    load(db, plots, saved("Title,\narea,price\n6,\n", "code=e/year=2026/a.csv"))
    expected = [Plot("a", 0, 1.25, "NO"), Plot("b", 0, 2, "NULL"), Plot("c", country="DK"), Plot("d", 5), Plot("e", 6)]
    assert rows_of(db, plots) == expected
    with pytest.raises(IncompleteWrite, match="'year', which the class would drop"):
        load(db, plots, tmp_path / "code=e")


def test_a_field_cannot_be_dropped(db, saved):
    plots.put(db, Plot("a", 1))
    with pytest.raises(InvalidArgument, match="'area' is a field"):
        load(db, plots, saved("code,area\na,2\n"), drop_columns=["area"])
    assert plots.get(db, "a").area == 1


@dataclasses.dataclass(frozen=True)
class Stop:
    at: datetime
    local: Annotated[datetime, msgspec.Meta(tz=False)]


class StopModel(pydantic.BaseModel):
    at: datetime
    local: pydantic.NaiveDatetime


@pytest.mark.parametrize("kind", ["dataclass", "pydantic"])
@pytest.mark.parametrize("source", ["jsonl", "csv", "mappings"])
def test_the_time_zone_reaches_all_times_that_may_have_one(db, saved, kind, source):
    stop = Stop if kind == "dataclass" else StopModel
    fields = {"id": int, "times": list[datetime], "stops": dict[str, stop]}
    cls = dataclasses.make_dataclass("Trip", fields.items())
    if kind == "pydantic":
        cls = pydantic.create_model("Trip", **{name: (hint, ...) for name, hint in fields.items()})
    table, ten = Table("trip", cls, key="id"), "2026-01-05T10:00:00"
    row = {"id": 1, "times": [ten, ten + "Z"], "stops": {"a": {"at": ten, "local": ten}}}
    csv.writer(text := io.StringIO()).writerows([row, map(json.dumps, row.values())])
    rows = {"jsonl": saved(json.dumps(row), "a.jsonl"), "csv": saved(text.getvalue()), "mappings": [row]}[source]
    load(db, table, rows, time_zone="+01:00")
    trip, naive = table.get(db, 1), datetime(2026, 1, 5, 10)
    zoned = naive.replace(tzinfo=timezone(timedelta(hours=1)))
    assert (trip.times, trip.stops["a"].at, trip.stops["a"].local) == ([zoned, naive.replace(tzinfo=UTC)], zoned, naive)


PIECES = st.sampled_from([*"'=+-@ 1a\";,\t\n", "~'", ";=", "\n-", "a(", "|", "\r\n"])
TEXTS = st.lists(PIECES, max_size=6).map("".join) | st.sampled_from(["text", "other", "Text", "NULL"])


@given(
    st.dictionaries(TEXTS, TEXTS | st.none(), min_size=1, max_size=6),
    st.sampled_from([(",", ""), (";", "-"), ("\t", r"\N")]),
)
@example({"text": "other", "other": "Text", "": "'=1", "-": "-"}, (",", ""))
@example({"text": "other", "other": "Text", "": "'=1", "-": "-"}, (";", "-"))
@example({"text": "other", "other": "Text", "a": None}, ("\t", r"\N"))
@example({"a;=1;~'+2": ';"=1', "b": "1,2\n3,4", "c": "\n=1"}, (",", ""))
def test_an_export_has_no_formula_and_loads_back_equal(pairs, form):
    words, copies = Table("word", Word, key="text"), Table("copy", Word, key="text")
    delimiter, null = form
    with tempfile.TemporaryDirectory() as folder, pytikv.connect("embedded://:memory:") as db:
        path = Path(folder, "words.csv")
        load(db, words, [Word(*pair) for pair in pairs.items()])
        export(db, words, path, delimiter=delimiter, null=null)
        lines = path.read_text().splitlines(keepends=True)
        cells = [cell for row in csv.reader(lines, delimiter=delimiter) for cell in row]
        assert not any(is_formula(cell) for cell in cells if cell != null)
        assert not any(cell.lstrip().startswith("=") for row in csv.reader(lines, delimiter=";") for cell in row)
        load(db, copies, path, null=null or None)
        assert rows_of(db, copies) == rows_of(db, words)


def test_apostrophes_inside_a_cell_of_another_program_stay(db, saved):
    load(db, plots, saved("code,area\na;'-',1\n"))
    assert rows_of(db, plots) == [Plot("a;'-'", 1)]


def test_each_direction_of_the_marks_can_be_turned_off(db, saved, tmp_path):
    path = saved("code\n'=1\n't Hooft\n")
    load(db, plots, path, spreadsheet=False)
    load(db, plots, path)
    assert [row.code for row in rows_of(db, plots)] == ["'=1", "'t Hooft", "=1"]
    export(db, plots, path, spreadsheet=False)
    assert [line.split(",")[0] for line in path.read_text().splitlines()[1:]] == ["'=1", "'t Hooft", "=1"]


def plots_as(saved, monkeypatch, kind, codes, last):
    rows = [*((code, 1) for code in codes), ("z", last)]
    if kind == "jsonl":
        return saved("".join(json.dumps({"code": code, "area": area}) + "\n" for code, area in rows), "rows.jsonl")
    text = "code,area\n" + "".join(f"{code},{area}\n" for code, area in rows)
    return pipe(monkeypatch, text) if kind == "stream" else saved(text, f"rows.{kind}")


@pytest.mark.parametrize("kind", ["csv", "jsonl", "xlsx", "stream"])
def test_a_load_continues_only_after_the_same_rows(db, saved, monkeypatch, tmp_path, kind):
    options = {"checkpoint": tmp_path / "state", "format": "csv" if kind == "stream" else None}
    codes = [f"c{number}" for number in range(300)]
    source = plots_as(saved, monkeypatch, kind, codes, "bad")
    assert stopped_load(db, plots, source, **options).acknowledged == 300
    # An unchanged file is continued at its bookmark, and must keep its digest.
    stopped_load(db, plots, source if kind != "stream" else plots_as(saved, monkeypatch, kind, codes, "bad"), **options)
    for changed in (["new", *codes[1:]], codes[:9], [*codes[:-1], "newer"]):
        with pytest.raises((InvalidArgument, IncompleteWrite), match="rows have changed in the input"):
            load(db, plots, plots_as(saved, monkeypatch, kind, changed, 2), **options)
    report = load(db, plots, plots_as(saved, monkeypatch, kind, codes, 2), **options)
    assert (report.skipped, report.rows, plots.select().count(db)) == (300, 1, 301)


def test_a_progress_file_without_a_digest_needs_an_unchanged_file(db, saved, tmp_path):
    def stop():
        assert stopped_load(db, plots, path, checkpoint=state).acknowledged == 1
        state.write_text(state.read_text().replace('"digest"', '"unknown"'))

    path, state = saved("code,area\na,1\nb,bad\n"), tmp_path / "state"
    stop()
    stop()
    with pytest.raises(InvalidArgument, match=r"may have changed.*delete the progress file"):
        load(db, plots, saved("code,area\na,1\nb,2\n"), checkpoint=state)


def test_an_export_marks_the_lines_of_a_text_that_call_something_but_no_list(db, tmp_path):
    notes = Table("memo", dataclasses.make_dataclass("Memo", [("id", int), ("text", str)]), key="id")
    harmless, calls = "Steps:\n- open (soon)\n+49 30 1234\n@ann", ["=A1", "-1+SUM(A1)", "@SUM(A1)", "+cmd|x"]
    notes.put(db, notes.cls(1, "\n".join([harmless, *calls])))
    export(db, notes, tmp_path / "out.csv")
    assert (tmp_path / "out.csv").read_text() == 'id,text\n1,"' + "\n~'".join([harmless, *calls]) + '"\n'
