"""Text dumps of databases are read with their escapes, and other files are left alone."""

import contextlib
import csv
import io
import json
from pathlib import Path
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from pytikv.errors import InvalidArgument
from pytikv.files.database_dumps import as_plain_csv, csv_lines
from pytikv.files.dialects import DUMP, DialectOptions
from pytikv.files.opening import open_source
from pytikv.files.readers import BadRow, PairOptions, read_rows

ESCAPES = {"\\": r"\\", "\b": r"\b", "\f": r"\f", "\n": r"\n", "\r": r"\r", "\t": r"\t", "\v": r"\v"}
END = "\\.\n\n\n"  # as pg_dump writes it
TEXTS = st.text(st.sampled_from('ab\\\t\n\r\v"N,; é'), max_size=6) | st.sampled_from(["", "NULL", r"\N", "a\\"])


def records(text: str) -> list[list[str]]:
    return list(filter(None, csv.reader(io.StringIO(text, newline=""), delimiter="\t")))


def dumped(cells: list[str]) -> str:
    """Write a record like PostgreSQL's COPY."""
    return "\t".join("".join(ESCAPES.get(one, one) for one in cell) for cell in cells) + "\n"


@pytest.mark.long
@given(st.lists(st.lists(TEXTS, min_size=2, max_size=2), min_size=1, max_size=4))
def test_every_text_is_read_as_it_was(rows: list[list[str]]) -> None:
    lines = list(csv_lines(map(dumped, rows)))
    assert list(csv.reader(lines, delimiter="\t", strict=True)) == rows


def test_escaped_line_ends_and_tabs_belong_to_the_cell() -> None:
    lines = csv_lines(["1\tRome\\\n", "Italy\\\tEU\t\\N\n", "2\tx\ty\n"])  # as MySQL's INTO OUTFILE writes them
    assert list(csv.reader(lines, delimiter="\t")) == [[], ["1", "Rome\nItaly\tEU", r"\N"], ["2", "x", "y"]]


def test_an_escaped_tab_at_the_end_of_a_record_adds_no_cell() -> None:
    assert list(csv.reader(csv_lines(["1\tRome\\\t\n"]), delimiter="\t")) == [["1", "Rome\t"]]


def read(
    path: Path, text: str, delimiter: str | None = None, *, null: str | None = None, is_dump: bool = False
) -> tuple[str, list[str]]:
    path.write_text(text, newline="")
    notes: list[str] = []
    with contextlib.closing(open_source(str(path))) as opened:
        source = as_plain_csv(opened, DialectOptions("dump" if is_dump else None, delimiter, None, null), notes.append)
        return "".join(source.lines()), notes


@pytest.mark.long
@given(st.lists(st.lists(TEXTS, min_size=2, max_size=2), min_size=1, max_size=4), st.sampled_from(["", END]))
@example([["a\nb", '"Great"']], "")
@example([["a\nb", ""]], END)
def test_a_dump_is_read_as_one_or_refused(tmp_path_factory, rows, end):
    path = tmp_path_factory.mktemp("dump") / "x.tsv"
    try:
        text, _ = read(path, "1\t\\N\n" + "".join(map(dumped, rows)) + end)
    except InvalidArgument:
        assert any(cell.startswith('"') for row in rows for cell in row)
    else:
        assert records(text)[1:] == rows


@pytest.mark.long
@given(st.lists(st.lists(TEXTS, min_size=2, max_size=2), min_size=1, max_size=4), st.sampled_from(["", END]))
@example([["a\nb", '"Great"']], "")
def test_a_dump_without_null_is_read_if_it_is_named_and_never_misread_in_silence(tmp_path_factory, rows, end):
    path, dump = tmp_path_factory.mktemp("dump") / "x.tsv", "id\tname\n" + "".join(map(dumped, rows)) + end
    text, notes = read(path, dump, is_dump=True)
    assert (records(text)[1:], notes) == (rows, [])
    text, notes = read(path, dump, null=r"\N")
    assert text == dump
    assert notes or records(text)[1:] == rows or any(cell.startswith('"') for row in rows for cell in row)


@pytest.mark.parametrize(("cell", "null"), [(r"a\nb", None), (r"C:\\new", None), ('"Heroes"', r"\N")])
def test_a_file_that_may_be_a_dump_names_the_option(tmp_path, cell, null):
    text = f"id\tname\n1\t{cell}\n"
    same, (note,) = read(tmp_path / "x.tsv", text, null=null)
    assert (same, "line 2" in note, "format='dump'" in note) == (text, True, True)


def test_a_dump_may_have_another_separator_and_null(tmp_path):
    assert read(tmp_path / "x.txt", "a\\;b;NA;\n", ";", null="NA", is_dump=True) == ('"a;b";NA;""\n', [])


def test_the_separator_decides_for_csv_if_there_are_signs_of_both(tmp_path):
    text = 'id\tname\n1\t"C:\\temp"\n2\t\\N\n'
    with pytest.raises(InvalidArgument, match=r"line 2 has a cell in quotes.*pass delimiter='tab'"):
        read(tmp_path / "x.tsv", text)
    same, (note,) = read(tmp_path / "x.tsv", text, "\t")
    assert (same, "read as CSV" in note) == (text, True)


def test_a_bare_null_identifies_a_dump(tmp_path: Path) -> None:
    text, (note,) = read(tmp_path / "x.tsv", "id\tname\n1\t\\N\n2\tC:\\\\temp\n")
    assert text == 'id\tname\n1\t\\N\n"2"\t"C:\\temp"\n'
    assert "dump" in note


@pytest.mark.parametrize(
    "text",
    [
        "id,name\n1,\\N\n2,C:\\temp\n",
        "id\tname\n1\t\\N\n2\tC:\\windows\n",
        '"id"\t"name"\n1\t\\N\n2\t"C:\\temp"\n',
        'id\tname\n1\t"C:\\temp"\n',
    ],
)
def test_other_files_are_unchanged(tmp_path: Path, text: str) -> None:
    assert read(tmp_path / "x.tsv", text) == (text, [])


def test_doubtful_backslashes_are_kept_and_reported(tmp_path: Path) -> None:
    text = "id\tname\n1\tNULL\n2\tBob\\nX\n"
    same, (note,) = read(tmp_path / "x.tsv", text)
    assert same == text
    assert "line 3" in note


def test_null_cells_of_a_dump_are_null_in_json_and_refused_elsewhere(tmp_path: Path) -> None:
    path = tmp_path / "x.tsv"
    path.write_text("id\tcity\n1\t\\N\n2\t\\\\N\n", newline="")

    def rows(source: PairOptions) -> list[Any]:
        opened = open_source(str(path))
        dump = as_plain_csv(opened, DialectOptions(), lambda text: None)
        with contextlib.closing(opened):
            return list(read_rows(dump, source))

    whole = rows(PairOptions(key="id", whole_row=True))
    assert [json.loads(row.value) for row in whole] == [{"id": "1", "city": None}, {"id": "2", "city": "\\N"}]
    null, text = rows(PairOptions(key="id", value="{city}!"))
    assert null == BadRow(2, "column 'city' is null")
    assert text.value == b"\\N!"


def converted_rows(text, dialect=DUMP, **options):
    return records("".join(csv_lines(io.StringIO(text, newline=""), dialect, **options)))


@given(st.lists(st.text("a\r", max_size=3), min_size=1, max_size=25))
@example(["\r", "a\r"])
def test_mysql_keeps_a_carriage_return_at_the_end_of_a_row(texts):
    rows, text = [["1", one] for one in texts], "".join(f"1\t{one}\n" for one in texts)
    assert converted_rows("id\tname\n" + text, DUMP._replace(null="NULL"))[1:] == rows
    assert converted_rows("0\tx\n" + text, has_header=False)[1:] == rows


@pytest.mark.parametrize("header", ["id\tname\n", "id\tname\r\n"])
def test_rows_that_all_end_in_crlf_have_no_carriage_return(header):
    assert converted_rows(header + "1\ta\r\n2\tb\r\n") == [["id", "name"], ["1", "a"], ["2", "b"]]


def test_a_line_feed_is_text_where_rows_end_in_crlf():
    text = "1\ta\nb\tc\r\n2\td\\\r\n\te\n\r\n"
    assert converted_rows(text, has_header=False) == [["1", "a\nb", "c"], ["2", "d\r\n", "e\n"]]


def streamed(path, text, **options):
    path.write_bytes(text.encode())
    with contextlib.closing(open_source(str(path))) as stream:
        stream.again = None
        return "".join(as_plain_csv(stream, DialectOptions(**options), lambda _: None).lines())


def test_a_stream_with_escapes_and_another_separator_names_the_option(tmp_path):
    assert streamed(tmp_path / "x.csv", "1,a\n", escapes="backslash") == "1,a\n"
    with pytest.raises(InvalidArgument, match="delimiter=';'"):
        streamed(tmp_path / "x.csv", "1;a\n", escapes="backslash")


def test_a_stream_stops_when_it_turns_out_to_be_a_dump(tmp_path):
    text = "id\tnote\n1\ta\\nb\n2\t\\N\n"
    with pytest.raises(InvalidArgument, match=r"line 3 .* format='dump'.* escapes='none'"):
        streamed(tmp_path / "x.csv", text)
    assert streamed(tmp_path / "x.csv", text, escapes="none") == text
