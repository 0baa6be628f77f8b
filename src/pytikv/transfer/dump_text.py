r"""Read the text format of database dumps as CSV: tabs between cells, `\N` for null, and backslashes as in C.

PostgreSQL's `COPY ... TO` and MySQL's `SELECT ... INTO OUTFILE` write it by default. In this format quotes are ordinary
characters, and an empty cell is an empty text. One bare `\N` identifies the format, unless the file has a quoted header
or other backslashes. If it also has quoted cells, it may be either, and the user must decide.
`mysql --batch` escapes too, but its files do not differ from those of programs that do not, so there the backslashes
are kept and the user is told.

Source: PostgreSQL's documentation of COPY, "Text Format".
"""

from __future__ import annotations

import contextlib
import dataclasses
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from pytikv.errors import InvalidArgument
from pytikv.transfer.opening import Source

__all__ = ["csv_lines", "read_dump"]

_NULL: Final = re.compile(r"(?:^|\t)\\N(?=[\t\r\n]|$)")
_QUOTED: Final = re.compile(r'(?:^|\t)"[^\t]*"(?=[\t\r\n]|$)')
_ALL_QUOTED: Final = re.compile(r'"[^\t]*"(?:\t"[^\t]*")+\s*')
_PAIR: Final = re.compile(r"\\(.?)", re.DOTALL)
_ESCAPES: Final = {"b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v", "0": "\0"}
_ESCAPED: Final = frozenset((*_ESCAPES, "\\", "N", "\t", "\r", "\n"))
_CELL: Final = re.compile(r"([^\t\\]*(?:\\.[^\t\\]*)*)(?:\t|$)", re.DOTALL)
_UNCLEAR: Final = re.compile(r'"|\\(?!N[\t\r\n])|(?:^|\t)(?:NULL)?(?:[\t\r\n]|$)')
"""Marks lines that CSV would read differently."""


def read_dump(source: Source, note: Callable[[str], None], delimiter: str | None = None) -> Source | None:
    """Return the text of a dump as CSV with tabs, or None if it is no dump. `note` receives remarks for the user.

    Standard input is never taken for a dump, because it cannot be read twice. Raises InvalidArgument if the file may be
    a dump or CSV, unless the user has named the `delimiter` of CSV.
    """
    if source.again is None or delimiter not in (None, "\t"):
        return None
    with contextlib.closing(source.again()) as again:
        has_null, quoted, doubtful = _look_at(again.lines())
    if has_null and quoted:
        both = rf"the file has \N, like the text dump of a database, but line {quoted} has a cell in quotes, like CSV"
        if delimiter is None:
            raise InvalidArgument(f"{both}: pass delimiter='tab' if it is CSV, or let the database write CSV")
        note(f"{both}: it is read as CSV")
    elif has_null:
        note(r"the file is read as the text dump of a database: \N is null, and \t, \n and \\ are unescaped")
        return _converted(source)
    elif doubtful and not quoted:
        note(
            f"line {doubtful} contains a backslash, which is kept: if a database has escaped the text, let it write "
            r"null as \N, as COPY and INTO OUTFILE do"
        )
    return None


def _converted(source: Source) -> Source:
    def again() -> Source:
        assert source.again is not None  # checked by `read_dump`
        return _converted(source.again())

    return dataclasses.replace(source, convert=csv_lines, again=again, may_escape_quotes=False, null=r"\N")


def _look_at(lines: Iterable[str]) -> tuple[bool, int, int]:
    """Return whether a dump's null occurs, the first line with a quoted cell, and the first that may have escapes."""
    has_null, has_word, quoted, doubtful = False, False, 0, 0
    for number, line in enumerate(lines, 1):
        if number == 1 and ("\t" not in line or _ALL_QUOTED.fullmatch(line)):
            return False, 0, 0
        if not quoted and '"' in line and _QUOTED.search(line):
            quoted = number
        has_word = has_word or "\tNULL" in line or line.startswith("NULL\t")
        if "\\" not in line:
            continue
        found = set(_PAIR.findall(line))
        if not found <= _ESCAPED:
            return False, 0, 0
        has_null = has_null or _NULL.search(line) is not None
        if not doubtful and found != {"N"}:
            doubtful = number
    return has_null, quoted, doubtful if has_word else 0


def csv_lines(lines: Iterable[str]) -> Iterator[str]:
    """Convert the lines of a dump to CSV with tabs. A record over several lines follows empty lines in their place."""
    kept = ""
    for line in lines:
        text = kept + line
        body = text.rstrip("\r\n")
        if body != text and (len(body) - len(body.rstrip("\\"))) % 2:  # the line end is escaped
            kept = text
            yield "\n"
            continue
        kept = ""
        yield _as_csv(body) + "\n" if _UNCLEAR.search(text) else text
    if kept:
        yield _as_csv(kept)


def _as_csv(record: str) -> str:
    cells, at = [], 0
    while at <= len(record):
        match = _CELL.match(record, at)
        if match is None:  # a lone backslash at the end
            cells.append(_quoted(record[at:]))
            break
        cells.append(match[1] if match[1] == r"\N" else _quoted(_PAIR.sub(_unescaped, match[1])))
        at = match.end() + (match.end() == len(record) and not match[0].endswith("\t"))
    return "\t".join(cells)


def _unescaped(match: re.Match[str]) -> str:
    return _ESCAPES.get(match[1], match[1])


def _quoted(text: str) -> str:
    return '"' + text.replace('"', '""') + '"'
