"""get, put, delete and scan: their output and exit codes."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import pytikv
from tests.support.command_line import on_disk

Run = Callable[..., Any]


def test_put_and_get(run: Run) -> None:
    assert run("put", "user_1", "Ada").code == 0
    done = run("get", "user_1")
    assert (done.code, done.out, done.err) == (0, "Ada\n", "")


def test_put_takes_one_value(run: Run, tmp_path: Path) -> None:
    assert "specify a value" in run("put", "k").err
    assert "either VALUE or --file" in run("put", "k", "v", "--file", str(tmp_path / "f")).err


def test_escapes_both_ways(run: Run) -> None:
    assert run("put", r"bin\x00key", r"\xff\\\x0a").code == 0
    assert run("get", r"bin\x00key").out == "\\xff\\\\\\x0a\n"
    assert run("get", r"bin\x00key", "--raw").raw == b"\xff\\\n"
    assert run("scan", "bin").out == "bin\\x00key\t\\xff\\\\\\x0a\n"


def test_any_other_backslash_is_text(run: Run) -> None:
    run("put", "home", r"C:\temp\new")
    assert run("get", "home", "--raw").out == r"C:\temp\new"
    run("put", "home", r"C:\x41", "--raw")
    assert run("get", "home", "--encoding", "text").out == "C:\\x41\n"


@pytest.mark.long
@on_disk
def test_reading_creates_no_store(run: Run) -> None:
    run("put", "é", "ü")
    assert run("get", "é", "--encoding", "text", "--json").json() == {"key": "é", "value": "ü"}
    assert run("get", "é", "--json").json() == {"key": r"\xc3\xa9", "value": r"\xc3\xbc"}
    assert run("scan", "--encoding", "base64").out == "w6k=\tw7w=\n"
    run("put", "binary", r"\xff")
    done = run("get", "binary", "--encoding", "text")
    assert (done.code, done.err) == (1, "error: \\xff is not UTF-8 text; use --encoding escaped, hex or base64\n")
    for command in (["get", "é"], ["scan"], ["mvcc", "é"]):
        assert run(*command, "--raw", "--json").code == 2


@on_disk
def test_reading_makes_no_store(run: Run, tmp_path: Path) -> None:
    for command in (["get", "k"], ["scan"], ["export", "-"], ["delete", "k"], ["mvcc", "k"]):
        done = run(*command)
        assert (done.code, done.out) == (2, "")
        assert "there is no store at" in done.err
    assert not (tmp_path / "store").exists()


@pytest.mark.parametrize("words", [["--url", "embedded://:memry:"], ["--url", ""]])
def test_urls_with_a_typing_error(run: Run, words: list[str]) -> None:
    assert run("scan", *words).code == 2


def test_an_empty_variable_is_not_the_default_address(run: Run) -> None:
    done = run("scan", env={"PYTIKV_URL": ""})
    assert (done.code, done.err.partition(";")[0]) == (2, "error: PYTIKV_URL is empty")


def test_not_found_is_exit_code_1(run: Run) -> None:
    run("put", "somebody", "1")
    done = run("get", "nobody")
    assert (done.code, done.out, done.err) == (1, "", "not found: nobody\n")
    done = run("get", "nobody", "--json")
    assert (done.code, done.json(), done.err) == (1, {"key": "nobody", "value": None}, "")


def test_several_keys(run: Run) -> None:
    run("put", "a", "1")
    run("put", "b", "2")
    done = run("get", "a", "x", "b")
    assert (done.code, done.out, done.err) == (1, "a\t1\nb\t2\n", "not found: x\n")
    done = run("get", "b", "a", "--json")
    assert done.code == 0
    assert done.json_lines() == [{"key": "b", "value": "2"}, {"key": "a", "value": "1"}]


def test_values_written_by_other_programs(run: Run, tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"\x00raw\\x41")
    assert run("put", "file", "--file", str(tmp_path / "file")).code == 0
    assert run("get", "file", "--raw").raw == b"\x00raw\\x41"
    assert run("put", "stdin", "-", stdin=b"\x01\n").code == 0
    assert run("get", "stdin", "--raw").raw == b"\x01\n"
    assert run("put", "plain", r"C:\new", "--raw").code == 0
    assert run("get", "plain", "--raw").raw == rb"C:\new"
    done = run("put", "neither")
    assert (done.code, done.err) == (2, "error: specify a value: VALUE, - for standard input, or --file\n")


def test_put_if_absent(run: Run) -> None:
    assert run("put", "k", "first", "--if-absent").code == 0
    done = run("put", "k", "second", "--if-absent")
    assert (done.code, done.err) == (1, "error: k exists; remove --if-absent to overwrite it\n")
    assert run("put", "k", "second", "--if-absent", "--json").json() == {"key": "k", "written": False}
    assert run("get", "k").out == "first\n"


def test_ttl(run: Run, url: str) -> None:
    assert run("put", "k", "v", "--ttl", "100").code == 0
    with pytikv.RawClient.connect(url) as kv:
        assert kv.get(b"k") == b"v"
        assert 60 < kv.get_ttl(b"k") <= 100
    done = run("put", "k", "v", "--ttl", "-5")
    assert done.code == 2
    assert "ttl" in done.err


def test_delete(run: Run) -> None:
    for key in ("a", "b", "c1", "c2"):
        run("put", key, "v")
    assert run("delete", "a", "nobody").code == 0
    done = run("delete", "--prefix", "c")
    assert (done.code, done.err) == (2, "error: deleting a prefix needs a confirmation; add --yes\n")
    assert run("delete", "--prefix", "c", "--yes", "--json").json() == {"prefix": "c"}
    assert run("scan", "--keys-only").out == "b\n"
    assert run("delete").code == 2
    assert run("delete", "b", "--prefix", "b").code == 2


def test_scan(run: Run) -> None:
    for key in ("a", "b", "c", "d"):
        run("put", key, key.upper())
    assert run("scan").out == "a\tA\nb\tB\nc\tC\nd\tD\n"
    assert run("scan", "--start", "b", "--end", "d").out == "b\tB\nc\tC\n"
    assert run("scan", "--reverse", "--keys-only").out == "d\nc\nb\na\n"
    assert run("scan", "b", "--json").json() == {"key": "b", "value": "B"}
    done = run("scan", "--limit", "2")
    assert (done.out, done.err) == ("a\tA\nb\tB\n", "stopped after 2 pairs; --limit 0 shows all\n")
    assert run("scan", "--limit", "4").err == ""
    assert run("scan", "--limit", "0").out.count("\n") == 4
    assert run("scan", "a", "--start", "b").code == 2


def test_keys_with_a_dash(run: Run) -> None:
    assert run("put", "--", "-k", "-v").code == 0
    assert run("get", "--", "-k").out == "-v\n"


def test_json_of_get_has_the_ttl_of_keys_that_expire(run, new_place):
    place = new_place("served v2")
    with place.connect_raw() as kv:
        kv.batch_put([(b"brief", b"v", 5000), (b"lasting", b"v")])
    brief, lasting, missing = run("get", "brief", "lasting", "missing", "--json", "--url", place.url).json_lines()
    assert 4000 < brief.pop("ttl") <= 5000
    assert [brief, lasting] == [{"key": "brief", "value": "v"}, {"key": "lasting", "value": "v"}]
    assert missing == {"key": "missing", "value": None}


def test_json_of_get_on_a_store_without_ttl(run, new_place):
    place = new_place("served v1")
    with place.connect_raw() as kv:
        kv.put(b"k", b"v")
    done = run("get", "k", "--json", "--url", place.url)
    assert (done.code, done.json(), done.err) == (0, {"key": "k", "value": "v"}, "")
