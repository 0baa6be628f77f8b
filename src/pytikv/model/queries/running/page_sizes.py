"""Decide how many stored pairs a query requests, and how many it works on at once. No I/O.

A caller that iterates may stop early, so its pages begin small and then double. A caller that takes the whole result
gets large pages at once. With a limit, the first request asks for no more than the query needs, because a serializable
transaction conflicts with writes to all that it has read.
"""

from __future__ import annotations

from typing import Final

from pytikv.client.pages import Paging
from pytikv.model.queries.planning.plans import Plan
from pytikv.model.queries.running.ranges import FIRST_PAGE

MAX_FETCHED: Final = 512
"""The most rows that are fetched by key or decoded at once. Their size is not known before."""
_FIRST_KEYS: Final = 4096
"""The largest first page of pairs that are little more than their keys."""


def paging_for(plan: Plan, wanted: int | None, *, reads_all: bool, keys_only: bool) -> Paging:
    """Return the paging of a query that needs `wanted` pairs (None: all) unless a filter drops some."""
    if not reads_all:
        # Each range has a first page, and the rows of all these are fetched together.
        ranges = len(plan.ignored or plan.spans) or 1
        first = min(FIRST_PAGE * ranges, MAX_FETCHED)
    elif keys_only or (plan.index is not None and not plan.index.covering):
        first = _FIRST_KEYS
    else:
        first = MAX_FETCHED
    if wanted is None:
        return Paging(first)
    first = max(1, min(first, wanted))
    return Paging(first, growth=max(1, MAX_FETCHED // first), wanted=wanted)
