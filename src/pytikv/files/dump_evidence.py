"""Look through a text file for the signs that tell the dump of a database from plain CSV."""

from __future__ import annotations

import contextlib
import csv
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from pytikv.files.csv_rows import allow_large_cells, first_lines
from pytikv.files.opening import Source

NULL: Final = r"\N"
SAMPLE_LINES: Final = 20
IN_QUOTES: Final = r'(?:[^"\\]++|\\.|"")*+'
"""The pattern for the inside of a quoted cell with escapes."""

_PAIR: Final = re.compile(r"\\(.?)", re.DOTALL)
_NO_DELIMITER: Final = re.compile(rf'\\.|(?<![^,;|\t\n])"{IN_QUOTES}"(?![^,;|\t\r\n])', re.DOTALL)
_QUOTED_NAME: Final = r'"(?:[^"\t]|""|\\")*"'
_ALL_QUOTED: Final = re.compile(rf"{_QUOTED_NAME}(?:\t{_QUOTED_NAME})+\s*")
_LETTERS: Final = frozenset("bfnrtvN")
"""`INTO OUTFILE` writes none of these escapes within a text."""


class DumpEvidence:
    r"""What the lines of the file `name` have shown. Each number is the first line with that sign, or 0.

    Attributes:
        null: A bare cell is `\N`.
        null_word: A bare cell is `NULL`.
        empty: A bare cell is empty.
        quoted: A cell is in quotes.
        opened: A cell begins with a quote, which a later cell or line may close.
        escape: A backslash may be an escape, and is not before a quote.
        bare_escape: The same, outside of quotes.
        escaped_quote: A backslash stands before a quote.
        foreign: No dump has such a backslash.
        unlike_outfile: `INTO OUTFILE` with quotes cannot have written the line.
        escaped: The characters after the backslashes.
        has_quoted_header: Whether the first line has tabs, and only quoted cells.
        is_csv: Whether the file is valid without escapes. It is only checked if that matters.
    """

    def __init__(self, delimiter: str, name: str = "") -> None:
        self.delimiter = delimiter
        self.name = name
        self.null = self.null_word = self.empty = self.quoted = self.opened = 0
        self.escape = self.bare_escape = self.escaped_quote = self.foreign = self.unlike_outfile = 0
        self.escaped: set[str] = set()
        self.has_quoted_header = False
        self.is_csv = True
        self._is_in_quotes = False

        stop = re.escape(delimiter)
        start, end = rf"(?<![^{stop}])", rf"(?![^{stop}\r\n])"
        self._null = re.compile(rf"{start}\\N{end}")
        self._null_word = re.compile(rf"{start}NULL{end}")
        self._empty = re.compile(rf"{stop}{end}")
        self._quoted = re.compile(rf'{start}"[^{stop}]*"{end}|{start}"(?:[^"\t]++|"")*+"{end}')
        self._enclosed = re.compile(rf'{start}"(?:[^"\\]++|\\.)*+(?:"{end}|(\Z))', re.DOTALL)
        self._known = _LETTERS | set('0\\"\r\n' + delimiter)

    def place(self, line: int) -> str:
        """Return a line of the file for a message."""
        return f"line {line} of {self.name}" if self.name else f"line {line}"

    def scan_line(self, number: int, line: str) -> None:
        """Take the next line into account."""
        if number == 1:
            self.has_quoted_header = _ALL_QUOTED.fullmatch(line) is not None
        if not self.null_word and "NULL" in line and self._null_word.search(line):
            self.null_word = number
        if not self.quoted and '"' in line and self._quoted.search(line):
            self.quoted = number
        bare = self._outside_quotes(number, line) if self._is_in_quotes or '"' in line else line
        if not self.empty and self._empty.search(bare):
            self.empty = number
        if line.startswith("\\.") and not line[2:].strip():
            # pg_dump ends the rows of a table with this line.
            self.bare_escape = self.bare_escape or number
        elif "\\" in line:
            self._scan_backslashes(number, line, bare)

    def _outside_quotes(self, number: int, line: str) -> str:
        def stand_in(cell: re.Match[str]) -> str:
            self._is_in_quotes = cell[1] is not None
            return "x"

        if self.unlike_outfile:
            self._is_in_quotes = False
            return self._quoted.sub("x", line)
        bare = self._enclosed.sub(stand_in, '"' + line if self._is_in_quotes else line)
        if '"' in bare:
            self.unlike_outfile = number
            return self._quoted.sub("x", line)
        self.opened = self.opened or number
        if self.delimiter != "\t":
            self.quoted = self.quoted or number
            return bare
        # In a dump with tabs, a text may begin with a quote that is never closed.
        return self._quoted.sub("x", line)

    def _scan_backslashes(self, number: int, line: str, bare: str) -> None:
        rest, nulls = self._null.subn("", line)
        escaped = set(_PAIR.findall(rest))
        self.escaped |= escaped
        if nulls:
            self.null = self.null or number
        if '"' in escaped:
            self.escaped_quote = self.escaped_quote or number
        if escaped - {'"'}:
            self.escape = self.escape or number
        if not self.bare_escape and escaped and "\\" in self._null.sub("", bare):
            self.bare_escape = number
        if escaped & _LETTERS:
            self.unlike_outfile = self.unlike_outfile or number
        if not escaped <= self._known:
            self.foreign = self.foreign or number

    def scan_as_csv(self, lines: Iterable[str]) -> None:
        r"""Read the file again without escapes. In valid CSV, a `\N` within a quoted text is no null."""
        allow_large_cells()
        if self._is_in_quotes:
            self.unlike_outfile = self.unlike_outfile or 1
        try:
            nulls = sum(NULL in cells for cells in csv.reader(lines, delimiter=self.delimiter, strict=True))
        except csv.Error:
            self.is_csv = False
        else:
            self.null = self.null if nulls else 0


def guess_delimiter(sample: Sequence[str]) -> str:
    """Return the separator that a dump with these first lines would have."""
    text = _NO_DELIMITER.sub("", "".join(sample))
    if "\t" in text.partition("\n")[0] or (sample and _ALL_QUOTED.fullmatch(sample[0])):
        return "\t"
    if sample and "\t" in sample[0] and not any(one in text for one in ",;|"):
        return "\t"
    lines = text.split("\n")
    return max(",;|", key=lambda one: (sum(one in line for line in lines), text.count(one)))


@contextlib.contextmanager
def _lines_again(source: Source) -> Iterator[Iterator[str]]:
    assert source.again is not None
    with contextlib.closing(source.again()) as again:
        yield again.lines()


def delimiter_in(source: Source) -> str:
    """Return `guess_delimiter` for a file."""
    with _lines_again(source) as lines:
        return guess_delimiter(first_lines(lines, SAMPLE_LINES))


def scan_for_evidence(source: Source, delimiter: str | None, name: str = "") -> DumpEvidence:
    """Read a file for its signs. Raises InvalidArgument, OSError."""
    evidence = DumpEvidence(delimiter or delimiter_in(source), name)
    # Only with tabs can a file without any backslash be taken for a dump, and most files have none.
    if evidence.delimiter != "\t" and not _has_backslash(source):
        return evidence
    with _lines_again(source) as lines:
        for number, line in enumerate(lines, 1):
            evidence.scan_line(number, line)
            if evidence.foreign:
                return evidence
    if evidence.null or evidence.escaped_quote:
        with _lines_again(source) as lines:
            evidence.scan_as_csv(lines)
    return evidence


def _has_backslash(source: Source) -> bool:
    assert source.again is not None
    with contextlib.closing(source.again()) as again:
        return any("\\" in chunk for chunk in iter(lambda: again.text.read(1 << 16), ""))
