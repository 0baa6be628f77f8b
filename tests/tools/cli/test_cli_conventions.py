"""What holds for all commands: times take units, and stored text stays text."""

import csv
import dataclasses
import datetime
import gzip
import io
import json
import sys
import types

import pytest
import typer

import pytikv
from pytikv.model import Table
from pytikv.model.export import export
from pytikv.settings.units import parse_duration
from pytikv.tools.cli import output
from pytikv.tools.cli.console import SafeConsole
from pytikv.tools.cli.options import accept_durations
from tests.support.command_tree import COMMANDS

CONTROLS = "\x1b]0;title\x07\x1b[2J\x9b31m\x08\r\x7f"


@dataclasses.dataclass
class Post:
    id: int
    title: str
    at: datetime.datetime = datetime.datetime(2025, 11, 19, 9)
    score: int = -5


posts = Table("post", Post, key="id", index=["title"])


@pytest.fixture
def fill(url, monkeypatch):
    module = types.ModuleType("blog")
    module.posts = posts
    monkeypatch.setitem(sys.modules, "blog", module)
    monkeypatch.setenv("PYTIKV_TABLES", "blog")

    def fill(*titles, **options):
        with pytikv.TransactionClient.connect(url, **options) as db:
            posts.put_many(db, [Post(number, title) for number, title in enumerate(titles, 1)])

    return fill


# --- durations --------------------------------------------------------------------------------------------------------


def test_every_option_for_a_time_takes_units_and_bare_seconds():
    options = [one for command in COMMANDS.values() for one in command.params if one.metavar in ("DURATION", "SECONDS")]
    assert {"--ttl", "--life-time", "--every", "--timeout", "--for", "--latency"} <= {one.opts[0] for one in options}
    context = typer.Context(COMMANDS[""])
    for option in options:
        assert [option.process_value(context, text) for text in ("1m", "60", "0.5m30000ms")] == [60] * 3, option.name
        for wrong in ("soon", "nan", "1m30", ""):
            with pytest.raises(typer.BadParameter):
                option.process_value(context, wrong)


def test_the_parser_of_durations_has_the_name_that_older_releases_of_typer_read():
    option = typer.Option()
    accept_durations(option, is_whole=False)
    assert option.parser.__name__


@pytest.mark.parametrize(
    ("text", "seconds"), [("7d", 604800), ("1h 30m", 5400), (" 5 s", 5), ("-1s", None), ("m", None)]
)
def test_forms_of_durations(text, seconds):
    assert parse_duration(text) == seconds


def test_durations_reach_the_commands(run):
    assert run("put", "k", "v", "--ttl", "1.1h").code == 0
    assert 3800 < run("get", "k", "--json").json()["ttl"] <= 3960
    assert run("gc", "--life-time", "10m").code == 0
    for words, reason in (
        (("put", "k", "v", "--ttl", "1500ms"), "whole number"),
        (("gc", "--every", "5ms"), "less than 1 s"),
        (("doctor", "--timeout", "2h"), "more than 3600 s"),
    ):
        done = run(*words)
        assert (done.code, reason in done.err) == (2, True), done.err


# --- stored text ------------------------------------------------------------------------------------------------------


def has_controls(text):
    return not text.replace("\n", "").replace("\t", "").isprintable()


@pytest.mark.parametrize(
    "words",
    [
        ("table", "get", "post", "1"),
        ("table", "query", "post"),
        ("table", "update", "post", "1", "--set", "score=1"),
        ("table", "get", "post", CONTROLS),
        ("get", "k", "--encoding", "text"),
        ("scan", "--encoding", "text"),
    ],
    ids=lambda words: words[1] if words[0] == "table" else words[0],
)
def test_no_command_prints_control_characters(run, fill, words):
    fill(CONTROLS)
    run("put", "k", CONTROLS)
    for done in (run(*words), run(*words, "--json")):
        assert "[2J" in done.out + done.err
        assert not has_controls(done.raw.decode() + done.err)


def test_json_and_raw_keep_the_text(run, fill):
    fill(CONTROLS + "\nid\t2")
    assert run("table", "get", "post", "1", "--json").json()["title"] == CONTROLS + "\nid\t2"
    assert len(run("table", "get", "post", "1").out.splitlines()) == 4
    run("put", "k", CONTROLS)
    assert run("scan", "--raw").raw == f"k\t{CONTROLS}\n".encode()


def test_tables_and_other_drawings_of_rich_are_safe(capsys):
    output.table(["title"], [[CONTROLS]], always=True)
    SafeConsole().print(CONTROLS, markup=False)
    out = capsys.readouterr().out
    assert out.count(r"\x1b[2J") == 2
    assert not has_controls(out)


# --- spreadsheets -----------------------------------------------------------------------------------------------------

FORMULAS = ["=1+1", "+SUM(A1)", "-2+3", "@A1", "\t=1", " =1"]
HARMLESS = ["-1.5e3", "a=b", "'=1"]


@pytest.mark.parametrize("command", [("table", "export", "post"), ("export",)], ids=["table", "raw"])
def test_formulas_are_reported_or_made_texts(run, fill, tmp_path, command):
    fill(*FORMULAS, *HARMLESS)
    for number, text in enumerate([*FORMULAS, *HARMLESS]):
        run("put", "--raw", "--", str(number), text)
    words = [*command, str(tmp_path / "out.csv"), *(["--encoding", "text"] if len(command) == 1 else [])]

    def cells():
        return [row[1] for row in csv.reader(io.StringIO((tmp_path / "out.csv").read_text()))][1:]

    assert run(*words, "--no-spreadsheet").err.count("would run 6 cells as a formula") == 1
    assert cells() == [*FORMULAS, *HARMLESS]
    assert "7 cells marked" in run(*words).err
    assert cells() == [*("'" + text for text in FORMULAS), "-1.5e3", "a=b", "''=1"]


def test_a_tsv_file_gets_tabs_unless_a_separator_is_given(run, fill, url, tmp_path):
    fill("a,b")
    path = tmp_path / "out.tsv"
    run("table", "export", "post", f"{path}.gz")
    assert gzip.decompress((tmp_path / "out.tsv.gz").read_bytes()).startswith(b'id\ttitle\tat\tscore\n1\t"a,b"\t')
    run("export", str(path))
    assert path.read_text() == "key\tvalue\tkey_expires\n"
    with pytikv.TransactionClient.connect(url) as db:
        export(db, posts, path)
        assert path.read_text().startswith("id\t")
        export(db, posts, path, delimiter=",")
        assert path.read_text().startswith("id,")


# --- conditions that may mean something else --------------------------------------------------------------------------


def ids(run, *conditions):
    done = run("table", "query", "post", *conditions, "--scan", "--field", "id")
    assert done.code == 0, done.err
    return sorted(done.out.split()), done.err


@pytest.mark.parametrize(("sign", "found"), [("<=", ["1"]), ("=", ["1"]), ("==", ["1"]), (">", []), ("!=", [])])
def test_a_day_against_times_is_explained_with_a_condition_that_works(run, fill, sign, found):
    fill("a")
    _, warning = ids(run, f"at{sign}2025-11-19")
    assert "means 00:00 on that day" in warning
    assert ids(run, warning.split()[-1]) == (found, "")


@pytest.mark.parametrize("condition", ["at>=2025-11-19", "at<2025-11-20", "at>2025-11-19T00:00:00", "id=1..2"])
def test_clear_conditions_get_no_warning(run, fill, condition):
    fill("a")
    assert ids(run, condition) == (["1"], "")


def test_two_dots_in_a_text_are_a_part_of_it(run, fill):
    fill("Loading...", "../images", "=x", "..", "Loading")
    assert ids(run, "title=Loading...") == (["1"], "")
    assert ids(run, "title=../images", "title===x", "title=..") == (["2", "3", "4"], "")
    assert ids(run, "title!=Loading...", "id=1..3") == (["2"], "")


def test_an_empty_listing_names_the_keyspaces_that_have_tables(run, fill, monkeypatch):
    fill("a", keyspace="shop")
    run("keyspace", "create", "empty")
    monkeypatch.delenv("PYTIKV_TABLES")
    done = run("table", "ls")
    assert (done.out, done.err) == ("", "this keyspace has no tables, but these have: shop; name one in the URL\n")


# --- mistakes ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("command", "option"),
    [
        ("table store-schema", "--tables"),
        ("doctor", "--tables"),
        ("maintain --once", "--backups"),
        ("table load post posts.csv", "--null"),
        ("cluster up", "--binaries"),
        ("bench", "--operations"),
    ],
)
def test_no_value_of_an_option_is_ignored(run, command, option):
    done = run(*command.split(), option, "a", f"{option}=b")
    assert (done.code, done.out) == (2, "")
    assert f"{option} may be given only once" in done.err


def test_a_flag_and_the_url_may_be_repeated(run, url):
    run("put", "greeting", "hello")
    done = run("--url", "embedded://:memory:", "--json", "get", "greeting", "--url", url, "--json")
    assert done.json()["value"] == "hello"


@pytest.mark.parametrize(
    ("word", "code", "advice"),
    [
        ("title<>a", 2, "!="),
        ("title <> a", 2, "!="),
        ("title = 'a'", 2, "quotes"),
        ('title!="a"', 2, "quotes"),
        ("title=>a", 2, "title>=a"),
        ("title =< a", 2, "title<=a"),
        ("title==>a", 0, ""),
        ("title=='a'", 0, ""),
        ("title^='a'", 2, "quotes"),
        ("title>='a'", 2, "quotes"),
        ("title~='a'", 2, "quotes"),
        ("title < >a", 0, ""),
        ("title='tis", 0, ""),
    ],
)
def test_a_habit_from_sql_is_not_misread_in_silence(run, fill, word, code, advice):
    fill("a", "b")
    done = run("table", "query", "post", word, "--count", "--scan")
    assert (done.code, advice in done.err, bool(done.err)) == (code, True, bool(advice))


@pytest.mark.parametrize("line", ["put k v --ttl soon", "scan --limit -1", "txn put n -5", "table get", "no", "--no"])
def test_wrong_usage_is_an_object_with_json(run, line):
    done = run(*line.split(), "--json")
    assert (done.code, done.out) == (2, "")
    assert json.loads(done.err)["error"]["message"]
