"""Take a page of index entries apart, column by column. No I/O. `layout` describes their form.

The key of an entry contains the encoded key of its row, so finding the row decodes nothing. Of the values in the key,
only those that a query returns are decoded, and equal ones only once.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any, Final

from pytikv.errors import InvalidArgument
from pytikv.model.errors import RowError
from pytikv.model.storage.layout import Layout
from pytikv.model.storage.table_schema import IndexSchema, Part
from pytikv.model.storage.tuples import decode_column, part_bounds

__all__ = ["EntryPage"]

_NO_KEY: Final = b"\x01\x00"
"""How the value of an entry begins if the row's key is in the entry's key."""
_COVERED: Final = _NO_KEY + b"\x01"
_WITH_KEY: Final = b"\x01\x05"


class EntryPage:
    """One or more entries of an index, as pairs of key and value. `head_size`: the length of the head of their `Span`.

    The constructor and the methods raise RowError for an unreadable entry.
    """

    def __init__(
        self, layout: Layout, index: IndexSchema, found: Sequence[tuple[bytes, bytes]], head_size: int
    ) -> None:
        self._layout = layout
        self._index = index
        self._found = found
        self._head_size = head_size
        self._keys = [key for key, _ in found]
        self._cuts: list[list[int]] = []
        if layout.schema.is_text:
            encoded_keys = [self._encoded_key(key, value) for key, value in found]
        else:
            self._cuts = self._cuts_of(self._keys, head_size, len(index.parts))
            encoded_keys = [
                key[end:] if value[:2] == _NO_KEY else self._encoded_key(key, value)
                for (key, value), end in zip(found, self._cuts[-1], strict=True)
            ]
        self.encoded_keys = encoded_keys
        """The keys of the rows. They are not checked: if a row is missing, `key_at` tells whether its key is valid."""

    def _cuts_of(self, encoded: Sequence[bytes], start: int, parts: int) -> list[list[int]]:
        """Return where the first parts of some tuples begin, and where the last of them ends."""
        try:
            return part_bounds(encoded, start, parts)
        except InvalidArgument as error:
            raise self._layout._unreadable(self._index, error) from error

    def _encoded_key(self, key: bytes, value: bytes) -> bytes:
        """Return the encoded key of the row of a unique entry, or of any entry with text keys."""
        layout = self._layout
        # A nested tuple without None is encoded like the key itself.
        is_plain = self._cuts and layout._is_key_plain and not self._index.covering
        if is_plain and value[:2] == _WITH_KEY and b"\0\xff" not in value:
            return value[2:-1]
        return layout.encoded_key(layout.read_entry(self._index, key, value)[0])

    def key_at(self, at: int) -> tuple[Any, ...]:
        """Return the key values of the row of an entry."""
        return self._layout.read_entry(self._index, *self._found[at])[0]

    def belong_to(self, records: Sequence[Any]) -> bool:
        """Tell whether each entry surely has the values of its record. A record needs only the fields of the index."""
        layout, index = self._layout, self._index
        if index.each is not None or not self._cuts:
            return False
        try:
            values = list(map(layout._pickers[index.name], records))
            encoded = {one: layout._encode(index.parts, one, "") for one in set(values)}
        except (RowError, TypeError):
            return False
        start = self._head_size
        return [encoded[one] for one in values] == [
            key[start:end] for key, end in zip(self._keys, self._cuts[-1], strict=True)
        ]

    def columns(self, fields: Collection[str]) -> dict[str, Sequence[Any]]:
        """Return the values of some fields of the index and of the table's key."""
        layout, index = self._layout, self._index
        if not self._cuts:
            rows = [(*layout.entry_parts(index, key)[0], *self.key_at(at)) for at, key in enumerate(self._keys)]
            return dict(zip((*index.fields, *layout.schema.key_fields), zip(*rows, strict=True), strict=True))
        found = self._columns(self._keys, self._cuts, index.parts, fields)
        if rest := [field for field in fields if field not in found]:
            keys = self.encoded_keys
            cuts = [*self._cuts_of(keys, 0, len(layout.schema.key) - 1), list(map(len, keys))]
            found |= self._columns(keys, cuts, layout.schema.key, rest)
        return found

    def _columns(
        self, encoded: Sequence[bytes], cuts: list[list[int]], parts: Sequence[Part], fields: Collection[str]
    ) -> dict[str, Sequence[Any]]:
        try:
            return {
                part.field: decode_column(
                    [data[low:high] for data, low, high in zip(encoded, *cuts[at : at + 2], strict=True)]
                )
                for at, part in enumerate(parts)
                if part.field in fields
            }
        except InvalidArgument as error:
            raise self._layout._unreadable(self._index, error) from error

    def covered(self) -> list[bytes | None]:
        """Return the encoded covered fields of each entry."""
        return [
            value[3:-1].replace(b"\0\xff", b"\0")
            if value[:3] == _COVERED and value[-1:] == b"\0"
            else self._layout.read_entry(self._index, key, value)[1]
            for key, value in self._found
        ]
