"""The table and the index that a key belongs to, and what else the client must know about tables. No I/O."""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from pytikv.errors import InvalidArgument

Owner = tuple[str, str | None]
"""The name of a table, and that of an index or None."""

OWNER_FINDERS: Final[list[Callable[[bytes], Owner | None]]] = []
"""Functions that return what a key belongs to. `pytikv.model` adds its own when it is imported."""
RANGE_FINDERS: Final[list[Callable[[], Iterable[tuple[str, bytes, bytes]]]]] = []
"""Functions that return the key ranges of tables, each as the table's name, a start and an end."""
METADATA_KEYS: Final[dict[bytes, str]] = {}
"""The catalog and schema keys of the declared tables, each with the name of its table."""
DELETE_LISTENERS: Final[list[Callable[[bytes, bytes | None], None]]] = []
"""Functions to call with the start and the end of a range that this process has deleted."""


def refuse_metadata(keys: Iterable[bytes]) -> None:
    """Raise InvalidArgument if one of `keys` holds the catalog or the schema of a declared table."""
    for key in filter(METADATA_KEYS.__contains__, keys):
        raise InvalidArgument(
            f"the key holds the catalog or the schema of table {METADATA_KEYS.get(key)!r}, so nothing was written: "
            "give your own keys a prefix that is not the name of a table. To copy a table, use pytikv copy"
        )


def note_deleted(start: bytes, end: bytes | None) -> None:
    """Make all clients of this process forget what they have cached about the tables in a deleted range."""
    for listener in DELETE_LISTENERS:
        listener(start, end)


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
