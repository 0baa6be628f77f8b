"""`export` and `import` keep the expiry of raw keys, as an absolute time."""

import json
import time

import pytest

import pytikv

LASTING = {b"lasting": b"1", b"z": b""}


@pytest.fixture
def kv(url):
    with pytikv.RawClient.connect(url) as kv:
        kv.batch_put(LASTING)
        kv.put(b"session", b"ada", ttl=5000)
        yield kv


@pytest.mark.parametrize("name", ["out.csv", "out.tsv", "out.jsonl"])
def test_an_import_gives_keys_the_time_that_is_left(run, kv, tmp_path, monkeypatch, name):
    monkeypatch.setattr("pytikv.tools.cli.pairs._TIMED_KEYS", 2)
    file = str(tmp_path / name)
    assert run("export", file).code == 0
    kv.delete_range(None, None)
    now = time.time
    monkeypatch.setattr(time, "time", lambda: now() + 2000)
    assert run("import", file).code == 0
    ttls = kv.batch_get_ttl([b"session", *LASTING])
    assert 2000 < ttls.pop(b"session") <= 3001
    assert ttls == dict.fromkeys(LASTING)
    assert dict(kv.scan()) == {b"session": b"ada", **LASTING}


def test_only_keys_that_expire_have_a_time_in_json(run, kv):
    rows = run("export", "-", "--format", "jsonl").json_lines()
    assert [list(row) for row in rows] == [["key", "value"], ["key", "value", "key_expires"], ["key", "value"]]
    assert rows[1]["key_expires"] == pytest.approx(time.time() + 5000, abs=600)


def test_expired_rows_are_left_out_unless_expiry_is_ignored(run, kv):
    text = "key,value,key_expires\nold,1,1700000000\nnew,2,\n"
    done = run("import", "-", "--format", "csv", "--json", stdin=text).json()
    assert (done["rows"], done["expired"], done["acknowledged"], kv.get(b"old")) == (1, 1, 2, None)
    assert "1 row left out" in run("import", "-", "--format", "csv", stdin=text).err
    run("import", "-", "--format", "csv", "--no-expiry", stdin=text)
    assert kv.batch_get_ttl([b"old"]) == {b"old": None}


@pytest.mark.parametrize("expires", [0, -5, 1.5, "tomorrow", True, [1]])
def test_a_row_with_an_unreadable_time_is_bad(run, kv, expires):
    done = run("import", "-", "--format", "jsonl", stdin=json.dumps({"key": "k", "value": "v", "key_expires": expires}))
    assert (done.code, kv.get(b"k")) == (1, None)
    assert "must be a Unix time" in done.err
    assert "--no-expiry" in done.err


@pytest.mark.parametrize(
    ("form", "text"), [("csv", "id,key_expires\na,1700000000\n"), ("jsonl", '{"id": "a", "key_expires": "2020-01-01"}')]
)
def test_the_column_of_a_file_that_is_no_export_is_only_data(run, kv, form, text):
    assert run("import", "-", "--format", form, "--key", "{id}", "--value-json", stdin=text).code == 0
    assert kv.batch_get_ttl([b"a"]) == {b"a": None}


def test_an_export_keeps_its_expiry_under_other_keys(run, kv):
    assert run("import", "-", "--format", "csv", "--key", "new/{key}", stdin=run("export", "-").out).code == 0
    assert kv.get_ttl(b"new/session")


def test_an_export_without_expiry_asks_for_none(run, kv, monkeypatch):
    monkeypatch.delattr(pytikv.RawClient, "batch_get_ttl")
    assert run("export", "-", "--no-expiry").out == "key,value\nlasting,1\nsession,ada\nz,\n"


def test_a_store_without_ttl_has_no_column_and_takes_no_expiring_key(run):
    url = "embedded://:memory:without_ttl?api_version=1"
    with pytikv.RawClient.connect(url) as kv:
        kv.put(b"k", b"v")
        assert run("export", "-", "--url", url).out == "key,value\nk,v\n"
        done = run("import", "-", "--format", "csv", "--url", url, stdin="key,value,key_expires\ns,1,99999999999\n")
        assert (done.code, kv.get(b"s")) == (1, None)
        assert "--no-expiry" in done.err
