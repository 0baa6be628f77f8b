"""The list of commands. To run a command, only its own module is imported."""

from __future__ import annotations

import importlib
from typing import Annotated, Any, Final

import typer

from pytikv._version import __version__
from pytikv.tools.cli.failures import CommandGroup
from pytikv.tools.cli.help_pages import epilog_of, lay_out
from pytikv.tools.cli.word_order import in_usual_order

COMMANDS: Final = {
    "demo": ["demo"],
    "serve": ["serve"],
    "shell": ["shell"],
    "cluster": ["cluster"],
    "table.commands": ["table"],
    "raw": ["get", "put", "delete", "scan"],
    "txn": ["txn"],
    "watch": ["watch"],
    "mvcc": ["mvcc"],
    "gc": ["gc"],
    "transfer": ["import", "export"],
    "backup.save": ["backup", "verify"],
    "backup.listing": ["backups"],
    "backup.restore": ["restore", "copy"],
    "keyspace": ["keyspace"],
    "topology": ["regions", "stores"],
    "config": ["config"],
    "doctor": ["doctor"],
    "heat": ["heat"],
    "bench": ["bench"],
    "monitoring": ["monitoring"],
    "k8s": ["k8s"],
    "pd_server": ["pd-server", "tikv-server"],
}
"""The commands that the `register` function of each module adds, in the order of the help."""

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
        return [name for names in COMMANDS.values() for name in names if name in self.commands]


def make_app(command: str | None = None) -> typer.Typer:
    """Return an application with the module of `command`, or with all modules if there is no such command."""
    app = typer.Typer(
        cls=_Root,
        epilog=epilog_of(_EXAMPLES),
        no_args_is_help=True,
        rich_markup_mode="rich",
        pretty_exceptions_enable=False,
        context_settings={"help_option_names": ["-h", "--help"]},
    )
    app.callback()(_options)
    for module in [module for module, names in COMMANDS.items() if command in names] or COMMANDS:
        importlib.import_module(f"pytikv.tools.cli.{module}").register(app)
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
