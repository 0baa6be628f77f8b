"""The accepted forms of numbers, dates and truth values, and how the form of a whole column is found."""

from __future__ import annotations

import datetime
import random
from typing import Any

import pytest

from pytikv.model.files.column_forms import ColumnForm
from pytikv.model.files.notations import (
    Form,
    date_order,
    decimal_mark,
    read_bool,
    read_date,
    read_datetime,
    read_float,
    read_int,
    read_time,
)

NOON = datetime.datetime(2026, 3, 25, 12, 30)


@pytest.mark.parametrize(
    ("read", "text", "value"),
    [
        (read_bool, " Yes ", True),
        (read_bool, "off", False),
        (read_int, "005", 5),
        (read_int, "5.0", 5),
        (read_int, "1,234,567", 1234567),
        (read_float, "1,234.50", 1234.5),
        (read_float, "1.234,50", 1234.5),
        (read_float, "1 234,5", 1234.5),
        (read_float, "1 234", 1234.0),
        (read_float, "\u22121.234,5", -1234.5),
        (read_float, "(1,234.50)", -1234.5),
        (read_int, "1,234,567-", -1234567),
        (read_int, "1\u00a0234\u00a0567", 1234567),
        (read_float, "1'234.5", 1234.5),
        (read_float, "-1.234", -1.234),
        (read_float, "1e9", 1e9),
        (read_date, "2026-03-25 00:00:00", NOON.date()),
        (read_date, "20260325", NOON.date()),
        (read_date, "20260325000000", NOON.date()),
        (read_date, "25.03.2026", NOON.date()),
        (read_date, "3/25/2026", NOON.date()),
        (read_date, "2026/03/25", NOON.date()),
        (read_date, "25-MAR-2026", NOON.date()),
        (read_date, "March 25, 2026", NOON.date()),
        (read_float, "１２３４．５", 1234.5),
        (read_datetime, "2026-03-25 12:30", NOON),
        (read_datetime, "2026-03-25T12:30:00+00", NOON.replace(tzinfo=datetime.UTC)),
        (read_datetime, "25/03/2026 12:30 PM", NOON),
        (read_time, "9:30 PM", datetime.time(21, 30)),
    ],
)
def test_accepted_forms(read: Any, text: str, value: object) -> None:
    found = read(text)
    assert (type(found), found) == (type(value), value)


@pytest.mark.parametrize(
    ("read", "text", "words"),
    [
        (read_bool, "maybe", "true or false"),
        (read_int, "1.23E+15", "spreadsheet has shortened"),
        (read_int, "5.5", "not a whole number"),
        (read_int, "1,234", "decimal="),
        (read_int, "1.000", "decimal="),
        (read_int, "1.234", "decimal="),
        (read_float, "1,234", "decimal="),
        (read_float, "ten", "1234.5"),
        (read_date, "2026-03-25 12:30", "has a time"),
        (read_date, "03/04/2026", "date_format="),
        (read_date, "25.03.26", "four digits"),
        (read_datetime, "1700000000", "a number is not a date"),
        (read_date, "0000-00-00", "no date.*empty"),
        (read_datetime, "0000-00-00 00:00:00", "no date.*empty"),
    ],
)
def test_refused_forms(read: Any, text: str, words: str) -> None:
    with pytest.raises(ValueError, match=words):
        read(text)


def form_of(*texts: str, has_dates: bool = False) -> Form:
    column = ColumnForm("x", has_dates=has_dates)
    for text in texts:
        column.look([text])
    together = ColumnForm("x", has_dates=has_dates)
    together.look(texts)
    assert together.form() == column.form()
    return column.form()


def test_a_column_has_one_form() -> None:
    assert form_of("1,234", "12,5") == Form(decimal=",")
    assert form_of("1.234", "12,5") == Form(decimal=",")
    assert form_of("1,234", "1.5") == Form(decimal=".")
    assert form_of("1.234", "7") == Form()
    assert form_of("03/04/2026", "25/03/2026", has_dates=True) == Form(order="dmy")
    assert form_of("03/04/2026", "3/25/2026", has_dates=True) == Form(order="mdy")


@pytest.mark.parametrize(
    ("texts", "has_dates", "words"),
    [
        (("1,234",), False, "'1,234'.*decimal="),
        (("1.5", "12,5"), False, "'1.5' and '12,5'.*decimal="),
        (("03/04/2026",), True, "'03/04/2026'.*date_format="),
        (("25/03/2026", "3/25/2026"), True, "'25/03/2026' and '3/25/2026'"),
    ],
)
def test_an_ambiguous_column_is_refused(texts: tuple[str, ...], has_dates: bool, words: str) -> None:
    with pytest.raises(ValueError, match=words):
        form_of(*texts, has_dates=has_dates)


def outcome_of(pieces):
    column = ColumnForm("x", has_dates=False)
    for piece in pieces:
        column.look(piece)
    try:
        return column.form()
    except ValueError as error:
        return str(error)


def test_only_numbers_decide_the_decimal_mark_however_the_column_is_cut():
    numbers = ["7", "1,250", "1.250", "1.250-", "(1.250)", "1.250 ", "2,5", "2.5", ".5", "1.234.567", "1,234.5"]
    others = ["", ".", ",", "-.", "unbek.", "n.a.", "ca. 3", "3.5 kg"]
    rng = random.Random(0)
    for _ in range(500):
        texts = rng.choices(numbers + others, k=rng.randint(1, 5))
        expected = outcome_of([[text for text in texts if text in numbers]])
        assert outcome_of([texts]) == outcome_of([text] for text in texts) == expected, texts


def test_names_of_forms() -> None:
    assert [date_order(text) for text in ("DD/MM/YYYY", "%m/%d/%Y", "dmy")] == ["dmy", "mdy", "dmy"]
    assert [decimal_mark(text) for text in ("comma", ".")] == [",", "."]
    for read in (date_order, decimal_mark):
        with pytest.raises(ValueError, match="'whatever'"):
            read("whatever")


@pytest.mark.parametrize(
    ("read", "text"),
    [
        *[(read_time, text) for text in ("09.30", "14,5", "T0930.5", "09:30.5")],
        *[(read_datetime, f"2026-03-25{rest}") for rest in (" 09.30", "T09:30.5", "+01:00", "-05:00")],
        (read_float, "10³"),
        (read_int, "５²"),
    ],
)
def test_texts_that_would_be_misread_are_refused(read, text):
    with pytest.raises(ValueError, match="write a"):
        read(text)


@pytest.mark.parametrize(("text", "value"), [("0,125", 0.125), ("-0,125", -0.125), ("1,5E-03", 0.0015)])
def test_a_comma_that_cannot_separate_thousands_is_a_decimal_mark(text, value):
    assert read_float(text) == read_float(text, Form(decimal=",")) == value
