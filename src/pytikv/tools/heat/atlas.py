"""The key ranges that have a name, such as the rows and indexes of a table. No I/O."""

import contextlib
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from typing import Any, Final, NamedTuple

from pytikv.codec import memcomparable
from pytikv.codec.api import ABOVE_ALL
from pytikv.codec.tuples import Desc, decode, encode, prefix_range
from pytikv.errors import InvalidArgument
from pytikv.files.escape import escape
from pytikv.model import Table
from pytikv.model.storage.layout import FIRST_SHARD
from pytikv.model.storage.location import GROUPS, TableLocation

_LISTED: Final = 3
_MAX_TEXT: Final = 64
_KEYSPACE_BYTES: Final = 4


class Label(NamedTuple):
    """The name of a range: `shop`, `order`, `index customer`. The keyspace is empty if there is only the default."""

    keyspace: str
    name: str
    detail: str

    def __str__(self) -> str:
        named = f"{self.name} ({self.detail})" if self.detail else self.name
        return f"{self.keyspace}: {named}" if self.keyspace else named


def printable(text: str, limit: int = _MAX_TEXT) -> str:
    """Escape the characters that a terminal would obey or hide, and shorten a long text."""
    shown = "".join(one if one.isprintable() else ascii(one)[1:-1] for one in text[: limit + 1])
    return shown if len(shown) <= limit else f"{shown[: limit - 3]}..."


def listed(names: Iterable[str]) -> str:
    """Join the first distinct names, and count the others."""
    distinct = list(dict.fromkeys(names))
    shown = ", ".join(map(printable, distinct[:_LISTED]))
    return f"{shown} and {len(distinct) - _LISTED:,} more" if len(distinct) > _LISTED else shown


class Atlas:
    """The known parts, which do not overlap. With API v2, `keyspaces` names the ranges in which no part is known."""

    def __init__(self, parts: Iterable[NamedRange] = (), keyspaces: Atlas | None = None) -> None:
        self.parts = sorted(parts, key=lambda part: part.start)
        self._keyspaces = keyspaces
        self._names_keyspaces = any(part.keyspace != "DEFAULT" for part in (keyspaces or self).parts)
        self._starts = [part.start for part in self.parts]
        self._ends = [part.end for part in self.parts]

    def parts_in(self, start: bytes, end: bytes) -> Sequence[NamedRange]:
        """Return the parts that overlap a range. Catalogs are tiny, so they count only if there is nothing else."""
        found = self.parts[bisect_right(self._ends, start) : bisect_left(self._starts, end)]
        if not found and self._keyspaces is not None:
            return self._keyspaces.parts_in(start, end)
        return [part for part in found if part.detail != CATALOG] or found

    def label(self, start: bytes, end: bytes) -> Label:
        """Return the name of a range. It lists all that the range contains."""
        parts = self.parts_in(start, end)
        keyspace = listed(part.keyspace for part in parts) if self._names_keyspaces else ""
        if len({(part.keyspace, part.name, part.place) for part in parts}) == 1:
            return Label(keyspace, printable(parts[0].name), listed(part.detail for part in parts))
        return Label(keyspace, listed(part.name for part in parts) or "other keys", "")

    def keys(self, start: bytes, end: bytes) -> str:
        """Describe which keys of its parts a range has. Empty if it has all."""
        parts = self.parts_in(start, end)
        first, last = (parts[0], parts[-1]) if parts else (NamedRange(b"", END, ""),) * 2
        words = [f"from {self._key(start, first)}"] if start > first.start else []
        if end < last.end:
            words.append(f"up to {self._key(end, last)}")
        elif words:
            words.append("to the end")
        return " ".join(words)

    def _key(self, border: bytes, part: NamedRange) -> str:
        # Raw keys of API v1 are the only borders that are not encoded.
        with contextlib.suppress(ValueError):
            border = memcomparable.decode(border)[0][_KEYSPACE_BYTES if part.keyspace and self._keyspaces else 0 :]
        if part.head and part.place is not None and not part.place.is_text and border.startswith(part.head):
            # A store may split a region in the middle of a value.
            with contextlib.suppress(InvalidArgument, ValueError):
                return printable(_values(decode(border[len(part.head) :]), is_sharded=part.shards > 0))
        return printable(escape(border[:_MAX_TEXT]))


def _values(values: Sequence[object], *, is_sharded: bool) -> str:
    plain = [value.value if isinstance(value, Desc) else value for value in values]
    texts = [repr(value) if isinstance(value, (str, bytes)) else str(value) for value in plain]
    if is_sharded and plain and isinstance(plain[0], int):
        texts[0] = f"shard {plain[0] - FIRST_SHARD}"
    return texts[0] if len(texts) == 1 else f"({', '.join(texts)})"


# --- parts ------------------------------------------------------------------------------------------------------------
# The key ranges that have a name: the rows and indexes of a table, and the keys between tables.
#
# `docs/reference/table-format.md` describes the keys.

END: Final = ABOVE_ALL
"""Stands for the open end of the last region."""
CATALOG: Final = "catalog"


class NamedRange(NamedTuple):
    """A range of keys with a name.

    Attributes:
        start: Like `end`, a user's key in what `table_parts` returns, and a region border in an `Atlas`.
        name: The name of the table, or what the keys are.
        detail: Which part of the table, such as `rows`.
        place: Of the table. None for other keys.
        head: What comes before the shard and the values in the user's keys.
        index_name: The name of the index, if the part is one.
    """

    start: bytes
    end: bytes
    name: str
    detail: str = ""
    keyspace: str = ""
    place: TableLocation | None = None
    head: bytes = b""
    index_name: str = ""
    shards: int = 0


def table_parts(place: TableLocation, indexes: Iterable[str], shards: int, *, has_groups: bool) -> list[NamedRange]:
    """Return the parts of a table, sorted."""

    def part(head: bytes, detail: str, index: str = "") -> NamedRange:
        start, end = prefix_range(head)
        start += encode((FIRST_SHARD,)) if shards else b""
        return NamedRange(start, end, place.name, detail, place=place, head=head, index_name=index, shards=shards)

    parts = [part(place.index_head(name), f"index {name}", name) for name in indexes]
    parts.append(part(place.rows_head, "rows"))
    if place.is_text:
        return sorted(parts)
    if has_groups:
        parts.append(part(place.head + GROUPS, "field groups"))
    parts.append(NamedRange(place.catalog_key, place.head + b"\xff", place.name, CATALOG, place=place))
    return sorted(parts)


def split_keys_of(table: Table[Any]) -> list[bytes]:
    """Return the keys at which regions must begin, so that each part and shard of a table has its own."""
    schema, keys = table.schema, set[bytes]()
    for part in table_parts(schema.place, schema.indexes, schema.shards, has_groups=bool(schema.groups)):
        keys.add(part.start)
        keys.update(part.head + encode((FIRST_SHARD + shard,)) for shard in range(part.shards))
        # With tuple keys, a part is followed by the next part of its table, and the last by the catalog.
        if schema.is_text:
            keys.add(part.end)
    return sorted(keys)
