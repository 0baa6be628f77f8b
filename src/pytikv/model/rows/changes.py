"""The keys to write and delete when a row changes. No I/O.

Index entries that stay the same are not written again. `Changes.exclusive` holds the unique entries that are new to the
row; the caller must check that no other row has them.
"""

from __future__ import annotations

import dataclasses
import operator
from collections.abc import Callable, Sequence
from typing import Any, Final, Generic, TypeVar

from pytikv.model.storage.layout import Entry

R = TypeVar("R")

_key_of: Final[Callable[[Entry], bytes]] = operator.attrgetter("key")


@dataclasses.dataclass(slots=True)
class NewRow(Generic[R]):
    """A row to write. `puts` has everything to store: the values of the row, and its index entries."""

    record: R
    key: tuple[Any, ...]
    encoded_key: bytes
    row_key: bytes
    puts: dict[bytes, bytes]
    entries: list[Entry]
    size: int
    """The bytes of its values and declared entries, with their keys."""
    has_new_id: bool = False
    """Whether its id comes from the table's sequence. Such a row never replaces another."""
    revision: int | None = None
    """The revision that the stored row must have (see `revisions`). None: any."""
    unset_field: str = ""
    """The field of the key that would number the row, if it still has its default None. Such a row replaces none."""


@dataclasses.dataclass(slots=True)
class Changes:
    """Keys to write and to delete for one row, and the entries that the row had before."""

    encoded_key: bytes
    before: Sequence[Entry]
    puts: dict[bytes, bytes]
    deletes: list[bytes]
    exclusive: list[Entry]


def removing(encoded_key: bytes, places: Sequence[bytes], before: Sequence[Entry]) -> Changes:
    """Return the changes that delete a row, with its values at `places` and the entries `before`."""
    return Changes(encoded_key, before, {}, [*places, *map(_key_of, before)], [])


def replacing(before: Sequence[Entry], new: NewRow[Any]) -> Changes:
    """Return the changes that replace a row with the entries `before` by `new`. They may share `new.puts`."""
    if not before:
        return Changes(new.encoded_key, before, new.puts, [], [entry for entry in new.entries if entry.is_exclusive])
    held = {entry.key: entry.value for entry in before}
    return Changes(
        new.encoded_key,
        before,
        {key: value for key, value in new.puts.items() if held.get(key) != value},
        [key for key in held if key not in new.puts],
        [entry for entry in new.entries if entry.is_exclusive and entry.key not in held],
    )
