"""A load says what it may have misread, and an export harms neither other files nor later exports."""

import dataclasses
import json
import subprocess
import sys
import time

import pytest

import pytikv
from pytikv.client.txn.gc.barrier_names import StoredName
from pytikv.model import Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from tests.support.cases import in_turn


@dataclasses.dataclass
class Member:
    card: str
    name: str
    email: str | None = None
    blocked: bool = False


members = Table("member", Member, key="card", unique=["email"])
LOAD = ["table", "load", "member", "--tables", __name__]
EXPORT = ["table", "export", "member"]


@pytest.fixture(autouse=True)
def db(url, tmp_path):
    (tmp_path / "files").mkdir()
    with pytikv.TransactionClient.connect(url) as db:
        load(db, members, [Member("1", "Ann", "taken")])
        yield db


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "files"


def saved(folder, text, name="in.csv"):
    (folder / name).write_text(text, encoding="utf-8")
    return str(folder / name)


@pytest.mark.parametrize(
    ("header", "command"),
    in_turn(
        ["card,name", "\ufeffcard,name", '\ufeff"card","name"', "name,card"],
        [["import", "--key", "card", "--value", "name"], LOAD],
    ),
)
def test_a_repeated_header_is_a_bad_row(run, folder, command, header):
    done = run(*command, saved(folder, f"card,name\n2,Bo\n{header}\n3,Cy\n"))
    assert (done.code, "line 3: the row has the names of the columns" in done.err) == (1, True)


def test_a_cell_like_its_column_is_no_header(run, folder):
    assert "header" not in run(*LOAD, saved(folder, "card,name\ncard,Bo\nname,name\n")).err


@pytest.mark.parametrize(
    ("name", "text"), [("in.csv", "card,name\n1,Ann\n"), ("in.jsonl", '{"card": "1", "name": "Ann"}\n')]
)
def test_fields_without_a_column_are_reported(db, folder, name, text):
    with pytest.raises(pytikv.IncompleteWrite, match="the source lacks 'email'"):
        load(db, members, saved(folder, text, name))
    [note] = load(db, members, saved(folder, text.replace("1", "2"), name)).notes
    assert note.startswith("the source lacks 'email', 'blocked'")


def test_fields_that_a_frame_or_parquet_lacks_are_reported(db, folder):
    parquet = pytest.importorskip("pyarrow.parquet")
    frame = pytest.importorskip("pyarrow").table({"card": ["2"], "name": ["Ann"], "blocked": [True]})
    parquet.write_table(frame, folder / "in.parquet")
    for source in (frame, folder / "in.parquet"):
        [note] = load(db, members, source).notes
        assert note.startswith("the source lacks 'email':")


@pytest.mark.parametrize("name", ["out.csv", "out.jsonl"])
def test_an_export_loads_without_notes(db, folder, name):
    export(db, members, folder / name)
    assert load(db, members, folder / name).notes == []


def test_an_empty_key_is_a_bad_row(run, folder):
    done = run(*LOAD, saved(folder, "card,name\n2,Bo\n,Total: 1\n"))
    assert (done.code, "line 3: the key is empty" in done.err) == (1, True)


@pytest.mark.parametrize("max_bytes", [1, 1 << 20])
def test_the_last_good_row_of_a_key_is_kept_in_waves_of_any_size(db, max_bytes):
    rows = [Member("2", "Bo", email) for email in ("old", "good", "taken", "taken")]
    report = load(db, members, rows, max_errors=2, max_bytes=max_bytes, keep_last=True)
    assert (report.is_complete, [line for line, _ in report.errors]) == (True, [3, 4])
    assert members.get(db, "2") == rows[1]


@pytest.mark.long
@pytest.mark.parametrize("stream", ["stdout", "stderr"])
def test_an_export_does_not_replace_the_file_of_its_own_output(folder, stream):
    log = saved(folder, "earlier\n", "log.csv")
    program = "import sys; from pytikv.files.raw_export import dump; dump([], sys.argv[1])"
    with open(log, "a") as out:
        streams = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL, stream: out}
        done = subprocess.run([sys.executable, "-c", program, log], check=False, **streams)
    assert done.returncode == 1
    assert (folder / "log.csv").read_text().startswith("earlier\n")


def test_a_name_with_a_slash_at_its_end_is_a_folder(run, folder):
    assert run("export", f"{folder}/pairs/", "--format", "csv").code == 2
    assert run(*EXPORT, f"{folder}/parts/", "--format", "csv").code == 0
    assert sorted(path.name for path in folder.rglob("*")) == ["00000.csv", "parts"]


def test_a_missing_folder_is_named(run, folder):
    with pytest.raises(FileNotFoundError) as missing:
        (folder / "none").stat()
    assert f"{folder / 'none'}: {missing.value.strerror}" in run(*EXPORT, str(folder / "none" / "out.csv")).err


@pytest.mark.parametrize("at", [20261228, 20261228120000, int(time.time()), time.time_ns()], ids=range(4))
def test_a_time_in_digits_is_no_timestamp(run, folder, at):
    assert run(*EXPORT, str(folder / "out.csv"), "--at", str(at)).code == 2
    assert run("txn", "get", "a", "--at", str(at)).code == 2
    assert list(folder.iterdir()) == []


def test_a_refused_timestamp_leaves_nothing_behind(db, folder):
    old = db.current_timestamp()
    collect_all(db)
    for ts in (int(time.time()), old):
        with pytest.raises((pytikv.InvalidArgument, pytikv.SnapshotTooOld)) as caught:
            export(db, members, folder / "out.csv", ts=ts)
        assert caught.value.outcome is pytikv.errors.Outcome.NOT_APPLIED
    assert list(folder.iterdir()) == []


@pytest.mark.parametrize("is_unix_time", [False, True])
def test_an_export_that_cannot_be_resumed_begins_again(db, folder, is_unix_time):
    with pytest.raises(ZeroDivisionError):
        export(db, members, folder / "out.csv", on_progress=lambda report: 1 / 0)
    ledger = folder / ".out.csv.export" / "job.jsonl"
    record, *parts = ledger.read_text().splitlines(keepends=True)
    held = json.loads(record)
    db.delete_gc_barrier(StoredName(f"pytikv-export-{held['ts']}"))
    members.put(db, Member("2", "Bo"))
    if is_unix_time:
        ledger.write_text("".join([json.dumps(held | {"ts": int(time.time())}) + "\n", *parts]))
    else:
        collect_all(db)
    assert export(db, members, folder / "out.csv").rows == 2
    assert [path.name for path in folder.iterdir()] == ["out.csv"]


def collect_all(db):
    db.gc(0)


def test_spaces_around_the_names_of_columns_are_dropped(run, db, folder):
    run(*LOAD, saved(folder, "2,Bo,bo\n"), "--columns", "card, name, email")
    assert members.get(db, "2") == Member("2", "Bo", "bo")


def test_the_word_and_gets_its_own_advice(run):
    assert "leave out `and`" in run("table", "query", "member", "card=1", "and", "name=Ann").err
