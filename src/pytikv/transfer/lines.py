"""Read the lines of a text without ever holding more of one than a row may have."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Final, TextIO

from pytikv.errors import InvalidArgument

MAX_ROW_CHARS: Final = 64 << 20
"""The limit for a line, a cell of CSV and an object of JSON, like that for the largest message."""
_PIECE_CHARS: Final = 1 << 20


def too_long(what: str) -> InvalidArgument:
    """Return the error for something over the limit."""
    return InvalidArgument(f"{what} has more than {MAX_ROW_CHARS:,} characters, which is the limit for a row")


def bounded_lines(text: TextIO, first: int = 1) -> Iterator[str]:
    """Yield the remaining lines, whose numbers begin at `first`. Raises InvalidArgument for one that is too long."""
    number = first
    while line := text.readline(MAX_ROW_CHARS + 1):
        if len(line) > MAX_ROW_CHARS:
            raise too_long(f"line {number}")
        yield line
        number += 1


def first_lines(lines: Iterator[str], count: int) -> list[str]:
    """Return the next `count` lines, or fewer if they are long."""
    taken: list[str] = []
    chars = 0
    for line in itertools.islice(lines, count):
        taken.append(line)
        chars += len(line)
        if chars > _PIECE_CHARS:
            break
    return taken
