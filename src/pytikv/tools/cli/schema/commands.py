"""The group `pytikv schema`."""

from __future__ import annotations

from pytikv.tools.cli.options import command
from pytikv.tools.cli.schema.making import make, squash
from pytikv.tools.cli.schema.running import apply, finish, status


@command(panels={"Migrations": [make, apply, finish, status, squash]}, needs_subcommand=True)
def schema() -> None:
    """Change tables by migration files: make one, apply it before a deployment, and finish it afterwards.

    The options --folder and --tables can stand in pyproject.toml, as `folder` and `tables` under [tool.pytikv].
    """
