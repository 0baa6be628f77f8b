"""Escape the CSV values that a spreadsheet would run as formulas, in a way that a load can undo. No I/O.

A spreadsheet runs a cell that begins with `=`, `+`, `-` or `@` as a formula, whether it is quoted or not. An apostrophe
before the cell prevents that. Source: OWASP, "CSV Injection".

A value that already has apostrophes before a formula gets one more, so that a load can always remove exactly one.

In many countries, a spreadsheet splits a line at semicolons. It then ignores the quotes around a cell of a file with
commas, so a formula can also begin inside a value, after a semicolon or a line break. Such a formula gets the mark `~'`
by the same rule. An apostrophe alone would not do, because other files have texts such as `'+';'-'`. Lines often begin
with `-`, `+` or `@`, as in lists and phone numbers, so these are marked only if they call a function or a program.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from pytikv.files.csv_rows import BadRow, Chunk, Note, QuotedText

_FORMULA: Final = re.compile(r"\s*[=+\-@]")
_NUMBER: Final = re.compile(r"[+-](?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?")
_MARK: Final = "~'"
# The quotes of a value are doubled in the file, and a spreadsheet reads the first two as an empty quoted string.
_BLANKS: Final = r'(?:[^\S\r\n]|")*+'
_PIECE: Final = rf"(?!{_NUMBER.pattern}(?:[;\r\n]|\Z)){_BLANKS}[=+\-@]"
_LINE: Final = rf"{_BLANKS}(?:=|[+\-@][^;\r\n]*?(?:\w\(|\|))"
_MARKS: Final = f"(?:{_MARK})*+"
_INNER_FORMULA: Final = re.compile(rf"(?:(?<=;)(?={_PIECE})|(?<=[\r\n])(?={_LINE})).")
_BEFORE_MARKS: Final = re.compile(rf"(?:(?<=;)(?={_MARKS}{_PIECE})|(?<=[\r\n])(?={_MARKS}{_LINE}))")
_FIRST_MARK: Final = re.compile(_BEFORE_MARKS.pattern + _MARK)
_TO_KEEP: Final = "to keep it, pass spreadsheet=False"


def is_formula(text: str) -> bool:
    """Return True if a spreadsheet would run `text` as a formula."""
    return _FORMULA.match(text) is not None and _NUMBER.fullmatch(text) is None


def has_formula(text: str) -> bool:
    """Return True if `text` is a formula, or has one after a semicolon or a line break."""
    return is_formula(text) or (_may_be_split(text) and _INNER_FORMULA.search(text) is not None)


def _may_be_split(text: str) -> bool:
    # This is many times faster than the patterns, which look behind each character.
    return ";" in text or "\n" in text or "\r" in text


def escape_formula(text: str) -> str:
    """Put an apostrophe before `text` if it is a formula or a formula after apostrophes, and mark those inside it.

    >>> [escape_formula(text) for text in ("=A1", "'=A1", "'t Hooft", "-5", "sum;=A1")]
    ["'=A1", "''=A1", "'t Hooft", '-5', "sum;~'=A1"]
    """
    if is_formula(text.lstrip("'")):
        text = "'" + text
    return _BEFORE_MARKS.sub(_MARK, text) if _may_be_split(text) else text


def hex_escape_formula(text: str) -> str:
    r"""Escape the first character of each formula as `\xNN`. Use it for the output of `escape`; `unescape` undoes both.

    >>> print(hex_escape_formula("=A1;=B2"))
    \x3dA1;\x3dB2
    """
    if is_formula(text):
        text = _in_hex(text[0]) + text[1:]
    return _INNER_FORMULA.sub(lambda match: _in_hex(match[0]), text)


def _in_hex(character: str) -> str:
    return "".join(f"\\x{byte:02x}" for byte in character.encode())


def unescape_formulas(chunks: Iterable[Chunk | BadRow], nulls: frozenset[str], note: Note) -> Iterator[Chunk | BadRow]:
    """Undo `escape_formula` in all cells, and note the first line that changes.

    A cell that equals one of the null markers `nulls` after unescaping stays a string.
    """
    is_reported = False
    for chunk in chunks:
        if not isinstance(chunk, BadRow) and "'" in "".join(map("".join, chunk[1])):
            for line, cells in zip(*chunk, strict=True):
                plain = [_unescape_formula(cell, nulls) if "'" in cell else cell for cell in cells]
                if not is_reported and plain != cells:
                    note(f"from line {line} on, an apostrophe before a formula is removed: {_TO_KEEP}")
                    is_reported = True
                cells[:] = plain
        yield chunk


def _unescape_formula(cell: str, nulls: frozenset[str]) -> str:
    is_null = type(cell) is str and cell in nulls
    if is_null:
        return cell
    text = _FIRST_MARK.sub("", cell) if _MARK in cell else cell
    if text.startswith("'") and is_formula(text.lstrip("'")):
        text = text[1:]
    return QuotedText(text) if text in nulls else text
