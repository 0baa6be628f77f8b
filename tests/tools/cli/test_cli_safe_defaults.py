"""An unset variable deletes nothing, and a program that reads a command's output gets all of it."""

import dataclasses

import pytest
import typer.testing

import pytikv
from pytikv.model import Table


@dataclasses.dataclass
class Note:
    id: int


notes = Table("note", Note, key="id")


def fill(url, count):
    pairs = {b"k%03d" % number: b"v" for number in range(count)}
    with pytikv.RawClient.connect(url) as kv, pytikv.connect(url) as db:
        kv.batch_put(pairs)
        db.run(lambda txn: txn.batch_put(pairs))
        notes.put_many(db, map(Note, range(count)))


def stored(url):
    with pytikv.RawClient.connect(url) as kv, pytikv.connect(url) as db:
        return list(kv.scan()), list(db.snapshot().scan())


@pytest.mark.parametrize(
    "words",
    [
        ["delete", "--prefix", ""],
        ["txn", "delete-prefix", ""],
        ["txn", "delete-range", "", ""],
        ["txn", "delete-range", "k", ""],
        ["txn", "delete-range", "", "z"],
        ["table", "drop", "note", "--prefix", ""],
    ],
    ids=" ".join,
)
def test_an_empty_prefix_or_bound_deletes_nothing(run, url, words):
    fill(url, 2)
    before = stored(url)
    done = run(*words, "--yes")
    assert (done.code, " is empty" in done.err, stored(url)) == (2, True, before)


@pytest.mark.parametrize("words", ["delete k000", "delete --prefix k", "txn delete k000"])
def test_all_is_refused_beside_keys(run, words):
    assert run(*words.split(), "--all", "--yes").code == 2


def test_all_deletes_everything_after_a_confirmation(run, url):
    fill(url, 2)
    for words in (["delete"], ["txn", "delete-prefix"]):
        assert "needs a confirmation" in run(*words, "--all").err
        assert run(*words, "--all", "--yes").code == 0
    assert stored(url) == ([], [])


def test_put_refuses_a_ttl_of_zero(run):
    assert (run("put", "k", "v", "--ttl", "0").code, run("get", "k").code) == (2, 1)


@pytest.mark.parametrize("words", ["scan k", "txn scan k", "table query note"])
@pytest.mark.parametrize("count", [100, 101])
def test_a_default_limit_applies_only_on_a_terminal(run, url, monkeypatch, words, count):
    fill(url, count)
    piped = run(*words.split())
    assert (len(piped.out.splitlines()), "stopped" in piped.err) == (count, False)
    monkeypatch.setattr(typer.testing._NamedTextIOWrapper, "isatty", lambda _: True, raising=False)
    shown = run(*words.split(), "--json")
    results = [line for line in shown.json_lines() if "start_ts" not in line]
    assert (len(results), "stopped after 100" in shown.err) == (100, count > 100)


def test_a_transaction_that_only_reads_prints_each_pair_as_it_arrives(run, url, monkeypatch):
    def first_pair_only(*_, **__):
        yield b"k", b"v"
        raise pytikv.StorageError("the next page is damaged")

    monkeypatch.setattr(pytikv.Transaction, "scan_prefix", first_pair_only)
    done = run("txn", "scan", "k")
    assert (done.code != 0, done.out) == (True, "k\tv\n")
    assert run("txn", "put", "a", "1", "scan", "k").out == ""


def test_a_log_gets_every_bad_row(run):
    done = run("import", "-", "--format", "jsonl", "--on-bad", "skip", stdin="{}\n" * 30)
    assert done.err.count("no member") == 30


@pytest.mark.parametrize("name", ["out.csv", "out.jsonl"])
@pytest.mark.parametrize("encoding", ["hex", "base64", "text"])
def test_an_export_is_not_imported_in_another_encoding(run, url, tmp_path, name, encoding):
    file, pairs = str(tmp_path / name), {b"a\\\\b": b"1"}
    with pytikv.RawClient.connect(url) as kv:
        kv.batch_put(pairs)
        assert run("export", file, "--encoding", encoding).code == 0
        kv.delete_range(None, None)
        done = run("import", file)
        assert (done.code, f"--encoding {encoding}" in done.err, list(kv.scan())) == (1, True, [])
        assert (run("import", file, "--encoding", "escaped").code, list(kv.scan())) == (1, [])
        assert run("import", file, "--encoding", encoding).code == 0
        assert dict(kv.scan()) == pairs


def test_an_import_resumes_only_into_its_own_store(run, tmp_path):
    (tmp_path / "in.csv").write_text("key,value\na,1\nb,2,bad\n")
    words = ["import", str(tmp_path / "in.csv"), "--resume", str(tmp_path / "progress"), "--url"]
    first, other = (f"embedded://{tmp_path / name}" for name in ("first", "other"))
    assert run(*words, first).code == 1
    done = run(*words, other, "--on-bad", "skip")
    assert (done.code, "into another" in done.err) == (2, True)
    assert run(*words, first, "--on-bad", "skip").code == 0


def test_verify_gives_a_pipe_all_problems(run, url, tmp_path, monkeypatch):
    words = ["verify", str(tmp_path / "backup"), "--against", url]
    fill(url, 1)
    assert run("backup", str(tmp_path / "backup")).code == 0
    with pytikv.RawClient.connect(url) as kv:
        kv.batch_put({b"new%03d" % number: b"v" for number in range(120)})
    piped = run(*words)
    assert (piped.code, len(piped.out.splitlines()), "are shown" in piped.err) == (1, 120, False)
    assert len(run(*words, "--json").json_lines()[-1]["problems"]) == 120
    monkeypatch.setattr(typer.testing._NamedTextIOWrapper, "isatty", lambda _: True, raising=False)
    assert "the first 100 are shown" in run(*words).err
