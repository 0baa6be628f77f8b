"""The list of commands. To run a command, only its own module is imported."""

from __future__ import annotations

import importlib
from typing import Annotated, Final

import typer

from pytikv._version import __version__
from pytikv.tools.cli.failures import CommandGroup

COMMANDS: Final = {
    "demo": ["demo"],
    "serve": ["serve"],
    "cluster": ["cluster"],
    "pd_server": ["pd-server", "tikv-server"],
    "bench": ["bench"],
    "raw": ["get", "put", "delete", "scan"],
    "txn": ["txn"],
    "watch": ["watch"],
    "mvcc": ["mvcc"],
    "gc": ["gc"],
    "table": ["table"],
    "transfer": ["import", "export"],
    "backup": ["backup", "verify"],
    "backups": ["backups"],
    "restore": ["restore", "copy"],
    "topology": ["regions", "stores"],
    "doctor": ["doctor"],
    "monitoring": ["monitoring"],
    "k8s": ["k8s"],
    "config": ["config"],
}
"""The commands that the `register` function of each module adds, in the order of the help."""


def make_app(command: str | None = None) -> typer.Typer:
    """Return an application with the module of `command`, or with all modules if there is no such command."""
    app = typer.Typer(
        cls=CommandGroup,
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

    Set the URL with --url or PYTIKV_URL.

    Exit codes: 0 success, 1 not found or failed, 2 wrong usage, 3 no connection, 4 a write with an unknown outcome.
    """
