"""Escape the CSV values that a spreadsheet would run as formulas, in a way that a load can undo. No I/O.

A spreadsheet runs a cell that begins with `=`, `+`, `-` or `@` as a formula, whether it is quoted or not. An apostrophe
before the cell prevents that. Source: OWASP, "CSV Injection".

A value that already has apostrophes before a formula gets one more, so that a load can always remove exactly one.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import Final

from pytikv.files.csv_rows import BadRow, Chunk, Note, QuotedText

_FORMULA: Final = re.compile(r"\s*[=+\-@]")
_NUMBER: Final = re.compile(r"[+-](?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?")
_TO_KEEP: Final = "to keep it, pass spreadsheet=False"


def is_formula(text: str) -> bool:
    """Return True if a spreadsheet would run `text` as a formula."""
    return _FORMULA.match(text) is not None and _NUMBER.fullmatch(text) is None


def escape_formula(text: str) -> str:
    """Put an apostrophe before `text` if it is a formula, or a formula after apostrophes.

    >>> [marked(text) for text in ("=A1", "'=A1", "'t Hooft", "-5")]
    ["'=A1", "''=A1", "'t Hooft", '-5']
    """
    return "'" + text if is_formula(text.lstrip("'")) else text


def hex_escape_formula(text: str) -> str:
    r"""Escape the first character of a formula as `\xNN`. Use it for the output of `escape`; `unescape` undoes both.

    >>> print(escaped("=A1"))
    \x3dA1
    """
    return f"\\x{ord(text[0]):02x}{text[1:]}" if is_formula(text) else text


def unescape_formulas(chunks: Iterable[Chunk | BadRow], nulls: frozenset[str], note: Note) -> Iterator[Chunk | BadRow]:
    """Undo `escape_formula` in all cells, and note the first line that changes.

    A cell that equals one of the null markers `nulls` after unescaping stays a string.
    """
    is_reported = False
    for chunk in chunks:
        if not isinstance(chunk, BadRow) and "'" in "".join(map("".join, chunk[1])):
            for line, cells in zip(*chunk, strict=True):
                plain = [_unescape_formula(cell, nulls) if cell[:1] == "'" else cell for cell in cells]
                if not is_reported and plain != cells:
                    note(f"from line {line} on, an apostrophe before a formula is removed: {_TO_KEEP}")
                    is_reported = True
                cells[:] = plain
        yield chunk


def _unescape_formula(cell: str, nulls: frozenset[str]) -> str:
    is_null = type(cell) is str and cell in nulls
    if is_null or not is_formula(cell.lstrip("'")):
        return cell
    text = cell[1:]
    return QuotedText(text) if text in nulls else text
