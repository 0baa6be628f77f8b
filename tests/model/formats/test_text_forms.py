"""The accepted forms of numbers, dates and truth values, and how the form of a whole column is found."""

import datetime
import random
from typing import Any

import pytest

from pytikv.model.formats.conversion.format_detection import ColumnDetector
from pytikv.model.formats.conversion.notations import (
    ValueFormat,
    date_order,
    decimal_mark,
    orders_of,
    read_bool,
    read_date,
    read_datetime,
    read_float,
    read_int,
    read_time,
    time_zone,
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
        (read_date, "2026.03.25.", NOON.date()),
        (read_datetime, "2026. 03. 25. 12:30", NOON),
        (read_datetime, "2026-03-25 12:30:00.000 UTC", NOON.replace(tzinfo=datetime.UTC)),
        (read_datetime, "2026-03-25 12:30:00 +0000 UTC", NOON.replace(tzinfo=datetime.UTC)),
        (read_time, "9:30 PM UTC", datetime.time(21, 30, tzinfo=datetime.UTC)),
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
        (read_date, "25.03.26", "date_format='DD/MM/YY'"),
        (read_date, "25.03.026", "four digits"),
        (read_datetime, "2026-03-25 12:30+01:00 UTC", "write a time"),
        (read_float, "$5", "1234.5"),
        (read_datetime, "1700000000", "a number is not a date"),
        (read_date, "0000-00-00", "no date.*empty"),
        (read_datetime, "0000-00-00 00:00:00", "no date.*empty"),
    ],
)
def test_refused_forms(read: Any, text: str, words: str) -> None:
    with pytest.raises(ValueError, match=words):
        read(text)


def form_of(*texts: str, has_dates: bool = False) -> ValueFormat:
    column = ColumnDetector("x", has_dates=has_dates)
    for text in texts:
        column.look([text])
    together = ColumnDetector("x", has_dates=has_dates)
    together.look(texts)
    assert together.form() == column.form()
    return column.form()


def test_a_column_has_one_form() -> None:
    assert form_of("1,234", "12,5") == ValueFormat(decimal=",")
    assert form_of("1.234", "12,5") == ValueFormat(decimal=",")
    assert form_of("1,234", "1.5") == ValueFormat(decimal=".")
    assert form_of("1.234", "7") == ValueFormat()
    assert form_of("03/04/2026", "25/03/2026", has_dates=True) == ValueFormat(order="dmy")
    assert form_of("03/04/2026", "3/25/2026", has_dates=True) == ValueFormat(order="mdy")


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
    column = ColumnDetector("x", has_dates=False)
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
    assert read_float(text) == read_float(text, ValueFormat(decimal=",")) == value


def test_the_edges_of_times_and_dates():
    time, date = datetime.time, datetime.date
    for read, text, value in [
        (read_time, "12:05 AM", time(0, 5)),
        (read_time, "12:05pm", time(12, 5)),
        (read_time, "1:05 am", time(1, 5)),
        (read_time, "9:05:07.25", time(9, 5, 7, 250000)),
        (read_time, "9:05+02", time(7, 5, tzinfo=datetime.UTC)),
        (read_date, "13/12/2026", date(2026, 12, 13)),
        (read_date, "12/13/2026", date(2026, 12, 13)),
        (read_date, "04.04.2026", date(2026, 4, 4)),
        (read_date, "Dec 1, 2026", date(2026, 12, 1)),
        (read_date, "2 January 2026", date(2026, 1, 2)),
        (read_datetime, "20260325123000", NOON),
    ]:
        assert read(text) == value, text
    for text in ("0:30 AM", "13:30 PM"):
        with pytest.raises(ValueError, match="must be 1 to 12"):
            read_time(text)
    with pytest.raises(ValueError, match="write a date as"):
        read_date("soon")
    assert [read_date("03/04/2026", ValueFormat(order=order)).month for order in ("dmy", "mdy")] == [4, 3]
    assert not any(map(orders_of, ["100/3/2026", "1/3/26", "13/13/2026", "soon"]))


def test_an_exponent_is_accepted_for_an_int_only_with_all_digits():
    assert list(map(read_int, ["1.25E+2", "-1,250e2", "5e0"])) == [125, -125, 5]
    for text, words in [("1.25e3", "shortened"), ("1.25e1", "not a whole"), ("five", "write a whole")]:
        with pytest.raises(ValueError, match=words):
            read_int(text)


def test_a_given_decimal_mark_decides():
    point, comma = ValueFormat("."), ValueFormat(",")
    assert [read_float(text, comma) for text in ("1.250", "1,250", "1e3")] == [1250, 1.25, 1000]
    assert [read_float(text, point) for text in ("1.250", "1,250", "1e3")] == [1.25, 1250, 1000]
    assert (read_int("1.000", point), read_int("1.000", comma)) == (1, 1000)
    for text, form, words in [("1.5", comma, "1234,5"), ("1,5", point, "1,234"), ("1.2.3", point, "1,234")]:
        with pytest.raises(ValueError, match=f"write a number as .*{words}"):
            read_float(text, form)


def test_a_time_zone_is_added_only_where_that_is_clear():
    berlin = ValueFormat(zone=time_zone("Europe/Berlin"))
    assert read_datetime("2026-07-01 12:00", berlin).isoformat() == "2026-07-01T12:00:00+02:00"
    assert read_datetime("2026-07-01 12:00Z", berlin).isoformat() == "2026-07-01T12:00:00+00:00"
    with pytest.raises(ValueError, match=r"twice: add \+02:00 or \+01:00$"):
        read_datetime("2026-10-25 02:30", berlin)
    with pytest.raises(ValueError, match="does not exist in Europe/Berlin"):
        read_datetime("2026-03-29 02:30", berlin)
    for text in ("+25:00", "Europe/Atlantis"):
        with pytest.raises(ValueError, match="write the time zone as"):
            time_zone(text)


def test_the_first_doubtful_value_is_the_example():
    with pytest.raises(ValueError, match="contains '1,234'"):
        form_of("1.250", "1,234", "5,678")
    column = ColumnDetector("x", has_dates=False)
    column.look(["9,999", "1.250", "2.500"])
    column.check_stream()
    column.look(["2,5"])
    with pytest.raises(ValueError, match=r"contains '1\.250' and '2,5'"):
        column.check_stream()


def test_every_month_and_hour_is_read_in_every_notation():
    for hour in range(24):
        moment = datetime.datetime(2026, hour % 12 + 1, 13 + hour % 5, hour, 7, 9)
        for form in ("%d %b %Y %H:%M:%S", "%B %d, %Y, %I:%M:%S %p", "%m-%d-%Y %H:%M:%S", "%Y.%m.%dT%H:%M:%S"):
            assert read_datetime(moment.strftime(form)) == moment


def test_digits_are_a_date_only_if_there_are_8_or_14():
    for count in (7, 9, 13, 15):
        with pytest.raises(ValueError, match="a number is not a date"):
            read_datetime("202603251230000"[:count])


def test_the_end_of_a_day_is_neither_its_beginning_nor_the_next_date():
    for text in ("24:00", "T2400", "24:00:00"):
        with pytest.raises(ValueError, match="before 24:00"):
            read_time(text)
    for text in ("2026-12-31 24:00", "2026-12-31\xa024:00", "2026-W01-1t24:00:00", "2026-W01T24:00", "20261231240000"):
        with pytest.raises(ValueError, match="it has a time"):
            read_date(text)
    assert read_date("2026-12-24 00:00") == datetime.date(2026, 12, 24)
