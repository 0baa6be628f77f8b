"""Count the rows of a stored table and the entries of its indexes, with their bytes. This reads all of them."""

from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.codec.tuples import prefix_range
from pytikv.model.schema.catalog.row import CatalogRow
from pytikv.model.storage.location import TableLocation

_PAIRS_IN_SNAPSHOT: Final = 20_000
"""After this many pairs, the count takes a new snapshot, so that garbage collection cannot invalidate it."""


class Size(NamedTuple):
    """A number of rows or entries, and the bytes of their keys and values."""

    pairs: int
    size_bytes: int


class TableSizes(NamedTuple):
    """The sizes of a table's rows, with their field groups, and of each index. Expired rows count until swept."""

    rows: Size
    indexes: dict[str, Size]


OnSize = Callable[[str | None, Size], None]
"""Takes the name of an index, or None for the rows, and what was counted so far."""


async def measure(
    db: AsyncTransactionClient, place: TableLocation, declared: Iterable[str], on_progress: OnSize
) -> TableSizes:
    """Return the sizes of a table's rows, and of the indexes that are `declared` or in its catalog."""
    catalog = CatalogRow.decode(await (await db.snapshot()).get(place.catalog_key))
    names = sorted({*declared, *catalog.index_states})
    rows = await _size(db, prefix_range(place.rows_head), None, on_progress)
    if not place.is_text:
        groups = await _size(db, place.group_range, None, on_progress)
        rows = Size(rows.pairs, rows.size_bytes + groups.size_bytes)
    indexes = {name: await _size(db, prefix_range(place.index_head(name)), name, on_progress) for name in names}
    return TableSizes(rows, indexes)


async def _size(db: AsyncTransactionClient, keys: tuple[bytes, bytes], index: str | None, on_progress: OnSize) -> Size:
    (start, end), pairs, size_bytes = keys, 0, 0
    while True:
        key, before = b"", pairs
        async for key, value in (await db.snapshot()).scan(start, end, limit=_PAIRS_IN_SNAPSHOT):
            pairs += 1
            size_bytes += len(key) + len(value)
        on_progress(index, Size(pairs, size_bytes))
        if pairs - before < _PAIRS_IN_SNAPSHOT:
            return Size(pairs, size_bytes)
        start = key + b"\0"
