r"""Read the text format of database dumps as CSV: tabs between cells, `\N` for null, and backslashes as in C.

PostgreSQL's `COPY ... TO` and MySQL's `SELECT ... INTO OUTFILE` write it by default. In this format quotes are ordinary
characters, and an empty cell is an empty text. The user can name the format. Otherwise one bare `\N` identifies it,
unless the file has a quoted header or other backslashes. If it also has quoted cells, the user must decide.
Without `\N`, a dump does not differ from CSV with backslashes in its texts, so they are kept and the user is told.

Source: PostgreSQL's documentation of COPY, "Text Format".
"""

from __future__ import annotations

import contextlib
import csv
import dataclasses
import re
from collections.abc import Iterable, Iterator
from typing import Final

from pytikv.errors import InvalidArgument
from pytikv.transfer.csv_rows import Note, allow_large_cells
from pytikv.transfer.opening import Source

_NULL: Final = re.compile(r"(?:^|\t)\\N(?=[\t\r\n]|$)")
_END: Final = re.compile(r"\\\.[\r\n]*")
"""The line with which pg_dump ends the rows of a table."""
_QUOTED: Final = re.compile(r'(?:^|\t)"[^\t]*"(?=[\t\r\n]|$)')
_ALL_QUOTED: Final = re.compile(r'"[^\t]*"(?:\t"[^\t]*")+\s*')
_PAIR: Final = re.compile(r"\\(.?)", re.DOTALL)
_ESCAPES: Final = {"b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t", "v": "\v", "0": "\0"}
_ESCAPED: Final = frozenset((*_ESCAPES, "\\", "N", "\t", "\r", "\n"))
_CELL: Final = re.compile(r"\t([^\t\\]*(?:\\.[^\t\\]*)*)(\\?)", re.DOTALL)
"""A cell with the tab before it. The last one of a file may end in a lone backslash."""
_UNCLEAR: Final = re.compile(r'"|\\(?!N[\t\r\n])|(?:^|\t)(?:NULL)?(?:[\t\r\n]|$)')
"""Marks lines that CSV would read differently."""
_DOUBT: Final = "line {} is read as CSV, without unescaping: if this is the text dump of a database, pass format='dump'"


def read_dump(
    source: Source, note: Note, delimiter: str | None = None, *, null: str | None = None, is_dump: bool = False
) -> Source:
    """Convert a dump to CSV with tabs and set its `null`. Other text stays. `note` receives remarks for the user.

    `delimiter`, `null` and `is_dump` are the user's options. Only `is_dump` makes standard input a dump, because it
    cannot be read twice. Raises InvalidArgument if the options conflict, or if the user must decide.
    """
    if delimiter not in (None, "\t") or null not in (None, r"\N"):
        if is_dump:
            raise InvalidArgument(r"a dump has tabs between cells and \N for null: name no other delimiter or null")
        return source
    if is_dump:
        return _converted(source)
    if source.again is None:
        return dataclasses.replace(source, convert=lambda lines: _watched(lines, note, null))
    return _detected(source, note, delimiter, null)


def _detected(source: Source, note: Note, delimiter: str | None, null: str | None) -> Source:
    assert source.again is not None
    with contextlib.closing(source.again()) as again:
        has_null, quoted, doubtful = _look_at(again.lines(), null)
    if has_null:
        with contextlib.closing(source.again()) as again:
            has_null = _has_null_cell(again.lines())
    if has_null and quoted:
        both = rf"the file has \N, like the text dump of a database, but line {quoted} has a cell in quotes, like CSV"
        if delimiter is None:
            raise InvalidArgument(f"{both}: pass delimiter='tab' if it is CSV, or else pass format='dump'")
        note(f"{both}: it is read as CSV; if it is a dump, pass format='dump'")
    elif has_null:
        note(r"the file is read as the text dump of a database: \N is null, and \t, \n and \\ are unescaped")
        return _converted(source)
    elif doubtful:
        note(_DOUBT.format(doubtful))
    return source


def _converted(source: Source) -> Source:
    reopen = source.again
    again = None if reopen is None else lambda: _converted(reopen())
    return dataclasses.replace(source, convert=csv_lines, again=again, may_escape_quotes=False, null=r"\N")


def _look_at(lines: Iterable[str], null: str | None) -> tuple[bool, int, int]:
    """Return whether a dump's null occurs, the first line with a quoted cell, and the first doubtful one."""
    has_null, quoted, doubtful = False, 0, 0
    for number, line in enumerate(lines, 1):
        if number == 1 and not _may_begin_dump(line):
            return False, 0, 0
        if not quoted and '"' in line and _QUOTED.search(line):
            quoted = number
        if not doubtful and _is_doubtful(line, null):
            doubtful = number
        if "\\" not in line or _END.fullmatch(line):
            continue
        if not _ESCAPED.issuperset(_PAIR.findall(line)):
            return False, 0, 0
        has_null = has_null or _NULL.search(line) is not None
    return has_null, quoted, doubtful


def _may_begin_dump(line: str) -> bool:
    return "\t" in line and not _ALL_QUOTED.fullmatch(line)


def _is_doubtful(line: str, null: str | None) -> bool:
    """Tell whether a line is worth a remark. Quoted cells are usual in CSV, unless the user expects a dump's null."""
    if null and '"' in line and _QUOTED.search(line):
        return True
    return "\\" in line and "\\" in _QUOTED.sub("", line)


def _has_null_cell(lines: Iterable[str]) -> bool:
    """Tell whether a whole cell is null if the text is read as CSV. Invalid CSV counts as having one."""
    allow_large_cells()
    try:
        return any(r"\N" in cells for cells in csv.reader(lines, delimiter="\t", strict=True))
    except csv.Error:
        return True


def _watched(lines: Iterator[str], note: Note, null: str | None) -> Iterator[str]:
    """Yield the lines of a stream, and report the first doubtful one."""
    is_watching = False
    for number, line in enumerate(lines, 1):
        if number == 1:
            is_watching = _may_begin_dump(line)
        if is_watching and _is_doubtful(line, null):
            note(_DOUBT.format(number))
            is_watching = False
        yield line


def csv_lines(lines: Iterable[str]) -> Iterator[str]:
    """Convert the lines of a dump to CSV with tabs. A record over several lines follows empty lines in their place."""
    kept, has_ended = "", False
    for line in lines:
        text = kept + line
        body = text.rstrip("\r\n")
        has_ended = body == "\\." or (has_ended and not body)
        if has_ended:
            yield "\n"
        elif body != text and (len(body) - len(body.rstrip("\\"))) % 2:  # the line end is escaped
            kept = text
            yield "\n"
        else:
            kept = ""
            yield _as_csv(body) + "\n" if _UNCLEAR.search(text) else text
    if kept:
        yield _as_csv(kept)


def _as_csv(record: str) -> str:
    return "\t".join([_csv_cell(text, lone) for text, lone in _CELL.findall("\t" + record)])


def _csv_cell(text: str, lone_backslash: str) -> str:
    if lone_backslash:
        return _quoted(text + lone_backslash)
    return text if text == r"\N" else _quoted(_PAIR.sub(_unescaped, text))


def _unescaped(match: re.Match[str]) -> str:
    return _ESCAPES.get(match[1], match[1])


def _quoted(text: str) -> str:
    return '"' + text.replace('"', '""') + '"'
