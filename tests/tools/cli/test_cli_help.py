"""Rules for the help of every command, and the order of the words on a command line."""

import contextlib
import io
import re
import shlex

import pytest
import typer

from pytikv.tools.cli.app import app
from pytikv.tools.cli.commands import in_usual_order
from tests.support.command_line import on_disk
from tests.support.command_tree import COMMANDS, ROOT

SERVERS = {"serve", "pd-server", "tikv-server"}


@pytest.fixture(scope="module")
def pages():
    """The help of each command. One application prints them all, because making it takes longer than a page."""
    root, found = typer.main.get_command(app), {}
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("COLUMNS", "200")
        for name in COMMANDS:
            with contextlib.redirect_stdout(io.StringIO()) as out:
                root.main([*name.split(), "--help"], prog_name="pytikv", standalone_mode=False)
            found[name] = out.getvalue()
    return found


def examples(page):
    paragraphs = re.split(r"\n\s*\n", page.strip())
    title, *lines = (line.strip() for line in paragraphs[2].splitlines())
    assert title == "Examples", "the examples follow the usage and the summary"
    return lines


@pytest.mark.long
def test_each_page_begins_with_an_example_of_its_command(pages):
    for name, page in pages.items():
        assert any(f"pytikv {name}" in example for example in examples(page)), name
        assert page.count("Examples") == 1, name


@pytest.mark.long
def test_examples_use_only_options_that_exist(pages):
    for example in {example for page in pages.values() for example in examples(page)}:
        words = shlex.split(example.partition("pytikv ")[2].partition(" | ")[0])
        words = in_usual_order(ROOT, words)
        name = next(" ".join(words[:count]) for count in (2, 1) if " ".join(words[:count]) in COMMANDS)
        known = {option for each in COMMANDS[name].params for option in (*each.opts, *each.secondary_opts)}
        assert {word.partition("=")[0] for word in words if word.startswith("--")} <= known | {"--help"}, example


def test_no_option_shows_a_type_of_python(pages):
    for name, page in pages.items():
        assert "<bool>" not in page, name
        assert not re.search(r"<(int|float|str|path|list)", page.partition("─ Options ─")[2]), name
        assert "…" not in page, name


def test_each_command_but_the_servers_has_json():
    runnable = {name: command for name, command in COMMANDS.items() if not hasattr(command, "commands")}
    without = {name for name, command in runnable.items() if not any("--json" in one.opts for one in command.params)}
    assert without <= SERVERS


def test_commands_are_listed_in_the_order_of_need(pages):
    listed = re.findall(r"^│ ([a-z][a-z0-9-]+) ", pages[""], re.MULTILINE)
    assert sorted(listed) == sorted(ROOT.commands)
    wanted = ["serve", "table", "get", "backup", "doctor", "pd-server"]
    assert [name for name in listed if name in wanted] == wanted


@pytest.mark.parametrize(
    ("given", "meant"),
    [
        ("help", "--help"),
        ("help table ls", "table ls --help"),
        ("table help", "table --help"),
        ("table help ls", "table ls --help"),
        ("--url U help get", "get --help"),
        ("get help", "get help"),
        ("--url help get k", "get --url help k"),
        ("--url U table ls", "table ls --url U"),
        ("--url=U --json table --tables m get user 1", "table get --url=U --json --tables m user 1"),
        ("--url A get k --url B", "get --url A k --url B"),
        ("--url U put -- --json v", "put --url U -- --json v"),
        ("--url U bench -n 5", "bench --url U -n 5"),
        ("--url U bench get", "bench get --url U"),
        ("bench --url U -n 5", "bench --url U -n 5"),
        ("--url U tabel ls", "tabel ls"),
        ("--url", "--url"),
        ("--version", "--version"),
    ],
)
def test_order_of_words(given, meant):
    assert in_usual_order(ROOT, given.split()) == meant.split()


@pytest.mark.long
@on_disk
def test_the_url_can_stand_before_the_command(run, tmp_path):
    other = f"embedded://{tmp_path}/other"
    assert run("--json", "--url", other, "put", "k", "v").json() == {"key": "k", "written": True}
    assert [path.name for path in tmp_path.iterdir()] == ["other"]


@pytest.mark.long
def test_help_is_a_command(run):
    assert "table put [OPTIONS]" in run("help", "table", "put").out
    done = run("help", "tabel")
    assert done.code == 2
    assert "tabel" in done.err
