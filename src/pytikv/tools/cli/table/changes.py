"""`table put`, `update`, `delete`, `truncate` and `drop`: the commands that change rows."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pytikv.tools.cli import output
from pytikv.tools.cli.confirmation import YesOption, confirm_deletion, refuse_empty
from pytikv.tools.cli.failures import FAILED, USAGE, Failure, fail
from pytikv.tools.cli.options import command
from pytikv.tools.cli.session import transaction_client
from pytikv.tools.cli.table.cells import KeyArgument, check_fields, key_of, no_row, row_of, show_row, texts_of
from pytikv.tools.cli.table.modules import NameArgument, TableFlags, find_table, readable_table

if TYPE_CHECKING:
    from pytikv import AsyncTransactionClient, Transaction, TransactionClient
    from pytikv.model import Progress, Table
    from pytikv.model.schema.catalog.links import Link


@command("""pytikv table put user '{"id": 7, "email": "ann@example.com"}'""")
def put(
    name: NameArgument,
    row: Annotated[str, typer.Argument(metavar="JSON", description="The whole row, as `table get --json` prints it.")],
    flags: TableFlags = TableFlags(),
) -> None:
    """Write a row and its index entries. This replaces the row with the same key, even if that row cannot be read."""
    from pytikv.model.storage.layout import given_key

    table = find_table(flags.tables, name)
    record = _record(table, row)

    def replace(txn: Transaction) -> bool:
        existed = table.exists(txn, given_key(table.rows.layout.key_of(record)))
        table.put(txn, record)
        return existed

    with transaction_client(flags.url) as db:
        existed = db.run(replace)
    text = "1 row replaced" if existed else "1 row added"
    output.result({"table": name, "replaced": existed}, text, as_json=flags.as_json)


def _record(table: Table[Any], row: str) -> Any:
    """Return the record of a JSON object. Raises Failure if its members do not match the fields."""
    from pytikv.model.formats.conversion.json_objects import ObjectReader
    from pytikv.model.formats.conversion.mismatches import MissingFields, UnknownMembers

    reader = ObjectReader(texts_of(table), note=None)
    try:
        record = reader(row)
    except UnknownMembers as error:
        raise _not_written(str(error)) from None
    except MissingFields as error:
        needed = "fields" if error.field is None else f"the field {error.field!r}"
        advice = "give the whole row, or change some fields with `pytikv table update`"
        raise Failure(f"a row of table {table.name!r} needs {needed}", advice=advice, code=USAGE) from None
    members = json.loads(row)
    for field, value in zip(reader.fields_of(tuple(members)), members.values(), strict=True):
        _refuse_surplus(table, field, value)
    return record


def _refuse_surplus(table: Table[Any], name: str, value: Any) -> None:
    """Raise Failure if the value of a field has a member that its class would ignore."""
    from pytikv.model.formats.conversion.nested_fields import unknown_members

    # A field with its own serializer may be written in any shape.
    field = None if name in texts_of(table).ambiguous else table.rows.records.fields.get(name)
    hints = [field.hint] if field else []
    for member in unknown_members(hints, value):
        raise _not_written(f"field {name!r} of table {table.name!r} has no member {member!r}")


def _not_written(what: str) -> Failure:
    return Failure(what, advice="nothing was written", code=USAGE)


@command("pytikv table update user 7 --set city=Oslo --set age=37")
def update(
    name: NameArgument,
    key: KeyArgument,
    changes: Annotated[
        list[str],
        typer.Option(
            "--set",
            metavar="FIELD=VALUE",
            description="A new value, as in a CSV file. Empty means None. Can be repeated.",
        ),
    ],
    flags: TableFlags = TableFlags(),
) -> None:
    """Change fields of a row and its index entries, and print the new row.

    The exit code is 1 if the row does not exist.
    """
    table = find_table(flags.tables, name)
    texts, given = texts_of(table), _assignments(changes)
    check_fields(table, list(given))
    wanted, values = key_of(table, key), {field: texts.compared(field, text) for field, text in given.items()}
    for field, text in given.items():
        with contextlib.suppress(ValueError, RecursionError):  # most texts are not JSON
            _refuse_surplus(table, field, json.loads(text))
    with flags.connect() as db:
        row = table.update(db, wanted, **values)
    if row is None:
        raise no_row(table, key)
    show_row(row_of(texts, row), as_json=flags.as_json)


def _assignments(words: Sequence[str]) -> dict[str, str]:
    found: dict[str, str] = {}
    for word in words:
        field, sign, text = word.partition("=")
        if not sign:
            raise Failure(f"--set takes a field and a value, as in --set city=Oslo, not {word!r}", code=USAGE)
        if field in found:
            raise Failure(f"--set names the field {field!r} twice", code=USAGE)
        found[field] = text
    return found


@command("pytikv table delete flight UA 15")
def delete(
    name: NameArgument,
    key: KeyArgument,
    flags: TableFlags = TableFlags(),
    yes: YesOption = False,
) -> None:
    """Delete a row and its index entries, even if the row cannot be read.

    It asks first if references make it delete or change further rows. The exit code is 1 if the row does not exist.
    """
    table = find_table(flags.tables, name)
    wanted = key_of(table, key)
    with flags.connect() as db:
        if not yes and (further := _cascades(db, table, wanted)):
            confirm_deletion(f"this row of table {name!r}, which also {' and '.join(further)},", flags.url)
        if not db.run(table.delete, wanted):
            raise no_row(table, key)
    output.result({"table": name, "deleted": 1}, "1 row deleted", as_json=flags.as_json)


def _cascades(db: TransactionClient, table: Table[Any], key: object) -> list[str]:
    """Say what the delete of a row would do to its children, unless it is refused."""
    from pytikv.model.schema.catalog.links import CASCADE, RESTRICT
    from pytikv.model.storage.dispatch import in_client
    from pytikv.model.upkeep.links_in_use import links_in_use

    layout = table.rows.layout

    async def find(core: AsyncTransactionClient) -> dict[Link, bool]:
        parts = layout.key_of_row(layout.row_key(layout.encoded(key)))
        return await links_in_use(await core.snapshot(), table.rows.catalog.declaration, parts)

    links = {} if table.schema.is_text else in_client(db, find)
    # A restricting child does not prove a refusal: it may be expired, or go with the same cascade.
    followed = [link for link, is_declared in links.items() if is_declared and link.on_delete != RESTRICT]
    verbs = {link: "deletes" if link.on_delete == CASCADE else f"clears {link.name!r} in" for link in followed}
    return [f"{verb} its rows of table {link.child.name!r}" for link, verb in verbs.items()]


@command("pytikv table truncate user --tables shop.tables")
def truncate(
    name: NameArgument,
    yes: YesOption = False,
    flags: TableFlags = TableFlags(),
) -> None:
    """Delete all rows of a table and their index entries. The table and its indexes stay usable.

    It takes many transactions, so rows that are written meanwhile may remain. After an interruption, run it again.
    A table to which other rows refer is refused, with exit code 1.
    """
    table = find_table(flags.tables, name)
    if not yes:
        confirm_deletion(f"all rows of table {name!r}", flags.url)
    with _failing_for_parent(flags), flags.connect() as db, output.task(f"truncate {name}") as update:
        done = table.truncate(db, on_progress=_counting_rows(update))
    text = f"{output.amount(done.rows, 'row')} deleted"
    output.result({"table": name, "deleted": done.rows}, text, as_json=flags.as_json)


@contextlib.contextmanager
def _failing_for_parent(flags: TableFlags) -> Iterator[None]:
    """Exit with FAILED if rows refer to the table, because nothing is wrong with the command line."""
    from pytikv.model.schema.catalog.link_refusals import ParentInUse

    try:
        yield
    except ParentInUse as error:
        code = fail(error, as_json=flags.as_json)
        raise typer.Exit(FAILED if code == USAGE else code) from None


def _counting_rows(update: Callable[..., None]) -> Callable[[Progress], None]:
    return lambda at: update(detail=output.amount(at.rows, "row"))


def _table_to_drop(tables: str | None, name: str, url: str, prefix: str | None) -> Table[Any]:
    from pytikv.model import SchemaError

    if tables:
        return readable_table(tables, name, url, prefix)
    try:
        # Unlike the commands that read, this one does not search for a namesake under another prefix.
        return readable_table(None, name, url, prefix or "")
    except SchemaError as error:
        raise Failure(str(error)) from error


@command("pytikv table drop user --tables shop.tables --yes")
def drop(
    name: NameArgument,
    yes: YesOption = False,
    flags: TableFlags = TableFlags(),
    prefix: Annotated[
        str | None, typer.Option(metavar="BYTES", description="Without --tables: the prefix of the table's keys.")
    ] = None,
) -> None:
    """Delete a table with its rows, indexes and schema, so that another table can have its name.

    Stop the programs that use it first, or they create it again. Watches get a delete for each row. After an
    interruption, run it again. The exit code is 1 if the store has no such table, or if other rows refer to it.

    If its class is gone, leave out --tables and PYTIKV_TABLES.
    """
    from pytikv.model.storage.dispatch import on_whole_table
    from pytikv.model.upkeep.dropping import drop_table

    refuse_empty("leave --prefix out for a table that has none", prefix=prefix)
    table = _table_to_drop(flags.tables, name, flags.url, prefix)
    if not yes:
        confirm_deletion(f"table {name!r} with all its rows", flags.url)
    with _failing_for_parent(flags), flags.connect() as db, output.task(f"drop {name}") as update:
        deleted = on_whole_table(table.schema, "drop", db, drop_table, table.rows, _counting_rows(update))
    if deleted is None:
        raise Failure(f"the store has no table {name!r}", advice="`pytikv table ls` without --tables lists its tables")
    text = f"table {name} dropped, {output.amount(deleted, 'row')} deleted"
    output.result({"table": name, "deleted": deleted}, text, as_json=flags.as_json)
