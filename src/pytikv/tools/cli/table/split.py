"""`table split`: give the rows, indexes and shards of a table their own regions."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any

import typer

from pytikv.tools.cli import output
from pytikv.tools.cli.failures import USAGE, Failure
from pytikv.tools.cli.options import command
from pytikv.tools.cli.table.modules import ReadFlags, find_tables, readable_table, reflected_tables

if TYPE_CHECKING:
    from pytikv.model import Table


@command("pytikv table split order")
def split(
    name: Annotated[str | None, typer.Argument(metavar="[TABLE]", help="Name of the table. Default: all.")] = None,
    flags: ReadFlags = ReadFlags(),
) -> None:
    """Split regions so that the rows, each index and each shard of a table have their own, and spread the new ones.

    No data changes. Shards then take load in parallel, and `pytikv heat` can tell the parts apart. After an hour, PD
    may merge regions again that are small and not hot.
    """
    from pytikv.tools.heat.parts import split_keys_of

    chosen = _chosen(name, flags)
    with flags.connect() as db:
        for label, table in chosen.items():
            made = db.split(split_keys_of(table), scatter=True)
            text = f"{label}: {output.amount(len(made), 'new region')}"
            output.result({"table": label, "new_regions": made}, text, as_json=flags.as_json)


def _chosen(name: str | None, flags: ReadFlags) -> dict[str, Table[Any]]:
    """Return the named table, or else all of the module or the store."""
    if name is not None:
        # A prefix wins over PYTIKV_TABLES, so that the commands that `heat` prints work in every shell.
        return {name: readable_table(flags.tables if flags.prefix is None else None, name, flags.url, flags.prefix)}
    if flags.prefix is not None:
        raise Failure("--prefix needs a table", code=USAGE)
    if flags.tables:
        return find_tables(flags.tables)
    with flags.connect() as db:
        found = reflected_tables(db)
    if not found:
        raise Failure("the store has no tables", advice="check the keyspace in the URL")
    return found
