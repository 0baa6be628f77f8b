"""txn, mvcc and gc: their output and exit codes."""

import json
import shlex
import threading
import types
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

import pytikv
from pytikv.client.txn.gc import life_times
from pytikv.tools.cli.txn import _words_of_line
from tests.support.command_line import on_disk
from tests.support.serving import Serving

Run = Callable[..., Any]


def test_a_transaction_writes_and_reads(run: Run) -> None:
    done = run("txn", "put", "a", "1", "insert", "b", r"\x00", "get", "a")
    assert (done.code, done.out) == (0, "a\t1\n")
    assert done.err.startswith("committed at 4")
    assert run("txn", "delete", "a", "scan", "").out == "b\t\\x00\n"
    assert run("txn", "get", "b", "--raw").raw == b"b\t\x00\n"
    done = run("txn", "get", "a", "get", "b")
    assert (done.code, done.out, done.err) == (1, "b\t\\x00\n", "not found: a\n")


def test_json(run: Run) -> None:
    done = run("txn", "put", "a", "1", "--json")
    written = done.json()
    assert (done.code, done.err) == (0, "")
    assert written["commit_ts"] > written["start_ts"]
    read = run("txn", "get", "a", "get", "x", "--json")
    assert read.code == 1
    assert read.json_lines()[:2] == [{"key": "a", "value": "1"}, {"key": "x", "value": None}]
    assert read.json_lines()[2]["commit_ts"] is None
    run("txn", "put", "a", "2")
    old = run("txn", "--at", str(written["commit_ts"]), "get", "a", "--json")
    assert old.json_lines() == [{"key": "a", "value": "1"}, {"ts": written["commit_ts"]}]


def test_operations_from_standard_input(run: Run) -> None:
    program = 'put "a key" \'two words\'  # a remark\n\nput back\\x2dslash \\\\ get "a key"\n'
    done = run("txn", "-", "get", r"back\x2dslash", stdin=program)
    assert (done.code, done.out) == (0, "a key\ttwo words\nback-slash\t\\\\\n")


def test_all_or_nothing(run: Run) -> None:
    run("txn", "put", "a", "1")
    done = run("txn", "put", "b", "2", "insert", "a", "3")
    assert done.code == 1
    assert done.out == ""
    assert "exists" in done.err
    assert run("txn", "scan", "").out == "a\t1\n"


@pytest.mark.parametrize(
    ("flags", "checks"), [([], 1), (["--isolation", "SI"], 0), (["--isolation", "serializable"], 1)]
)
def test_isolation(run: Run, flags: list[str], checks: int) -> None:
    run("txn", "put", "a", "1")
    with pytikv.profile() as report:
        assert run("txn", *flags, "get", "a", "put", "b", "2").out == "a\t1\n"
    assert report.checks.count == checks


def test_pessimistic(run: Run) -> None:
    run("txn", "put", "a", "1")
    assert run("txn", "--pessimistic", "lock", "a", "put", "a", "2").out == "a\t1\n"
    assert run("txn", "get", "a").out == "a\t2\n"


@pytest.mark.parametrize(
    ("words", "text"),
    [
        (["gett", "a"], "unknown operation 'gett'"),
        (["put", "a"], "put needs KEY and VALUE"),
        (["-"], "specify an operation"),
        (["--isolation", "strict", "get", "a"], "serializable"),
        (["--at", "5", "put", "a", "1"], "--at only works with"),
    ],
)
def test_bad_programs(run: Run, words: list[str], text: str) -> None:
    done = run("txn", *words)
    assert (done.code, done.out) == (2, "")
    assert text in done.err


def test_mvcc_shows_all_versions(run: Run) -> None:
    for value in ("1", "2"):
        run("txn", "put", "k", value)
    run("txn", "delete", "k")
    lines = [line.split("\t") for line in run("mvcc", "k").out.splitlines()]
    assert [(line[0], line[4]) for line in lines] == [("Del", ""), ("Put", "2"), ("Put", "1")]
    record = run("mvcc", "k", "--json").json()
    assert record["lock"] is None
    assert [one["value"] for one in record["versions"]] == [None, "2", "1"]
    start_ts = record["versions"][0]["start_ts"]
    assert run("mvcc", "--start-ts", str(start_ts), "--json").json() == record
    done = run("mvcc", "nobody")
    assert (done.code, done.out, done.err) == (1, "", "nothing found: nobody (raw data has no versions)\n")
    assert run("mvcc").code == 2
    assert run("mvcc", "k", "--check").code == 2


def test_mvcc_shows_a_lock(run: Run, url: str) -> None:
    run("txn", "put", "k", "1")
    with pytikv.TransactionClient.connect(url) as db:
        txn = db.begin(pessimistic=True)
        txn.lock_keys([b"k"])
        row = run("mvcc", "k").out.splitlines()[0].split("\t")
        lock = run("mvcc", "k", "--json").json()["lock"]
        txn.rollback()
    assert row[:2] == ["LOCKED for PessimisticLock", str(txn.start_ts)]
    assert "primary k" in row[5]
    assert (lock["kind"], lock["start_ts"], lock["primary"]) == ("PessimisticLock", txn.start_ts, "k")


@on_disk
def test_mvcc_checks_a_store(run: Run, url: str) -> None:
    run("txn", "put", "k", "x" * 1000)
    assert run("mvcc", "--check").out == "1 keys with 0 locks, 1 records, 1 long values: 0 damaged, 0 leftovers\n"
    with pytikv.RawClient.connect(url) as kv:
        engine = kv._core._backend._engine
        for key, _ in list(engine.scan("default", b"x")):
            engine.delete("default", key)
    done = run("mvcc", "--check", "--json")
    assert done.code == 1
    assert done.json()["damage"] == 1
    assert len(done.json()["problems"]) == 1


@pytest.mark.long
@on_disk
def test_gc(run: Run) -> None:
    for value in ("1", "2"):
        run("txn", "put", "k", value)
    done = run("gc", "--life-time", "0", "--json")
    assert (done.code, done.err) == (0, "")
    assert done.json()["safe_point"] == done.json()["target"]
    assert len(run("mvcc", "k", "--json").json()["versions"]) == 1
    # The default is ten minutes, which gives an earlier safe point than the previous collection.
    done = run("gc")
    assert done.out.startswith("safe point ")
    assert "0 locks resolved" in done.out
    assert run("gc", "--life-time", "-1").code == 2


def test_gc_says_in_a_pipe_what_it_waits_for(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pytikv.client.txn.gc.visibility.Visibility.notice_s", 0.0)
    with Serving() as server:
        done = run("gc", "--json", "--url", server.url)
    assert done.err == "waiting up to 100 s, until all readers know the new safe point\n"
    assert done.json()["blocker"] == ""


def test_gc_names_the_blocker(run: Run, url: str) -> None:
    with pytikv.TransactionClient.connect(url) as db:
        db.set_gc_barrier("backup", db.current_timestamp(), 60)
    done = run("gc", "--life-time", "0")
    assert done.code == 0
    assert "held back by" in done.err
    assert "backup" in done.err


def test_gc_at_regular_intervals(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    naps: list[float] = []
    failing = threading.Event()

    def sleep(seconds: float) -> None:
        naps.append(seconds)
        if len(naps) == 3:
            raise KeyboardInterrupt

    def sometimes(self: Any, *arguments: Any, **options: Any) -> Any:
        if len(naps) == 1:
            failing.set()
            raise pytikv.Overloaded("busy")
        return real(self, *arguments, **options)

    real = pytikv.TransactionClient.gc
    monkeypatch.setattr(pytikv.TransactionClient, "gc", sometimes)
    monkeypatch.setattr("pytikv.tools.cli.gc.time.sleep", sleep)
    run("txn", "put", "k", "v")
    done = run("gc", "--every", "5", "--json")
    assert naps == [5, 5, 5]
    assert failing.is_set()
    assert done.code == 130
    assert len(done.json_lines()) == 2
    assert "failed, will be retried: busy" in done.err


def test_gc_every_protects_its_life_time(run: Run, url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    protected, protect = threading.Event(), life_times.protect

    async def protect_and_tell(*arguments):
        await protect(*arguments)
        protected.set()

    def interrupt(seconds):
        assert protected.wait(100)
        raise KeyboardInterrupt

    monkeypatch.setattr(life_times, "protect", protect_and_tell)
    monkeypatch.setattr("pytikv.tools.cli.gc.time", types.SimpleNamespace(sleep=interrupt))
    run("txn", "put", "k", "v")
    assert run("gc", "--every", "5", "--life-time", "1h").code == 130
    assert "pytikv-life-time-3600s" in run("gc", "--life-time", "0").err
    assert run("gc", "--delete-barrier", "pytikv-life-time-3600s", "--yes").code == 0


def test_only_a_word_that_begins_with_a_hash_is_a_comment(run):
    run("txn", "put", "user", "A", "put", "user#1", "B")
    program = "# don't run twice\ndelete user#1\nput url /a#top # isn't new\nput '#' \"a #b\"#c\n"
    assert run("txn", "-", stdin=program).code == 0
    assert run("txn", "scan", "").out == "#\ta #b#c\nurl\t/a#top\nuser\tA\n"


def test_an_unclosed_quote_is_reported_with_its_line(run):
    done = run("txn", "-", stdin="put a 1\nput name O'Brien\n")
    assert (done.code, "line 2" in done.err) == (2, True)


@pytest.mark.long
@given(st.lists(st.text("ab \"'#{}:", max_size=5), min_size=1, max_size=3), st.sampled_from(["'", '"']))
@example(['{"a":1}'], '"')
def test_words_of_standard_input_are_quoted_as_in_a_shell(words, quote):
    quoted = [shlex.quote(word) if quote == "'" else json.dumps(word) for word in words]
    assert _words_of_line(" ".join(quoted) + " # it's over\n", 1) == words


def test_only_quotes_lose_their_backslash(run):
    program = r"""put a {\"x\":\'\x41\'} put b "C:\\" put c '\"'"""
    assert run("txn", "-", stdin=program).code == 0
    assert run("txn", "scan", "", "--raw").out == 'a\t{"x":\'A\'}\nb\tC:\\\nc\t\\"\n'


def test_standard_input_gives_words_at_any_place(run):
    assert run("txn", "put", "a", "-", "get", "a", stdin='"two words"').out == "a\ttwo words\n"
