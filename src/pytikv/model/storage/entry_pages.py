"""Decode a page of index entries column by column. No I/O. `layout` describes the format of entries.

An entry contains the encoded key of its row, so finding the row decodes nothing. Of the indexed values, only those that
a query returns are decoded.
"""

import functools
import itertools
from collections.abc import Sequence
from typing import Any, Final

from pytikv.errors import InvalidArgument
from pytikv.model.errors import RowError
from pytikv.model.storage.layout import Layout
from pytikv.model.storage.table_schema import IndexSchema, Part
from pytikv.model.storage.text_layout import TextLayout
from pytikv.model.storage.tuple_pages import Pieces, cut, decode_column

_NO_KEY: Final = b"\x01\x00"
"""How the value of an entry begins if the row's key is in the entry's key."""
_COVERED: Final = _NO_KEY + b"\x01"
_WITH_KEY: Final = b"\x01\x05"


class EntryPage:
    """A non-empty page of key-value pairs of one index. `head_size` is the length of their head and shard.

    The methods raise RowError for an unreadable entry.
    """

    def __init__(
        self, layout: Layout, index: IndexSchema, found: Sequence[tuple[bytes, bytes]], head_size: int
    ) -> None:
        self._layout = layout
        self.index = index
        self.pairs = found
        self._head_size = head_size
        self._keys, self._values = zip(*found, strict=True)
        least, most = min(self._values)[:3], max(self._values)[:3]
        self._head = least if least == most else b""
        """The first bytes of all values, if they are the same."""
        self._is_text = layout.schema.is_text
        self._halves: list[Sequence[bytes]] | None = None

    def __len__(self) -> int:
        return len(self.pairs)

    @property
    def encoded_keys(self) -> Sequence[bytes]:
        """The encoded primary key of each entry's row."""
        return self._values_and_keys()[1]

    def _values_and_keys(self) -> list[Sequence[bytes]]:
        """Return two columns: the encoded indexed values (empty with text keys), and the encoded primary keys."""
        if self._halves is None:
            if self._is_text:
                self._halves = [[], [self._encoded_key(key, value) for key, value in self.pairs]]
            else:
                middle = len(self.index.parts)
                self._halves = self._cut(((0, middle), (middle, middle + len(self._layout.schema.key))))
        return self._halves

    def _cut(self, pieces: Pieces) -> list[Sequence[bytes]]:
        """Return a column for each of `pieces`, which count the index's parts and then those of the row's key."""
        tuples: Sequence[bytes] = self._keys
        if not self._head.startswith(_NO_KEY):
            tuples = [key if value[:2] == _NO_KEY else key + self._encoded_key(key, value) for key, value in self.pairs]
        try:
            return cut(tuples, self._head_size, len(self.index.parts) + len(self._layout.schema.key), pieces)
        except InvalidArgument as error:
            raise self._layout.unreadable(self.index, error) from error

    def _encoded_key(self, key: bytes, value: bytes) -> bytes:
        """Return the encoded key of the row of a unique entry, or of any entry with text keys."""
        layout = self._layout
        # A nested tuple without None is encoded like the key itself.
        is_plain = not self._is_text and layout.is_key_plain and not self.index.covering
        if is_plain and value[:2] == _WITH_KEY and b"\0\xff" not in value:
            return value[2:-1]
        return layout.encoded_key(layout.read_entry(self.index, key, value)[0])

    def key_at(self, at: int) -> tuple[Any, ...]:
        """Return the decoded primary key of the row that entry number `at` points to."""
        return self._layout.read_entry(self.index, *self.pairs[at])[0]

    def belong_to(self, records: Sequence[Any]) -> bool:
        """Return True if each entry provably matches the record at its position in `records`. False means unknown.

        A record needs only the fields of the index.
        """
        layout, index = self._layout, self.index
        if index.each is not None or self._is_text:
            return False
        if index.where is not None and not all(layout.is_wanted(index, record) for record in records):
            return False
        try:
            values = list(map(layout.pickers[index.name], records))
            distinct = set(values)
            encoded = dict(zip(distinct, layout.encoding.encode_all(index, distinct), strict=True))
        except RowError, TypeError:
            return False
        return list(map(encoded.__getitem__, values)) == list(self._values_and_keys()[0])

    def columns(self, fields: tuple[str, ...]) -> dict[str, Sequence[Any]]:
        """Return a column of decoded values for each of `fields`, which must be in the index or the primary key."""
        layout, index = self._layout, self.index
        if isinstance(layout, TextLayout):
            rows = [(*layout.entry_values(index, key), *self.key_at(at)) for at, (key, _) in enumerate(self.pairs)]
            held = dict(zip((*index.fields, *layout.schema.key_fields), zip(*rows, strict=True), strict=True))
            return {field: held[field] for field in fields}
        wanted, pieces = _pieces(index.parts + layout.schema.key, fields)
        columns = self._cut(pieces)
        try:
            return dict(zip(wanted, map(decode_column, columns), strict=True))
        except InvalidArgument as error:
            raise layout.unreadable(index, error) from error

    def covered(self) -> Sequence[bytes | None]:
        """Return the encoded covered fields of each entry, or None for an entry without them."""
        if self._head == _COVERED:
            # Within the fields, ff follows each zero byte. So only the end of a value matches the separator.
            escaped = b"".join([b"\0", *self._values, _COVERED]).split(b"\0" + _COVERED)[1:-1]
            if len(escaped) == len(self._values):
                return list(map(bytes.replace, escaped, itertools.repeat(b"\0\xff"), itertools.repeat(b"\0")))
        return [self._layout.read_entry(self.index, key, value)[1] for key, value in self.pairs]


@functools.lru_cache(256)
def _pieces(parts: tuple[Part, ...], fields: tuple[str, ...]) -> tuple[list[str], Pieces]:
    """Return `fields` in the order of `parts`, and for each field its range of parts for `cut`."""
    names = [part.field for part in parts]
    wanted = sorted(set(fields), key=names.index)
    return wanted, tuple((at, at + 1) for at in map(names.index, wanted))
