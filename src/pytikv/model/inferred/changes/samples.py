"""Read a sample of a table's rows, and count what is wrong with them."""

from __future__ import annotations

import collections
from collections.abc import AsyncIterator, Sequence
from typing import Any, Final

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.model.catalog.transitions import is_empty
from pytikv.model.errors import shown
from pytikv.model.regions import table_parts
from pytikv.model.storage.layout import given_key
from pytikv.model.storage.stored_rows import StoredRow
from pytikv.model.storage.walk import Found, batches
from pytikv.model.table import Table

_PAGE: Final = 1024
_MAX_PARTS: Final = 64
_BEFORE_EXAMPLE: Final = ", for example: "


class Sample:
    """About `size` rows of a table, or all rows if that is None."""

    def __init__(self, db: AsyncTransactionClient, table: Table[Any], size: int | None) -> None:
        self._db = db
        self._table = table
        self._size = size
        self.has_all_rows = True
        """Whether the pages have left out no row."""

    async def pages(self) -> AsyncIterator[tuple[AsyncSnapshot, Sequence[StoredRow]]]:
        """Iterate over pages of rows. Each row has all its values."""
        stored, ranges = self._table.rows.stored, self._table.rows.layout.ranges(None)
        pages = batches(self._db, ranges, _PAGE) if self._size is None else self._ends_of_parts(self._size)
        async for snapshot, found in pages:
            yield snapshot, await stored.whole(snapshot.batch_get, [stored.at(*pair) for pair in found])

    async def _ends_of_parts(self, size: int) -> AsyncIterator[tuple[AsyncSnapshot, list[Found]]]:
        """Read the first and the last rows of regions all over the table. If keys ascend, they cover all ages."""
        parts = await table_parts(self._db, self._table, None)
        chosen = parts[:: -(-len(parts) // _MAX_PARTS)]
        self.has_all_rows = len(chosen) == len(parts)
        for number, part in enumerate(chosen):
            # If a part has too few rows, the later parts make up for it.
            each = max(1, size // (2 * (len(chosen) - number)))
            async for snapshot, found in self._ends(part.head + part.start, part.head + part.end, each):
                yield snapshot, found
                size -= len(found)

    async def _ends(self, low: bytes, high: bytes, each: int) -> AsyncIterator[tuple[AsyncSnapshot, list[Found]]]:
        for reverse in (False, True):
            for done in range(0, each, _PAGE):
                snapshot, limit = await self._db.snapshot(), min(each - done, _PAGE)
                rows = snapshot.scan(low, high, limit=limit, reverse=reverse, batch_size=limit)
                found = [pair async for pair in rows]
                yield snapshot, found
                if len(found) < limit:
                    return
                if reverse:
                    high = found[-1][0]
                else:
                    low = found[-1][0] + b"\0"
        if not await is_empty(await self._db.snapshot(), [(low, high)]):
            self.has_all_rows = False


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
            (name, f"{count:,} of {rows:,} rows read {fault}{_BEFORE_EXAMPLE}{self._examples[name, fault]}")
            for (name, fault), count in self._counts.items()
        ]


def without_examples(reason: str) -> str:
    """Return the reason of a step up to the first row that a `Tally` quotes in it."""
    return reason.partition(_BEFORE_EXAMPLE)[0]


def shown_key(parts: tuple[Any, ...]) -> str:
    """Return the values of a key or an entry for a message."""
    return shown(given_key(parts))
