"""Track how much of its ranges a query has used, to keep a serializable transaction's read set small. No I/O.

A query fetches more than it returns: whole pages, a page of each shard or merged range, the end of a run of ties, and
the rows of all entries of a page. But its result depends only on the keys up to its last row, in the order of the
query. So all later keys are removed from the read set, unless the caller has learned that no row is left.

A query that decodes only some fields has not used the others, so these are removed too.
"""

from collections.abc import Sequence
from typing import Any

from pytikv.client.txn.for_tables.access import CountedPage, Progress, Unused, existence
from pytikv.model.queries.planning.plans import QueryPlan
from pytikv.model.queries.planning.projection import Projection
from pytikv.model.queries.running.reads import Reads
from pytikv.model.queries.running.ties import following_with_ties
from pytikv.model.rows.by_key import Rows
from pytikv.model.storage.entry_pages import EntryPage
from pytikv.model.storage.walk import Found


def followed(reads: Reads, usage: ReadUsage, rows: Rows[Any], projection: Projection) -> Reads:
    """Return a copy of `reads` that adds only what the query has used to a serializable transaction's read set.

    `usage` reports the last returned row, and `projection` has the decoded fields.
    """
    # Related rows are read through `reads` too, and may lie in the same ranges.
    reads = reads.apart(usage.unused)
    if projection.fields is None or projection.from_entries:
        return reads
    part = existence if projection.keys_only else rows.part_with(projection.fields)
    return reads if part is None else reads.for_part(part, scans_rows=usage.plan.index is None)


class ReadUsage:
    """Tracks the last row that one index scan has returned to its caller.

    The transaction keeps this object until its end, so it must not refer to the transaction.
    """

    __slots__ = ("_page", "_progress", "_returned", "plan")

    def __init__(self, plan: QueryPlan) -> None:
        self.plan = plan
        self._page: Sequence[Found] = ()
        """The pairs of the scan's latest page. It is empty if everything that was read stays in the read set."""
        self._returned: Sequence[bytes] = ()
        """The keys of the pairs in `_page` that became rows of the result."""
        self._progress: Progress | None = None

    def took(self, pairs: Sequence[Found]) -> None:
        """Record `pairs` as the scan's latest page. An empty page means that the scan has reached its end."""
        # The values of rows may be large, and only those of entries are needed.
        self._page = [(key, b"") for key, _ in pairs] if self.plan.index is None else pairs
        self._returned, self._progress = (), None

    def returned(self, pairs: Sequence[Found]) -> None:
        """Record which `pairs` of the latest page were returned as rows of the result."""
        self._returned = [key for key, _ in pairs]

    def counted[T](self, rows: Sequence[T]) -> Sequence[T]:
        """Wrap the returned `rows` to count how many an iterating caller takes before it stops."""
        page = CountedPage(list(rows))
        self._progress = page.progress
        return page

    def unused(self) -> Unused:
        """Return the ranges and row keys after the last row that the caller got, which need no check at commit."""
        plan, page = self.plan, self._page
        if not page:
            return Unused()
        count = len(self._returned) if self._progress is None else self._progress.used
        last_key = self._returned[count - 1] if count else page[-1][0]
        position = last_key[plan.head_size :]
        groups = plan.following(position) if plan.ties is None else following_with_ties(plan, plan.ties, position)
        ranges = [(span.head + span.start, span.head + span.end) for group in groups for span in group]
        return Unused(ranges, self._keys_of_rows_from([key for key, _ in page].index(last_key) + 1))

    def _keys_of_rows_from(self, start: int) -> set[bytes]:
        """Return the keys of the rows that occur in the latest page at or after index `start`, and not before it."""
        plan, layout, page = self.plan, self.plan.layout, self._page
        # With several entries of a row, an earlier page may have used the row.
        if start == len(page) or plan.has_repeats:
            return set()
        if plan.index is None:
            encoded_keys: Sequence[bytes] = [layout.encoded_of_row(key) for key, _ in page]
        else:
            encoded_keys = EntryPage(layout, plan.index, page, plan.head_size).encoded_keys
        unused = set(encoded_keys[start:]).difference(encoded_keys[:start])
        keys = {layout.group_key(encoded, group) for encoded in unused for group in layout.schema.groups}
        return keys | set(map(layout.row_key, unused))
