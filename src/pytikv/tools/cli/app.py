"""The application with all commands, which `commands` lists."""

from pytikv.tools.cli.commands import make_app

app = make_app()
