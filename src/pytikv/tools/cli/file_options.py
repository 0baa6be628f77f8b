"""Options of commands that read or write files of rows."""

import dataclasses
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import typer

from pytikv.tools.cli import output
from pytikv.tools.cli.failures import USAGE, Failure

FORMAT = typer.Option("--format", description="Format of the file. Default: by its name.")
"""Each command has its own choice of formats."""

_BAD_SHOWN = 10
_NAMED = {"\\t": "\t", "tab": "\t", "comma": ",", "semicolon": ";", "bar": "|", "pipe": "|", "space": " "}


@dataclasses.dataclass(frozen=True)
class InputFlags:
    """The options of the commands that read a file."""

    sheet: Annotated[
        str | None,
        typer.Option(
            metavar="NAME", description="Name or number of a workbook's sheet. Default: the one with the columns."
        ),
    ] = None
    escapes: Annotated[
        str | None,
        typer.Option(metavar="backslash|none", description="Whether a backslash begins an escape. Default: detected."),
    ] = None
    delimiter: Annotated[
        str | None,
        typer.Option(
            metavar="CHAR", description="CSV separator: one character, or tab. Default: detected from the header."
        ),
    ] = None
    columns: Annotated[
        str | None, typer.Option(metavar="NAMES", description="Column names for a file without a header.")
    ] = None
    spreadsheet: Annotated[
        bool, typer.Option(description="Remove the apostrophe that an export puts before a formula in CSV.")
    ] = True
    resume: Annotated[
        Path | None,
        typer.Option(metavar="FILE", description="Store the progress in FILE, so that the same command can resume."),
    ] = None

    def column_names(self) -> tuple[str, ...] | None:
        """Return the names in the value of --columns."""
        return tuple(name.strip() for name in self.columns.split(",")) if self.columns else None


@dataclasses.dataclass(frozen=True)
class CsvFlags:
    """The options of the commands that write CSV."""

    delimiter: Annotated[
        str | None,
        typer.Option(
            metavar="CHAR", description="CSV separator: one character, or tab. Default: tab for .tsv, otherwise comma."
        ),
    ] = None
    spreadsheet: Annotated[
        bool, typer.Option(description="Escape the CSV cells that a spreadsheet would run as formulas.")
    ] = True


def print_loaded(rows: int, seconds: float, per_second: float, skipped: int, bad: Sequence[str]) -> None:
    """Print what is wrong with the first `bad` rows of a file, and the counts of its load."""
    output.notes(bad, _BAD_SHOWN, "bad rows")
    refused = f", {output.amount(len(bad), 'bad row')}" if bad else ""
    passed = f", {skipped:,} skipped" if skipped else ""
    output.line(f"{output.amount(rows, 'row')} in {seconds:.1f} s ({per_second:,.0f} a second){refused}{passed}")


def tell_of_formulas(count: int, writing: CsvFlags) -> None:
    """Say how many cells of an export were marked, or are not safe to open."""
    if not count:
        return
    cells = output.amount(count, "cell")
    if writing.spreadsheet:
        output.note(f"{cells} marked so that no spreadsheet runs a formula; for other programs, add --no-spreadsheet")
    else:
        output.warn(f"a spreadsheet would run {cells} as a formula")


def delimiter_of(text: str) -> str:
    """Convert the user's name of a separator."""
    found = _NAMED.get(text.lower(), text)
    if len(found) != 1 or found in '"\r\n':
        raise Failure("--delimiter takes one character, or a word such as tab", code=USAGE)
    return found
