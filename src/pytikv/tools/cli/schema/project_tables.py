"""Refuse migrations that do not suit the tables in `pyproject.toml`.

`Migrations` only warns of the same things, because it cannot know which of a program's tables belong to its folder.
"""

from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any

from pytikv import TransactionClient
from pytikv.model import Table
from pytikv.model.migrations.files import load, replay
from pytikv.model.migrations.runner.declared_prefixes import PREFIX_ADVICE, other_prefixes
from pytikv.model.migrations.runner.downtime import misfit, stopped_by_finish
from pytikv.model.migrations.runner.planning import plan
from pytikv.model.migrations.runner.store import folder_and_state
from pytikv.model.migrations.runner.tasks import Folder
from pytikv.model.storage.dispatch import in_client
from pytikv.tools.cli import output
from pytikv.tools.cli.failures import Failure
from pytikv.tools.cli.project import setting
from pytikv.tools.cli.table.modules import project_tables


def tables_for(folder: Path) -> list[Table[Any]]:
    """Import the project's tables, if the folder is that of the project."""
    own = setting("folder") if setting("tables") else None
    if own is None or (own.root / own.value).resolve() != folder.resolve():
        return []
    try:
        return project_tables()
    except Failure as error:
        # The migrations themselves need none of the application's code.
        output.warn(f"the tables were not compared with the migrations: {error}")
        return []


def refuse_other_prefixes(path: Path, tables: Sequence[Table[Any]]) -> None:
    """Raise Failure if the files would not reach a table."""
    migrated = [schema.place for schema in replay(load(path)).values()]
    for text in other_prefixes(migrated, [table.schema.place for table in tables]):
        raise Failure(text, advice=PREFIX_ADVICE)


def refuse_stopping(db: TransactionClient, path: Path, tables: Sequence[Table[Any]], skip: Collection[str]) -> None:
    """Raise Failure if a table works now, and would not after `finish`."""
    files = load(path)
    folder, last = Folder(files), {schema.place: schema for schema in replay(files).values()}
    # A table that fits the last file may be of a later release, whose apply waits for this finish.
    outdated = [table for table in tables if table.schema.place in folder.places and misfit(table, last)]
    if not outdated:
        return
    folder, state = in_client(db, folder_and_state, folder)
    for text in stopped_by_finish(folder, state, plan(folder, state, "finish", skip), outdated):
        advice = "nothing was changed. If that release was rolled back, undo its steps with schema make and apply first"
        raise Failure(text, advice=advice)
