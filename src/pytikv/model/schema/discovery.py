"""Find the tables that a store has, without their declarations.

The search walks over the keys. It jumps over each table that it recognizes, so its cost depends on the number of
tables and of other keys, not on the number of rows.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from pytikv.client.arguments import prefix_end
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.model.catalog.row import CatalogRow, marked_version
from pytikv.model.storage.tuples import encode, prefix_range

MAX_OTHER_KEYS: Final = 100_000
"""The search ends after this many keys that belong to no table."""

_NAME: Final = rb"([A-Za-z][A-Za-z0-9_.-]{0,63})"
# The name as the first part of a tuple, then 0 for a row, 2 for the catalog, or the name of an index. The entries of
# indexes sort before the rows. The name of a counter is followed by its shard, which would look the same.
TUPLE_KEY: Final = re.compile(rb"\x02(?<!\x02~counter\x00\x02)" + _NAME + rb"\x00(?:\x14|\x15\x02\Z|\x02)")
TEXT_CATALOG: Final = re.compile(rb"catalog_" + _NAME + rb"\Z")


class StoredTable(NamedTuple):
    """A table as the store knows it. `key` and `indexes` (their states by name) are empty without a catalog row."""

    name: str
    prefix: bytes
    keys: str
    key: list[str]
    indexes: dict[str, str]


async def stored_tables(db: AsyncTransactionClient, prefix: bytes = b"") -> tuple[list[StoredTable], bool]:
    """Return the tables whose keys begin with `prefix`, and whether the search reached the end."""
    snapshot, found = await db.snapshot(), []
    start, end, others, refuted = prefix, prefix_end(prefix) if prefix else None, 0, b""
    # One key is enough to recognize a table. A whole page of its rows would count as its traffic.
    limit: int | None = 1
    while True:
        async for key, _ in snapshot.scan(start, end, limit=limit, keys_only=True):
            match = TUPLE_KEY.search(key) or TEXT_CATALOG.search(key)
            if match and (head := key[: match.end(1) + 1]) != refuted:
                if table := await _table(snapshot, match):
                    found.append(table)
                    start = prefix_range(head)[1] if table.keys == "tuple" else key + b"\0"
                    limit = 1
                    break
                refuted = head
            if (others := others + 1) > MAX_OTHER_KEYS:
                return found, False
            if limit:
                start, limit = key + b"\0", None
                break
        else:
            return found, True


async def _table(snapshot: AsyncSnapshot, match: re.Match[bytes]) -> StoredTable | None:
    """Return the table that a key seems to belong to, if the store has its catalog row or one of its rows."""
    name, prefix, is_text = match[1].decode(), match.string[: match.start()], match.re is TEXT_CATALOG
    value = await snapshot.get(match.string if is_text else prefix + encode((name, 2)))
    if value is not None and value.startswith(b'{"indexes"'):
        row = CatalogRow.decode(value)
        indexes = {index: state for index, state in row.indexes.items() if not marked_version(index)}
        return StoredTable(name, prefix, "text" if is_text else "tuple", list(row.rows.get("fields", ())), indexes)
    if not is_text:
        async for _ in snapshot.scan(*prefix_range(prefix + encode((name, 0))), limit=1, keys_only=True):
            return StoredTable(name, prefix, "tuple", [], {})
    return None
