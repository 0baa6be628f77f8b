"""The group `table`, and its commands `get` and `query`."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Annotated, Any, cast

import typer

from pytikv.tools.cli import output
from pytikv.tools.cli.options import command
from pytikv.tools.cli.table.cells import KeyArgument, cell, check_fields, key_of, no_row, row_of, show_row, texts_of
from pytikv.tools.cli.table.changes import delete, drop, put, truncate, update
from pytikv.tools.cli.table.files import export, load
from pytikv.tools.cli.table.listing import ls, show
from pytikv.tools.cli.table.modules import NameArgument, ReadFlags
from pytikv.tools.cli.table.typed_module import types
from pytikv.tools.cli.table.upkeep import build_index, check, drop_index, split, store_schema, sweep

if TYPE_CHECKING:
    from pytikv.model import Explanation, Table
    from pytikv.model.queries.language.query import Query


FieldsOption = Annotated[
    list[str] | None, typer.Option("--field", metavar="NAME", description="Print only this field. Can be repeated.")
]


@command("pytikv table get flight UA 15 --json")
def get(
    name: NameArgument,
    key: KeyArgument,
    field: FieldsOption = None,
    flags: ReadFlags = ReadFlags(),
) -> None:
    """Print a row, one field per line. The exit code is 1 if the row does not exist."""
    with flags.reading(name) as (table, client):
        _check_chosen(table, field)
        wanted = key_of(table, key)
        row = table.get(client().snapshot(), wanted)
    if row is None:
        raise no_row(table, key)
    show_row(_chosen(row_of(texts_of(table), row), field), as_json=flags.as_json)


def _is_open(table: Table[Any]) -> bool:
    """Tell whether rows may have members that are no fields: those of a reflected table come as they are stored."""
    return table.rows.records.is_reflected


def _check_chosen(table: Table[Any], fields: Sequence[str] | None) -> None:
    if not (_is_open(table) and table.rows.records.has_extras):
        check_fields(table, fields or ())


def _chosen(row: dict[str, Any], fields: Sequence[str] | None) -> dict[str, Any]:
    """Return some fields of a row. A row that waits for an upgrade keeps its version, which explains its values."""
    if not fields:
        return row
    from pytikv.model.records.framing import VERSION

    return {field: row.get(field) for field in fields} | ({VERSION: row[VERSION]} if VERSION in row else {})


@command("pytikv table query user 'age>=18' city=Rome city=Oslo --limit 10")
def query(
    name: NameArgument,
    conditions: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="CONDITION",
            description="field=value, field!=value, field>=value (also <, <=, >), field=low..high (high excluded; "
            "either can be omitted; not for strings), field==text (exactly this string), field^=prefix, "
            "field~=part or element.",
        ),
    ] = None,
    limit: Annotated[
        int | None,
        typer.Option(ge=0, description="Maximum number of rows. 0: all. Default: 100 on a terminal, otherwise all."),
    ] = None,
    order_by: Annotated[
        list[str] | None, typer.Option(metavar="FIELD", description="Order by FIELD or FIELD:desc. Can be repeated.")
    ] = None,
    reverse: Annotated[bool, typer.Option("--reverse", description="Print in descending order.")] = False,
    index: Annotated[str | None, typer.Option(metavar="NAME", description="Name of the index to use.")] = None,
    scan: Annotated[bool, typer.Option("--scan", description="Read the whole table if no index fits.")] = False,
    count: Annotated[bool, typer.Option("--count", description="Print only the number of rows.")] = False,
    explain: Annotated[bool, typer.Option("--explain", description="Describe how the query would run.")] = False,
    analyze: Annotated[
        bool, typer.Option("--analyze", description="Run it, and count the rows read and returned.")
    ] = False,
    field: FieldsOption = None,
    flags: ReadFlags = ReadFlags(),
) -> None:
    """Print the rows that meet all conditions, in the given order or that of the index that is used.

    Quote a condition that has < or >. To search for several values of a field, repeat its condition with =. `or` joins
    the two conditions beside it, and `not` negates the next one.
    """
    from pytikv.model import QueryWarning
    from pytikv.model.storage.dispatch import reading_long
    from pytikv.tools.cli.table.conditions import advising_options, query_of

    with flags.reading(name) as (table, client):
        _check_chosen(table, field)
        limit = output.limit_of(limit)
        wanted = query_of(table, conditions or [], order_by or [], reverse=reverse)._replace(named=index, scan=scan)
        # The warnings give advice for Python programs.
        with warnings.catch_warnings(action="ignore", category=QueryWarning), advising_options():
            if explain:
                _show_explanation(table, None, wanted, as_json=flags.as_json)
            elif analyze:
                _show_explanation(table, client(), wanted._replace(limit=limit or None), as_json=flags.as_json)
            elif count:
                found = reading_long(table.schema, "count", client(), table.queries.count, _for_counting(wanted))
                output.line(str(found))
            else:
                _show_results(table, client(), wanted, limit, field, as_json=flags.as_json)


def _show_results(
    table: Table[Any], db: object, wanted: Query, limit: int | None, chosen: Sequence[str] | None, *, as_json: bool
) -> None:
    texts = texts_of(table)
    # One more row shows whether the output is complete.
    wanted = wanted._replace(limit=limit + 1 if limit else None)
    found = iter(cast("Iterable[object]", table.queries.iterate(db, wanted)))
    rows = (_chosen(row_of(texts, row), chosen) for row in islice(found, limit or None))
    _show_rows(table, rows, chosen, as_json=as_json)
    if limit and next(found, None) is not None:
        output.note(f"stopped after {output.amount(limit, 'row')}; --limit 0 shows all")


def _for_counting(wanted: Query) -> Query:
    return wanted._replace(follows_path=False).for_counting()


def _show_explanation(table: Table[Any], db: object, wanted: Query, *, as_json: bool) -> None:
    found = cast("Explanation", table.queries.explain(db, wanted))
    counts = {"rows_read": found.rows_read, "rows_returned": found.rows_returned}
    record = {"table": found.table, "index": found.index_name, "plan": str(found), **counts}
    output.result(record, found, as_json=as_json)


def _show_rows(
    table: Table[Any], rows: Iterable[dict[str, Any]], chosen: Sequence[str] | None, *, as_json: bool
) -> None:
    if as_json:
        for row in rows:
            output.print_json(row)
        return
    fields = chosen or list(table.rows.records.fields)
    if not sys.stdout.isatty() and not (_is_open(table) and table.rows.records.has_extras):
        # The columns are known and need no widths, so the rows need not fit into memory.
        for row in rows:
            output.table(fields, [[cell(row.get(name)) for name in fields]])
        return
    found = list(rows)
    if _is_open(table):
        fields = list(dict.fromkeys([*fields, *(name for row in found for name in row)]))
    output.table(fields, [[cell(row.get(name)) for name in fields] for row in found], records=True)


_FOR_ROWS = [get, put, update, delete, query]
_FOR_TABLES = [truncate, drop, check, store_schema, build_index, drop_index, split, sweep, load, export]
_EXAMPLES = ["pytikv table ls", "pytikv table query user email^=ann", "pytikv table check --tables shop.tables"]


@command(*_EXAMPLES, panels={"Tables": [ls, show, *_FOR_ROWS, *_FOR_TABLES, types]})
def table(ctx: typer.Context) -> None:
    """Work with tables of typed records.

    --tables (or PYTIKV_TABLES) names the Python module that declares them: an import path or a file. ls, show,
    get, query and export also work without it. To change the fields or constraints of a table, see `pytikv schema`.
    """
    if ctx.invoked_subcommand is None:
        output.line(ctx.get_help())
