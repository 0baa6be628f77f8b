"""Decide between a path that gives a query's order and one that searches more of its conditions.

The first stops at the limit, but may pass over any number of rows before. The second reads only rows that match, but
all of them. So the keys of the second are counted first, up to a bound: few rows are sorted, and many are likely to be
met early. Both give the same rows in the same order.
"""

from __future__ import annotations

from typing import Final, TypeVar

from pytikv.client.pages import Paging
from pytikv.client.txn.for_tables.access import Unused
from pytikv.model.errors import SchemaError
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.planning.plans import Plan
from pytikv.model.queries.running.ranges import Reads, StoredPages
from pytikv.model.rows.by_key import Rows

R = TypeVar("R")

FEW_ROWS: Final = 1000
"""So many rows are sorted without `allow_sort`, if that saves a filter."""


async def narrowed(reads: Reads, rows: Rows[R], plan: Plan, query: Query) -> Plan:
    """Return `plan.narrower` if its index is built and its ranges hold few rows, and otherwise `plan`."""
    narrower = plan.narrower()
    if narrower is None:
        return plan
    if narrower.index is not None:
        try:
            await rows.catalog.require(reads.txn, narrower.index.name, asks_again=False)
        except SchemaError:
            return plan

    if reads.own is not None and reads.own.reads is not None:
        # The count does not affect the result, so a serializable transaction need not conflict with writes to it.
        ranges = [(head + start, head + end) for group in narrower.spans for head, start, end in group]
        reads = reads.apart(lambda: Unused(ranges))

    left = max(FEW_ROWS, query.max_sorted or 0) + 1
    pages = StoredPages(reads, narrower, None, Paging(min(left, FEW_ROWS + 1), wanted=left), keys_only=True, along=None)
    while left and (pairs := await pages.next_page(left)):
        left -= len(pairs)
    return narrower if left else plan
