"""The exported files and the progress files of version 0.7.0 keep their meaning.

`python -m tests.files.test_stored_samples` wrote `samples-0.7.0` with that version. Do not renew the samples. Each one
comes from the function `write_NAME`.
"""

import datetime
import json
from pathlib import Path

import pytest
import time_machine

import pytikv
from pytikv.errors import IncompleteWrite, InvalidArgument
from pytikv.model import Table
from pytikv.model.bulk import load
from pytikv.model.export import export
from tests.backup.running import command
from tests.support.changed_tables import record
from tests.support.frozen import WRITTEN, backdate, freeze, opened
from tests.support.windows import posix_only

SAMPLES = Path(__file__).with_name("samples-0.7.0")
URL = "embedded://:memory:sample"
Note = record("Note", id=int, text=str)
NOTES = Table("note", Note, key="id")


@pytest.fixture
def db(request, tmp_path):
    with opened(SAMPLES / f"{request.param}.json", tmp_path) as client:
        yield client


@pytest.fixture
def kv(db):
    with pytikv.RawClient.connect(URL) as client:
        yield client


def sample(name):
    return pytest.mark.parametrize("db", [name], indirect=True)


def edit(name, old, new):
    Path(name).write_bytes(Path(name).read_bytes().replace(old, new))


# --- exported files ---------------------------------------------------------------------------------------------------

TEXTS = ["=A1", "'=A1", "'quoted", "-1+2", "@home", "plain"]
PAIRS = {b"=A1": b"+\xff", b"lasting": b"", b"session": b"ada"}
RAW_EXPORTS = {
    "raw.csv": [],
    "raw.jsonl": [],
    "hex.csv": ["--encoding", "hex"],
    "base64.jsonl": ["--encoding", "base64"],
}


def write_exports(db):
    """The key `session` has 5,000 seconds left."""
    with pytikv.connect("embedded://:memory:") as source:
        NOTES.put_many(source, [Note(key, text) for key, text in enumerate(TEXTS)])
        export(source, NOTES, "notes.csv")
    with pytikv.RawClient.connect(URL) as kv:
        kv.batch_put(PAIRS)
        kv.put(b"session", b"ada", ttl=5000)
        for name, options in RAW_EXPORTS.items():
            command("export", name, *options, "--url", URL)


@sample("exports")
def test_a_load_undoes_the_escapes_of_formulas(db):
    load(db, NOTES, "notes.csv")
    assert NOTES.select().values("text").all(db) == TEXTS


@sample("exports")
@pytest.mark.parametrize("name", RAW_EXPORTS)
def test_an_import_gives_a_key_the_time_that_is_left(kv, name):
    with time_machine.travel(WRITTEN + datetime.timedelta(seconds=2000), tick=False):
        command("import", name, *RAW_EXPORTS[name], "--url", URL)
        assert dict(kv.scan()) == PAIRS
        assert kv.batch_get_ttl(list(PAIRS)) == {b"=A1": None, b"lasting": None, b"session": pytest.approx(3000, abs=2)}


@sample("exports")
def test_an_import_needs_the_encoding_that_the_file_names(kv):
    assert "--encoding hex" in command("import", "hex.csv", "--url", URL, code=1).output
    assert list(kv.scan()) == []


# --- progress files, with the checksum of the rows to skip ------------------------------------------------------------


def load_notes(db):
    return load(db, NOTES, "in.csv", checkpoint="state")


def write_load(db):
    """The load has stopped at its third row, which is bad."""
    Path("in.csv").write_bytes(b"id,text\n1,one\n2,two\nbad,three\n4,four\n")
    backdate("in.csv")
    with pytest.raises(IncompleteWrite):
        load_notes(db)


@sample("load")
@posix_only("the sample has a path with slashes")
def test_a_load_continues_after_its_bad_row_is_corrected(db):
    edit("in.csv", b"bad", b"3")
    assert load_notes(db).rows == 2
    assert NOTES.select().all(db) == [Note(1, "one"), Note(2, "two"), Note(3, "three"), Note(4, "four")]


@sample("load")
@posix_only("the sample has a path with slashes")
def test_a_load_refuses_to_skip_a_changed_row(db):
    edit("in.csv", b"two", b"TWO")
    with pytest.raises(InvalidArgument, match="changed"):
        load_notes(db)


def import_pairs(url=URL, code=0):
    return command("import", "in.csv", "--resume", "state", "--url", url, "--json", code=code)


def write_import(db):
    """The import has stopped at its third row, which is bad."""
    Path("in.csv").write_bytes(b"key,value\na,1\nb,2\nbad\nd,4\n")
    backdate("in.csv")
    import_pairs(code=1)


@sample("import")
@posix_only("the sample has a path with slashes")
def test_an_import_continues_after_its_bad_row_is_corrected(kv):
    edit("in.csv", b"bad", b"c,3")
    assert json.loads(import_pairs().stdout)["acknowledged"] == 4
    assert dict(kv.scan()) == {b"c": b"3", b"d": b"4"}


@sample("import")
@posix_only("the sample has a path with slashes")
def test_an_import_refuses_another_column_family_and_a_changed_row(kv):
    elsewhere = "embedded://:memory:?api_version=1&cf=lock"
    assert "another cluster or keyspace" in import_pairs(elsewhere, code=2).output
    edit("in.csv", b"b,2", b"b,9")
    assert "changed" in import_pairs(code=2).output
    assert list(kv.scan()) == []


if __name__ == "__main__":
    for write in [function for name, function in globals().items() if name.startswith("write_")]:
        freeze(write, SAMPLES)
