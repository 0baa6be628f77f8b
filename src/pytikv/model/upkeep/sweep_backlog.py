"""Count the expired rows that wait for a sweep, without reading any row. Writes nothing.

The count looks where the next sweep would: in the expiry index after the position of the last sweep, and in the late
notes (see `sweep`). So it does not cross the entries that earlier sweeps have deleted.
"""

from typing import NamedTuple

from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.model.rows.expiry import LATE_S, noted_entries, time_at
from pytikv.model.schema.catalog.row import READY, CatalogRow
from pytikv.model.storage.layout import Layout
from pytikv.model.storage.table_schema import DeclaredTable, IndexSchema, Part
from pytikv.model.storage.walk import read_batch
from pytikv.model.upkeep.sweep import Positions
from pytikv.types import Timestamp


class Backlog(NamedTuple):
    """The number of overdue expired `rows`, and the start timestamp of the last finished sweep (`swept`) or 0."""

    rows: int = 0
    swept: int = 0


async def backlog(snapshot: AsyncSnapshot, layout: Layout, now: int, *, grace_s: float, limit: int) -> Backlog:
    """Count the overdue rows of a declared or reflected table, up to `limit`. Without a ready index, count 0.

    If a sweep has finished within `grace_s`, a row is overdue only that long after it has expired.
    """
    index = _index_on_time(layout.schema)
    if index is None:
        return Backlog()
    row = CatalogRow.decode(await snapshot.get(layout.catalog_key))
    if row.indexes.get(index.name) != READY:
        return Backlog()

    stored = await snapshot.get(layout.sweep_key(index.name))
    swept, first = await Positions(layout.schema.place, index.name, stored).last(snapshot)
    # The position is invalid if the index was built again, or if a restore has brought it from another clock.
    if not row.since.get(index.name, 0) < first <= swept <= now:
        swept = 0
    grace_began = now - Timestamp.compose(int(grace_s * 1000))
    upto = grace_began if swept > grace_began else now

    found = await read_batch(snapshot, _ranges(layout, index, swept, upto), None, limit)
    entries = {entry for entry, _ in found}
    if swept and len(entries) < limit:
        entries.update(await _noted(snapshot, layout, index, swept, upto, limit))
    return Backlog(min(len(entries), limit), swept)


def _index_on_time(schema: DeclaredTable) -> IndexSchema | None:
    """Return the expiry index, or None. A reflected table does not name this index, so it is found by its form."""
    if schema.expires is None:
        return None
    for index in schema.indexes.values():
        if index.parts == (Part(schema.expires),) and not index.is_unique and index.where is None:
            return index
    return None


def _ranges(layout: Layout, index: IndexSchema, after: int, upto: int) -> list[tuple[bytes, bytes]]:
    """Return the ranges of the entries with a time between two timestamps. `after` may be 0 for any time."""
    low = time_at(after) if after else None
    spans = layout.spans(index.name, *layout.encoding.between(index, (), low, time_at(upto)))
    return [(span.head + span.start, span.head + span.end) for span in spans]


async def _noted(
    snapshot: AsyncSnapshot, layout: Layout, index: IndexSchema, swept: int, upto: int, limit: int
) -> list[bytes]:
    """Return existing entries that expired before `upto` and are listed in late notes since the sweep at `swept`."""
    since = max(0, swept - Timestamp.compose(LATE_S * 1000))
    notes = await read_batch(snapshot, layout.late_ranges(index.name, since), None, limit)
    overdue = _ranges(layout, index, 0, upto)
    entries: set[bytes] = set()
    for _, note in notes:
        entries.update(entry for entry in noted_entries(note) if any(low <= entry < high for low, high in overdue))
        if len(entries) >= limit:
            break
    # The rows may have been deleted or extended since.
    return list(await snapshot.batch_get(sorted(entries)))
