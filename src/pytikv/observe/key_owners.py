"""The table and the index that a key belongs to, for errors, logs and metrics. Pure."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

Owner = tuple[str, str | None]
"""The name of a table, and that of an index or None."""

OWNER_FINDERS: Final[list[Callable[[bytes], Owner | None]]] = []
"""Functions that return what a key belongs to. `pytikv.model` adds its own when it is imported."""


def owner_of(key: bytes) -> Owner | None:
    """Return the table and the index that a key belongs to, or None."""
    return next(filter(None, (find(key) for find in OWNER_FINDERS)), None)


def shown_owner(owner: Owner | None) -> str:
    """Return the words that follow a key or range to name its table."""
    if owner is None:
        return ""
    table, index = owner
    return f" of table {table!r}" if index is None else f" of index {index!r} of table {table!r}"
