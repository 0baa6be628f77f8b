"""Files as users and programs save them are loaded into all kinds of classes."""

import dataclasses
import datetime
import decimal
import enum
import io
import json
from pathlib import Path
from typing import Any

import msgspec
import pydantic
import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from hypothesis import example, given, settings
from hypothesis import strategies as st

import pytikv
from pytikv.errors import IncompleteWrite, InvalidArgument
from pytikv.model import Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from tests.model.formats.notes import notes_of
from tests.support.cases import each_pair, each_value
from tests.support.load_reports import load_report


class Status(enum.Enum):
    OPEN = "open"
    PAID = "paid"


FIELDS: dict[str, Any] = {
    "id": int,
    "name": str | None,
    "amount": decimal.Decimal | None,
    "share": float | None,
    "ordered": datetime.date | None,
    "updated": datetime.datetime | None,
    "paid": bool | None,
    "status": Status | None,
}
Order = dataclasses.make_dataclass(
    "Order", [(name, kind, dataclasses.field(default=0 if name == "id" else None)) for name, kind in FIELDS.items()]
)
OrderStruct = msgspec.defstruct(
    "OrderStruct", [(name, kind, 0 if name == "id" else None) for name, kind in FIELDS.items()]
)
OrderModel = pydantic.create_model(
    "OrderModel", **{name: (kind, 0 if name == "id" else None) for name, kind in FIELDS.items()}
)
TABLES = {cls.__name__: Table("order", cls, key="id") for cls in (Order, OrderStruct, OrderModel)}


def loaded(db: Any, table: Table[Any], path: Path, text: str | bytes, **options: Any) -> tuple[list[Any], Any]:
    path.write_bytes(text if isinstance(text, bytes) else text.encode())
    report = load(db, table, path, **options)
    return table.select().allow_scan().all(db.snapshot()), report


@pytest.mark.parametrize("kind", TABLES)
def test_conversions(db: Any, tmp_path: Path, kind: str) -> None:
    text = (
        "Orders of March;;\n"
        "ID;Name;Amount;Share;Ordered;Updated;Paid;Status\n"
        "005;NULL;1.234,50;12,5;25.03.2026;2026-03-25 12:30;yes;PAID\n"
        "6.0;Ann;;0,5;01.04.2026;;f;\\N\n"
    )
    rows, report = loaded(db, TABLES[kind], tmp_path / "x.csv", text)
    assert not report.errors
    values = [tuple(getattr(row, name) for name in FIELDS) for row in rows]
    moment = datetime.datetime(2026, 3, 25, 12, 30)
    assert values == [
        (5, None, decimal.Decimal("1234.50"), 12.5, moment.date(), moment, True, Status.PAID),
        (6, "Ann", None, 0.5, datetime.date(2026, 4, 1), None, False, None),
    ]


TIMES = {
    "winter": ("2026-01-05 12:30", "2026-01-05T12:30:00+01:00"),
    "summer": ("25.07.2026 12:30", "2026-07-25T12:30:00+02:00"),
    "with offset": ("2026-07-05T12:30:00-04:00", "2026-07-05T12:30:00-04:00"),
    "midnight": ("20260329", "2026-03-29T00:00:00+01:00"),
}


@each_value(pytest.mark.parametrize("kind", TABLES), pytest.mark.parametrize("ending", ["csv", "jsonl"]))
def test_times_of_a_time_zone(db: Any, tmp_path: Path, kind: str, ending: str) -> None:
    """Times without an offset get one, dates stay as they are."""
    held = [{"id": at, "updated": text, "ordered": "2026-03-29"} for at, (text, _) in enumerate(TIMES.values())]
    lines = [json.dumps(row) for row in held]
    if ending == "csv":
        lines = [",".join(held[0]), *(",".join(map(str, row.values())) for row in held)]
    text = "\n".join(lines)
    rows, report = loaded(db, TABLES[kind], tmp_path / f"x.{ending}", text, time_zone="Europe/Berlin")
    assert not report.errors
    assert [row.updated.isoformat() for row in rows[: len(TIMES)]] == [expected for _, expected in TIMES.values()]
    assert {row.ordered for row in rows[: len(TIMES)]} == {datetime.date(2026, 3, 29)}


@pytest.mark.parametrize("kind", TABLES)
def test_times_when_clocks_were_turned(db: Any, tmp_path: Path, kind: str) -> None:
    text = "id,updated\n1,2026-03-29 02:30\n2,2026-10-25 02:30\n3,2026-10-25 02:30+01\n"
    _, report = loaded(db, TABLES[kind], tmp_path / "x.csv", text, time_zone="Europe/Berlin", max_errors=2)
    says = ["turned forward, so it does not exist in Europe/Berlin", "so it occurs twice: add +02:00 or +01:00"]
    assert [(error.line, text in error.reason) for error, text in zip(report.errors, says, strict=True)] == [
        (2, True),
        (3, True),
    ]
    assert report.rows == 1
    with pytest.raises(InvalidArgument, match=r"write the time zone as Europe/Berlin or \+01:00, not 'Europe'"):
        loaded(db, TABLES[kind], tmp_path / "x.csv", text, time_zone="Europe")


@pytest.mark.parametrize("kind", TABLES)
def test_formats_of_json_texts(db: Any, tmp_path: Path, kind: str) -> None:
    """The option that the error names also works for JSON. Numbers in JSON always have a decimal point."""
    text = '{"id": 1, "ordered": "02.04.2026", "amount": 1.234, "share": 1.234}'
    with pytest.raises(InvalidArgument, match=r"column 'ordered' contains '02\.04\.2026'.*date_format="):
        loaded(db, TABLES[kind], tmp_path / "x.jsonl", text)
    rows, report = loaded(db, TABLES[kind], tmp_path / "x.jsonl", text, date_format="DD/MM/YYYY", decimal="comma")
    assert not report.errors
    row = next(row for row in rows if row.id == 1)
    assert (row.ordered, row.amount, row.share) == (datetime.date(2026, 4, 2), decimal.Decimal("1.234"), 1.234)


def test_protobuf_messages(db: Any, tmp_path: Path) -> None:
    file = descriptor_pb2.FileDescriptorProto(name="saved.proto", package="saved", syntax="proto3")
    message = file.message_type.add(name="Item")
    for number, (name, kind) in enumerate((("id", 3), ("name", 9), ("paid", 8), ("weight", 1)), 1):
        message.field.add(name=name, number=number, type=kind, label=1)
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    items = Table("item", message_factory.GetMessageClass(pool.FindMessageTypeByName("saved.Item")), key="id")
    rows, report = loaded(db, items, tmp_path / "x.csv", 'ID,name,paid,weight\n5.0,Ann,yes,"1,234.5"\n6,,no,\n')
    assert not report.errors
    assert [(row.id, row.name, row.paid, row.weight) for row in rows] == [(5, "Ann", True, 1234.5), (6, "", False, 0)]


@pytest.mark.parametrize("kind", TABLES)
@pytest.mark.parametrize(
    "text",
    [
        '{"ID": 5, "Paid": "yes", "Ordered": "25.03.2026", "amount": "1,234.50"}\n',
        '[{"id": {"$numberLong": "5"}, "paid": true, "ordered": {"$date": "2026-03-25T00:00:00"}, "amount": 1234.50}]',
        '{\n "id": 5,\n "paid": 1,\n "ordered": "2026-03-25 00:00",\n "amount": 1234.50\n}\n',
    ],
)
def test_json_of_other_programs(db: Any, tmp_path: Path, kind: str, text: str) -> None:
    (row,), report = loaded(db, TABLES[kind], tmp_path / "x.json", text)
    assert not report.errors
    assert (row.id, row.paid, row.ordered) == (5, True, datetime.date(2026, 3, 25))
    assert str(row.amount) == "1234.50"


def test_unknown_columns_are_named(db: Any, tmp_path: Path) -> None:
    orders = TABLES["Order"]
    with pytest.raises(IncompleteWrite, match="the source has 'Town', values in a column without a name, which"):
        loaded(db, orders, tmp_path / "x.csv", "id,name,Town,\n1,Ann,Rome,x\n")
    with pytest.raises(IncompleteWrite, match="the source has 'town', which"):
        loaded(db, orders, tmp_path / "x.jsonl", '{"id":1,"town":"Rome"}\n{"id":2,"town":"Oslo"}\n')


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("number,title\n1,x\n", "needs one of the columns id, name"),
        ('id,amount\n1,"1,234"\n', "column 'amount' contains '1,234'.*decimal="),
        ("id,ordered\n1,03/04/2026\n", "column 'ordered' contains '03/04/2026'.*date_format="),
    ],
)
def test_ambiguous_files_are_refused_before_anything_is_written(db: Any, tmp_path: Path, text: str, words: str) -> None:
    with pytest.raises(InvalidArgument, match=words):
        loaded(db, TABLES["Order"], tmp_path / "x.csv", text)
    assert TABLES["Order"].select().allow_scan().count(db.snapshot()) == 0


def test_options_resolve_ambiguous_files(db: Any, tmp_path: Path) -> None:
    text = 'id,amount,ordered\n1,"1,234",03/04/2026\n'
    (row,), _ = loaded(db, TABLES["Order"], tmp_path / "x.csv", text, decimal=".", date_format="DD/MM/YYYY")
    assert (row.amount, row.ordered) == (1234, datetime.date(2026, 4, 3))
    (row,), _ = loaded(db, TABLES["Order"], tmp_path / "x.csv", text, decimal="comma", date_format="%m/%d/%Y")
    assert (row.amount, row.ordered) == (decimal.Decimal("1.234"), datetime.date(2026, 3, 4))


def test_an_error_names_line_column_value_and_forms(db: Any, tmp_path: Path) -> None:
    _, report = loaded(db, TABLES["Order"], tmp_path / "x.csv", "id,paid\n1,perhaps\n", max_errors=1)
    ((line, reason),) = report.errors
    assert line == 2
    assert "'paid'" in reason
    assert "'perhaps'" in reason
    assert "yes or no" in reason


TEXTS = (
    st.none()
    | st.sampled_from(["", "NULL", "\\N", "NA", " x ", "a\rb", 'q"q', "a,b", "\\", r"C:\temp"])
    | st.text(max_size=8)
)


@pytest.mark.long
@settings(max_examples=20)
@example(texts=[None, r"\N", 'q"q', r"C:\temp"], null=r"\N", delimiter="\t")
@example(texts=[None, "", "NULL"], null=r"\N", delimiter="\t")
@example(texts=[r"\N", r"C:\temp", ""], null="", delimiter="\t")
@given(
    st.lists(TEXTS, min_size=1, max_size=8), st.sampled_from(["", "NA", "NULL", r"\N"]), st.sampled_from([",", "\t"])
)
def test_exported_texts_round_trip(
    tmp_path_factory: pytest.TempPathFactory, texts: list[str | None], null: str, delimiter: str
) -> None:
    texts = [text if text is None else text.encode("utf-8", "ignore").decode() for text in texts]
    path = tmp_path_factory.mktemp("csv") / "x.csv"
    orders = TABLES["Order"]
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        load(db, orders, [Order(id=number, name=text) for number, text in enumerate(texts)])
        export(db, orders, path, null=null, delimiter=delimiter)
    with pytikv.TransactionClient.connect("embedded://:memory:") as db:
        report = load(db, orders, path, null="NA" if null == "NA" else None)
        assert not report.errors
        assert [row.name for row in orders.select().allow_scan().iter(db.snapshot())] == texts


def test_a_text_dump_of_a_database(db: Any, tmp_path: Path) -> None:
    text = "id\tname\tamount\n1\t\\N\t1.50\n2\tBob\\tX\\nC:\\\\temp\t\\N\n3\t\t\\N\n4\tNULL\t\\N\n"
    rows, report = loaded(db, TABLES["Order"], tmp_path / "x.tsv", text)
    assert [row.name for row in rows] == [None, "Bob\tX\nC:\\temp", "", "NULL"]
    assert rows[0].amount == decimal.Decimal("1.50")
    assert not report.errors


def test_a_dump_can_be_named(db: Any, tmp_path: Path) -> None:
    text = 'id\tname\n1\ta\\nb\n2\t"Heroes"\n3\t\n\\.\n\n\n'
    rows, report = loaded(db, TABLES["Order"], tmp_path / "3337.dat", text, format="dump")
    assert ([row.name for row in rows], report.errors, notes_of(report)) == (["a\nb", '"Heroes"', ""], [], [])


def test_a_null_within_a_quoted_cell_makes_no_dump(db: Any, tmp_path: Path) -> None:
    rows, _ = loaded(db, TABLES["Order"], tmp_path / "x.tsv", 'id\tname\n"1"\t"pasted:\n7\t\\N\n8\tx"\n')
    assert [row.name for row in rows] == ["pasted:\n7\t\\N\n8\tx"]


def test_a_refused_duration_names_the_forms_that_work(db: Any, tmp_path: Path) -> None:
    films = Table("film", dataclasses.make_dataclass("Film", [("id", int), ("length", datetime.timedelta)]), key="id")
    rows, report = loaded(db, films, tmp_path / "x.csv", "id,length\n1,PT1H30M\n2,5400\n3,01:30\n", max_errors=1)
    assert [row.length for row in rows] == [datetime.timedelta(minutes=90)] * 2
    assert ["PT1H30M" in reason for _, reason in report.errors] == [True]


def test_a_missing_header_names_the_option(db: Any, tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match=r"no header.*columns="):
        loaded(db, TABLES["Order"], tmp_path / "x.csv", "1,Ann,2.50\n")


def test_an_explicit_empty_null_is_only_the_empty_cell(db: Any, tmp_path: Path) -> None:
    rows, report = loaded(db, TABLES["Order"], tmp_path / "x.tsv", "id\tname\n1\tNULL\n2\t\n3\t\\N\n", null="")
    assert ([row.name for row in rows], notes_of(report)) == (["NULL", None, "\\N"], [])


def test_null_in_a_text_column_is_reported_once(db: Any, tmp_path: Path) -> None:
    rows, report = loaded(db, TABLES["Order"], tmp_path / "x.csv", "id,name,share\n1,NULL,NULL\n2,NULL,\n3,,\n")
    assert [row.name for row in rows] == [None] * 3
    assert notes_of(report) == ["NULL in column 'name' is read as None: to keep it as text, pass null=''"]


def test_the_word_null_is_base64_only_in_quotes(db: Any, tmp_path: Path) -> None:
    photos = Table("photo", dataclasses.make_dataclass("Photo", [("id", int), ("data", bytes)]), key="id")
    rows, report = loaded(db, photos, tmp_path / "x.csv", 'id,data\n1,"NULL"\n2,\n3,NULL\n4,YQ==\n', max_errors=1)
    assert [row.data for row in rows] == [b"5B\xcb", b"", b"a"]
    assert [(line, "is not nullable" in reason) for line, reason in report.errors] == [(4, True)]


@pytest.mark.parametrize("kind", TABLES)
def test_json_settles_day_and_month_by_the_whole_column(db: Any, tmp_path: Path, kind: str) -> None:
    first = '{"id": 1, "ordered": "03/04/2026", "updated": "03/04/2026 10:00"}\n'
    text = first + '{"id": 2, "Ordered": "25/03/2026", "updated": "03/25/2026 10:00"}\n'
    rows, _ = loaded(db, TABLES[kind], tmp_path / "x.jsonl", text)
    assert (rows[0].ordered, rows[0].updated) == (datetime.date(2026, 4, 3), datetime.datetime(2026, 3, 4, 10))
    with pytest.raises(InvalidArgument, match="column 'ordered' mixes two formats"):
        loaded(db, TABLES[kind], tmp_path / "x.jsonl", text + '{"id": 3, "ordered": "03/25/2026"}')


@pytest.mark.parametrize("cls", ["dataclass", "pydantic"])
def test_a_compact_date_in_json_is_no_timestamp(db: Any, tmp_path: Path, cls: str) -> None:
    fields = {"id": int, "at": datetime.datetime}
    made = (
        pydantic.create_model("M", **fields) if cls == "pydantic" else dataclasses.make_dataclass("D", fields.items())
    )
    rows, _ = loaded(db, Table("dated", made, key="id"), tmp_path / "x.jsonl", '{"id": 1, "at": "20260325"}')
    assert rows[0].at == datetime.datetime(2026, 3, 25)


def test_json_may_use_aliases_also_beside_values_in_other_forms(db: Any, tmp_path: Path) -> None:
    struct = msgspec.defstruct("S", [("id", int), ("is_paid", bool, False)], rename="camel")
    model = pydantic.create_model("M", id=int, is_paid=(bool, pydantic.Field(False, alias="isPaid")))
    text = '{"id": 1, "isPaid": true}\n{"id": 2, "is_paid": true}\n{"id": "3.0", "isPaid": "y"}\n'
    for cls in (struct, model):
        rows, report = loaded(db, Table(cls.__name__, cls, key="id"), tmp_path / "x.jsonl", text)
        assert ([row.is_paid for row in rows], notes_of(report)) == ([True] * 3, [])


@pytest.mark.parametrize("name", ["x.csv", "x.jsonl"])
def test_an_exponent_is_a_whole_number_if_no_digit_is_missing(db: Any, tmp_path: Path, name: str) -> None:
    texts = ("2.173631433e+09", "-1.50E+01", "2.17363E+09", "1.25e+01")
    text = "id\n" + "\n".join(texts) if name == "x.csv" else "".join(f'{{"id": {one}}}\n' for one in texts)
    rows, report = loaded(db, TABLES["Order"], tmp_path / name, text, max_errors=2)
    assert [row.id for row in rows] == [-15, 2173631433]
    assert ["shortened" in error.reason for error in report.errors] == [True, False]


@pytest.mark.parametrize("kind", TABLES)
def test_nan_in_json_is_named(db: Any, tmp_path: Path, kind: str) -> None:
    _, report = loaded(db, TABLES[kind], tmp_path / "x.jsonl", '{"id": 1, "share": NaN}\n', max_errors=1)
    assert report.errors == [(1, "field 'share' of table 'order' has NaN, which is not valid JSON: write null")]


@pytest.mark.parametrize("max_bytes", [1, 1 << 20])
def test_duplicate_keys_are_counted(db: Any, tmp_path: Path, max_bytes: int) -> None:
    text = "id,name\n-1,a\n-2,b\n-1,c\n-1,d\n"
    rows, report = loaded(db, TABLES["Order"], tmp_path / "x.csv", text, max_bytes=max_bytes, keep_last=True)
    assert ([row.name for row in rows], report.duplicates) == (["b", "d"], 2)
    assert notes_of(report) == []


def test_a_column_of_times_with_points_is_not_read_as_fractions_of_seconds(db, tmp_path):
    text = "id;updated\n1;2026-03-25 09.30\n2;2026-03-25 09:30:00.5\n"
    rows, report = loaded(db, TABLES["Order"], tmp_path / "x.csv", text, max_errors=1)
    assert ([row.id for row in rows], [line for line, _ in report.errors]) == ([2], [2])


@pytest.mark.parametrize("row", ["1", "1,", "1,,", "1,,,"])
def test_missing_cells_are_empty_cells(db, tmp_path, row):
    cls = dataclasses.make_dataclass("Row", [("id", int), ("note", str | None), ("size", int | None, 5)])
    rows, _ = loaded(db, Table("row", cls, key="id"), tmp_path / "x.csv", f"id,note,size\n{row}\n")
    assert rows == [cls(1, None, None)]


@each_value(
    pytest.mark.parametrize(("kind", "default"), [(str, "DE"), (bytes, b"x"), (int, 5)]),
    pytest.mark.parametrize(("cell", "null"), [(r"\N", None), (r"\N", r"\N"), ("NULL", "NULL"), ("9999", "9999")]),
)
def test_the_null_of_a_dump_or_an_option_is_never_a_value(db, tmp_path, kind, default, cell, null):
    cls = dataclasses.make_dataclass("Row", [("id", int), ("needed", kind), ("other", kind, default)])
    text = f"id\tneeded\tother\n1\t1234\t{cell}\n2\t{cell}\t1234\n"
    rows, report = loaded(db, Table("row", cls, key="id"), tmp_path / "x.tsv", text, null=null, max_errors=1)
    assert [row.other for row in rows] == [default]
    assert [(line, "is not nullable" in reason) for line, reason in report.errors] == [(3, True)]


@pytest.mark.parametrize(("null", "cell"), [(None, ""), (None, "NULL"), ("", "")])
def test_a_text_that_only_looks_like_null_is_kept_if_the_field_allows_no_none(db, tmp_path, null, cell):
    cls = dataclasses.make_dataclass("Row", [("id", int), ("needed", str), ("other", str, "DE")])
    rows, _ = loaded(
        db, Table("row", cls, key="id"), tmp_path / "x.csv", f"id,needed,other\n1,{cell},{cell}", null=null
    )
    assert rows == [cls(1, cell, cell)]


@each_pair(
    pytest.mark.parametrize("kind", TABLES),
    pytest.mark.parametrize("header", ["id,name,share", '"id","name","share"']),
    pytest.mark.parametrize(("null", "cell"), [(None, ""), (None, "NULL"), ("NA", "NA")]),
)
def test_a_quoted_null_is_text_if_the_field_can_hold_it(db, tmp_path, kind, header, null, cell):
    text = f'{header}\n"1","{cell}","{cell}"\n2,{cell},{cell}\n'
    rows, _ = loaded(db, TABLES[kind], tmp_path / "x.csv", text, null=null)
    assert [(row.name, row.share) for row in rows] == [(cell, None), (None, None)]


def test_a_quoted_number_is_a_value_even_if_it_is_the_text_for_null(db, tmp_path):
    cls = dataclasses.make_dataclass("Row", [("id", int), ("size", int | None), ("other", int, 5)])
    rows, _ = loaded(db, Table("row", cls, key="id"), tmp_path / "x.csv", 'id,size,other\n1,"0","0"\n2,0,0', null="0")
    assert rows == [cls(1, 0, 0), cls(2, None, 5)]


def amounts_loaded(db, path, monkeypatch, kind, texts, *, is_piped, **options):
    """Load texts as the amounts of rows, beside a share that is a number in JSON. Return the rows and the report."""
    lines = [json.dumps({"id": at, "amount": text, "share": 1.234}) for at, text in enumerate(texts)]
    if path.suffix == ".csv":
        lines = ["id;amount", *(f"{at};{text}" for at, text in enumerate(texts))]
    path.write_text("\n".join(lines))
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(path.read_bytes())))
    report = load_report(db, TABLES[kind], "-" if is_piped else path, format=path.suffix[1:], **options)
    return TABLES[kind].select().all(db), report


@each_pair(
    pytest.mark.parametrize("kind", ["Order", "OrderModel"]),
    pytest.mark.parametrize("name", ["x.csv", "x.jsonl"]),
    pytest.mark.parametrize("is_piped", [False, True]),
    pytest.mark.parametrize(
        ("texts", "mark", "amounts", "is_clear"),
        [
            (["1.234", "12,50"], "comma", [1234, 12.5], True),
            (["1,234"], "point", [1234], True),
            (["1.234", "2.5"], None, [1.234, 2.5], True),
            (["1.234", "12,50"], None, [1234, 12.5], False),
            (["12,50", "-1.234"], None, [12.5, -1234], False),
        ],
    ),
)
def test_a_column_has_one_decimal_mark_in_every_source(
    db, tmp_path, monkeypatch, kind, name, is_piped, texts, mark, amounts, is_clear
):
    rows, report = amounts_loaded(db, tmp_path / name, monkeypatch, kind, texts, is_piped=is_piped, decimal=mark)
    if is_piped and not is_clear:
        assert "pass decimal=" in str(report.error)
    else:
        assert [float(row.amount) for row in rows] == amounts
        assert {row.share for row in rows} <= {1.234, None}


SIGNS = ["{}", "${}", "{} €", "R$ {}", "{}\u00a0₽", "£{}"]
DAYS = {"%Y-%m-%d": None, "%Y.%m.%d.": None, "%Y. %m. %d.": None, "%d.%m.%Y.": "DD.MM.YYYY", "%d.%m.%y": "DD.MM.YY"}
ENTRIES = st.tuples(
    st.none() | st.decimals(-(10**7), 10**7, places=2),
    st.none() | st.dates(datetime.date(1969, 1, 1), datetime.date(2068, 12, 31)),
    st.none() | st.times(),
)


@given(
    st.sampled_from(list(TABLES)),
    st.lists(ENTRIES, min_size=1, max_size=5),
    st.tuples(st.sampled_from(SIGNS), st.sampled_from(list(DAYS)), st.sampled_from([",.", ".,"]), st.integers(0, 16)),
)
def test_the_statement_of_a_bank_gives_its_entries(tmp_path_factory, kind, entries, notation):
    sign, day_format, marks, width = notation
    lines, expected = ["id;amount;ordered;updated"], []
    for number, (amount, day, time) in enumerate(entries):
        moment = day and time and datetime.datetime.combine(day, time, datetime.UTC)
        cells = [
            "" if amount is None else sign.format(f"{amount:,}".translate(str.maketrans(",.", marks))),
            day.strftime(day_format) if day else "",
            moment.strftime("%Y-%m-%d %H:%M:%S.%f UTC") if moment else "",
        ]
        lines.append(";".join([str(number), *(cell.rjust(width) for cell in cells)]))
        expected.append((amount, day, moment))
    path = tmp_path_factory.mktemp("bank") / "statement.csv"
    with pytikv.connect("embedded://:memory:") as db:
        rows, _ = loaded(db, TABLES[kind], path, "\n".join(lines) + "\n", date_format=DAYS[day_format])
    assert [(row.amount, row.ordered, row.updated) for row in rows] == expected


@pytest.mark.parametrize("kind", TABLES)
def test_quoted_blanks_are_a_text_or_an_empty_number(db, tmp_path, kind):
    [row], _ = loaded(db, TABLES[kind], tmp_path / "x.csv", 'id,name,amount\n1,"  ","  "\n')
    assert (row.name, row.amount) == ("  ", None)
