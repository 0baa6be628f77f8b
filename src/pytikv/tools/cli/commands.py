"""The list of commands. To run a command, only its own module is imported."""

from __future__ import annotations

import importlib
from typing import Annotated, Any, Final

import typer

from pytikv._version import __version__
from pytikv.tools.cli.failures import CommandGroup
from pytikv.tools.cli.help_pages import epilog_of, lay_out
from pytikv.tools.cli.options import command_name
from pytikv.tools.cli.word_order import in_usual_order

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
    "Single servers": ["pd_server:pd_server", "tikv_server:tikv_server"],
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


class _Root(CommandGroup):
    """The `pytikv` command itself."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        lay_out(self, ctx)
        return super().parse_args(ctx, in_usual_order(self, args))

    def list_commands(self, ctx: Any) -> list[str]:
        """Return the commands in the order of `COMMANDS`. Typer would list all groups last."""
        return [name for name in COMMANDS if name in self.commands]


def make_app(command: str | None = None) -> typer.Typer:
    """Return an application with only `command`, or with all commands if there is no such command."""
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
            getattr(importlib.import_module(f"pytikv.tools.cli.{module}"), function).add_to(app, panel)
    return app


def _version(wanted: bool) -> None:
    if wanted:
        typer.echo(f"pytikv {__version__}")
        raise typer.Exit


def _options(
    version: Annotated[
        bool,
        typer.Option("--version", metavar="", callback=_version, is_eager=True, help="Print the version and exit."),
    ] = False,
) -> None:
    """Use TiKV from the command line: an embedded store, a local server or a real cluster, selected by a URL.

    Set the URL with --url, before or after the command, or with PYTIKV_URL. A DURATION is seconds, or has units: 1h30m.

    Exit codes: 0 success, 1 not found or failed, 2 wrong usage, 3 no connection, 4 a write with an unknown outcome.
    """
