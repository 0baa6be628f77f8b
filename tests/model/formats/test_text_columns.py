"""Rows that are converted together, column by column, give the same records as rows that are converted one by one."""

import dataclasses
import datetime
import decimal
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv.errors import InvalidArgument
from pytikv.files.csv_rows import QuotedText
from pytikv.model.formats.conversion.notations import ValueFormat
from pytikv.model.formats.conversion.record_converter import RecordConverter
from pytikv.model.records.kinds import records_of

TEXTS = [
    *("", "NULL", r"\N", "NA", "x", " 7 ", "5", "005", "-5", "1_000", "１２", "5.0", "1.5", "1.234", "1,234", "1,5"),
    *("1 234", "1'234.5", "1e3", "nan", "inf", "true", "True", "OFF", "t", "0", "1"),
    *("2026-03-04", "20260304", "20260304093000", "202603041123456", "2026-W10-3", "04.03.2026", "2026-03-04 09:30"),
]
KINDS: dict[str, Any] = {
    "int": int,
    "float": float,
    "decimal": decimal.Decimal,
    "bool": bool,
    "text": str,
    "date": datetime.date,
    "datetime": datetime.datetime,
}
FIELDS = [
    *((name, kind) for name, kind in KINDS.items()),
    *((f"{name}_or_none", kind | None) for name, kind in KINDS.items()),
    *((f"{name}_default", kind, dataclasses.field(default_factory=kind)) for name, kind in list(KINDS.items())[:5]),
]
CLASSES = {
    spec[0]: dataclasses.make_dataclass("One", [spec, ("other", str, "")], kw_only=at % 2 > 0)
    for at, spec in enumerate(FIELDS)
}


@pytest.mark.long
@pytest.mark.parametrize("name", CLASSES)
@given(
    cells=st.lists(st.tuples(st.sampled_from(TEXTS), st.booleans()), min_size=2, max_size=4),
    null=st.sampled_from([None, "NA", "0"]),
    form=st.sampled_from([ValueFormat(), ValueFormat(".", "dmy"), ValueFormat(",", "mdy")]),
)
def test_many_rows_are_like_each_one(name: str, cells: Any, null: str | None, form: ValueFormat) -> None:
    texts = RecordConverter(records_of(CLASSES[name], "one"), null=null)
    reader = texts.columns((name, "unknown", "other"), {name: form})
    rows = [
        [QuotedText(text) if is_quoted and text in texts.nulls else text, "", str(at)]
        for at, (text, is_quoted) in enumerate(cells)
    ]
    try:
        expected = [reader.one(row) for row in rows]
    except InvalidArgument:
        assert reader.many(rows) is None
    else:
        found = reader.many(rows)
        assert found is not None
        assert repr(found) == repr(expected)


@pytest.mark.parametrize("name", KINDS)
def test_each_text_is_read_alike_alone_and_in_a_column(name):
    texts = RecordConverter(records_of(CLASSES[f"{name}_or_none"], "one"))
    for form in (ValueFormat(), ValueFormat(",", "mdy", datetime.UTC)):
        reader = texts.columns(("other", f"{name}_or_none"), {f"{name}_or_none": form})
        for text in TEXTS:
            rows = [["a", text], ["b", ""]]
            try:
                expected = list(map(reader.one, rows))
            except InvalidArgument:
                expected = None
            assert repr(reader.many(rows)) == repr(expected), (text, form)


def test_numbers_are_read_alike_if_the_program_has_turned_off_the_errors_of_decimal():
    reader = RecordConverter(records_of(CLASSES["decimal"], "one")).columns(["decimal"])
    with decimal.localcontext(traps=[]):
        assert [row.decimal for row in reader.many([["1,234.5"], ["1"]])] == [1234.5, 1]
        with pytest.raises(InvalidArgument, match="write a number"):
            reader.one(["ten"])
