"""What the commands print, and their exit codes."""

import json
import re

import pytest

from pytikv.tools.cli.backup import runs as commands
from tests.support.command_results import run
from tests.support.older_tikv import OWN_REGIONS


@pytest.mark.needs(OWN_REGIONS)
def test_each_command_prints_a_summary(data, folder):
    source, target = data.filled(), data.new()
    done = run("backup", folder, "--url", source, "--rate", "1.5GiB")
    assert (done.exit_code, done.stderr) == (0, "")
    assert re.fullmatch(
        r"saved 202 transactional and 60 raw pairs \(4\.1 kB\) in \S+ s, \S+ k?M?B/s\n"
        r"timestamp \d+ \(.* UTC\)\nthe backup has 2 parts with .*B\n",
        done.stdout,
    )
    assert run("restore", folder, "--url", target, "--prefix", "key_000").stdout.startswith("restored 10 trans")
    assert run("verify", folder, "--against", source, "--same-ts").stdout.startswith("verified 202 trans")
    assert run("copy", source, data.new(), "--kind", "raw").stdout.startswith("copied 0 transactional and 60 raw")


@pytest.mark.long(on_tikv=True)
def test_progress_goes_to_logs_as_text_or_json(data, folder, monkeypatch):
    monkeypatch.setattr(commands, "_LOG_EVERY_S", 0)
    source = data.filled()
    done = run("backup", folder, "--url", source)
    assert re.search(r"^backup: \d+ pairs, .*B, .*B/s$", done.stderr, re.MULTILINE)
    done = run("verify", folder)
    assert re.search(r"^verify: \d+ pairs, .*B, .*B/s, about 0:\d\d:\d\d left$", done.stderr, re.MULTILINE)
    for words in (["verify", folder], ["restore", folder, "--url", data.new()], ["copy", source, data.new()]):
        done = run(*words, "--json")
        report, progress = json.loads(done.stdout), json.loads(done.stderr.splitlines()[-1])["progress"]
        assert (report["pairs"], report["raw_pairs"], report["continued"]) == (262, 60, False)
        assert progress["rate"] > 0


def test_progress_on_a_terminal(data, folder):
    run("backup", folder, "--url", data.filled())
    done = run("verify", folder, env={"TTY_COMPATIBLE": "1", "TERM": "xterm", "COLUMNS": "120"})
    assert re.search(r"262 pairs, .*/s, about .* left", done.stderr)


def test_verify_lists_the_problems_and_fails(data, folder):
    source = data.filled()
    run("backup", folder, "--url", source)
    data.put(source, {b"key_0001": b"changed"})
    problem = "transactional key b'key_0001' has another value in the store"
    done = run("verify", folder, "--against", source)
    assert (done.exit_code, done.stdout, done.stderr) == (1, problem + "\n", "error: 1 problem found\n")
    done = run("verify", folder, "--against", source, "--json")
    assert (done.exit_code, json.loads(done.stdout)) == (1, {"problem_count": 1, "problems": [problem]})
    assert run("verify", folder / "nothing").exit_code == 1


def test_a_restore_that_fails_says_how_to_go_on(data, folder):
    run("backup", folder, "--url", data.filled())
    for part in folder.glob("raw-*"):
        part.write_bytes(bytes(part.stat().st_size))
    done = run("restore", folder, "--url", data.new())
    assert done.exit_code == 1
    assert re.fullmatch(r"error: .* is damaged: .* add --skip-damaged to restore without it\n", done.stderr)


@pytest.mark.parametrize("words", [["--rate", "fast"], ["--rate", "0"], ["--prefix", "a", "--end", "b"]])
def test_wrong_usage(data, folder, words):
    assert run("backup", folder, "--url", data.new(), *words).exit_code == 2


@pytest.mark.parametrize("words", [["scan"], ["scan", "key_"], ["export", "-"], ["export", "-", "--start", "key_"]])
def test_scan_and_export_name_the_transactional_data_that_they_leave_out(data, words):
    assert "backup" not in run(*words, "--url", data.filled(txn=0)).stderr
    done = run(*words, "--url", data.filled(raw=0))
    assert done.exit_code == 0
    assert re.search("also has transactional data.*`pytikv backup`", done.stderr)
    assert "backup" not in run("scan", "other", "--url", data.filled()).stderr


def test_ctrl_c_in_a_restore_says_how_to_go_on(data, folder, monkeypatch):
    run("backup", folder, "--url", data.filled())
    monkeypatch.setattr(commands, "_logger", lambda *_, **__: data.stop_after(1))
    done = run("restore", folder, "--url", data.new())
    assert done.exit_code == 130
    assert re.search(r"is unfinished; .*again", done.stderr)
