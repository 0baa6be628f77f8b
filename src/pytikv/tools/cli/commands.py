"""The list of commands. To run a command, only its own module is imported."""

import importlib
import warnings
from collections.abc import Sequence
from typing import Annotated, Any, Final

import typer

from pytikv._version import __version__
from pytikv.tools.cli import output
from pytikv.tools.cli.failures import CommandGroup, for_commands
from pytikv.tools.cli.options import command_name, epilog_of, lay_out

_PANELS: Final = {
    "Start here": ["demo:demo", "serve:serve", "shell:shell", "cluster:cluster"],
    "Tables": ["table.commands:table", "schema.commands:schema"],
    "Raw keys": ["raw:get", "raw:put", "raw:delete", "raw:scan"],
    "Transactions": ["txn:txn", "watch:watch", "mvcc:mvcc", "gc:gc"],
    "Files": ["transfer:import_", "transfer:export"],
    "Backup": [
        "backup.save:backup",
        "backup.save:verify",
        "backup.listing:backups",
        "backup.restore:restore",
        "backup.restore:copy",
    ],
    "Cluster": ["keyspace:keyspace", "topology:regions", "topology:stores", "config:config"],
    "Operate": [
        "maintain:maintain",
        "jobs:jobs",
        "doctor:doctor",
        "heat:heat",
        "bench:bench",
        "monitoring:monitoring",
        "k8s:k8s",
    ],
    "Single servers": ["serve:pd_server", "serve:tikv_server"],
}
"""The headings of the help, each with the places of its commands, as `module:function`."""

COMMANDS: Final = {command_name(at.partition(":")[2]): (at, panel) for panel in _PANELS for at in _PANELS[panel]}
"""The place and the heading of each command, in the order of the help."""

_EXAMPLES: Final = (
    "pytikv serve --api-version 2",
    "pytikv put greeting hello",
    "pytikv --url tikv://pd1:2379/shop table ls",
    "pytikv help table query",
)


def _show_warning(message: Warning | str, *_place: Any, **_options: Any) -> None:
    output.warn(for_commands(str(message)))


class _Root(CommandGroup):
    """The `pytikv` command itself."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        lay_out(self, ctx)
        return super().parse_args(ctx, in_usual_order(self, args))

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        """Find the command. Only the shell runs the user's lines, to which Python's form of a warning refers."""
        found = super().resolve_command(ctx, args)
        if found[0] != "shell":
            ctx.with_resource(warnings.catch_warnings())
            warnings.showwarning = _show_warning
        return found

    def list_commands(self, ctx: Any) -> list[str]:
        """Return the commands in the order of `COMMANDS`. Typer would list all groups last."""
        return [name for name in COMMANDS if name in self.commands]


def make_app(command: str | None = None, subcommand: str | None = None) -> typer.Typer:
    """Return an application with only `command`, or with all commands if there is no such command.

    The same holds for `subcommand` within that command. Declaring a command to typer takes several milliseconds.
    """
    app = typer.Typer(
        cls=_Root,
        epilog=epilog_of(_EXAMPLES),
        no_args_is_help=True,
        rich_markup_mode="rich",
        pretty_exceptions_enable=False,
        context_settings={"help_option_names": ["-h", "--help"]},
    )
    app.callback()(_options)
    for name, (place, panel) in COMMANDS.items():
        if name == command or command not in COMMANDS:
            module, function = place.split(":")
            found = getattr(importlib.import_module(f"pytikv.tools.cli.{module}"), function)
            (found.only(subcommand) if name == command else found).add_to(app, panel)
    return app


def _version(wanted: bool) -> None:
    if wanted:
        typer.echo(f"pytikv {__version__}")
        raise typer.Exit


def _options(
    version: Annotated[
        bool,
        typer.Option(
            "--version", metavar="", callback=_version, is_eager=True, description="Print the version and exit."
        ),
    ] = False,
) -> None:
    """Use TiKV from the command line: an embedded store, a local server or a real cluster, selected by a URL.

    Set the URL with --url, before or after the command, or with PYTIKV_URL. A DURATION is seconds, or has units: 1h30m.

    Exit codes: 0 success, 1 not found or failed, 2 wrong usage, 3 no connection, 4 a write with an unknown outcome.
    """


# --- word order -------------------------------------------------------------------------------------------------------

_SHARED: Final = {"--url": 2, "--tables": 2, "--json": 1}
"""The options that may stand before a command, with their number of words."""


def in_usual_order(root: Any, words: Sequence[str]) -> list[str]:
    """Return the words with the command first. A --url after the command keeps precedence."""
    command, rest = root, list(words)
    path: list[str] = []
    moved: list[str] = []
    while rest and _is_group(command):
        word = rest[0]
        name = word.partition("=")[0]
        count = 1 if "=" in word else _SHARED.get(name, 0)
        if word in command.commands:
            command = command.commands[word]
            path.append(rest.pop(0))
        elif word == "help":
            return in_usual_order(root, [*path, *rest[1:], "--help"])
        elif name in _SHARED and count <= len(rest) and not _has_option(command, name):
            moved, rest = moved + rest[:count], rest[count:]
        else:
            break
    # Without a command that can run, the help or the error about the command is more useful than one about an option.
    if _is_group(command) and not _has_option(command, "--url"):
        return [*path, *rest]
    return [*path, *moved, *rest]


def _is_group(command: Any) -> bool:
    return hasattr(command, "commands")


def _has_option(command: Any, name: str) -> bool:
    return any(name in parameter.opts for parameter in command.params)
