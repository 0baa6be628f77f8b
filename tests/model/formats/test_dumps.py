"""Dumps that PostgreSQL and MariaDB have written (see `dumps/write.sh`), and folders of such files."""

import contextlib
import dataclasses
import re
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path

import msgspec
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from pytikv import InvalidArgument, TransactionClient
from pytikv.model import RowError, Table
from pytikv.model.bulk import load
from pytikv.model.formats.conversion.record_converter import RecordConverter
from pytikv.model.formats.sources.file_sets import PartReader
from pytikv.model.formats.sources.row_source import FileOptions, row_source
from pytikv.model.transfer.load import parallel_load
from pytikv.model.transfer.load.load_options import field_mapping_of
from tests.support.executors import Elsewhere
from tests.support.table_parts import record_access_of

DUMPS = Path(__file__).parent / "dumps"


@dataclasses.dataclass
class Note:
    id: int
    text: str | None = None
    price: Decimal | None = None
    day: date | None = None


NOTES = [
    Note(1, "Mill Lane 4\nLeeds", Decimal("1.25")),
    Note(2, "OFFICE\\kim"),
    *(
        Note(id, text, Decimal(id - 1))
        for id, text in enumerate(
            ["", None, "a\tb, c; d|é", "dos\r\nmac\rend\\", "\\N", 'a 24" screen', '"Rain"', "NULL"], 3
        )
    ),
]
COLUMNS = {"columns": ("id", "text", "price")}
OPTIONS = {
    "pg-text": {"format": "dump", **COLUMNS},
    "pg-text-bars": {"format": "dump", "delimiter": "|", "null": "nil"},
    "pg-csv": {"format": "csv", "escapes": "none", "null": ""},
    "pg-csv-null": {"format": "csv", "escapes": "none", "null": "\\N"},
    "maria-text": {"format": "dump", **COLUMNS},
    "maria-commas": {"format": "dump", "delimiter": ",", **COLUMNS},
    "maria-csv": {"format": "csv", "escapes": "backslash", **COLUMNS},
    "maria-csv-no-quote": {"format": "csv", "escapes": "backslash", **COLUMNS},
    "maria-csv-crlf": {"format": "csv", "escapes": "backslash", **COLUMNS},
    "maria-batch": {"format": "dump", "null": "NULL"},
}
ROWS = {"maria-csv-no-quote": 7, "maria-batch": 9}
TABLE = Table("dumped_note", Note, key="id")


def read(path, table=TABLE, **options):
    """Return the records of a file, with the reason in place of a bad row, and its notes about escapes and null."""
    notes = []
    with row_source(field_mapping_of(table, notes.append), path, FileOptions(**options)).open() as opened:
        return [row[1] for row in opened.rows], " ".join(one for one in notes if re.search("dump|escap|null", one))


@pytest.fixture
def notes():
    return Table("note", Note, key="id")


@pytest.mark.parametrize("name", OPTIONS)
def test_a_dump_is_exact_with_the_options_of_the_guide(name):
    assert read(DUMPS / f"{name}.txt", **OPTIONS[name]) == (NOTES[: ROWS.get(name)], "")


@pytest.mark.parametrize("name", OPTIONS)
def test_without_options_a_dump_is_exact_or_an_option_is_named(name):
    try:
        rows, said = read(DUMPS / f"{name}.txt", format="csv", columns=OPTIONS[name].get("columns"))
    except InvalidArgument as error:
        rows, said = [], str(error)
    if name.startswith("maria-csv"):
        assert rows == NOTES[: ROWS.get(name)]
    else:
        assert ("pass null=" if name.startswith("pg-csv") else "pass format='dump'") in said


@pytest.mark.parametrize("format", ["csv", "dump"])
def test_the_advice_for_mysql_batch_names_its_null(format):
    assert "pass null='NULL'" in read(DUMPS / "maria-batch.txt", format=format)[1]


@pytest.mark.parametrize("text", [r"\\temp\\a", r"dir\, x", r"C:\0"])
def test_valid_csv_without_a_header_keeps_its_backslashes(tmp_path, text):
    (tmp_path / "a.csv").write_text(f'1,"{text}",\\N\n')
    rows, said = read(tmp_path / "a.csv", **COLUMNS)
    assert rows == [Note(1, text)]
    assert "pass escapes='backslash'" in said


TEXTS = st.lists(st.none() | st.text('aN0\\\t\n\r\0",; ', max_size=5) | st.just("NULL"), min_size=1, max_size=4)


@pytest.mark.long
@pytest.mark.parametrize("quote", ['"', ""])
@given(texts=TEXTS, delimiter=st.sampled_from(",;\t"))
def test_any_text_of_into_outfile_comes_back(tmp_path_factory, quote, texts, delimiter):
    def cell(text):
        if text is None:
            return "\\N"
        return quote + re.sub(rf"([\\\n{quote or delimiter}])", r"\\\1", text).replace("\0", "\\0") + quote

    path = tmp_path_factory.getbasetemp() / "outfile.csv"
    path.write_text("".join(f"1{delimiter}{cell(text)}{delimiter}\\N\n" for text in texts), newline="")
    wanted = [Note(1, text) for text in texts]
    options = {"format": "csv" if quote else "dump", "delimiter": delimiter, "escapes": "backslash"}
    assert read(path, **options, **COLUMNS) == (wanted, "")
    # Without any escape, the text `"a"` of a dump is also the usual CSV for `a`.
    if quote or not any(text.startswith('"') for text in texts if text):
        with contextlib.suppress(InvalidArgument):
            rows, said = read(path, **COLUMNS)
            assert rows == wanted or "pass " in said or str in map(type, rows)


def test_doubtful_backslashes_of_csv_stay_until_an_option_decides(tmp_path):
    path = tmp_path / "a.csv"
    path.write_text('id,text\n1,"a\\\\b"\n')
    rows, said = read(path)
    assert (rows, "line 2" in said, "escapes='backslash'" in said) == ([Note(1, "a\\\\b")], True, True)
    assert read(path, escapes="none") == (rows, "")
    assert read(path, escapes="backslash") == ([Note(1, "a\\b")], "")
    assert read(path, escapes="none", format="dump", delimiter=",") == ([Note(1, '"a\\\\b"')], "")
    with pytest.raises(InvalidArgument, match="escapes must be 'backslash' or 'none', not 'yes'"):
        read(path, escapes="yes")


def test_a_tab_within_quotes_is_no_separator(tmp_path):
    (tmp_path / "a.csv").write_text('"1";"\t";"2"\n')
    assert read(tmp_path / "a.csv", format="csv", escapes="backslash", **COLUMNS) == ([Note(1, "\t", Decimal(2))], "")


def test_a_file_that_ends_within_quotes_is_refused(tmp_path):
    (tmp_path / "a.csv").write_text('id,text\n1,"cut\\\noff')
    with pytest.raises(InvalidArgument, match="last 2 lines of the file is never closed"):
        read(tmp_path / "a.csv", escapes="backslash")


# --- PostgreSQL's types -----------------------------------------------------------------------------------------------

TYPED = {
    "id": (int, [1, 2, 3]),
    "data": (bytes | None, [b"\0\xff\\", b"", None]),
    "wait": (timedelta, [timedelta(3, 14706, 789_000), timedelta(hours=-22), -timedelta(hours=100, microseconds=1)]),
    "tags": (list[str | None] | None, [["a b", None, "NULL", "", 'q"\\', "{,}", "7", "x\ny"], [], None]),
    "grid": (list[tuple[int, int]] | None, [[(1, 2), (3, -4)], [], None]),
    "flags": (set[bool] | None, [{True, False}, set(), None]),
    "blobs": (list[bytes] | None, [[b"\1"], [], None]),
    "waits": (tuple[timedelta, ...] | None, [(timedelta(1), timedelta(seconds=-1)), (), None]),
    "times": (list[datetime] | None, [[datetime(2026, 3, 25, 9, 30, tzinfo=UTC)], [], None]),
    "prices": (list[Decimal] | None, [[Decimal("1.25"), Decimal("12345678901234567890.1")], [], None]),
}
HINTS = [(name, hint) for name, (hint, _) in TYPED.items()]
CLASSES = {
    "dataclass": dataclasses.make_dataclass("Typed", HINTS),
    "struct": msgspec.defstruct("Typed", HINTS),
    "pydantic": pydantic.create_model("Typed", **{name: (hint, ...) for name, hint in HINTS}),
}


@pytest.mark.parametrize("name", ["pg-typed-text.txt", "pg-typed-csv.txt"])
@pytest.mark.parametrize("kind", CLASSES)
def test_bytea_intervals_and_arrays(db, kind, name):
    table = Table("typed", CLASSES[kind], key="id")
    assert not load(db, table, DUMPS / name, format="csv").errors
    rows = table.select().all(db)
    for field, (_, values) in TYPED.items():
        assert [getattr(row, field) for row in rows] == values


@pytest.mark.parametrize(
    ("field", "text"),
    [("wait", "1 mon 2 days"), ("wait", "-1 days 02:00:00"), ("data", "\\x0"), ("grid", "{1,2}"), ("flags", "{NULL}")]
    + [("tags", text) for text in ("{a", "{a,}", "{a}b", '{"a":1}', "{'a', 'b'}", "{'a'}", "[0:0]={a}", "{" * 20)],
)
def test_a_value_that_its_field_cannot_hold_is_refused(field, text):
    with pytest.raises(RowError, match=field):
        RecordConverter(record_access_of(Table("typed", CLASSES["dataclass"], key="id"))).value(field, text)


@pytest.mark.parametrize("hint", [list, list[int | str]])
def test_an_array_needs_one_type_for_its_items(hint):
    cls = dataclasses.make_dataclass("Loose", [("id", int), ("items", hint)])
    texts = RecordConverter(record_access_of(Table("loose", cls, key="id")))
    assert texts.value("items", '[1,"2"]') == [1, "2"]
    with pytest.raises(RowError, match="one type for the items"):
        texts.value("items", "{1,2}")


# --- folders ----------------------------------------------------------------------------------------------------------


def write(folder, *texts, suffix="csv"):
    for number, text in enumerate(texts):
        (folder / f"{number}.{suffix}").write_text(text, "utf-8")
    return folder


ALIKE = {
    "numbers": ("id;price\n1;1,250\n", "price;id\n2,5;2\n", Note(1, price=Decimal("1.25"))),
    "dates": ("id,day\n1,03/04/2026\n", "id,day\n2,03/25/2026\n", Note(1, day=date(2026, 3, 4))),
    "json": ('{"id": 1, "price": "1,250"}', '{"id": 2, "price": "2,5"}', Note(1, price=Decimal("1.25"))),
}


@pytest.mark.parametrize("case", ALIKE)
def test_a_file_takes_no_notation_from_its_neighbour(db, notes, tmp_path, case):
    *texts, first = ALIKE[case]
    folder = write(tmp_path, *texts, suffix="jsonl" if case == "json" else "csv")
    option, value = ("date_format", "MM/DD/YYYY") if case == "dates" else ("decimal", "comma")
    with pytest.raises(InvalidArgument, match=rf"0\.\w+: .*ambiguous.*{option}="):
        load(db, notes, folder)
    assert notes.select().count(db) == 0
    assert (load(db, notes, folder, **{option: value}).rows, notes.get(db, 1)) == (2, first)


@pytest.mark.long
@pytest.mark.parametrize("is_large", [False, True])
def test_workers_read_the_files_alike(new_place, notes, tmp_path, monkeypatch, is_large):
    if is_large:
        monkeypatch.setattr(parallel_load, "_CALLER_BYTES", 0)
        monkeypatch.delattr(PartReader, "_prescan_here")
    write(tmp_path, "id\ttext\tprice\n1\ta\t1,25\n", "id\ttext\tprice\n2\t\\N\t2,5\n")
    with TransactionClient.connect(new_place("served v2").url) as db:
        load(db, notes, tmp_path, executor=Elsewhere())
        assert notes.get(db, 1) == Note(1, "a", Decimal("1.25"))


APART = {
    "separators": {"a.csv": "id,price\n1,1.250\n", "b.csv": "id;price\n2;3,5\n"},
    "formats": {"a.jsonl": '{"id": 1, "price": "1.250"}', "b.csv": 'id,price\n2,"3,5"\n'},
    "marks": {"a.csv": "id;price\n1;1.250\n2;1.5\n", "b.csv": "id;price\n3;2,5\n"},
    "another column": {"a.csv": "id;price\n1.0;1.250\n", "b.csv": "id;price\n2;3,5\n"},
    "orders": {"a.csv": "id,day\n1,03/04/2026\n2,03/25/2026\n", "b.csv": "id,day\n3,03/04/2026\n4,25/03/2026\n"},
    "paths": {"a.tsv": "id\ttext\n1\t\\N\n2\ta\\nb\n", "b.tsv": "id\ttext\n3\tC:\\windows\n"},
}


@pytest.mark.parametrize("case", APART)
def test_files_of_different_programs_are_read_as_they_are_alone(db, notes, tmp_path, case):
    for name, text in APART[case].items():
        (tmp_path / name).write_text(text)
    load(db, notes, tmp_path)
    assert notes.select().all(db) == [row for name in APART[case] for row in read(tmp_path / name)[0]]


@pytest.mark.parametrize(
    "texts",
    [
        ("id,day\n1,03/25/2026\n", "id,day\n2,03/04/2026\n", "id,day\n3,25/03/2026\n"),
        ("id,day\n1,03/25/2026\n", "id,day\n2,03.04.2026\n"),
        ("id,price\n1,1.5\n", "id;price\n2;1,250\n"),
        ("id,price\n1,$1.50\n", "id,price\n2,2.50 €\n"),
        ('id,text\n1,"24\\" wide"\n', "id,text\n2,\\\\server\n"),
    ],
)
def test_a_file_that_stays_ambiguous_is_refused_before_the_first_write(db, notes, tmp_path, texts):
    with pytest.raises(InvalidArgument, match=r"1\.csv.*separately"):
        load(db, notes, write(tmp_path, *texts))
    assert notes.select().count(db) == 0


def test_skipped_files_are_reported(db, notes, tmp_path):
    for name in ("a.csv", "_other.csv", ".hidden.csv", "_SUCCESS"):
        (tmp_path / name).write_text("id\n1\n")
    assert any("skipped: .hidden.csv, _other.csv. " in note for note in load(db, notes, tmp_path).notes)


def test_a_stored_load_of_version_0_4_0_keeps_its_identity():
    names = ["format", "delimiter", "columns", "null", "encoding", "decimal", "date_format", "time_zone", "sheet"]
    assert repr(FileOptions()) == f"Reading({', '.join(f'{name}=None' for name in names)})"
    assert repr(FileOptions(escapes="none")) != repr(FileOptions())
