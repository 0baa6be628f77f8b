"""The texts of `--value`, and the questions of `make`."""

import datetime
import decimal
import enum
from typing import Literal

import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv.model import SchemaError
from pytikv.model.migrations import Field
from pytikv.model.migrations.drafting.answers import FieldGone, ValueNeeded, ValueText, value_of
from tests.model.migrations.make.folders import model, record, table

Level = enum.IntEnum("Level", {"LOW": 1, "HIGH": 2})
Price = record("Price", net=decimal.Decimal, weight=float)


@pytest.mark.parametrize(
    ("hint", "text", "stored"),
    [
        (str, "10115", "10115"),
        (str, '"10115"', "10115"),
        (str, "true", "true"),
        (str, "1.10", "1.10"),
        (str, "", ""),
        (str | None, "null", None),
        (int | str, "5", 5),
        (int, "007", 7),
        (bool, "yes", True),
        (float, "1.10", 1.1),
        (decimal.Decimal, "0.1000000000000000000010", "0.1000000000000000000010"),
        (datetime.date, "25.03.2026", "2026-03-25"),
        (datetime.date, "20260325", "2026-03-25"),
        (Literal["new", "paid"], "PAID", "paid"),
        (Literal["1", "2"], "2", "2"),
        (Level, "high", 2),
        (list[Price], '[{"net": 1.10, "weight": 1.10}]', [{"net": "1.10", "weight": 1.1}]),
        (dict[int, decimal.Decimal], '{"1": 2.50}', {"1": "2.50"}),
    ],
)
def test_a_text_is_read_by_the_type_of_its_field(folder, hint, text, stored):
    folder.make(table({}))
    folder.make(table({"x": hint}), values={"made.x": ValueText(text)})
    assert repr(folder.finished["made"].fields["x"].missing) == repr((stored,))


@given(st.decimals(allow_nan=False, allow_infinity=False))
def test_a_number_keeps_its_digits_as_a_decimal_and_as_a_text(number):
    assert str(value_of(str(number), Field("x", decimal.Decimal).type)) in (str(number), "0")
    assert value_of(str(number), Field("x", str).type) == str(number)


@pytest.mark.parametrize(
    ("hint", "text"), [(int, "many"), (int, "1.5"), (datetime.date, "01/02/2026"), (list[int], "1")]
)
def test_a_text_that_fits_in_no_way_is_refused(folder, hint, text):
    folder.make(table({}))
    with pytest.raises(SchemaError, match="does not fit the field 'x'"):
        folder.make(table({"x": hint}), values={"made.x": ValueText(text)})


@pytest.mark.parametrize("text", ["2020-01-01", "2020-01-01T00:00:00", "2020-01-01 00:00"])
@pytest.mark.parametrize("hint", [datetime.datetime, datetime.datetime | None])
def test_a_time_without_a_zone_is_refused_unless_it_is_quoted(folder, hint, text):
    folder.make(table({}))
    with pytest.raises(ValueNeeded, match="has no time zone") as raised:
        folder.make(table({"x": hint}), values={"made.x": ValueText(text)})
    assert raised.value.for_command.endswith("--value made.x=2020-01-01T00:00:00Z")
    folder.make(table({"x": hint}), values={"made.x": ValueText(raised.value.need.rpartition(" ")[2])})
    assert folder.finished["made"].fields["x"].missing == ("2020-01-01T00:00:00",)


def test_a_field_that_is_declared_naive_needs_no_zone(folder):
    folder.make(table(model(id=int)))
    folder.make(table(model(id=int, x=pydantic.NaiveDatetime)), values={"made.x": ValueText("2020-01-01")})
    assert folder.finished["made"].fields["x"].missing == ("2020-01-01T00:00:00",)


def test_all_missing_answers_are_named_at_once_and_suffice(folder):
    folder.make(table({"mail": str, "at": record("At", zip=str, town=str)}), table({"fax": str}, "other"))
    tables = (
        table({"email": str, "at": record("At", town=str)}, unique=["email"]),
        table({"fax": str, "n": int}, "other"),
    )
    with pytest.raises(FieldGone) as raised:
        folder.make(*tables)
    for option in ("--rename made.mail=email", "--drop made.at.zip", "--value made.at.zip=", "--value other.n="):
        assert option in raised.value.for_command
    assert "--value made.mail" not in raised.value.for_command
    assert "--value made.email" not in raised.value.for_command
    assert "--" not in str(raised.value)
    folder.make(
        *tables, renames={"made.mail": "email"}, drops=["made.at.zip"], values={"made.at.zip": "", "other.n": 1}
    )
