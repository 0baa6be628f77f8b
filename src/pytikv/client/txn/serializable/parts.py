"""Reads that use only a part of a value, such as some fields of a row. No I/O.

The caller knows the format of its values, and says what it has used with a function, a `Part`. The check calls that
function only if the bytes have changed. So a value that is kept costs no decoding unless somebody writes it.
"""

from __future__ import annotations

from typing import Protocol


class Part(Protocol):
    """What a read uses of a value. Two objects for the same part are equal, and have the same hash."""

    def __call__(self, value: bytes, /) -> bytes | None:
        """Return bytes that decide what the read makes of a value, or None if all of it may matter. Never raises."""
        ...


def existence(value: bytes) -> bytes:
    """The part of a read that only asks whether a key exists."""
    return b""


def is_same_part(part: Part, old: bytes, new: bytes) -> bool:
    """Tell whether two values would be read alike."""
    if old == new:
        return True
    before = part(old)
    return before is not None and before == part(new)
