"""import and export through the command line."""

import gzip
import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from pytikv.testing import ServerProcess
from tests.support.waiting import until

Run = Callable[..., Any]

AIRPORTS = 'iata,name\nNRT,Narita\nCDG,"Charles de Gaulle"\n'


@pytest.fixture
def airports(tmp_path: Path) -> str:
    path = tmp_path / "airports.csv"
    path.write_text(AIRPORTS)
    return str(path)


def test_import_by_template(run: Run, airports: str) -> None:
    done = run("import", airports, "--key", "airport/{iata}", "--value-json")
    assert done.code == 0, done.err
    assert done.out.startswith("2 rows in ")
    assert json.loads(run("get", "airport/CDG", "--raw").out) == {"iata": "CDG", "name": "Charles de Gaulle"}
    run("import", airports, "--key", "iata", "--value", "name")
    assert run("get", "NRT").out == "Narita\n"


@pytest.mark.parametrize("name", ["out.csv", "out.jsonl", "out.csv.gz", "out.jsonl.gz"])
def test_export_and_import_again(run: Run, tmp_path: Path, name: str) -> None:
    pairs = {r"p/\x00": r"\xff", "p/b": "a\tb", "p/c": "", "q": "not exported"}
    for key, value in pairs.items():
        run("put", key, value)
    before = run("scan", "p/").out
    target = str(tmp_path / name)
    done = run("export", target, "--prefix", "p/")
    assert (done.code, done.err) == (0, f"3 pairs written to {target}\n")
    run("delete", "--all", "--yes")
    assert run("import", target, "--json").json()["rows"] == 3
    assert run("scan").out == before
    assert done.out == ""


@pytest.mark.parametrize("name", ["out.csv", "out.jsonl"])
@pytest.mark.parametrize("value", ["plain", "-5", "+4712-34", r"\xff", r"C:\\temp", r"a\x0ab"])
def test_an_import_under_new_keys_does_not_store_the_escapes_of_an_export(run, tmp_path, name, value):
    target = str(tmp_path / name)
    run("put", "a", "--", value)
    run("export", target)
    done = run("import", target, "--key", "new_{key}")
    if "\\" in (tmp_path / name).read_text():
        assert (done.code, run("get", "new_a").code) == (1, 1)
        assert "--encoding escaped" in done.err
        assert run("import", target, "--key", "new_{key}", "--encoding", "escaped").code == 0
    assert run("get", "new_a").out == run("get", "a").out


@pytest.mark.parametrize(("header", "words"), [("key,value", ["--encoding", "text"]), ("key,path", [])])
def test_backslashes_of_other_programs_stay(run, tmp_path, header, words):
    (tmp_path / "in.csv").write_text(header + "\na,C:\\x64\n")
    run("import", str(tmp_path / "in.csv"), "--key", "new_{key}", "--value", header[4:], *words)
    assert run("get", "new_a", "--raw").raw == rb"C:\x64"


def test_the_note_about_a_removed_apostrophe_names_the_flag(run, tmp_path):
    (tmp_path / "in.csv").write_text("key,value\na,'=x\n")
    assert "add --no-spreadsheet" in run("import", str(tmp_path / "in.csv"), "--encoding", "text").err


def test_export_to_standard_output(run: Run) -> None:
    run("put", "a", "1")
    done = run("export", "-")
    assert (done.out, done.err) == ("key,value,key_expires\na,1,\n", "1 pair written to standard output\n")
    in_hex = run("export", "-", "--format", "jsonl", "--encoding", "hex").json()
    assert in_hex == {"key": "61", "value": "31", "key_encoding": "hex"}
    assert run("export", "x.unknown").code == 2


def test_export_of_binary_data(run: Run, tmp_path: Path) -> None:
    run("put", r"\xff", "v")
    done = run("export", str(tmp_path / "x.csv"), "--encoding", "text")
    assert done.code == 2
    assert "pair 1 is not UTF-8" in done.err
    assert not (tmp_path / "x.csv").exists()


def test_bad_rows(run: Run, tmp_path: Path) -> None:
    path = tmp_path / "x.csv"
    path.write_text("key,value\na,1\nb\nc,3\n")
    done = run("import", str(path))
    assert done.code == 1
    assert "line 3: 1 fields, but the header has 2\n" in done.err
    assert "--skip 1" in done.err
    assert run("scan").out == "a\t1\n"
    done = run("import", str(path), "--on-bad", "skip")
    assert done.code == 0
    assert "2 rows in" in done.out
    assert "1 bad row" in done.out
    record = run("import", str(path), "--on-bad", "skip", "--json").json()
    assert record["bad"] == [{"line": 3, "reason": "1 fields, but the header has 2"}]
    assert record["complete"] is True


def test_skip_and_resume(run: Run, tmp_path: Path) -> None:
    path, state = tmp_path / "x.jsonl", tmp_path / "state"
    good = [json.dumps({"key": f"k{n}", "value": str(n)}) for n in range(5)]
    path.write_text("\n".join([*good[:3], "broken", *good[3:]]) + "\n")
    command = ["import", str(path), "--resume", str(state), "--batch-rows", "2"]
    done = run(*command)
    assert done.code == 1
    assert "run the same command again" in done.err
    assert json.loads(state.read_text())["acknowledged"] == 3
    path.write_text("\n".join(good) + "\n")
    done = run(*command)
    assert done.code == 0
    assert "2 rows in" in done.out
    assert "3 skipped" in done.out
    assert not state.exists()
    assert run("scan", "--keys-only").out.split() == ["k0", "k1", "k2", "k3", "k4"]


def test_wrong_usage(run: Run, airports: str, tmp_path: Path) -> None:
    done = run("import", airports, "--key", "icao")
    assert done.code == 2
    assert "no column 'icao'; the columns are: iata, name. Select them with --key and --value" in done.err
    assert run("import", str(tmp_path / "nothing.csv")).code == 2
    assert run("import", airports, "--delimiter", "::").code == 2
    assert run("import", airports, "--encoding", "rot13").code == 2


def test_import_from_standard_input_and_tabs(run: Run) -> None:
    done = run("import", "-", "--format", "csv", "--delimiter", r"\t", "--columns", "key,value", stdin=b"a\t1\nb\t2\n")
    assert done.code == 0
    assert run("scan").out == "a\t1\nb\t2\n"


@pytest.mark.long
@pytest.mark.process
def test_ctrl_c_prints_where_to_resume(run: Run, clean_tikv_server: ServerProcess) -> None:
    url = clean_tikv_server.url
    words = [sys.executable, "-m", "pytikv", "import", "-", "--format", "csv", "--url", url, "--batch-rows", "50"]
    with subprocess.Popen(
        words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as process:
        assert process.stdin is not None
        process.stdin.write("key,value\n" + "".join(f"k{n:05},{n}\n" for n in range(1000)))
        process.stdin.flush()
        with clean_tikv_server.client() as client:
            # After this row, the import waits for more input.
            until(lambda: client.get(b"k00999"), 120)
        os.kill(process.pid, signal.SIGINT)
        out, err = process.communicate(timeout=30)
    assert process.returncode == 130
    assert "Traceback" not in err
    (advice,) = [line for line in err.splitlines() if line.startswith("interrupted")]
    acknowledged = int(advice.rsplit("--skip ", 1)[1])
    assert out.startswith(f"{acknowledged:,} rows in ")
    listed = run("export", "-", "--url", url).out.splitlines()[1:]
    assert len(listed) == acknowledged
    assert listed == [f"k{n:05},{n}" for n in range(acknowledged)]


def test_gzip_in(run: Run, tmp_path: Path) -> None:
    with gzip.open(tmp_path / "a.csv.gz", "wt") as out:
        out.write(AIRPORTS)
    assert run("import", str(tmp_path / "a.csv.gz"), "--key", "iata", "--value", "name").code == 0
    assert run("get", "NRT").out == "Narita\n"


def test_export_into_a_missing_directory_names_the_file(run: Run, tmp_path: Path) -> None:
    run("put", "k", "v")
    target = tmp_path / "missing" / "out.csv"
    done = run("export", str(target))
    assert (done.code, done.err) == (2, f"error: {target}: No such file or directory\n")


@pytest.mark.parametrize(
    ("name", "text", "line"),
    [
        ("rows.csv", 'iata,name\nNRT,a\n"",b\n"",c\n', 3),
        ("rows.jsonl", '{"iata":"NRT","name":"a"}\n{"iata":"","name":"b"}\n{"iata":"","name":"c"}\n', 2),
    ],
)
def test_import_reports_empty_and_duplicate_keys(run: Run, tmp_path: Path, name: str, text: str, line: int) -> None:
    (tmp_path / name).write_text(text)
    arguments = ("import", str(tmp_path / name), "--key", "airport/{iata}", "--value", "name", "--keep-last")
    done = run(*arguments)
    assert done.code == 0, done.err
    assert f"line {line}: column 'iata' is empty, but is a part of the key" in done.err
    assert "column 'iata' of the key is empty in 2 rows" in done.err
    assert "1 row has a duplicate key" in done.err
    assert json.loads(run(*arguments, "--json").out)["duplicates"] == 1


@pytest.mark.parametrize("charset", ["utf-8", "utf-8-sig", "utf-16"])
def test_plain_text_is_imported_in_any_unicode_encoding(run, tmp_path, charset):
    path = tmp_path / "depots.csv"
    path.write_text("key,value\nKöln,C:\\Müller\n", encoding=charset)
    done = run("import", str(path), "--encoding", "text", "--encoding", charset)
    assert (done.code, done.err) == (0, "")
    assert run("get", "Köln", "--encoding", "text").out == "C:\\Müller\n"


@pytest.mark.parametrize("value", [b"\xff\x81", b"K\xf6ln"])
def test_plain_text_that_is_not_unicode_keeps_its_bytes(run, tmp_path, value):
    path = tmp_path / "bytes.csv"
    path.write_bytes(b"key,value\na," + value + b"\n")
    assert run("import", str(path), "--encoding", "text").code == 0
    assert run("get", "a", "--encoding", "hex").out == value.hex() + "\n"


def test_a_dump_from_standard_input_is_reported_unless_it_is_named(run: Run) -> None:
    dump = "key\tvalue\na\tC:\\\\new\\n\n"
    assert "add --format dump" in run("import", "-", "--format", "csv", "--encoding", "text", stdin=dump).err
    assert run("import", "-", "--format", "dump", stdin=dump).code == 0
    assert run("get", "a", "--raw").raw == b"C:\\new\n"


def test_the_escapes_and_the_null_of_a_dump_can_be_named(run: Run) -> None:
    assert run("import", "-", "--format", "csv", "--escapes", "backslash", stdin='key,value\na,"x\\\ny"\n').code == 0
    assert run("get", "a", "--raw").raw == b"x\ny"
    batch = "key\tvalue\nb\tNULL\n"
    assert "add --null 'NULL'" in run("import", "-", "--format", "dump", stdin=batch).err
    assert "is null" in run("import", "-", "--format", "dump", "--null", "NULL", stdin=batch).err


@pytest.mark.parametrize("batch_rows", ["1", "9"])
def test_a_repeated_key_stops_an_import(run, tmp_path, batch_rows):
    (path := tmp_path / "rows.csv").write_text("key,value\na,1\nb,2\na,3\n")
    done = run("import", str(path), "--batch-rows", batch_rows, "--on-bad", "skip")
    assert done.code == 2
    assert "line 4 has the key of an earlier row: remove one of them, or add --keep-last" in " ".join(done.err.split())
    assert run("get", "a").out != "3\n"
    assert (run("import", str(path), "--keep-last").code, run("get", "a").out) == (0, "3\n")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("iata,name\nNRT,Narita\n,Total: 1\n", "line 3: the key is empty"),
        ("CDG,Paris\niata,name\nNRT,Narita\n", "line 1: the line looks like a row"),
        ("iata,name\nNRT,Narita\nCD", "cut off"),
    ],
)
def test_import_stops_at_what_a_load_stops_at(run, tmp_path, text, reason):
    (path := tmp_path / "rows.csv").write_text(text)
    done = run("import", str(path), "--key", "airport/{iata}", "--value-json")
    assert (done.code > 0, reason in done.err) == (True, True)


@pytest.mark.parametrize(("encoding", "cell"), [("escaped", r"\x3d1+1"), ("text", "'=1+1"), ("base64", "'+A==")])
def test_exported_pairs_are_no_formulas_and_come_back(run, tmp_path, encoding, cell):
    run("put", "key", "value")
    run("put", "a", r"\xf8" if encoding == "base64" else "=1+1")
    run("put", "b", "'t")
    before, path = run("scan").out, tmp_path / "pairs.csv"
    assert "1 cell marked" in run("export", str(path), "--encoding", encoding, "--no-expiry").err
    assert path.read_text().splitlines()[1].split(",")[1] == cell
    assert "would run 1 cell" in run("export", "-", "--encoding", encoding, "--no-spreadsheet").err
    run("delete", "--prefix", "", "--yes")
    assert (run("import", str(path), "--encoding", encoding).code, run("scan").out) == (0, before)
