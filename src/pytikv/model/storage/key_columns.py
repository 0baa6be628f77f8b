"""The keys and index entries of many rows at once, column by column. No I/O.

The results equal those of `Layout` for each row, and take a third of the time. The table must pass `is_regular`.
"""

import zlib
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from pytikv.codec.tuples import Desc, encode, encode_each
from pytikv.model.storage.layout import BARE_ENTRY, ENTRY_HEAD, Layout, shard_parts
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.table_schema import IndexSchema, Part

Columns = Mapping[str, Sequence[Any]]
"""The values of some rows by field, in the form that keys use."""


class KeyColumns(NamedTuple):
    """The database keys of many rows. `entries` has a column of keys and a column of values for each index."""

    row_keys: Sequence[bytes]
    unsharded_keys: Sequence[bytes]
    entries: list[Sequence[bytes]]


def is_regular(layout: Layout) -> bool:
    """Return True if `key_columns` supports the table: tuple keys, no field groups, and only plain indexes."""
    schema = layout.schema
    if schema.is_text or schema.groups or layout.sees_records:
        return False
    return not any(index.each or index.covering for index in schema.indexes.values())


def key_fields(layout: Layout) -> list[str]:
    """Return the fields in the key and in the indexes."""
    indexed = [name for index in layout.schema.indexes.values() for name in index.fields]
    return list(dict.fromkeys([*layout.schema.key_fields, *indexed]))


def key_columns(layout: Layout, columns: Columns) -> KeyColumns:
    """Return the keys of the rows whose values are in `columns`. Raises InvalidArgument without naming the row."""
    schema = layout.schema
    encoded = _encoded(schema.key, columns)
    head = schema.place.rows_head
    row_keys = unsharded = [head + key for key in encoded]
    if schema.shards:
        row_keys = _sharded(head, schema.shards, encoded, encoded)
    entries: list[Sequence[bytes]] = []
    for index in schema.indexes.values():
        entries += _entries(layout, index, columns, columns, encoded)
    return KeyColumns(row_keys, unsharded, entries)


def entry_pairs(
    layout: Layout, index: IndexSchema, values: Sequence[tuple[Any, ...]], rows: Sequence[StoredRow]
) -> dict[bytes, bytes]:
    """Return the entries of `rows` in `index`, given the indexed `values` of each row. Raises InvalidArgument.

    The table need not pass `is_regular`, but the index must have one entry without covered fields for each row.
    """
    keys = dict(zip(layout.schema.key_fields, zip(*[row.key for row in rows], strict=True), strict=True))
    columns = dict(zip(index.fields, zip(*values, strict=True), strict=True))
    return dict(zip(*_entries(layout, index, columns, keys, [row.encoded_key for row in rows]), strict=True))


def _encoded(parts: Sequence[Part], columns: Columns) -> list[bytes]:
    by_part = []
    for part in parts:
        values = columns[part.field]
        by_part.append(encode_each(list(map(Desc, values)) if part.is_descending else values))
    if len(by_part) == 1:
        return by_part[0]
    return list(map(b"".join, zip(*by_part, strict=True)))


def _sharded(head: bytes, shards: int, hashed: Sequence[bytes], tails: Sequence[bytes]) -> list[bytes]:
    heads = [head + part for part in shard_parts(shards)]
    return [heads[crc % shards] + tail for crc, tail in zip(map(zlib.crc32, hashed), tails, strict=True)]


def _entries(
    layout: Layout, index: IndexSchema, columns: Columns, keys: Columns, encoded_keys: Sequence[bytes]
) -> tuple[list[bytes], list[bytes]]:
    """Return the keys and the values of the entries in `index`. `keys` has the columns of the primary key."""
    encoded = _encoded(index.parts, columns)
    if index.is_unique:
        tails, hashed, values = encoded, list(encoded), _owners(layout, keys, encoded_keys)
        # Any number of rows may have None, so such an entry has the form of a non-unique entry.
        for at in _rows_with_none(index.fields, columns):
            tails[at], hashed[at], values[at] = tails[at] + encoded_keys[at], encoded_keys[at], BARE_ENTRY
    else:
        tails = list(map(bytes.__add__, encoded, encoded_keys))
        hashed, values = list(encoded_keys), [BARE_ENTRY] * len(encoded)

    head = layout.schema.place.index_head(index.name)
    if layout.schema.shards:
        return _sharded(head, layout.schema.shards, hashed, tails), values
    return [head + tail for tail in tails], values


def _rows_with_none(fields: Sequence[str], columns: Columns) -> set[int]:
    return {at for name in fields if None in columns[name] for at, one in enumerate(columns[name]) if one is None}


def _owners(layout: Layout, columns: Columns, encoded_keys: Sequence[bytes]) -> list[bytes]:
    """Return the value of each row's unique entry, which contains the row's primary key."""
    fields = layout.schema.key_fields
    if layout.is_key_plain and not _rows_with_none(fields, columns):
        # The nested tuple is encoded like the key itself.
        return list(map((ENTRY_HEAD + b"\x05%b\0").__mod__, encoded_keys))
    keys = zip(*map(columns.__getitem__, fields), strict=True)
    return [ENTRY_HEAD + encode((key,)) for key in keys]
