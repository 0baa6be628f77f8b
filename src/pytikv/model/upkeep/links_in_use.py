"""Find out whether any row refers to a table, or to one of its rows. This needs no class."""

from collections.abc import Sequence
from typing import Any

from pytikv.client.txn.for_tables.access import backend_of
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.codec.tuples import Desc, decode, prefix_range
from pytikv.jobs.fence import Fence
from pytikv.model.schema.catalog.links import Link
from pytikv.model.schema.catalog.referrers import Referrer, links_between
from pytikv.model.schema.catalog.row import CatalogRow
from pytikv.model.schema.catalog.transitions import is_empty
from pytikv.model.schema.catalog.write_plans import Declaration
from pytikv.model.storage.job_ledgers import scope_of


async def links_in_use(snapshot: AsyncSnapshot, parent: Declaration, key: Sequence[Any] = ()) -> dict[Link, bool]:
    """Return the foreign keys through which some row refers to `parent`, or with `key` to that one row.

    True marks a link that this process declares. Raises RestoreUnfinished for a half-restored child table.
    """
    own = CatalogRow.decode(await snapshot.get(parent.layout.catalog_key))
    found: dict[Link, bool] = {}
    for child in sorted(parent.children_in(own)):
        await Fence(scope_of(child)).check(backend_of(snapshot), snapshot.ts)
        row = CatalogRow.decode(await snapshot.get(child.catalog_key))
        links = links_between(child, row, parent, bool(own.original))
        found |= {link: links[link] for link in links if await _is_in_use(snapshot, link, row, key)}
    return found


async def _is_in_use(snapshot: AsyncSnapshot, link: Link, row: CatalogRow, key: Sequence[Any]) -> bool:
    paths = row.paths(link)
    if not paths:
        return not await is_empty(snapshot, [prefix_range(link.child.rows_head)])
    index = next(iter(paths))
    referrer = Referrer.of(link, index, row.form_of(index), row.rows, is_declared=False)
    if key:
        return not await is_empty(snapshot, referrer.ranges(key))
    for (start, end), (null_start, null_end) in zip(referrer.ranges(()), referrer.ranges((None,)), strict=True):
        for low, high in ((start, null_start), (null_end, end)):
            async for entry, _ in snapshot.scan(low, high, keys_only=True):
                parts = decode(entry[len(start) :])[: len(link.fields)]
                if None not in [part.value if isinstance(part, Desc) else part for part in parts]:
                    return True
    return False
