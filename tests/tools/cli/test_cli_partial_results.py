"""A command says so if its result is cut short, or depends on an earlier run."""

import dataclasses

import pytest

import pytikv
from pytikv.model import Table
from pytikv.model.bulk import load
from pytikv.model.export import export


@dataclasses.dataclass
class Pair:
    key: str
    value: str


pairs = Table("pair", Pair, key="key")


@pytest.fixture
def db(url):
    with pytikv.TransactionClient.connect(url) as db:
        load(db, pairs, [Pair(key, "") for key in "abc"])
        yield db


@pytest.mark.parametrize(("limit", "rows"), [(0, 3), (2, 2), (3, 3)])
def test_a_query_says_if_there_are_more_rows(run, db, limit, rows):
    done = run("table", "query", "pair", "--limit", str(limit))
    assert (len(done.out.splitlines()), "--limit 0 shows all" in done.err) == (rows, rows < 3)


def test_a_resumed_export_says_that_its_rows_are_older(run, db, tmp_path):
    target = tmp_path / "out.csv"
    with pytest.raises(ZeroDivisionError):
        export(db, pairs, target, on_progress=lambda report: 1 / 0)
    assert "unfinished export" in run("table", "export", "pair", str(target)).err
    assert "unfinished export" not in run("table", "export", "pair", str(target)).err


@pytest.mark.parametrize("command", [["import"], ["table", "load", "pair", "--tables", __name__]])
def test_a_resumed_load_stops_if_the_skipped_rows_have_changed(run, tmp_path, command):
    path = tmp_path / "rows.csv"
    words = [*command, str(path), "--resume", str(tmp_path / "state")]
    path.write_text("key,value\na,1\nb,2,3\n")
    assert run(*words).code == 1
    assert run(*words).code == 1
    path.write_text("key,value\nx,1\ny,2\n")
    done = run(*words)
    assert (done.code, "rows have changed in the input" in done.err) == (2, True)
    assert run(*words).code == 2
    path.write_text("key,value\na,1\nb,2\n")
    done = run(*words, "--json").json()
    assert (done["skipped"], done["rows"], done["complete"]) == (1, 1, True)
