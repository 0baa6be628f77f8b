"""Scan a text file for evidence of whether it is a database dump or plain CSV. `dialects` draws the conclusion."""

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
"""`INTO OUTFILE` never writes a backslash before one of these letters within a string."""


class DumpEvidence:
    r"""Collects the features of one file that indicate its dialect.

    Each integer attribute is the number of the first line with that feature, or 0 if no line has it.

    Attributes:
        null: An unquoted cell is `\N`.
        null_word: An unquoted cell is `NULL`.
        empty: An unquoted cell is empty.
        quoted: A cell is in quotes.
        opened: A cell begins with a quote, which a later cell or line may close.
        escape: A backslash precedes a character other than a quote, and may be an escape.
        bare_escape: Such a backslash is outside of quotes.
        escaped_quote: A backslash precedes a quote.
        foreign: A backslash begins a sequence that no database writes, so the file is not a dump.
        unlike_outfile: `INTO OUTFILE` with quotes cannot have written the line.
        escaped: All characters that follow a backslash.
        has_quoted_header: Whether the first line has tabs, and only quoted cells.
        is_csv: Whether the file is valid CSV without escapes. True unless `scan_as_csv` has found otherwise.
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
        """Return "line N of FILE" for a message."""
        return f"line {line} of {self.name}" if self.name else f"line {line}"

    def scan_line(self, number: int, line: str) -> None:
        """Record the features of the next line, whose line number is `number`."""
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
        # In a tab-separated dump, a value may begin with a quote that is never closed.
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
        r"""Parse the file as plain CSV, and set `is_csv`.

        Clear `null` if each `\N` is only a part of a quoted string.
        """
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
    """Guess the separator of a file from its first lines, without moving the position of `source`."""
    with _lines_again(source) as lines:
        return guess_delimiter(first_lines(lines, SAMPLE_LINES))


def scan_for_evidence(source: Source, delimiter: str | None, name: str = "") -> DumpEvidence:
    """Scan a whole file, and return the evidence about its dialect. Raises InvalidArgument, OSError."""
    evidence = DumpEvidence(delimiter or delimiter_in(source), name)
    # Most files have no backslash. Such a file can only be a dump if it has tabs, so skip the slow scan.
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
