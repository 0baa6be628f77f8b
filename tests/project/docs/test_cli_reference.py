"""The command line reference shows every command with exactly its options, and names their values as the help does."""

import itertools
import re
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

import typer

from pytikv.tools.cli.app import app
from tests.support.paths import ROOT

REFERENCE = ROOT / "docs" / "reference"
COMMON = {"--url", "--json", "--tables", "--help", "--version", "--install-completion", "--show-completion"}

Options = dict[str, str]
"""The name of each option's value, empty for a flag."""


def described() -> dict[str, Options]:
    """Return the options of each command according to the docs. `bench get|put` describes two commands."""
    pages = "\n".join((REFERENCE / name).read_text("utf-8") for name in ("cli.md", "cluster.md"))
    text = "\n".join(re.findall(r"^```text\n(.*?)^```$", pages, re.MULTILINE | re.DOTALL))
    found: dict[str, Options] = defaultdict(dict)
    for entry in re.split(r"^pytikv ", text, flags=re.MULTILINE)[1:]:
        words = re.match(r"(?:[a-z][a-z0-9|-]*(?: |$))+", entry, re.MULTILINE)
        assert words, entry
        for name in itertools.product(*(word.split("|") for word in words[0].split())):
            pairs = re.findall(r"(--[a-z0-9|-]+)(?: ((?:\[HOST:\]|[^\s\]|]|\|(?!-))+))?", entry)
            found[" ".join(name)] |= {option: value for names, value in pairs for option in names.split("|")}
    return found


def real(command: Any, name: str = "") -> Iterator[tuple[str, Options]]:
    """Return every command with its options. Groups are included only if they can run by themselves."""
    options = {option: each.metavar or "" for each in command.params for option in (*each.opts, *each.secondary_opts)}
    own = {option: value for option, value in options.items() if option.startswith("--") and option not in COMMON}
    if own or not hasattr(command, "commands"):
        yield name, own
    for sub, each in getattr(command, "commands", {}).items():
        yield from real(each, f"{name} {sub}".strip())


def test_every_command_is_shown_with_its_options() -> None:
    shown, commands = described(), dict(real(typer.main.get_command(app)))
    assert {name: set(options) - COMMON for name, options in shown.items()} == {
        name: set(options) for name, options in commands.items()
    }
    for name, options in commands.items():
        for option, value in options.items():  # one of the two may list the choices
            assert shown[name][option] == value or "|" in shown[name][option] + value, f"{name} {option}"
