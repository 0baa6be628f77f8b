"""The table and the index that a key belongs to, for errors, logs and metrics. Pure."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from typing import Final

Owner = tuple[str, str | None]
"""The name of a table, and that of an index or None."""

OWNER_FINDERS: Final[list[Callable[[bytes], Owner | None]]] = []
"""Functions that return what a key belongs to. `pytikv.model` adds its own when it is imported."""
RANGE_FINDERS: Final[list[Callable[[], Iterable[tuple[str, bytes, bytes]]]]] = []
"""Functions that return the key ranges of tables, each as the table's name, a start and an end."""


def owner_of(key: bytes) -> Owner | None:
    """Return the table and the index that a key belongs to, or None."""
    return next(filter(None, (find(key) for find in OWNER_FINDERS)), None)


def table_among(keys: Sequence[bytes]) -> str | None:
    """Return a table that has one of some sorted keys, or None. For many keys, this is far quicker than `owner_of`."""
    for find in RANGE_FINDERS:
        for table, start, end in find():
            if bisect_left(keys, start) < bisect_left(keys, end):
                return table
    return None


def shown_owner(owner: Owner | None) -> str:
    """Return the words that follow a key or range to name its table."""
    if owner is None:
        return ""
    table, index = owner
    return f" of table {table!r}" if index is None else f" of index {index!r} of table {table!r}"
