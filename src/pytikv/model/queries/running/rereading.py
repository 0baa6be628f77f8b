"""The step that sorts one path of a trial for an iterator, whose caller expects it to need little memory.

Once the path has read `_HELD_BYTES`, the sort keeps only the ranks and keys of further rows. These rows are read again
when their page is due. So the reader must have a fixed timestamp.
"""

from __future__ import annotations

import collections
from typing import Any, Final

from pytikv.model.queries.running.index_scan import MAX_FETCHED, IndexScan
from pytikv.model.queries.running.loading import END, RowBatch
from pytikv.model.queries.running.reads import Meter
from pytikv.model.queries.running.sorting import RankedRow, Sort, Sorting, page_of
from pytikv.model.queries.running.steps import Estimate, in_form
from pytikv.model.records.classes import Records

_HELD_BYTES: Final = 16 << 20


class RereadingSort:
    """Collects all rows of a path, and returns them sorted, in pages."""

    def __init__(self, path: IndexScan[Any], records: Records[Any], sorting: Sorting, meter: Meter) -> None:
        self._path = path
        self._records = records
        self._sorting = sorting
        self._meter = meter
        self._sort = Sort(path, records, sorting, self._part_to_hold)
        self._waiting: collections.deque[RankedRow] = collections.deque()
        self.is_done = False

    def estimate(self) -> Estimate:
        """See `Step`."""
        return self._sort.estimate()

    async def next_page(self) -> RowBatch:
        """See `Step`."""
        if not self._sort.is_done:
            self._waiting.extend(await self._sort.sorted_rows())
        page = END
        while self._waiting and not page.rows:
            count = min(MAX_FETCHED, len(self._waiting))
            page = await self._completed([self._waiting.popleft() for _ in range(count)])
        self.is_done = not self._waiting
        return page

    def _part_to_hold(self, page: RowBatch) -> RowBatch:
        if self._meter.cost_with(0) <= _HELD_BYTES:
            return page
        return RowBatch(self._path.without_rows(page.pairs), [None] * len(page.rows))

    async def _completed(self, rows: list[RankedRow]) -> RowBatch:
        """Return a page of sorted rows, after reading those that were not held."""
        if missing := [row.pair for row in rows if row.row is None]:
            again = await self._path.read_again(missing)
            found = dict(zip(again.encoded_keys(), again.rows, strict=True))
            rows = [row._replace(row=found.get(row.key, row.row)) for row in rows]
        # `delete_range` removes rows from earlier snapshots too.
        page = page_of([row for row in rows if row.row is not None])
        page.rows = in_form(self._records, page.rows, self._sorting.fields_needed(self._records), self._sorting.fields)
        return page
