"""`schema squash`: write one file that stands for the first migration files."""

from __future__ import annotations

import os
from typing import Annotated

import typer

from pytikv.tools.cli import output
from pytikv.tools.cli.failures import Failure
from pytikv.tools.cli.options import JsonOption, command
from pytikv.tools.cli.project import FolderOption, folder_of


@command("pytikv schema squash 0040_orders --folder shop/migrations")
def squash(
    file: Annotated[str, typer.Argument(metavar="FILE", help="The last migration to replace.")],
    folder: FolderOption = None,
    as_json: JsonOption = False,
) -> None:
    """Write one file that replaces the migrations up to FILE. No store is used, and no file is deleted.

    New stores start from the new file. The replaced files serve the stores that have not finished them.
    """
    from pytikv.model import SchemaError
    from pytikv.model.migrations.squash import squash as write_squash

    try:
        path, replaced, warnings = write_squash(folder_of(folder), file)
    except SchemaError as error:
        raise Failure(str(error)) from error
    for text in warnings:
        output.warn(text)
    if as_json:
        output.print_json({"path": str(path), "replaced": list(map(str, replaced)), "warnings": warnings})
        return
    output.line(f"wrote {os.path.relpath(path)}")
    output.line(f"Delete these files when all stores, and all backups that you may restore, have finished {file}:")
    for one in replaced:
        output.line(f"  {os.path.relpath(one)}")
