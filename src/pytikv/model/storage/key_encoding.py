"""How the values of a table's key or of an index become bytes, and which ranges of these bytes hold some values.

All keys here lack the head that `layout` puts before them, which names the table, the index and the shard. No I/O.
"""

import enum
from collections.abc import Collection, Iterable, Sequence
from typing import Any, Final

from pytikv.codec import tuples
from pytikv.codec.tuples import Desc, part_ends, prefix_range
from pytikv.errors import InvalidArgument
from pytikv.model.errors import shown
from pytikv.model.records.classes import Records
from pytikv.model.storage.table_schema import DeclaredTable, IndexSchema, Part

_INT_ENDS: Final = (-(2**2048), 2**2048)
"""Ints with the lowest and the highest type code."""

Range = tuple[bytes, bytes]
"""A half-open range of keys, with or without their head."""


class End(enum.Enum):
    """A sentinel that sorts before or after all values of a key part. Text keys use the enum's values."""

    FIRST = "\0"
    LAST = "\U0010ffff"


def path_name(index: IndexSchema | None) -> str:
    """Return the name of `index` for messages, or "the key" if it is None."""
    return "the key" if index is None else f"index {index.name!r}"


def without_desc(values: Iterable[Any]) -> tuple[Any, ...]:
    """Return `values` with their `Desc` wrappers removed."""
    return tuple([value.value if isinstance(value, Desc) else value for value in values])


class KeyEncoding:
    """Encodes values and ranges for a table with tuple keys. An `index` of None stands for the primary key."""

    def __init__(self, schema: DeclaredTable, records: Records[Any]) -> None:
        self._schema = schema
        self._records = records
        paths = [(None, schema.key), *((name, index.parts) for name, index in schema.indexes.items())]
        flags = {name: tuple(part.is_descending for part in parts) for name, parts in paths}
        self._descending = {name: of_parts for name, of_parts in flags.items() if any(of_parts)}
        """Which parts are descending, by the name of each index that has such a part. None stands for the key."""

    def parts_of(self, index: IndexSchema | None) -> tuple[Part, ...]:
        """Return the parts of an index, or of the key (None)."""
        return self._schema.key if index is None else index.parts

    def encode(self, index: IndexSchema | None, values: Sequence[Any]) -> bytes:
        """Encode the leading values of an index, or of the table's key if `index` is None. Raises RowError."""
        descending = self._descending.get(None if index is None else index.name)
        try:
            return tuples.encode_ordered(values, descending) if descending else tuples.encode(values)
        except InvalidArgument as error:
            if descending:
                values = [Desc(value) if flag else value for value, flag in zip(values, descending, strict=False)]
            raise self._records.error(f"cannot store {shown(tuple(values))} in {path_name(index)}: {error}") from error

    def encode_all(self, index: IndexSchema | None, rows: Collection[Sequence[Any]]) -> list[bytes]:
        """Like `encode`, for each sequence of values in `rows`."""
        try:
            return tuples.encode_all(rows, self._descending.get(None if index is None else index.name, ()))
        except InvalidArgument:
            pass  # the call below names the value
        return [self.encode(index, values) for values in rows]

    # --- ranges -------------------------------------------------------------------------------------------------------

    def serves_range(self, index: IndexSchema | None, part: Part) -> bool:
        """Return True if keys sort like the values of `part`, so that a range condition on it is one key range."""
        return True

    def serves_prefix(self, index: IndexSchema | None, part: Part) -> bool:
        """Return True if the values of `part` that start with a given string form one key range."""
        return not part.is_descending

    def equals(self, index: IndexSchema | None, values: Sequence[Any]) -> Range:
        """Return the range of keys whose first parts have these values."""
        return prefix_range(self.encode(index, values))

    def equal_ranges(self, index: IndexSchema | None, rows: Collection[Sequence[Any]]) -> list[Range]:
        """Like `equals`, for each sequence of values in `rows`."""
        return [(key, key + b"\xff") for key in self.encode_all(index, rows)]

    def leading_size(self, index: IndexSchema | None, key: bytes, count: int) -> int:
        """Return the number of bytes that the first `count` parts take in a key without its head. Raises RowError."""
        try:
            return [0, *part_ends(key)][count]
        except (InvalidArgument, IndexError) as error:
            raise self._records.error(f"has an unreadable key in {path_name(index)}: {shown(key)}") from error

    def lacks_terminator(self, index: IndexSchema | None, count: int) -> bool:
        """Return True if nothing ends the first `count` parts of a key, so that a longer key has other values."""
        return False

    def between(self, index: IndexSchema | None, before: Sequence[Any], low: Any, high: Any) -> Range:
        """Return the range of keys whose first parts equal `before`, and whose next part is in [`low`, `high`).

        None leaves that side open. A stored None sorts first and is in no range that has a bound.
        """
        if low is None and high is None:
            return self.equals(index, before)
        # An open end is at the stored None on the low side, and at the end of all values on the high side.
        low_start, low_end = self.equals(index, [*before, low])
        high_start, high_end = self.equals(index, before if high is None else [*before, high])
        if self.parts_of(index)[len(before)].is_descending:
            # The high bound comes first. It is excluded, with all keys that begin with it.
            start = high_start if high is None else high_end
            end = low_start if low is None else low_end
        else:
            start = low_end if low is None else low_start
            end = high_end if high is None else high_start
        return start, end

    def of_class(self, index: IndexSchema | None, before: Sequence[Any], sample: object) -> Range:
        """Return the range of keys that begin with the values `before`, followed by a value of `sample`'s class."""
        head = self.encode(index, before)
        # The first byte of a part is the code of its class. Bools and ints have several codes.
        ends = (False, True) if isinstance(sample, bool) else _INT_ENDS if isinstance(sample, int) else (sample,)
        codes = [self.encode(index, [*before, value])[len(head)] for value in ends]
        return head + bytes((min(codes),)), head + bytes((max(codes) + 1,))

    def beginning(self, index: IndexSchema | None, before: Sequence[Any], text: Any) -> Range:
        """Return the range of keys whose first parts equal `before`, and whose next part starts with `text`."""
        low = self.encode(index, [*before, text])[:-1]  # without the terminator
        # The next byte is anything but the terminator 00, or 00 ff for a zero byte in the text.
        cut = low.rstrip(b"\xff")
        return low, cut[:-1] + bytes((cut[-1] + 1,))

    # --- positions: stored keys without their head --------------------------------------------------------------------

    def values_in(self, index: IndexSchema | None, position: bytes, fields: Collection[str]) -> dict[str, Any]:
        """Decode the values of `fields` from `position`, a key without its head. Unique entries lack the row's key."""
        parts = self._schema.key if index is None else (*index.parts, *self._schema.key)
        pairs = zip(parts, without_desc(tuples.decode(position)), strict=False)
        return {part.field: value for part, value in pairs if part.field in fields}

    def position_of(self, index: IndexSchema, values: Sequence[Any], encoded_key: bytes | None) -> bytes:
        """Return the key, without its head, of the entry with `values`, each of which may be an `End`.

        `encoded_key` is the row's key, or None for a unique entry.
        """
        pieces = []
        for part, value in zip(index.parts, values, strict=True):
            if isinstance(value, End):
                pieces.append(tuples.encode((None if value is End.FIRST else Desc(None),)))
            else:
                pieces.append(tuples.encode((Desc(value) if part.is_descending else value,)))
        return b"".join(pieces) + (encoded_key or b"")
