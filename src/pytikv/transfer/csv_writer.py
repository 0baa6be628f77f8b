"""Write CSV that reads back the same, or that is safe to open in a spreadsheet.

A cell is quoted if it is blank or contains the separator, a quote or a line end. If a file has nulls, texts that look
like null are quoted too, so that pytikv and PostgreSQL can distinguish them. With `\\N` as null, so are texts with a
backslash.

A spreadsheet runs a cell that begins with `=`, `+`, `-` or `@` as a formula, whether it is quoted or not. An apostrophe
before the cell prevents that. Source: OWASP, "CSV Injection".
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final

from pytikv.errors import InvalidArgument
from pytikv.transfer.csv_head import DELIMITERS
from pytikv.transfer.csv_rows import FILE_NULLS

_FORMULA: Final = re.compile(r"\s*[=+\-@]")
_NUMBER: Final = re.compile(r"[+-](?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?")


class _ByName(str):
    """A comma that the caller has not chosen."""

    __slots__ = ()


BY_NAME: Final[str] = _ByName(",")
"""The default separator: a tab in a `.tsv` file, otherwise a comma."""


def delimiter_for(name: str, delimiter: str) -> str:
    """Return the separator for the file `name`."""
    is_tsv = name.lower().removesuffix(".gz").removesuffix(".zip").endswith(".tsv")
    return "\t" if delimiter is BY_NAME and is_tsv else delimiter


def formulas_note(count: int) -> str:
    """Return the warning for a file with so many cells that are not safe to open."""
    cells = "1 cell" if count == 1 else f"{count:,} cells"
    return f"a spreadsheet would run {cells} as a formula; spreadsheet=True prevents that"


class CsvWriter:
    """Formats records as lines. `null`: how to write None. `spreadsheet`: keep every text from being a formula."""

    def __init__(self, delimiter: str = ",", null: str | None = None, *, spreadsheet: bool = False) -> None:
        special = delimiter + '"\r\n'
        if null and not set(special).isdisjoint(null):
            raise InvalidArgument(f"the text for None must not contain the separator, a quote or a line end: {null!r}")
        if null == r"\N":
            special += "\\"
        if spreadsheet:
            # A spreadsheet may split cells at the separator of its locale.
            special += ",;\t"
        self._must_quote = re.compile(f"[{re.escape(special)}]").search
        self._delimiter = delimiter
        self._null = null or ""
        self._nulls = frozenset[str]() if null is None else FILE_NULLS | {null}
        self._spreadsheet = spreadsheet
        self.variant = delimiter.replace(",", "") + ("'" if spreadsheet else "") + (f" null={null}" if null else "")
        """Tells apart lines that must not be joined in one file."""
        self.formulas = 0
        """Number of cells so far that a spreadsheet would run."""

    def header(self, names: Sequence[str]) -> str:
        """Return the first line. Its quotes tell a file with tabs and `\\N` from the text dump of a database."""
        if (self._delimiter, self._null) == ("\t", r"\N"):
            return "\t".join(f'"{name}"' for name in names) + "\n"
        return self.line(names)

    def line(self, cells: Sequence[str | None]) -> str:
        """Return the line of a record."""
        is_alone = len(cells) == 1
        return self._delimiter.join([self._cell(text, is_alone) for text in cells]) + "\n"

    def _cell(self, text: str | None, is_alone: bool) -> str:
        if text is None:
            return self._null
        if _FORMULA.match(text) and not _NUMBER.fullmatch(text):
            if self._spreadsheet:
                text = "'" + text
            else:
                self.formulas += 1
        # The header of a single column does not show the separator, so a reader may take any.
        may_be_split = is_alone and any(one in text for one in DELIMITERS)
        if text in self._nulls or self._must_quote(text) or text.isspace() or may_be_split:
            return '"' + text.replace('"', '""') + '"'
        return text
