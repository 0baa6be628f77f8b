"""The key ranges that have a name: the rows and indexes of a table, and the keys between tables. No I/O.

`docs/reference/table-format.md` describes the keys.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from pytikv.codec.api import ABOVE_ALL
from pytikv.model import Table
from pytikv.model.storage.layout import FIRST_SHARD
from pytikv.model.storage.place import GROUPS, Place
from pytikv.model.storage.tuples import encode, prefix_range

END: Final = ABOVE_ALL
"""Stands for the open end of the last region."""
CATALOG: Final = "catalog"


class Part(NamedTuple):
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
    place: Place | None = None
    head: bytes = b""
    index_name: str = ""
    shards: int = 0


def table_parts(place: Place, indexes: Iterable[str], shards: int, *, has_groups: bool) -> list[Part]:
    """Return the parts of a table, sorted."""

    def part(head: bytes, detail: str, index: str = "") -> Part:
        start, end = prefix_range(head)
        start += encode((FIRST_SHARD,)) if shards else b""
        return Part(start, end, place.name, detail, place=place, head=head, index_name=index, shards=shards)

    parts = [part(place.index_head(name), f"index {name}", name) for name in indexes]
    parts.append(part(place.rows_head, "rows"))
    if place.is_text:
        return sorted(parts)
    if has_groups:
        parts.append(part(place.head + GROUPS, "field groups"))
    parts.append(Part(place.catalog_key, place.head + b"\xff", place.name, CATALOG, place=place))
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
