"""`table split`: give the rows, indexes and shards of a table their own regions."""

from __future__ import annotations

from pytikv.tools.cli import output
from pytikv.tools.cli.options import DEFAULT_URL, JsonOption, UrlOption
from pytikv.tools.cli.session import transaction_client
from pytikv.tools.cli.table_modules import NameArgument, PrefixOption, TablesOption, readable_table

__all__ = ["split"]


def split(
    name: NameArgument,
    prefix: PrefixOption = None,
    tables: TablesOption = None,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """Split regions so that the rows, each index and each shard of a table have their own, and spread the new ones.

    No data changes. Shards then take load in parallel, and `pytikv heat` can tell the parts apart. After an hour, PD
    may merge regions again that are small and not hot.
    """
    from pytikv.tools.heat.parts import split_keys_of

    # A prefix wins over PYTIKV_TABLES, so that the commands that `heat` prints work in every shell.
    table = readable_table(tables if prefix is None else None, name, url, prefix)
    with transaction_client(url, reads=True) as db:
        made = db.split(split_keys_of(table), scatter=True)
    if as_json:
        output.print_json({"table": table.name, "new_regions": made})
    else:
        output.line(f"{table.name}: {output.amount(len(made), 'new region')}")
