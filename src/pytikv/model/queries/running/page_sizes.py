"""Decide how many stored pairs a query requests, and how many it works on at once. No I/O.

A caller that iterates may stop early, so its pages begin small and then double. A caller that takes the whole result
gets large pages at once. With a limit, the first request asks for no more than the query needs, because a serializable
transaction conflicts with writes to all that it has read. In a race, every path begins with a small page and doubles.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from pytikv.client.pages import Paging
from pytikv.model.queries.planning.plans import FIRST_KEYS, Plan
from pytikv.model.queries.running.ranges import FIRST_PAGE

MAX_FETCHED: Final = 512
"""The most rows that are fetched by key or decoded at once. Their size is not known before."""
_FIRST_KEYS: Final = 4096
"""The largest first page of pairs that are little more than their keys."""
_RACE_GROWTH: Final = 128


class Demand(NamedTuple):
    """What the caller of a step will take. The defaults are those of a sort."""

    rows: int | None = None
    """The rows that it needs. None: all."""
    reads_all: bool = True
    """Whether it takes all of these. An iterator may stop before."""
    counts: bool = False
    """Whether it wants only their number."""
    drops_rows: bool = False
    """Whether it may drop some rows, and then needs more."""

    @property
    def takes_all(self) -> bool:
        """Whether every row of the ranges will be needed."""
        return self.rows is None and self.reads_all


def paging_for(plan: Plan, demand: Demand, *, keys_only: bool, is_racing: bool) -> tuple[Paging, int]:
    """Return the paging of a plan's scans, and the number of pairs to work on first."""
    wanted = demand.rows
    are_small = keys_only or (plan.index is not None and not plan.index.covering)
    if not demand.reads_all:
        # Each range has a first page, and the rows of all these are fetched together.
        ranges = len(plan.ignored or plan.spans) or 1
        first = min(FIRST_PAGE * ranges, MAX_FETCHED)
    else:
        first = _FIRST_KEYS if are_small else MAX_FETCHED
    if wanted is not None:
        first = max(1, min(first, wanted))

    if is_racing:
        # One more pair shows that a narrow path ends. Rows are larger than entries, so their first page is shorter.
        page = FIRST_KEYS + 1 if plan.index is not None else min(first, FIRST_PAGE)
        return Paging(page, growth=_RACE_GROWTH, long_after=None), min(first, FIRST_KEYS)
    if wanted is None:
        return Paging(first), min(first, MAX_FETCHED)
    return Paging(first, growth=max(1, MAX_FETCHED // first), wanted=wanted), min(first, MAX_FETCHED)
