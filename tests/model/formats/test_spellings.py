"""A column that is spelled otherwise than its field is matched, but only if the load would be refused without that."""

import csv
import dataclasses
import json
import random
from typing import Any

import pyarrow
import pyarrow.parquet
import pydantic
import pytest

from pytikv.errors import IncompleteWrite, InvalidArgument
from pytikv.files.csv_layout import ExpectedColumns
from pytikv.model import Table
from pytikv.model.bulk import load
from pytikv.model.formats.conversion.name_matching import NameMatcher
from tests.support.workbooks import write_workbook


@dataclasses.dataclass
class Order:
    id: int
    order_id: str
    date_added: str = "never"


@pydantic.dataclasses.dataclass
class Contact:
    id: int
    phone: str = pydantic.Field(validation_alias=pydantic.AliasChoices("Telefon", "Mobil"))
    city: str = pydantic.Field("", alias="Ort")


orders = Table("order", Order, key="id")
contacts = Table("contact", Contact, key="id")


@pytest.fixture(params=["csv", "jsonl", "parquet", "arrow"])
def source(request, tmp_path):
    """A function that makes a source of one row."""

    def make(row):
        path = tmp_path / f"rows.{request.param}"
        if request.param == "csv":
            with path.open("w", newline="", encoding="utf-8") as file:
                csv.writer(file).writerows([row, row.values()])
        elif request.param == "jsonl":
            path.write_text(json.dumps(row))
        elif request.param == "parquet":
            pyarrow.parquet.write_table(pyarrow.Table.from_pylist([row]), path)
        else:
            return pyarrow.Table.from_pylist([row])
        return path

    return make


def refusal(db, table, rows, **options):
    """Return why a load has written nothing. JSON has no header, so there the fault is that of a row."""
    with pytest.raises((InvalidArgument, IncompleteWrite)) as caught:
        load(db, table, rows, **options)
    assert table.select().all(db) == []
    return str(caught.value)


def test_a_required_field_is_found_in_another_spelling(db, source):
    load(db, orders, source({"_id": 1, "orderID": "a", "Date added": "today"}))
    assert orders.select().all(db) == [Order(1, "a", "today")]


def test_a_load_matches_the_column_that_it_would_refuse(db, source):
    load(db, orders, source({"id": 1, "order_id": "a", "Date added": "today"}))
    assert orders.select().all(db) == [Order(1, "a", "today")]


def test_a_load_that_may_drop_any_column_keeps_one_that_spells_a_field(db, source):
    load(db, orders, source({"id": 1, "order_id": "a", "Date added": "today", "note": "x"}), drop_columns=True)
    assert orders.select().all(db) == [Order(1, "a", "today")]


def test_a_load_that_may_drop_any_column_drops_another_spelling_beside_the_field(db, source):
    load(db, orders, source({"id": 1, "Order ID": "b", "order_id": "a", "Date added": "today"}), drop_columns=True)
    assert orders.select().all(db) == [Order(1, "a", "today")]


def test_a_column_to_drop_is_never_matched(db, source):
    rows = source({"_id": 7, "id": 1, "orderID": "a", "Date added": "today"})
    load(db, orders, rows, drop_columns=["_id", "Date added"])
    assert orders.select().all(db) == [Order(1, "a")]


@pytest.mark.parametrize("other", ["order_id", "Order ID"])
def test_two_columns_for_one_field_are_both_named(db, source, other):
    text = refusal(db, orders, source({"id": 1, other: "a", "orderID": "b"}))
    assert f"{other!r} and 'orderID'" in text


def test_a_pydantic_dataclass_has_its_aliases(db, source):
    load(db, contacts, source({"id": 1, "Mobil": "110", "Ort": "Ulm"}))
    assert [(one.phone, one.city) for one in contacts.select().all(db)] == [("110", "Ulm")]


def test_a_mapping_may_use_the_aliases_of_a_pydantic_dataclass(db):
    load(db, contacts, [{"id": 1, "Telefon": "110", "Ort": "Ulm"}])
    assert [(one.phone, one.city) for one in contacts.select().all(db)] == [("110", "Ulm")]
    with pytest.raises(IncompleteWrite, match="'Ort'"):
        load(db, contacts, [{"id": 2, "phone": "112", "city": "Bonn", "Ort": "Ulm"}])


def test_a_validator_still_gets_the_members_of_json_as_they_are(db, tmp_path):
    class Converted(pydantic.BaseModel):
        id: int
        order_id: int

        @pydantic.model_validator(mode="before")
        @classmethod
        def convert(cls, row: Any) -> Any:
            return {"id": row["id"], "order_id": row["orderID"] + 1} if "orderID" in row else row

    table = Table("converted", Converted, key="id")
    (tmp_path / "rows.jsonl").write_text('{"id": 1, "orderID": 1}')
    load(db, table, tmp_path / "rows.jsonl", drop_columns=["orderID"])
    assert table.select().values("order_id").all(db) == [2]


def test_the_header_is_found_below_a_title_and_keeps_json(db, tmp_path):
    (tmp_path / "rows.csv").write_text('Orders of May\n#ID;Order-Id;Date added:json\n1;a;"""today"""\n')
    load(db, orders, tmp_path / "rows.csv")
    assert orders.select().all(db) == [Order(1, "a", "today")]


def test_a_header_with_the_exact_names_wins_over_an_earlier_line(db, tmp_path):
    (tmp_path / "rows.csv").write_text("(Id),Order ID\nid,order_id\n1,a\n")
    load(db, orders, tmp_path / "rows.csv")
    assert orders.select().all(db) == [Order(1, "a")]


def test_the_advice_for_a_header_names_aliases_and_not_columns(db, tmp_path):
    (tmp_path / "rows.csv").write_text("id,Bestellung\n1,a\n")
    text = refusal(db, orders, tmp_path / "rows.csv")
    assert "alias" in text
    assert "columns=" not in text


def test_a_header_in_a_file_with_given_columns_is_a_bad_row(db, tmp_path):
    people = Table("person", dataclasses.make_dataclass("P", [("first_name", str), ("email", str)]), key="email")
    (tmp_path / "rows.csv").write_text("First Name,E-Mail\nKim,kim@example.org\n")
    report = load(db, people, tmp_path / "rows.csv", columns=["first_name", "email"], max_errors=1)
    assert (report.rows, "header" in report.errors[0].reason) == (1, True)


def spellings(*fields):
    return NameMatcher(
        ExpectedColumns(fields), fields, keeps_any=False, may_drop=lambda name: False, is_listed=lambda name: False
    )


@pytest.mark.parametrize(
    ("field", "column"),
    [("_", "#"), ("_", ""), ("कल", "काल"), ("line_1", "Line 2"), ("data_json", "data:json"), ("resume", "résumé")],
)
def test_what_does_not_match(field, column):
    assert spellings(field).columns([column]) == (column,)


def test_a_column_that_fits_two_fields_matches_neither():
    assert spellings("user_id", "userid").columns(["User ID"]) == ("User ID",)


@pytest.mark.parametrize("seed", range(20))
def test_separators_and_case_never_decide(seed):
    draw = random.Random(seed)
    words = ["größe", "имя", "名前", "नाम", "date", "id", "7", "e\u0301tat"]
    parts = [draw.sample(words, size) for size in (1, 2, 3)]
    fields = ["_".join(one) for one in parts]
    cases = [str.upper, str.title, str.lower]
    columns = [draw.choice("#_") + draw.choice(" -./").join(map(draw.choice(cases), one)) for one in parts]
    assert spellings(*fields).columns([*columns, "other"]) == (*fields, "other")


@pytest.mark.parametrize("text", ["id,Bestellung\n1,a\n", "id,order_id,Datum\n1,a,today\n"])
def test_the_advice_names_no_alias_that_would_change_the_stored_name(db, tmp_path, text):
    (tmp_path / "rows.csv").write_text(text)
    advice = refusal(db, orders, tmp_path / "rows.csv")
    assert "alias in pydantic" in advice
    assert "msgspec" not in advice


def test_a_member_that_was_dropped_beside_its_field_never_fills_that_field(db, tmp_path):
    orders.put(db, Order(2, "stored"))
    rows = [{"_id": 1, "id": 101, "order_id": "a"}, {"_id": 2, "order_id": "b"}]
    (tmp_path / "rows.jsonl").write_text("\n".join(map(json.dumps, rows)))
    with pytest.raises(IncompleteWrite):
        load(db, orders, tmp_path / "rows.jsonl", drop_columns=True)
    assert orders.get(db, 2) == Order(2, "stored")


def test_a_member_that_has_filled_a_field_is_not_dropped_beside_it(db, tmp_path):
    rows = [{"_id": 2, "order_id": "b"}, {"_id": 1, "id": 101, "order_id": "a"}]
    (tmp_path / "rows.jsonl").write_text("\n".join(map(json.dumps, rows)))
    with pytest.raises((InvalidArgument, IncompleteWrite), match="'_id' and 'id'"):
        load(db, orders, tmp_path / "rows.jsonl", drop_columns=True)


@pytest.mark.parametrize("as_file", [True, False])
@pytest.mark.parametrize("kind", ["dataclass", "pydantic dataclass", "model"])
def test_the_alias_of_a_nested_dataclass_is_read_or_reported(db, tmp_path, kind, as_file):
    if kind == "model":
        cls = pydantic.create_model("Firm", id=(int, ...), staff=(list[Contact], ...))
    else:
        cls = dataclasses.make_dataclass("Firm", [("id", int), ("staff", list[Contact])])
        cls = cls if kind == "dataclass" else pydantic.dataclasses.dataclass(cls)
    firms = Table("firm", cls, key="id")
    phone = "Mobil" if kind == "model" else "phone"
    rows = [{"id": 1, "staff": [{"id": 2, phone: "110", "Ort": "Ulm"}]}]
    (path := tmp_path / "rows.jsonl").write_text(json.dumps(rows[0]))
    if kind == "model":
        load(db, firms, path if as_file else rows)
        assert firms.get(db, 1).staff[0].city == "Ulm"
    else:
        assert "'staff.Ort'" in refusal(db, firms, path if as_file else rows)


def test_each_matched_spelling_gets_a_note(db, source):
    report = load(db, orders, source({"_id": 1, "ORDER_ID": "a", "Date added": "today"}))
    assert report.notes == ["'_id' is read as the field 'id'", "'Date added' is read as the field 'date_added'"]


@pytest.mark.parametrize("header", [["First Name", "E-Mail"], ["first_name", "email"]])
def test_a_workbook_gets_the_notes_on_its_header(db, tmp_path, header):
    people = Table("person", dataclasses.make_dataclass("P", [("first_name", str), ("email", str)]), key="email")
    path = write_workbook(tmp_path / "rows.xlsx", [header, ["Kim", "kim@example.org"]])
    assert len(load(db, people, path).notes) == 2 * (header[1] != "email")
    ((line, reason),) = load(db, people, path, columns=["first_name", "email"], max_errors=1).errors
    assert (line, "looks like a header" in reason) == (1, True)
