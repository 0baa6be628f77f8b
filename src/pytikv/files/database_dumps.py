r"""Convert database dumps to plain CSV. `dialects` decides which files are dumps.

PostgreSQL's `COPY ... TO` and MySQL's `SELECT ... INTO OUTFILE` write tabs between cells, `\N` for null, and backslash
escapes as in C. Quotes are ordinary characters, and an empty cell is an empty string. Options of these commands can
change each of these rules.

Source: PostgreSQL's documentation of COPY, "Text Format", and the files that PostgreSQL and MariaDB write.
"""

import dataclasses
import itertools
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from pytikv.errors import InvalidArgument
from pytikv.files.csv_rows import MAX_ROW_CHARS, Note, first_lines, null_markers, too_long
from pytikv.files.dialects import DUMP, Dialect, DialectOptions, ambiguity_note, choose_dialect, refuse_text_dump
from pytikv.files.dump_evidence import IN_QUOTES, NULL, SAMPLE_LINES, DumpEvidence, guess_delimiter, scan_for_evidence
from pytikv.files.opening import Source

_PAIR: Final = re.compile(r"\\(.)", re.DOTALL)
_QUOTED_PAIR: Final = re.compile(r'[\\"](.)', re.DOTALL)
_ESCAPES: Final = {"b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v", "0": "\0"}


def as_plain_csv(source: Source, given: DialectOptions, note: Note) -> Source:
    """Return a source that yields plain CSV lines, converting them if `source` is a database dump.

    Raises InvalidArgument if the input is ambiguous, so that the user must pass an option.
    """
    if source.again is not None or given.is_complete:
        return converted(source, dialect_of(source, given, note), given)
    # A stream cannot be scanned in advance, so it is converted only if the options ask for that.
    if given.escapes is None:
        return dataclasses.replace(source, convert=lambda lines: _watched(lines, given, note))
    quotes = given.delimiter != "\t" or given.format == "csv"
    dialect = Dialect(given.delimiter or ",", quotes, True, given.null)
    plain = converted(source, dialect, given)
    if given.delimiter is None:
        plain.convert = lambda lines: csv_lines(_with_commas(lines), dialect)
    return plain


def _with_commas(lines: Iterator[str]) -> Iterator[str]:
    sample = first_lines(lines, SAMPLE_LINES)
    if (found := guess_delimiter(sample)) != ",":
        name = "tab" if found == "\t" else found
        raise InvalidArgument(
            f"the input is read as comma-separated, but seems to have another separator: pass delimiter={name!r}"
        )
    yield from itertools.chain(sample, lines)


def dialect_of(source: Source, given: DialectOptions, note: Note) -> Dialect | None:
    """Return the dialect of one file, or None for plain CSV. Raises InvalidArgument if the user must decide."""
    return choose_dialect([] if given.is_complete else [scan_for_evidence(source, given.delimiter)], given, note)


def converted(source: Source, dialect: Dialect | None, given: DialectOptions) -> Source:
    """Return a source that converts the lines of `source` from `dialect` to plain CSV. None needs no conversion."""
    if dialect is None and given.escapes != "none":
        return source
    reopen = source.again
    again = None if reopen is None else lambda: converted(reopen(), dialect, given)
    # The conversion of a dump writes its own quotes. For plain CSV, the user has to vouch for them.
    trusts_quotes = dialect is not None or given.format == "csv"
    plain = dataclasses.replace(source, again=again, may_escape_quotes=False, trusts_quotes=trusts_quotes)
    if dialect is not None:
        plain.convert = lambda lines: csv_lines(lines, dialect, has_header=given.has_header)
        plain.delimiter, plain.null = dialect.delimiter, dialect.null
        plain.is_null_assumed = dialect.is_null_assumed
    return plain


def _watched(lines: Iterator[str], given: DialectOptions, note: Note) -> Iterator[str]:
    """Pass on the lines of a stream, and warn once if it might be a dump. Raises InvalidArgument if it is one."""
    sample = first_lines(lines, SAMPLE_LINES)
    evidence = DumpEvidence(given.delimiter or guess_delimiter(sample))
    rest = itertools.chain(sample, lines)
    doubt = None
    for number, line in enumerate(rest, 1):
        evidence.scan_line(number, line)
        if evidence.null:
            refuse_text_dump(evidence, given)
        if doubt is None and (doubt := ambiguity_note([evidence], given, is_stream=True)):
            note(doubt)
        yield line
        if evidence.foreign or (doubt and evidence.delimiter != "\t"):
            break
    yield from rest


def csv_lines(lines: Iterable[str], dialect: Dialect = DUMP, *, has_header: bool = True) -> Iterator[str]:
    """Convert the lines of a dump to CSV.

    A record of several lines is yielded as one, after an empty line for each of the others, so that line numbers stay
    right.
    """
    rest = iter(lines)
    sample = first_lines(rest, SAMPLE_LINES)
    converter = _Converter(dialect, _line_ends(sample, dialect, has_header))
    yield from map(converter.take, itertools.chain(sample, rest))
    if last := converter.unfinished():
        yield last


def _line_ends(sample: Sequence[str], dialect: Dialect, has_header: bool) -> tuple[str, ...]:
    """Detect which line endings end a record. MySQL does not escape a carriage return, so one may be in a cell."""
    ended = [line for line in sample if line.endswith("\n")]
    if dialect.has_quotes or not ended:
        return "\r\n", "\n", "\r"
    if dialect.null == "NULL" and has_header and not ended[0].endswith("\r\n"):
        # `mysql -B` ends its header like its rows.
        return ("\n",)
    filled = [line for line in sample if line != "\n"]
    if not _is_rectangular(filled, "\n", dialect) and _is_rectangular(filled, "\r\n", dialect):
        # With `LINES TERMINATED BY '\r\n'`, a line feed within a value is not escaped.
        return ("\r\n",)
    # Ignore the header and empty lines, because another tool may have added them with its own line ending.
    rows = [line for line in ended[has_header:] or ended if line != "\n" and not line.endswith("\\\n")]
    follows_null = any(line.endswith(f"{dialect.delimiter}{NULL}\r\n") for line in rows)
    is_crlf = follows_null or (bool(rows) and all(line.endswith("\r\n") for line in rows))
    return ("\r\n", "\n") if is_crlf else ("\n",)


def _is_rectangular(sample: Sequence[str], end: str, dialect: Dialect) -> bool:
    """Return True if splitting the sample at `end` gives several records, all with the same number of cells."""
    text = "".join(sample)
    records = (_PAIR.sub("_", text) if dialect.has_escapes else text).split(end)[:-1]
    return len(records) > 1 and len({record.count(dialect.delimiter) for record in records}) == 1


class _Converter:
    """Turns each line of a dump into a line of CSV."""

    def __init__(self, dialect: Dialect, ends: tuple[str, ...]) -> None:
        self._dialect = dialect
        self._ends = ends
        self._nulls = null_markers(dialect.null)
        self._kept: list[str] = []
        self._kept_chars = 0
        self._is_in_quotes = self._has_ended = False

        stop = re.escape(dialect.delimiter)
        bare = rf"(?:[^{stop}\\]++|\\.?)*+" if dialect.has_escapes else rf"[^{stop}]*+"
        quoted = rf'"{IN_QUOTES}"(?={stop}|\Z)' if dialect.has_quotes else "(?!)"
        self._cell = re.compile(rf"{stop}(?:({quoted})|({bare}))", re.DOTALL)
        self._open_quote = re.compile(rf'(?:(?:{quoted}|(?!"){bare}){stop})*+"{IN_QUOTES}', re.DOTALL)
        self._unlike_csv = re.compile(rf'["\r\n]|\\(?!N(?:{stop}|\Z))|(?:^|{stop})\s*?(?:NULL)?(?:{stop}|\Z)')

    def take(self, line: str) -> str:
        """Consume a line of the dump.

        Return the CSV record that it completes, or an empty line if the record goes on.
        """
        body = line.removesuffix(next(filter(line.endswith, self._ends), ""))
        # pg_dump ends the rows of a table with this line.
        self._has_ended = not self._kept and (body == "\\." or (self._has_ended and not body))
        if self._has_ended:
            return "\n"
        if self._goes_on(line, body):
            self._kept.append(line)
            self._kept_chars += len(line)
            if self._kept_chars > MAX_ROW_CHARS:
                raise too_long("a record")
            return "\n"
        record = "".join([*self._kept, body])
        self._kept, self._kept_chars = [], 0
        # Keep a missing line end missing, because the CSV parser uses it to detect a truncated file.
        return self._as_csv(record) + ("" if body == line else "\n")

    def unfinished(self) -> str:
        """Return the incomplete record at the end of the file, or an empty string. Raises InvalidArgument."""
        if self._is_in_quotes:
            raise InvalidArgument(f"a quote in the last {len(self._kept):,} lines of the file is never closed")
        return self._as_csv("".join(self._kept)) if self._kept else ""

    def _goes_on(self, line: str, body: str) -> bool:
        if self._dialect.has_quotes and '"' in line:
            text = '"' + line if self._is_in_quotes else line
            self._is_in_quotes = self._open_quote.fullmatch(text) is not None
        if self._is_in_quotes:
            return True
        if body == line:
            return line.endswith(("\r", "\n"))
        backslashes = len(body) - len(body.rstrip("\\"))
        return self._dialect.has_escapes and backslashes % 2 == 1

    def _as_csv(self, record: str) -> str:
        if not self._unlike_csv.search(record) or (self._dialect.has_quotes and not record):
            return record
        delimiter = self._dialect.delimiter
        return delimiter.join(itertools.starmap(self._csv_cell, self._cell.findall(delimiter + record)))

    def _csv_cell(self, quoted: str, bare: str) -> str:
        if quoted:
            text = _QUOTED_PAIR.sub(_unescaped, quoted[1:-1])
        elif bare in self._nulls:
            return bare
        elif self._dialect.has_escapes and bare != NULL:
            text = _PAIR.sub(_unescaped, bare)
        else:
            text = bare
        return '"' + text.replace('"', '""') + '"'


def _unescaped(match: re.Match[str]) -> str:
    return _ESCAPES.get(match[1], match[1])
