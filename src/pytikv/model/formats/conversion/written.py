"""The result that the writers of all formats give to an export."""

from __future__ import annotations

from typing import NamedTuple


class Written(NamedTuple):
    """How the writing of some rows has ended."""

    last_key: bytes | None
    """The stored key up to which all rows are written, or None if no row is left."""
    formulas: int = 0
