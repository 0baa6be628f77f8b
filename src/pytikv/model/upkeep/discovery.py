"""Find the tables that a store has, without their declarations.

The search walks over the keys. It jumps over each table that it recognizes, so its cost depends on the number of
tables and of other keys, not on the number of rows.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from pytikv.client.arguments import prefix_end
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.model.catalog.row import CatalogRow
from pytikv.model.catalog.transitions import is_empty
from pytikv.model.storage.tuples import prefix_range
from pytikv.model.upkeep.footprint import Place, place_of

MAX_OTHER_KEYS: Final = 100_000
"""The search ends after this many keys that belong to no table."""


class StoredTable(NamedTuple):
    """A table as the store knows it. `key` and `indexes` (their states by name) are empty without a catalog row."""

    name: str
    prefix: bytes
    keys: str
    key: list[str]
    indexes: dict[str, str]

    @property
    def place(self) -> Place:
        """Where its keys are."""
        return Place(self.name, self.prefix, self.keys == "text")


async def stored_tables(db: AsyncTransactionClient, prefix: bytes = b"") -> tuple[list[StoredTable], bool]:
    """Return the tables whose keys begin with `prefix`, and whether the search reached the end."""
    snapshot, found = await db.snapshot(), []
    start, end, others, refuted = prefix, prefix_end(prefix) if prefix else None, 0, None
    # One key is enough to recognize a table. A whole page of its rows would count as its traffic.
    limit: int | None = 1
    while True:
        async for key, _ in snapshot.scan(start, end, limit=limit, keys_only=True):
            if (place := place_of(key)) is not None and place != refuted:
                if table := await _table(snapshot, place):
                    found.append(table)
                    start = key + b"\0" if place.is_text else prefix_range(place.head)[1]
                    limit = 1
                    break
                refuted = place
            if (others := others + 1) > MAX_OTHER_KEYS:
                return found, False
            if limit:
                start, limit = key + b"\0", None
                break
        else:
            return found, True


async def _table(snapshot: AsyncSnapshot, place: Place) -> StoredTable | None:
    """Return the table that a key seems to belong to, if the store has its catalog row or one of its rows."""
    value = await snapshot.get(place.catalog_key)
    if value is not None and value.startswith(b'{"indexes"'):
        row = CatalogRow.decode(value)
        return StoredTable(place.name, place.prefix, place.keys, list(row.rows.get("fields", ())), row.index_states)
    if place.is_text or await is_empty(snapshot, [prefix_range(place.rows_head)]):
        return None
    return StoredTable(place.name, place.prefix, place.keys, [], {})
