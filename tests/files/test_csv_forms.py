"""CSV as spreadsheets, databases and people write it: separators, headers, padding, quotes."""

import csv
import gzip
import io
import zipfile
from collections.abc import Callable
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from pytikv.errors import InvalidArgument
from pytikv.files.csv_layout import DELIMITERS, ExpectedColumns, detect_layout, layout_without_header
from pytikv.files.csv_rows import BadRow, CsvRecords, QuotedText, _Reader, escapes_by_backslash, null_markers
from pytikv.files.csv_writer import CsvWriter
from pytikv.files.opening import check_encoding
from pytikv.files.readers import PairOptions, Row, open_source, read_rows

PEOPLE = ExpectedColumns(("id", "name", "city"), ("id",))


def head_of(text: str, wanted: ExpectedColumns = PEOPLE) -> tuple[str, tuple[str, ...], int]:
    head = detect_layout(text.splitlines(keepends=True), wanted)
    return head.delimiter, head.columns, head.lines


@pytest.mark.parametrize(
    ("text", "delimiter", "lines"),
    [
        ("id,name,city\n1,Ann,Rome\n", ",", 1),
        ("id;name;city\n1;Ann;Rome\n", ";", 1),
        ("id\tname\tcity\n", "\t", 1),
        ("id|name|city\n", "|", 1),
        ("ID,Name,CITY\n", ",", 1),
        ("sep=;\nid;name;city\n", ";", 2),
        ("\n\nid,name,city\n", ",", 3),
        ("Customers,,\nas of May,,\nid,name,city\n", ",", 3),
        ("id , name , city\n", ",", 1),
        ('"id","name","city"\n', ",", 1),
        ('"id";"name";"city"\n', ";", 1),
    ],
)
def test_the_header_is_found(text: str, delimiter: str, lines: int) -> None:
    assert head_of(text) == (delimiter, ("id", "name", "city"), lines)


def test_lines_above_the_header_are_reported() -> None:
    assert detect_layout(["Customers,,\n", "id,name\n"], PEOPLE).above == ((1, ["Customers", "", ""]),)


def test_an_exact_name_is_preferred_to_another_case() -> None:
    assert head_of("ID,id\n")[1] == ("ID", "id")
    with pytest.raises(InvalidArgument, match="line 1 contains the column 'id' twice"):
        head_of("ID,Id\n")


def test_column_names_of_the_caller_determine_the_separator() -> None:
    assert layout_without_header(["1;Ann\n", "2;Bob\n"], ("id", "name")).delimiter == ";"
    with pytest.raises(InvalidArgument, match="',' or ';': pass delimiter="):
        layout_without_header(["1;2,3\n"], ("id", "name"))


CELLS = st.sampled_from(["a", "b c", "12,50", "a;b", "x\ny"])
ENDS = st.sampled_from(["whole", "whole", "short", "separator"])


def written(rows, delimiter):
    """Write rows of three cells. Some lack the last one, or have a separator after it."""
    text = io.StringIO(newline="")
    ended = [{"whole": cells, "short": cells[:2], "separator": [*cells, ""]}[end] for cells, end in rows]
    csv.writer(text, delimiter=delimiter).writerows(ended)
    return text.getvalue()


ROWS = st.lists(st.tuples(st.tuples(st.just("key"), CELLS, CELLS).map(list), ENDS), min_size=1, max_size=4)


@given(ROWS, st.sampled_from(DELIMITERS))
@example([(["key", "a", "12,50"], "separator")], "|")
def test_the_separator_of_a_file_without_a_header_is_found_or_asked_for(rows, delimiter):
    lines = written(rows, delimiter).splitlines(keepends=True)
    try:
        found = layout_without_header(lines, ("id", "name", "price")).delimiter
    except InvalidArgument as error:
        found = str(error)
    has_others = any(one in "".join(lines) for one in DELIMITERS if one != delimiter)
    assert found == delimiter or (has_others and "pass delimiter=" in found)


def test_a_separator_that_fits_one_row_but_splits_fewer_is_not_taken():
    with pytest.raises(InvalidArgument, match="pass delimiter="):
        layout_without_header(["1;Desk\n", "2;red,green,blue\n"], ("id", "name", "price"))


def records(text: str, width: int = 3, **options: object) -> list[object]:
    lines = iter(io.StringIO(text, newline=""))
    found: list[object] = []
    for piece in CsvRecords(lines, delimiter=",", width=width, **options).chunks():  # type: ignore[arg-type]  # as the test says
        found += [piece] if isinstance(piece, BadRow) else zip(*piece, strict=True)
    return found


def test_an_open_quote_is_reported_at_its_line_and_swallows_no_rows() -> None:
    found = records('1,"Ann,Rome\n2,Bob,Oslo\n3,"Cid",Bern\n4,"D\nE",x\n')
    assert isinstance(found[0], BadRow)
    assert found[0].line == 1
    assert found[1:] == [(2, ["2", "Bob", "Oslo"]), (3, ["3", "Cid", "Bern"]), (5, ["4", "D\nE", "x"])]


def test_many_open_quotes_lose_only_their_lines() -> None:
    found = records('1,"open,x\n' * 2000)
    assert [row.line for row in found if isinstance(row, BadRow)] == list(range(1, 2001))


def test_rows_of_separators_and_missing_ends() -> None:
    assert records("1,Ann\n,,\n  \n2,Bob,Oslo,,\n3,a,b,c\n") == [
        (1, ["1", "Ann", ""]),
        (4, ["2", "Bob", "Oslo"]),
        BadRow(5, "4 fields, but the header has 3"),
    ]


@pytest.mark.long
@given(ROWS, st.booleans())
@example([(["key", "x\ny", "a"], "short")], False)
def test_every_record_has_a_cell_for_each_column(rows, is_pipe):
    expected = [[*cells[:2], "" if end == "short" else cells[2]] for cells, end in rows]
    assert [cells for _, cells in records(written(rows, ","), is_pipe=is_pipe)] == expected


def test_two_stray_quotes_do_not_join_rows_to_a_short_one():
    bad, row = records('1,"Ann,Rome\n2,Bob,5"\n')
    assert (type(bad), bad.line, row) == (BadRow, 1, (2, ["2", "Bob", '5"']))


def test_quotes_escaped_by_a_backslash() -> None:
    text = '1,"say \\"hi\\", ok",C:\\\\temp\n2,"a\\N",\\N\n'
    assert escapes_by_backslash(text.splitlines(keepends=True), ",", 3)
    assert records(text, by_backslash=True) == [(1, ["1", 'say "hi", ok', "C:\\temp"]), (2, ["2", "a\\N", "\\N"])]
    assert not escapes_by_backslash(['1,"C:\\",x\n', '2,"{""a"":""\\""""}",y\n'], ",", 3)


def test_quoted_cells_that_look_like_null_are_text() -> None:
    ((_, cells),) = records('"",,"NULL"\n', nulls=null_markers(None))  # type: ignore[misc]  # a record
    assert [type(cell) for cell in cells] == [QuotedText, str, QuotedText]


def test_written_lines_round_trip() -> None:
    cells = ["", None, "NULL", 'a"b', "x,y", "line\nend", "carriage\rreturn", " spaces "]
    line = CsvWriter(",", "").line(cells)
    ((_, found),) = records(line, width=8, nulls=null_markers(None))  # type: ignore[misc]  # a record
    assert [None if type(cell) is str and cell == "" else str(cell) for cell in found] == cells


_CELLS = st.none() | st.sampled_from(["NULL", "null", r"\N", "-1"]) | st.text("a1é ,;\t\"'\\\r\n=", max_size=3)


@given(st.lists(_CELLS, min_size=2, max_size=4), st.sampled_from([None, "", "a", r"\N"]), st.booleans())
@example(["a", "NULL"], "", True)
@example(["a", "=a", "", None, " "], "", True)
def test_a_cell_is_written_the_same_beside_any_other(cells: list[str | None], null: str | None, marks: bool) -> None:
    alone, beside = (CsvWriter(",", null, spreadsheet=marks) for _ in range(2))
    assert alone.line(cells)[:-1] + ',","\n' == beside.line([*cells, ","])
    assert alone.formulas == beside.formulas


@given(st.lists(st.text("a, \0\x0b\x85\u2028\r\n", max_size=6), min_size=1, max_size=3))
@example(["a,\0\r\n", "a,\x85\r", "a,a"])
@example(["a\n", "\n"])
@example(["a\ra\n"])
def test_lines_without_quotes_are_split_as_the_csv_module_splits_them(lines: list[str]) -> None:
    found = _Reader(iter(()), ",", by_backslash=False, skips_spaces=False)._split(lines)
    assert found is None or found == list(csv.reader(lines, strict=True))


def test_names_of_encodings() -> None:
    assert check_encoding("latin1") == "iso8859-1"
    for name in ("klingon", "hex", "rot13"):
        with pytest.raises(InvalidArgument, match=name):
            check_encoding(name)


def rows_of_file(path: Path, encoding: str | None = None, **options: object) -> tuple[list[object], list[str]]:
    notes: list[str] = []
    source = open_source(str(path), encoding)
    try:
        rows = list(read_rows(source, PairOptions(**options), notes.append))  # type: ignore[arg-type]  # as the test says
    finally:
        source.close()
    return rows, notes


def test_description_of_how_a_file_is_read(tmp_path: Path) -> None:
    path = tmp_path / "x.csv"
    path.write_bytes("Title;\nkey;value\na;José\n".encode("cp1252"))
    rows, notes = rows_of_file(path, "cp1250")
    assert (rows, notes) == ([Row(3, b"a", "José".encode())], ["line 1 is above the header and is ignored"])


def test_a_wrong_encoding_is_named(tmp_path: Path) -> None:
    path = tmp_path / "x.csv"
    path.write_bytes(b"key,value\na,\xe9\n")
    with pytest.raises(InvalidArgument, match=r"line 2 is not UTF-8.*encoding="):
        rows_of_file(path, "utf-8")


def test_zip_files_of_macos(tmp_path: Path) -> None:
    with zipfile.ZipFile(tmp_path / "data.zip", "w") as archive:
        archive.writestr("rows.csv", "key,value\na,1\n")
        archive.writestr("__MACOSX/._rows.csv", "\x00\x05")
        archive.writestr(".DS_Store", "x")
    assert rows_of_file(tmp_path / "data.zip")[0] == [Row(2, b"a", b"1")]


def test_a_backslash_dialect_is_detected_anywhere_in_a_file(tmp_path: Path) -> None:
    path = tmp_path / "x.csv.gz"
    rows = [f'k{n},"C:\\\\{n}"\n' for n in range(1000)]
    with gzip.open(path, "wt") as out:
        out.write("key,value\n" + "".join(rows) + 'last,"5\\" pipe"\n')
    found, _ = rows_of_file(path, encoding=None, key="key", value="value", columns=None)
    assert found[0] == Row(2, b"k0", b"C:\\0")
    assert found[-1] == Row(1002, b"last", b'5" pipe')


@pytest.mark.parametrize(
    "damage", [lambda data: data[: len(data) // 2], lambda data: data[:50] + bytes(20) + data[70:]]
)
def test_a_damaged_gzip_file_is_named(tmp_path: Path, damage: Callable[[bytes], bytes]) -> None:
    path = tmp_path / "x.csv.gz"
    text = "key,value\n" + "".join(f"k{n},{n * 7919 % 1000}\n" for n in range(1000))
    path.write_bytes(damage(gzip.compress(text.encode())))
    with pytest.raises(InvalidArgument, match=r"x\.csv\.gz is damaged or incomplete"):
        rows_of_file(path)


@pytest.mark.parametrize(("header", "is_padded"), [('id,"city, state"\n', False), ('id, "city, state"\n', True)])
def test_a_separator_inside_a_name_is_no_sign_of_padding(header, is_padded):
    assert detect_layout([header], PEOPLE).is_padded == is_padded


@pytest.mark.long
@given(st.lists(st.text(',;\t| "a', min_size=1, max_size=3), min_size=1, max_size=2), st.sampled_from(DELIMITERS))
@example(["a,"], ";")
@example([" ", " "], ",")
def test_what_is_written_is_read_back_without_options(tmp_path_factory, cells, delimiter):
    names = ["key", "value"][: len(cells)]
    writer = CsvWriter(delimiter)
    path = tmp_path_factory.mktemp("csv") / "x.csv"
    path.write_text(writer.line(names) + writer.line(cells))
    assert rows_of_file(path, value=names[-1])[0] == [Row(2, cells[0].encode(), cells[-1].encode())]
