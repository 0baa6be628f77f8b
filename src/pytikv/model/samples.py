"""Read a sample of a table's rows, and count what is wrong with them."""

from __future__ import annotations

import collections
from collections.abc import AsyncIterator, Sequence
from typing import Any, Final

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.model.errors import shown
from pytikv.model.regions import table_parts
from pytikv.model.storage.layout import given_key
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.walk import Found, batches
from pytikv.model.table import Table

__all__ = ["Tally", "sample_pages", "shown_key"]

_PAGE: Final = 1024
_MAX_PARTS: Final = 64


async def sample_pages(
    db: AsyncTransactionClient, table: Table[Any], size: int | None
) -> AsyncIterator[tuple[AsyncSnapshot, Sequence[StoredRow]]]:
    """Iterate over pages of about `size` rows in all, or of all rows. Each row has all its values."""
    stored = table.rows.stored
    pages = batches(db, table.rows.layout.ranges(None), _PAGE) if size is None else _ends_of_parts(db, table, size)
    async for snapshot, found in pages:
        yield snapshot, await stored.whole(snapshot.batch_get, [stored.at(*pair) for pair in found])


async def _ends_of_parts(
    db: AsyncTransactionClient, table: Table[Any], size: int
) -> AsyncIterator[tuple[AsyncSnapshot, list[Found]]]:
    """Read the first and the last rows of regions all over the table. If keys ascend, they cover all ages."""
    parts = await table_parts(db, table, None)
    chosen = parts[:: -(-len(parts) // _MAX_PARTS)]
    for number, part in enumerate(chosen):
        # If a part has too few rows, the later parts make up for it.
        each = max(1, size // (2 * (len(chosen) - number)))
        low, high = part.head + part.start, part.head + part.end
        for reverse in (False, True):
            wanted = each
            while wanted:
                snapshot, limit = await db.snapshot(), min(wanted, _PAGE)
                found = [
                    pair async for pair in snapshot.scan(low, high, limit=limit, reverse=reverse, batch_size=limit)
                ]
                yield snapshot, found
                size -= len(found)
                wanted = wanted - limit if len(found) == limit else 0
                if found:
                    low, high = (low, found[-1][0]) if reverse else (found[-1][0] + b"\0", high)


class Tally:
    """Counts the rows that have some fault in a field or an index, and keeps an example."""

    def __init__(self) -> None:
        self._counts: collections.Counter[tuple[str, str]] = collections.Counter()
        self._examples: dict[tuple[str, str], str] = {}

    def add(self, name: str, fault: str, example: str) -> None:
        """Count one row. `fault` continues the words "2 of 10 rows read"."""
        self._counts[name, fault] += 1
        self._examples.setdefault((name, fault), example)

    def found(self, rows: int) -> list[tuple[str, str]]:
        """Return the names of fields and indexes, each with what is wrong in a sample of this many rows."""
        return [
            (name, f"{count:,} of {rows:,} rows read {fault}, for example: {self._examples[name, fault]}")
            for (name, fault), count in self._counts.items()
        ]


def shown_key(parts: tuple[Any, ...]) -> str:
    """Return the values of a key or an entry for a message."""
    return shown(given_key(parts))
