"""Rows on the command line: keys from words, and fields as text."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pytikv.tools.cli import output
from pytikv.tools.cli.failures import USAGE, Failure

if TYPE_CHECKING:
    from pytikv.model import Table
    from pytikv.model.formats.conversion.record_converter import RecordConverter


KeyArgument = Annotated[list[str], typer.Argument(metavar="KEY", description="One value for each field of the key.")]


def texts_of(table: Table[Any]) -> RecordConverter[Any]:
    """Return the conversions of a table's values. Only an empty word means None."""
    from pytikv.model.formats.conversion.record_converter import RecordConverter

    return RecordConverter(table.rows.records, null="")


def row_of(texts: RecordConverter[Any], record: Any) -> dict[str, Any]:
    """Return a record as JSON values by field name, with the defaults that protobuf's JSON omits."""
    row = texts.to_builtins(record)
    if not texts.records.omits_defaults:
        return row
    row = texts.records.default_members(texts.fields) | row
    return {name: row[name] for name in texts.fields if name in row} | row


def key_of(table: Table[Any], words: Sequence[str]) -> Any:
    """Convert the words of a command line to a row's key."""
    texts, fields = texts_of(table), table.schema.key_fields
    if len(words) != len(fields):
        raise Failure(
            f"table {table.name!r} needs one value for each field of its key: {', '.join(fields)}", code=USAGE
        )
    values = [texts.compared(part, text) for part, text in zip(fields, words, strict=True)]
    return tuple(values) if len(values) > 1 else values[0]


def no_row(table: Table[Any], key: Sequence[str]) -> Failure:
    """Return the failure for a key without a row."""
    return Failure(f"table {table.name!r} has no row {', '.join(key)}")


def check_fields(table: Table[Any], names: Sequence[str]) -> None:
    """Raise Failure for a name that is no field."""
    fields = table.rows.records.fields
    for name in names:
        if name not in fields:
            raise Failure(f"table {table.name!r} has no field {name!r}; it has {', '.join(fields)}", code=USAGE)


def show_row(row: dict[str, Any], *, as_json: bool) -> None:
    """Print a row of JSON values, one field per line."""
    if as_json:
        output.print_json(row)
        return
    for name, value in row.items():
        output.line(f"{output.one_line(name)}\t{output.one_line(cell(value))}")


def cell(value: Any) -> str:
    """Return the text of a JSON value."""
    if value is None:
        return ""
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)
