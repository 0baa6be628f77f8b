"""All commands of `pytikv`, by the words that call them."""

import typer

from pytikv.tools.cli.app import app

ROOT = typer.main.get_command(app)


def walk(command, path=()):
    yield " ".join(path), command
    for name, subcommand in getattr(command, "commands", {}).items():
        yield from walk(subcommand, (*path, name))


COMMANDS = dict(walk(ROOT))
