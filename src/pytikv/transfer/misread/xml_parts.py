"""Read the XML in the archive of a workbook."""

from __future__ import annotations

import re
from typing import IO, Final
from xml.etree import ElementTree

__all__ = ["attributes", "contains", "local_name"]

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


def local_name(name: str) -> str:
    """Return a name without its namespace."""
    return name.rpartition("}")[2]


def attributes(element: ElementTree.Element) -> dict[str, str]:
    """Return the attributes of an element by their local names."""
    return {local_name(name): value for name, value in element.items()}
