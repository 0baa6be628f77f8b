"""`pytikv watch`: what it prints, and the position that it leaves however it ends."""

import json
import signal
import subprocess
import sys

import pytest

import pytikv
from tests.client.watch.conftest import QUICK, quick, write
from tests.support.serving import Serving

__all__ = ["quick"]
pytestmark = pytest.mark.usefixtures("quick")

TABLES = """
import dataclasses, datetime, enum
from pytikv.model import Table

Guest = enum.Enum("Guest", {"ADA": 7})

@dataclasses.dataclass
class Stay:
    day: datetime.date
    guest: Guest
    note: str

stays = Table("stay", Stay, key=("day", "guest"), index=["guest"], keys="text")
"""


def committed(url, *transactions):
    with pytikv.TransactionClient.connect(url) as db:
        return [int(write(db, values)) for values in transactions]


def test_changes_are_printed_as_lines_or_json_and_the_position_continues_them(run, url):
    first, second = committed(url, {b"u_\xff": b"a\tb", b"other": b"x"}, {b"u_\xff": None, b"u_2": b"2"})
    done = run("watch", "u_", "--from", "0", "--limit", "1")
    assert (done.code, done.out) == (0, f"{first}\tput\tu_\\xff\ta\\x09b\n")
    assert done.err == f"watching from 0\ncontinue with --from {first}\n"
    assert run("watch", r"u_\xff", "--from", str(first), "--limit", "1").out == f"{second}\tdelete\tu_\\xff\n"
    done = run("watch", "--from", str(first), "--limit", "2", "--json", "--encoding", "hex")
    assert done.json_lines() == [
        {"key": "755f32", "value": "32", "old": None, "commit_ts": second, "resume_ts": second - 1},
        {"key": "755fff", "value": None, "old": "610962", "commit_ts": second, "resume_ts": second},
    ]
    assert list(map(json.loads, done.err.splitlines())) == [{"start_ts": first}, {"resume_ts": second}]


def test_a_table_is_printed_up_to_a_row_that_does_not_decode(run, url, tmp_path):
    (tmp_path / "watched_tables.py").write_text(TABLES)
    key, row = {"day": "2026-01-31", "guest": 7}, {"day": "2026-01-31", "guest": 7, "note": "late"}
    stored = b"stay_2026-01-31_7"
    put, deleted, bad = committed(url, {stored: json.dumps(row).encode()}, {stored: None}, {stored: b"{"})
    words = ["watch", "--table", "stay", "--tables", str(tmp_path / "watched_tables.py"), "--from", "0"]
    done = run(*words)
    assert done.out == f"{put}\tput\t{json.dumps(key)}\t{json.dumps(row)}\n{deleted}\tdelete\t{json.dumps(key)}\n"
    assert done.code == 2
    assert f"continue with --from {deleted}\n" in done.err
    assert done.err.endswith(f"skip that commit with --from {bad}\n")
    last = run(*words, "--limit", "2", "--json").json_lines()[-1]
    assert last == {"key": key, "record": None, "old_record": row, "commit_ts": deleted, "resume_ts": deleted}
    assert run(*words, "prefix").code == 2


def test_a_start_below_the_safe_point_gets_advice_for_the_command_line(run, url):
    committed(url, {b"u_1": b"1"})
    assert run("gc", "--life-time", "0").code == 0
    done = run("watch", "--from", "0")
    assert (done.code, done.out) == (1, "")
    assert done.err.endswith(": these changes are gone; leave out --from to watch from now\n")


def test_api_v1_needs_its_option(run):
    with Serving("1", feed=QUICK) as server:
        (ts,) = committed(server.url, {b"u_1": b"1"})
        words = ["watch", "u_", "--from", "0", "--limit", "1", "--unordered", "--url", server.url]
        refused = run(*words)
        assert (refused.code, "add --api-v1" in refused.err, "pytikv copy" in refused.err) == (1, True, True)
        assert "`pytikv cluster up` with --api-version 2" in refused.err
        assert run(*words, "--api-v1").out == f"{ts}\tput\tu_1\t1\n"


@pytest.mark.long
@pytest.mark.process
@pytest.mark.parametrize(("end", "code"), [("SIGINT", 130), ("SIGTERM", 143), ("closed pipe", 141)])
def test_each_change_is_flushed_and_the_end_leaves_the_position(end, code):
    with Serving("2", feed=QUICK) as server, pytikv.TransactionClient.connect(server.url) as db:
        command = [sys.executable, "-W", "error", "-m", "pytikv", "watch", "--url", server.url]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as child:
            try:
                assert child.stderr.readline().startswith("watching from ")
                times = []
                for key in "ab":
                    times.append(int(write(db, {key.encode(): b"1"})))
                    assert child.stdout.readline() == f"{times[-1]}\tput\t{key}\t1\n"
                if end in signal.Signals.__members__:
                    child.send_signal(signal.Signals[end])
                    unprinted = float("inf")
                else:
                    child.stdout.close()
                    unprinted = write(db, {b"c": b"1"})
                assert child.wait(20) == code
                position, *rest = child.stderr.read().splitlines()
            finally:
                child.kill()
    assert times[0] <= int(position.removeprefix("continue with --from ")) < unprinted
    assert rest == (["interrupted"] if end == "SIGINT" else [])


def test_the_advice_for_a_large_transaction_names_options_that_help(run, url):
    committed(url, {b"%d" % number: b"v" * 4000 for number in range(10)})
    words = ["watch", "--from", "0", "--limit", "10", "--buffer-bytes"]
    assert run(*words, "4096").err.endswith("Raise --buffer-bytes, or add --unordered\n")
    assert len(run(*words, "4096", "--unordered").out.splitlines()) == 10
    assert len(run(*words, "65536").out.splitlines()) == 10
