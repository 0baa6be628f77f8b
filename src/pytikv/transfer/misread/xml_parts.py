"""Read the XML in the archive of a workbook."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import IO, Any, Final
from xml.etree import ElementTree

__all__ = ["attributes", "contains", "local_name", "tags"]

_PIECE_BYTES: Final = 1 << 20
_LONGEST_MATCH: Final = 512


def contains(data: IO[bytes], pattern: re.Pattern[bytes]) -> bool:
    """Search the bytes of a member and close it. That is much faster than parsing them.

    Without a match the whole member is read, which verifies its checksum.
    """
    tail = b""
    with data:
        while piece := data.read(_PIECE_BYTES):
            if pattern.search(tail + piece):
                return True
            tail = piece[-_LONGEST_MATCH:]
    return False


def tags(data: IO[bytes], pattern: re.Pattern[bytes]) -> Iterator[Any]:
    """Yield the groups of a pattern that matches within one tag, and close the member. Faster than parsing it."""
    rest = b""
    with data:
        while piece := data.read(_PIECE_BYTES):
            whole, bracket, cut = (rest + piece).rpartition(b">")
            yield from pattern.findall(whole + bracket)
            # A text between tags may be long, and is not needed.
            rest = cut[cut.rfind(b"<") :][:_PIECE_BYTES]


def local_name(name: str) -> str:
    """Return a name without its namespace."""
    return name.rpartition("}")[2]


def attributes(element: ElementTree.Element) -> dict[str, str]:
    """Return the attributes of an element by their local names."""
    return {local_name(name): value for name, value in element.items()}
