"""The `table` commands: declarations, rows by key and by query, checks, index builds, files, and errors."""

import gc
import json
import re
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import pytikv
from tests.support.command_line import on_disk

Run = Callable[..., Any]

MODULE = """
import dataclasses, datetime, enum
from pytikv.model import Desc, Index, Table

class Level(enum.Enum):
    LOW = "low"
    HIGH = "high"

@dataclasses.dataclass
class User:
    id: int
    email: str
    age: int | None
    born: datetime.date
    level: Level = Level.LOW
    tags: list[str] = dataclasses.field(default_factory=list)

    @property
    def birth_year(self) -> int:
        return self.born.year

@dataclasses.dataclass
class Seat:
    flight: str
    row: int
    letter: str

users = Table("user", User, key="id", unique=["email"], index=["age", Index("tags", each="tags")])
seats = Table("seat", Seat, key=("flight", Desc("row"), "letter"), shards=2)
grown = {"grown": Table("grown", Seat, key="row", INDEXES)}
number = 5
"""


@pytest.fixture
def tables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    path = tmp_path / "some_tables.py"
    path.write_text(MODULE.replace(", INDEXES", ""))
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(str(tmp_path))
    monkeypatch.setenv("PYTIKV_TABLES", str(path))
    yield str(path)
    for name in ("some_tables", "later_tables"):
        sys.modules.pop(name, None)


@pytest.fixture
def loaded(tables: str, run: Run, tmp_path: Path) -> Run:
    lines = [
        {
            "id": n,
            "email": f"u{n}@x",
            "age": None if n == 9 else 20 + n,
            "born": "2001-02-03",
            "tags": ["a", f"t{n % 2}"],
        }
        for n in range(10)
    ]
    path = tmp_path / "users.jsonl"
    path.write_text("".join(json.dumps(line) + "\n" for line in lines))
    done = run("table", "load", "user", str(path), "--json")
    assert (done.code, done.json()["rows"], done.json()["complete"]) == (0, 10, True)
    return run


@on_disk
def test_ls(tables: str, run: Run) -> None:
    done = run("table", "ls")
    assert (done.code, done.err) == (0, "")
    assert done.out == "user\tUser\tid\temail, age, tags\nseat\tSeat\tflight, row descending, letter\t\n"
    assert [one["table"] for one in run("table", "ls", "--json").json_lines()] == ["user", "seat"]
    assert run("table", "ls", "--tables", "some_tables:seats").out.startswith("seat\t")
    assert run("table", "ls", "--tables", "some_tables:grown").out == "grown\tSeat\trow\t\n"


def test_show(loaded: Run) -> None:
    done = loaded("table", "show", "user")
    assert done.code == 0
    assert "index email\temail unique\tready\n" in done.out
    assert "field age\tint | None\n" in done.out
    shown = loaded("table", "show", "user", "--json").json()
    assert shown["indexes"][2]["each"] == "tags"
    assert shown["indexes"][2]["state"] == "ready"


@pytest.mark.long
def test_get(loaded: Run) -> None:
    done = loaded("table", "get", "user", "3")
    assert (done.code, done.err) == (0, "")
    assert done.out.splitlines()[:3] == ["id\t3", "email\tu3@x", "age\t23"]
    assert loaded("table", "get", "user", "3", "--field", "level", "--field", "tags", "--json").json() == {
        "level": "low",
        "tags": ["a", "t1"],
    }
    done = loaded("table", "get", "user", "33")
    assert (done.code, done.out, done.err) == (1, "", "error: table 'user' has no row 33\n")
    done = loaded("table", "get", "user", "three")
    assert done.code == 2
    assert done.err.startswith("error: field 'id' of table 'user' cannot be 'three'")
    done = loaded("table", "get", "user", "3", "4")
    assert (done.code, done.err) == (2, "error: table 'user' needs one value for each field of its key: id\n")
    assert loaded("table", "get", "user", "3", "--field", "name").code == 2


def ids(done: Any) -> list[int]:
    assert done.code == 0, done.err
    return [row["id"] for row in done.json_lines()]


@pytest.mark.parametrize(
    ("words", "found"),
    [
        ([], list(range(10))),
        (["--limit", "2", "--reverse"], [9, 8]),
        (["age=23"], [3]),
        (["age=23", "age=25"], [3, 5]),
        (["age=24..27"], [4, 5, 6]),
        (["age=27.."], [7, 8]),
        (["email^=u4"], [4]),
        (["email=u4@x"], [4]),
        (["tags=t1", "--limit", "0"], [1, 3, 5, 7, 9]),
        (["age="], [9]),
        (["level=low", "--scan", "--limit", "1"], [0]),
        (["age=20..", "--index", "age", "--reverse", "--limit", "1"], [8]),
        (["age>21", "age <= 24", "age!=23"], [2, 4]),
        (["age<21", "or", "age>=28"], [0, 8]),
        (["age=20..22", "age=23"], [0, 1, 3]),
        (["id<4", "not", "email~=2@"], [0, 1, 3]),
        (["id=1", "or", "age=23", "--scan"], [1, 3]),
    ],
)
def test_query(loaded: Run, words: list[str], found: list[int]) -> None:
    assert ids(loaded("table", "query", "user", *words, "--json")) == found


@pytest.mark.long
def test_query_with_an_order_and_an_exclusion(loaded: Run) -> None:
    def found(*words: str) -> list[int]:
        return ids(loaded("table", "query", "user", *words, "--json"))

    assert found("id=1..6", "age!=22", "age!=23", "--order-by", "id:desc") == [5, 4, 1]
    assert found("age=23", "age=21", "--order-by", "id") == [1, 3]
    assert found("id=1..4", "--order-by", "id", "--reverse") == [3, 2, 1]
    assert "order 'level': declare Index(" in loaded("table", "query", "user", "--order-by", "level").err
    assert loaded("table", "query", "user", "id=1..6", "age!=22", "--analyze").out.endswith("read: 5, returned: 4\n")


@pytest.mark.long
def test_query_in_other_forms(loaded: Run) -> None:
    assert loaded("table", "query", "user", "age=20..25", "--count").out == "5\n"
    assert loaded("table", "query", "user", "id=1", "--field", "email").out == "u1@x\n"
    assert "index 'age'" in loaded("table", "query", "user", "age=1", "--explain").out
    planned = loaded("table", "query", "user", "age>=27", "--explain", "--json").json()
    assert (planned["index"], planned["rows_read"]) == ("age", None)
    assert loaded("table", "query", "user", "age>=27", "--analyze", "--json").json()["rows_read"] == 2
    assert loaded("table", "query", "user", "birth_year=2001..2002", "--scan", "--count").out == "10\n"
    done = loaded("table", "query", "user", "level=low")
    assert done.code == 2
    assert "scan" in done.err
    for words in (["age"], ["name=x"], ["age=x"], ["age>"], ["age=1", "or"], ["not"]):
        assert loaded("table", "query", "user", *words).code == 2


@pytest.mark.long
def test_check_finds_and_repairs(loaded: Run, url: str) -> None:
    done = loaded("table", "check", "user")
    assert (done.code, done.out) == (0, "10 rows, 40 entries, 0 wrong, 0 repaired\n")
    with pytikv.TransactionClient.connect(url) as db, db.begin() as txn:
        entry = next(key for key, _ in txn.scan(b"\x02user\x00", b"\x02user\x01") if b"age\x00" in key)
        txn.delete(entry)
    done = loaded("table", "check", "user")
    assert done.code == 1
    assert done.err.splitlines()[0].startswith("missing entry of index age: ")
    assert done.err.splitlines()[1].endswith("do not agree; repair the indexes with --repair")
    assert loaded("table", "check", "user", "--repair", "--json").json()["repaired"] == 1
    assert loaded("table", "check", "user").code == 0


@pytest.mark.long
def test_build_index(tables: str, run: Run, tmp_path: Path) -> None:
    path = tmp_path / "seats.csv"
    path.write_text("flight,row,letter\nLH1,5,A\nLH1,6,B\n")
    assert run("table", "load", "grown", str(path), "--tables", "some_tables:grown").code == 0
    later = tmp_path / "later_tables.py"
    later.write_text(
        MODULE.replace("INDEXES", 'prefix=b"", index=["letter"]')
        .replace('"user"', '"user2"')
        .replace('"seat"', '"seat2"')
    )
    option = ("--tables", "later_tables:grown")
    sys.modules.pop("some_tables", None)
    # A program has only one table of a name.
    gc.collect()
    done = run("table", "build-index", "grown", "letter", *option)
    assert (done.code, done.out) == (0, "index letter is ready: 2 rows seen, 2 entries written\n"), done.err
    assert run("table", "query", "grown", "letter=B", "--json", *option).json()["row"] == 6
    done = run("table", "build-index", "grown", "row", *option)
    assert (done.code, done.err) == (2, "error: table 'grown' has no index 'row'; it has letter\n")
    done = run("table", "drop-index", "grown", "letter", *option)
    assert done.code == 2
    assert "table 'grown' still declares index 'letter'" in done.err
    assert run("table", "drop-index", "grown", "row", "--json", *option).json()["entries"] == 0


RELEASE = """
import dataclasses
from pytikv.model import Table

Seat = dataclasses.make_dataclass("Seat", [("row", int), ("letter", str)])
seats = Table("chair", Seat, key="row", OPTIONS)
"""


@pytest.mark.long
def test_build_index_fails_for_equal_values(tables: str, run: Run, tmp_path: Path) -> None:
    """The build has written entries by then, but the rows must be corrected, and no write is in doubt."""
    for name, options in (("plain", "version=1"), ("strict", 'unique=["letter"], version=1')):
        (tmp_path / f"{name}_tables.py").write_text(RELEASE.replace("OPTIONS", options).replace("chair", "stool"))
    path = tmp_path / "seats.csv"
    path.write_text("row,letter\n5,A\n6,A\n")
    assert run("table", "load", "stool", str(path), "--tables", "plain_tables").code == 0
    sys.modules.pop("plain_tables", None)
    # A program has only one table of a name.
    gc.collect()
    done = run("table", "build-index", "stool", "letter", "--batch", "1", "--tables", "strict_tables")
    sys.modules.pop("strict_tables", None)
    assert done.code == 1, done.err
    assert "may not have taken effect" not in done.err


@pytest.mark.long
def test_drop_index(tables: str, run: Run, tmp_path: Path) -> None:
    for name, options in (("earlier", 'index=["letter"]'), ("later", "")):
        (tmp_path / f"{name}_tables.py").write_text(RELEASE.replace("OPTIONS", options))
    path = tmp_path / "seats.csv"
    path.write_text("row,letter\n5,A\n6,B\n")
    assert run("table", "load", "chair", str(path), "--tables", "earlier_tables").code == 0
    sys.modules.pop("earlier_tables")
    # A program has only one table of a name.
    gc.collect()
    done = run("table", "drop-index", "chair", "letter", "--tables", "later_tables")
    assert done.out == "index letter is dropped: 2 entries deleted\n", done.err


def test_load_reports_bad_rows(loaded: Run, tmp_path: Path) -> None:
    path = tmp_path / "more.csv"
    lines = ["id,email,age,born", "20,u20@x,1,2001-01-01", "x,u21@x,1,2001-01-01"]
    lines += ["22,u1@x,NA,2001-01-01", "23,u23@x,NA,2001-01-01", ""]
    path.write_text("\n".join(lines))
    done = loaded("table", "load", "user", str(path), "--null", "NA", "--resume", str(tmp_path / "state"))
    assert done.code == 1
    assert done.err.splitlines()[0].startswith("the source lacks 'level', 'tags'")
    assert done.err.splitlines()[1].startswith("line 3: field 'id' of table 'user' cannot be 'x'")
    assert done.err.splitlines()[-1] == (
        "stopped: rows up to 1 are safely written; run the same command again to resume"
    )
    done = loaded("table", "load", "user", str(path), "--null", "NA", "--max-errors", "2", "--json")
    assert done.code == 0
    assert [one["line"] for one in done.json()["errors"]] == [3, 4]
    assert "unique index 'email'" in done.json()["errors"][1]["reason"]
    assert done.json()["rows"] == 2


STOPPING = """
import dataclasses, os
from pytikv.model import Table

@dataclasses.dataclass
class Point:
    id: int

    def __post_init__(self):
        if self.id == 15_000 and not os.path.exists("go on"):
            raise KeyboardInterrupt

points = Table("point", Point, key="id")
"""


@pytest.mark.long
def test_an_interrupted_load_says_how_to_resume(run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("stopping.py").write_text(STOPPING)
    Path("points.csv").write_text("id\n" + "".join(f"{number}\n" for number in range(15_010)))
    words = ("table", "load", "point", "points.csv", "--tables", "stopping.py", "--resume", "state", "--json")
    done = run(*words)
    assert done.code == 130
    found = re.search(r"interrupted: rows up to ([\d,]+) are safely written; run the same command again", done.err)
    assert found, done.err
    written = int(found[1].replace(",", ""))
    assert 0 < written <= 15_000
    Path("go on").touch()
    report = run(*words).json()
    assert (report["skipped"], report["complete"]) == (written, True)


def test_standard_input_and_output(loaded: Run) -> None:
    done = loaded("table", "load", "seat", "-", "--format", "csv", stdin="flight,row,letter\nLH1,5,A\nLH1,6,B\n")
    assert done.code == 0
    assert loaded("table", "get", "seat", "LH1", "6", "B").code == 0
    assert len(loaded("table", "export", "user", "-").out.splitlines()) == 10


@pytest.mark.long
@on_disk
def test_export_round_trip(loaded: Run, tmp_path: Path) -> None:
    target = tmp_path / "out.csv.gz"
    done = loaded("table", "export", "user", str(target))
    assert (done.code, done.out, done.err) == (0, "", f"10 rows written to {target}\n")
    other = {"PYTIKV_URL": f"embedded://{tmp_path}/other"}
    assert loaded("table", "load", "user", str(target), env=other).code == 0
    assert loaded("table", "query", "user", "--json", env=other).out == loaded("table", "query", "user", "--json").out
    exported = loaded("table", "export", "user", str(tmp_path / "out.jsonl"), "--json").json()
    assert (exported["rows"], exported["files"]) == (10, [str(tmp_path / "out.jsonl")])


@pytest.mark.parametrize(
    ("spec", "text"),
    [
        ("", "no tables were specified"),
        ("no_such_module", "module no_such_module cannot be imported"),
        ("none.py", "the file none.py does not exist"),
        ("some_tables:nothing", "module some_tables has no 'nothing'"),
        ("some_tables:number", "some_tables:number declares no table"),
        ("json", "json declares no table"),
        ("broken.py", "module broken.py cannot be imported: ZeroDivisionError"),
    ],
)
def test_tables_that_are_not_found(tables: str, run: Run, tmp_path: Path, spec: str, text: str) -> None:
    (tmp_path / "broken.py").write_text("1 / 0\n")
    done = run("table", "check", env={"PYTIKV_TABLES": spec})
    assert (done.code, done.out) == (2, "")
    assert text in done.err
    assert len(done.err.splitlines()) == 1


@pytest.mark.long
def test_unknown_table_and_store(tables: str, run: Run) -> None:
    done = run("table", "get", "usr", "1")
    assert (done.code, done.err) == (2, f"error: {tables} has no table 'usr'; it has user, seat\n")
    assert run("table", "get", "user", "1", "--url", "tikv://127.0.0.1:1?timeout=0.5").code == 3
    assert run("table").code == 0


def later(tables: str, old: str, new: str) -> list[str]:
    """Return the option for a later release of the tables, in which `old` is replaced by `new`."""
    Path("later_tables.py").write_text(Path(tables).read_text().replace(old, new))
    sys.modules.pop("later_tables", None)
    return ["--tables", "later_tables.py"]


def test_ls_lists_the_tables_of_the_store(loaded: Run) -> None:
    done = loaded("table", "ls", env={"PYTIKV_TABLES": ""})
    assert (done.code, done.out, done.err) == (0, "user\t\tid\tage, email, tags\n", "")
    assert loaded("table", "ls", "--json", env={"PYTIKV_TABLES": ""}).json()["indexes"]["age"] == "ready"
    assert loaded("table", "ls", "--prefix", "x", env={"PYTIKV_TABLES": ""}).err == "the store has no tables\n"


@pytest.mark.long
def test_put_and_delete_repair_rows_that_do_not_fit(loaded: Run, tables: str) -> None:
    row = {"id": 1, "email": "new@x", "age": 1, "born": "2001-02-03", "level": "high"}
    assert loaded("table", "put", "user", json.dumps(row)).out == "1 row replaced\n"
    assert loaded("table", "put", "user", json.dumps(row | {"id": 50, "email": "b@x"})).out == "1 row added\n"
    option = later(tables, '    HIGH = "high"\n', "")
    done = loaded("table", "check", "user", *option)
    assert "the row with the key 50" in done.err
    assert "pytikv table put" in done.err

    assert loaded("table", "put", "user", json.dumps(row | {"level": "low"}), *option).code == 0
    assert loaded("table", "delete", "user", "50", *option).out == "1 row deleted\n"
    assert loaded("table", "delete", "user", "50", *option).code == 1
    assert loaded("table", "check", "user", *option).code == 0


@pytest.mark.parametrize(
    ("row", "text"),
    [
        ('{"id": 1, "email": "a", "age": 1, "born": "2001-02-03", "levle": "low"}', "'levle' is not a field"),
        ('{"id": 1, "age": 1, "born": "2001-02-03"}', "email"),
        ('{"id": 1, "email": "u2@x", "age": 1, "born": "2001-02-03"}', "u2@x"),
        ("id=1", "JSON"),
    ],
)
def test_put_refuses_a_wrong_row(loaded: Run, row: str, text: str) -> None:
    done = loaded("table", "put", "user", row)
    assert done.code != 0
    assert text in done.err
    assert loaded("table", "get", "user", "1", "--json").json()["email"] == "u1@x"
