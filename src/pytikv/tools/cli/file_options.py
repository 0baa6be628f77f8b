"""Options of commands that read or write files of rows."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Literal

import typer

from pytikv.tools.cli import output
from pytikv.tools.cli.failures import USAGE, Failure

Format = Literal["csv", "jsonl"]
ImportFormat = Literal["csv", "dump", "jsonl", "xlsx", "xls", "ods", "xlsb"]
LoadFormat = Literal["csv", "dump", "jsonl", "parquet", "xlsx", "xls", "ods", "xlsb"]
TableExportFormat = Literal["csv", "jsonl", "parquet"]

_FORMAT = typer.Option("--format", help="Format of the file. Default: by its name.")
FormatOption = Annotated[Format | None, _FORMAT]
ImportFormatOption = Annotated[ImportFormat | None, _FORMAT]
LoadFormatOption = Annotated[LoadFormat | None, _FORMAT]
TableExportFormatOption = Annotated[TableExportFormat | None, _FORMAT]
SheetOption = Annotated[
    str | None,
    typer.Option(metavar="NAME", help="Name or number of a workbook's sheet. Default: the one with the columns."),
]
DelimiterOption = Annotated[
    str | None,
    typer.Option(metavar="CHAR", help="CSV separator: one character, or tab. Default: tab for .tsv, otherwise comma."),
]
SpreadsheetOption = Annotated[
    bool, typer.Option("--spreadsheet", help="Put an apostrophe before texts of CSV that would run as formulas.")
]
ReadDelimiterOption = Annotated[
    str | None,
    typer.Option(metavar="CHAR", help="CSV separator: one character, or tab. Default: detected from the header."),
]
ColumnsOption = Annotated[str | None, typer.Option(metavar="NAMES", help="Column names for a file without a header.")]
ResumeOption = Annotated[
    Path | None, typer.Option(metavar="FILE", help="Store the progress in FILE, so that the same command can resume.")
]
DecimalOption = Annotated[
    str | None, typer.Option(metavar="point|comma", help="Decimal mark, point or comma. Default: detected per column.")
]
DateFormatOption = Annotated[
    str | None, typer.Option(metavar="FORMAT", help="DD/MM/YYYY or MM/DD/YYYY. Default: detected per column.")
]
TimeZoneOption = Annotated[
    str | None,
    typer.Option(metavar="ZONE", help="Time zone of times without an offset: Europe/Berlin or +01:00. Default: none."),
]

_NAMED = {"\\t": "\t", "tab": "\t", "comma": ",", "semicolon": ";", "bar": "|", "pipe": "|", "space": " "}


def warn_of_formulas(count: int) -> None:
    """Tell the user if an export has cells that are not safe to open."""
    if count:
        output.warn(f"a spreadsheet would run {output.amount(count, 'cell')} as a formula; --spreadsheet prevents that")


def columns_of(given: str | None) -> tuple[str, ...] | None:
    """Return the names in the value of --columns."""
    return tuple(name.strip() for name in given.split(",")) if given else None


def delimiter_of(text: str) -> str:
    """Convert the user's name of a separator."""
    found = _NAMED.get(text.lower(), text)
    if len(found) != 1 or found in '"\r\n':
        raise Failure("--delimiter takes one character, or a word such as tab", code=USAGE)
    return found
