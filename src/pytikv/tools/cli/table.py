"""`table`: query, check, load and export tables of typed records that a Python module declares."""

from __future__ import annotations

import warnings
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pytikv.tools.cli import output
from pytikv.tools.cli.failures import USAGE, Failure
from pytikv.tools.cli.options import DEFAULT_URL, JsonOption, UrlOption, add_command, add_group
from pytikv.tools.cli.session import transaction_client
from pytikv.tools.cli.table_files import export, load
from pytikv.tools.cli.table_modules import NameArgument, TablesOption, find_table, find_tables
from pytikv.tools.cli.table_plan import apply, plan
from pytikv.tools.cli.table_upkeep import build_index, check, drop_index, migrate, sweep
from pytikv.transfer.escape import escape, unescape

if TYPE_CHECKING:
    from pytikv import Transaction
    from pytikv.model import Explanation, Table
    from pytikv.model.files.text_rows import TextRows

__all__ = ["register"]

FieldsOption = Annotated[
    list[str] | None, typer.Option("--field", metavar="NAME", help="Print only this field. Can be repeated.")
]
KeyArgument = Annotated[list[str], typer.Argument(metavar="KEY", help="One value for each field of the key.")]


# --- declarations -----------------------------------------------------------------------------------------------------


def ls(
    prefix: Annotated[
        str, typer.Option(metavar="BYTES", help="Without --tables: search only the keys that begin like this.")
    ] = "",
    tables: TablesOption = None,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """List the tables of a module, or without --tables those that the store has."""
    if not tables:
        _list_stored(url, unescape(prefix), as_json=as_json)
        return
    found = find_tables(tables)
    if as_json:
        for table in found.values():
            output.print_json(_declaration(table))
        return
    rows = [
        [table.name, table.cls.__name__, _parts(table.schema.key), ", ".join(table.schema.indexes)]
        for table in found.values()
    ]
    output.table(["table", "class", "key", "indexes"], rows)


def _list_stored(url: str, prefix: bytes, *, as_json: bool) -> None:
    from pytikv.model.dispatch import in_client
    from pytikv.model.schema.discovery import MAX_OTHER_KEYS, stored_tables

    with transaction_client(url, reads=True) as db:
        found, is_complete = in_client(db, stored_tables, prefix)
    rows = []
    for name, head, keys, key, indexes in found:
        if as_json:
            output.print_json({"table": name, "prefix": escape(head), "keys": keys, "key": key, "indexes": indexes})
        else:
            states = (index if state == "ready" else f"{index} ({state})" for index, state in indexes.items())
            rows.append([name, escape(head), ", ".join(key), ", ".join(states)])
    if rows:
        output.table(["table", "prefix", "key", "indexes"], rows)
    if not is_complete:
        output.note(f"the search ended after {MAX_OTHER_KEYS:,} keys of no table: use --prefix to find further tables")
    elif not found:
        output.note("the store has no tables")


def _parts(parts: Iterable[Any]) -> str:
    return ", ".join(f"{part.field} descending" if part.is_descending else part.field for part in parts)


def _declaration(table: Table[Any]) -> dict[str, Any]:
    schema = table.schema
    indexes = [
        {
            "name": index.name,
            "parts": _parts(index.parts),
            "unique": index.is_unique,
            "covering": list(index.covering),
            "partial": index.where is not None,
            "each": index.each,
        }
        for index in schema.indexes.values()
    ]
    return {
        "table": table.name,
        "class": table.cls.__name__,
        "key": _parts(schema.key),
        "indexes": indexes,
        "groups": {name: list(fields) for name, fields in schema.groups.items()},
        "shards": schema.shards,
        "keys": "text" if schema.is_text else "tuple",
        "version": table.version,
        "expires": schema.expires,
        "fields": {name: _type_name(field.hint) for name, field in table.rows.records.fields.items()},
    }


def _type_name(hint: Any) -> str:
    if hint is None:
        return ""
    return hint.__name__ if isinstance(hint, type) else str(hint).replace("typing.", "")


def show(
    name: NameArgument, tables: TablesOption = None, url: UrlOption = DEFAULT_URL, as_json: JsonOption = False
) -> None:
    """Show the fields, key and indexes of a table, and the state of the indexes in the store."""
    table = find_table(tables, name)
    with transaction_client(url, reads=True) as db:
        states = table.index_states(db)
    described = _declaration(table)
    for index in described["indexes"]:
        index["state"] = states[index["name"]]
    if as_json:
        output.print_json(described)
        return
    for what in ("table", "class", "key", "keys", "version", "shards"):
        output.line(f"{what}\t{described[what]}")
    if described["expires"]:
        output.line(f"expires\t{described['expires']}")
    for group, fields in described["groups"].items():
        output.line(f"group {group}\t{', '.join(fields)}")
    for field, kind in described["fields"].items():
        output.line(f"field {field}\t{kind}")
    for index in described["indexes"]:
        words = [index["parts"], "unique" if index["unique"] else "", "partial" if index["partial"] else ""]
        output.line(f"index {index['name']}\t{' '.join(filter(None, words))}\t{index['state']}")


# --- rows -------------------------------------------------------------------------------------------------------------


def _texts(table: Table[Any], null: str = "") -> TextRows[Any]:
    from pytikv.model.files.text_rows import TextRows

    return TextRows(table.rows.records, null=null)


def get(
    name: NameArgument,
    key: KeyArgument,
    field: FieldsOption = None,
    tables: TablesOption = None,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """Print a row, one field per line. The exit code is 1 if the row does not exist."""
    table = find_table(tables, name)
    wanted = _key(table, key)
    with transaction_client(url, reads=True) as db:
        row = table.get(db.snapshot(), wanted)
    if row is None:
        raise Failure(f"table {name!r} has no row {', '.join(key)}")
    _show_row(_chosen(_texts(table).to_builtins(row), table, field), as_json=as_json)


def put(
    name: NameArgument,
    row: Annotated[str, typer.Argument(metavar="JSON", help="The whole row, as `table get --json` prints it.")],
    tables: TablesOption = None,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """Write a row and its index entries. This replaces the row with the same key, even if that row cannot be read."""
    from pytikv.model.files.json_objects import ObjectReader
    from pytikv.model.storage.layout import given_key

    table = find_table(tables, name)
    texts, unknown = _texts(table), list[str]()
    record = ObjectReader(texts, table.rows.records, unknown.append)(row)
    if unknown:
        raise Failure(unknown[0].removesuffix(" and is ignored"), advice="nothing was written", code=USAGE)

    def replace(txn: Transaction) -> bool:
        existed = table.exists(txn, given_key(table.rows.layout.key_of(record)))
        table.put(txn, record)
        return existed

    with transaction_client(url) as db:
        existed = db.run(replace)
    if as_json:
        output.print_json({"table": name, "replaced": existed})
    else:
        output.line("1 row replaced" if existed else "1 row added")


def delete(
    name: NameArgument,
    key: KeyArgument,
    tables: TablesOption = None,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """Delete a row and its index entries, even if the row cannot be read.

    The exit code is 1 if the row does not exist.
    """
    table = find_table(tables, name)
    wanted = _key(table, key)
    with transaction_client(url, reads=True) as db:
        if not db.run(table.delete, wanted):
            raise Failure(f"table {name!r} has no row {', '.join(key)}")
    if as_json:
        output.print_json({"table": name, "deleted": 1})
    else:
        output.line("1 row deleted")


def _key(table: Table[Any], words: Sequence[str]) -> Any:
    """Convert the words of a command line to a row's key."""
    texts, fields = _texts(table), table.schema.key_fields
    if len(words) != len(fields):
        raise Failure(
            f"table {table.name!r} needs one value for each field of its key: {', '.join(fields)}", code=USAGE
        )
    values = [texts.value(part, text) for part, text in zip(fields, words, strict=True)]
    return tuple(values) if len(values) > 1 else values[0]


def _chosen(row: dict[str, Any], table: Table[Any], fields: Sequence[str] | None) -> dict[str, Any]:
    for field in fields or ():
        if field not in table.rows.records.fields:
            known = ", ".join(table.rows.records.fields)
            raise Failure(f"table {table.name!r} has no field {field!r}; it has {known}", code=USAGE)
    return {field: row.get(field) for field in fields} if fields else row


def _show_row(row: dict[str, Any], *, as_json: bool) -> None:
    if as_json:
        output.print_json(row)
        return
    for name, value in row.items():
        output.line(f"{name}\t{_cell(value)}")


def _cell(value: Any) -> str:
    import json

    if value is None:
        return ""
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)


def query(
    name: NameArgument,
    conditions: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="CONDITION",
            help="field=value, field!=value, field>=value (also <, <=, >), field=low..high (high excluded; either can "
            "be omitted), field^=prefix, field~=part or element.",
        ),
    ] = None,
    limit: Annotated[int, typer.Option(min=0, help="Maximum number of rows. 0: all.")] = 100,
    order_by: Annotated[
        list[str] | None, typer.Option(metavar="FIELD", help="Order by FIELD or FIELD:desc. Can be repeated.")
    ] = None,
    reverse: Annotated[bool, typer.Option("--reverse", help="Print in descending order.")] = False,
    index: Annotated[str | None, typer.Option(metavar="NAME", help="Name of the index to use.")] = None,
    scan: Annotated[bool, typer.Option("--scan", help="Read the whole table if no index fits.")] = False,
    count: Annotated[bool, typer.Option("--count", help="Print only the number of rows.")] = False,
    explain: Annotated[bool, typer.Option("--explain", help="Describe how the query would run.")] = False,
    analyze: Annotated[bool, typer.Option("--analyze", help="Run it, and count the rows read and returned.")] = False,
    field: FieldsOption = None,
    tables: TablesOption = None,
    url: UrlOption = DEFAULT_URL,
    as_json: JsonOption = False,
) -> None:
    """Print the rows that meet all conditions, in the given order or that of the index that is used.

    Quote a condition that has < or >. To search for several values of a field, repeat its condition with =. `or` joins
    the two conditions beside it, and `not` negates the next one.
    """
    from pytikv.model import Desc, QueryWarning
    from pytikv.tools.cli.table_conditions import conditions_of

    table = find_table(tables, name)
    texts = _texts(table)
    wanted = conditions_of(table, texts, conditions or [])
    options: dict[str, Any] = {"reverse": reverse, "scan": scan, "index": index}
    if order_by:
        columns = [(table.c[word.removesuffix(":desc")], word.endswith(":desc")) for word in order_by]
        options["order_by"] = [Desc(column) if is_descending else column for column, is_descending in columns]
    # Here an option cannot be meant for a field of the same name.
    with warnings.catch_warnings(action="ignore", category=QueryWarning):
        if explain:
            _show_explanation(table.explain(*wanted, **options), as_json=as_json)
            return
        with transaction_client(url, reads=True) as db:
            if analyze:
                _show_explanation(table.explain(db, *wanted, limit=limit or None, **options), as_json=as_json)
            elif count:
                output.line(str(table.count(db, *wanted, **options)))
            else:
                found = table.query(db, *wanted, limit=limit or None, **options)
                rows = (_chosen(texts.to_builtins(row), table, field) for row in found)
                _show_rows(rows, field or list(table.rows.records.fields), as_json=as_json)


def _show_explanation(found: Explanation, *, as_json: bool) -> None:
    if not as_json:
        output.line(found)
        return
    counts = {"rows_read": found.rows_read, "rows_returned": found.rows_returned}
    output.print_json({"table": found.table, "index": found.index_name, "plan": str(found), **counts})


def _show_rows(rows: Iterable[dict[str, Any]], fields: Sequence[str], *, as_json: bool) -> None:
    if as_json:
        for row in rows:
            output.print_json(row)
        return
    output.table(fields, [[_cell(row.get(name)) for name in fields] for row in rows])


def tables_group(ctx: typer.Context) -> None:
    """Work with tables of typed records.

    --tables (or PYTIKV_TABLES) names the Python module that declares them: an import path or a file.
    """
    if ctx.invoked_subcommand is None:
        output.line(ctx.get_help())


def register(app: typer.Typer) -> None:
    """Add the commands of this module."""
    group: Any = typer.Typer()
    panel = "Tables"
    add_command(group, ls, "pytikv table ls --tables shop.tables", "pytikv table ls --url tikv://pd1:2379", panel=panel)
    add_command(group, show, "pytikv table show user --tables tables.py", panel=panel)
    add_command(group, get, "pytikv table get flight UA 15 --tables shop.tables --json", panel=panel)
    add_command(group, put, """pytikv table put user '{"id": 7, "email": "ann@example.com"}'""", panel=panel)
    add_command(group, delete, "pytikv table delete flight UA 15", panel=panel)
    add_command(group, query, "pytikv table query user 'age>=18' city=Rome city=Oslo --limit 10", panel=panel)
    add_command(group, plan, "pytikv table plan --tables shop.tables", panel=panel)
    add_command(group, apply, "pytikv table apply --tables shop.tables", panel=panel)
    add_command(group, check, "pytikv table check user --repair", panel=panel)
    add_command(group, build_index, "pytikv table build-index user age", panel=panel, name="build-index")
    add_command(group, drop_index, "pytikv table drop-index user age", panel=panel, name="drop-index")
    add_command(group, migrate, "pytikv table migrate user", panel=panel)
    add_command(group, sweep, "pytikv table sweep login", "pytikv table sweep login --every 60", panel=panel)
    add_command(
        group, load, "pytikv table load flight flights.csv.zip --null NA --max-errors 100 --resume state", panel=panel
    )
    add_command(group, export, "pytikv table export flight flights.jsonl.gz", panel=panel)
    examples = ["export PYTIKV_TABLES=shop.tables", "pytikv table ls", "pytikv table query user email^=ann"]
    add_group(app, group, tables_group, *examples, panel="Tables", name="table")
