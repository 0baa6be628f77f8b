"""Write CSV that reads back the same, and is safe to open in a spreadsheet.

A cell is quoted if it is blank or contains the separator, a quote or a line end. If a file has nulls, texts that look
like null are quoted too, so that pytikv and PostgreSQL can distinguish them. With `\\N` as null, so are texts with a
backslash. A row with the names of the columns has its first cell quoted, which tells it from a second header. A
row with a cell whose lines look like rows has its other cells quoted too, which tells it from stray quotes.
"""

import re
from collections.abc import Callable, Sequence
from typing import Final

from pytikv.errors import InvalidArgument
from pytikv.files.csv_layout import DELIMITERS
from pytikv.files.csv_rows import FILE_NULLS, HeaderMatcher
from pytikv.files.formulas import escape_formula, has_formula
from pytikv.files.stray_quotes import may_be_joined


class _ByName(str):
    """The type of `BY_NAME`, which tells the default comma from one that the caller has passed."""

    __slots__ = ()


BY_NAME: Final[str] = _ByName(",")
"""The default separator: a tab in a `.tsv` file, otherwise a comma."""


def delimiter_for(name: str, delimiter: str) -> str:
    """Return the separator for the file `name`."""
    is_tsv = name.lower().removesuffix(".gz").removesuffix(".zip").endswith(".tsv")
    return "\t" if delimiter is BY_NAME and is_tsv else delimiter


class CsvWriter:
    """Formats records as CSV lines.

    `null` is the marker to write for None. If `spreadsheet` is set, each value passes through `mark`, which escapes
    what a spreadsheet would run as a formula.
    """

    def __init__(
        self,
        delimiter: str = ",",
        null: str | None = None,
        *,
        spreadsheet: bool = True,
        mark: Callable[[str], str] = escape_formula,
    ) -> None:
        special = delimiter + '"\r\n'
        if null and not set(special).isdisjoint(null):
            raise InvalidArgument(f"the null marker must not contain the separator, a quote or a line end: {null!r}")
        if null == r"\N":
            special += "\\"
        if spreadsheet:
            # A spreadsheet may split cells at the separator of its locale.
            special += ",;\t"
        self._special = frozenset(special)
        self._must_quote = re.compile(f"[{re.escape(special)}]").search
        self.delimiter = delimiter
        self._null = null or ""
        self._nulls = frozenset[str]() if null is None else FILE_NULLS | {null}
        self._mark = mark if spreadsheet else None
        self._header = HeaderMatcher(())
        # pytikv 0.6 used one apostrophe here. Its escapes cannot be undone, so its files must not be mixed with ours.
        self.variant = delimiter.replace(",", "") + ("''" if spreadsheet else "") + (f" null={null}" if null else "")
        """Identifies the options of this writer. A resumed export can only combine files of the same variant."""
        self.formulas = 0
        """Number of written cells that look like formulas. With `spreadsheet`, these cells were escaped."""

    def header(self, names: Sequence[str]) -> str:
        r"""Return the header line.

        With tabs and `\\N`, the names are quoted, so that a load does not mistake the file for a database dump.
        """
        is_like_dump = (self.delimiter, self._null) == ("\t", r"\N") and len(names) > 1
        cells = [_quoted(name) if is_like_dump else self._cell(name, len(names) == 1) for name in names]
        line = self.delimiter.join(cells) + "\n"
        self._header = HeaderMatcher(names, line.count('"'))
        return line

    def line(self, cells: Sequence[str | None], key: Sequence[int] = ()) -> str:
        """Return the line for a record.

        `key` has the indexes of the key columns. If all of them are empty, the first is written as `NULL`, because a
        load rejects a row with an empty key.
        """
        is_alone = len(cells) == 1
        if is_alone or self._may_need_quotes(cells):
            written = [self._cell(text, is_alone) for text in cells]
        else:
            written = [text if text and text[0].isalnum() else self._cell(text, False) for text in cells]
        if key and not written[key[0]] and not any(written[at] for at in key):
            written[key[0]] = "NULL"
        if self._header.is_spelled_by(written):
            written = self._unlike_header(written)
        line = self.delimiter.join(written)
        if ("\n" in line or "\r" in line) and may_be_joined(written, self.delimiter, self._nulls):
            line = self.delimiter.join(self._all_quoted(written))
        return line + "\n"

    def _all_quoted(self, written: Sequence[str]) -> list[str]:
        return [cell if cell in self._nulls or cell.startswith('"') else _quoted(cell) for cell in written]

    def _may_need_quotes(self, cells: Sequence[str | None]) -> bool:
        """Return True if a cell has a special character or looks like null. This is faster than a test of each cell."""
        texts = list(filter(None, cells))
        return any(map("".join(texts).__contains__, self._special)) or not self._nulls.isdisjoint(texts)

    def _unlike_header(self, written: list[str]) -> list[str]:
        if '"' in "".join(written):
            return written
        at = next((at for at, cell in enumerate(written) if cell != self._null), 0)
        return [*written[:at], _quoted(written[at]), *written[at + 1 :]]

    def _cell(self, text: str | None, is_alone: bool) -> str:
        if text is None:
            return self._null
        # Most cells begin with a letter or a digit and have no separator, so they are neither formulas nor blank.
        if text[:1].isalnum() and not is_alone and ";" not in text and not self._must_quote(text):
            return _quoted(text) if text in self._nulls else text
        if self._mark is None:
            self.formulas += has_formula(text)
        elif (safe := self._mark(text)) != text:
            text = safe
            self.formulas += 1
        # With a single column, a reader cannot detect the separator from the header, and may choose any of them.
        may_be_split = is_alone and any(one in text for one in DELIMITERS)
        if text in self._nulls or self._must_quote(text) or text.isspace() or may_be_split:
            return _quoted(text)
        return text


def _quoted(text: str) -> str:
    return '"' + text.replace('"', '""') + '"'
