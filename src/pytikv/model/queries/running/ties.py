"""Put the ties of an order in the order of their keys, when the index has them the other way round.

    index on `day`, read from its end     tue 9   tue 4   mon 7   mon 2
    order_by(Desc("day"))                 tue 4   tue 9   mon 2   mon 7

The pairs that are equal in the order are a *run*. A short run is sorted once the first pair after it has arrived. A
long one is read again from its other end, so neither the memory nor the cost of a first page grows with its length.
This module also sorts ties that an index keeps apart because some have 1 and others 1.0.
"""

import dataclasses
import itertools
from collections.abc import Callable, Sequence
from typing import Final

from pytikv.client.pages import Paging
from pytikv.model.queries.planning.access_paths import Ties
from pytikv.model.queries.planning.key_ranges import skipped_forms
from pytikv.model.queries.planning.plans import QueryPlan
from pytikv.model.queries.running.ranges import FIRST_PAGE, StoredPages
from pytikv.model.storage.key_encoding import Range
from pytikv.model.storage.layout import Span
from pytikv.model.storage.walk import Found

_LONG_RUN: Final = 512
_END: Final = b"\xff"

Open = Callable[[QueryPlan, bytes | None, Paging], StoredPages]


class TiesByKey:
    """Reorders the stored pairs of `plan` so that ties come in key order. `open_pages` reads the stored order."""

    def __init__(self, open_pages: Open, plan: QueryPlan, ties: Ties, after: bytes | None, paging: Paging) -> None:
        self._open_pages = open_pages
        self._plan = plan
        self._ties = ties
        # A few more pairs usually reach the end of the last run that is needed. Entries are small, unlike rows.
        more = FIRST_PAGE if plan.index is not None else min(paging.first, FIRST_PAGE)
        self._paging = paging._replace(first=paging.first + more)
        self._run_paging = paging
        self._long_run = _LONG_RUN if paging.wanted is None else min(_LONG_RUN, self._paging.first)
        self._ready: list[Found] = []
        self._run: list[tuple[bytes, Found]] = []
        """The pairs read so far of the current run of ties, each with the bytes that sort like its row's key."""
        self._bounds: Range = (b"", b"")
        """The key range of the current run of ties."""
        self._after = after
        """The cursor's position. The pairs of the first run up to it were returned by an earlier page."""
        self._in_key_order: StoredPages | None = None
        """The reader of a long run of ties, which reads the run again from its other end."""
        if after is not None:
            self._bounds, _ = _split(plan, ties, after)
            plan = _from_run(plan, self._bounds, includes_run=True)
        self._pages = open_pages(plan, None, self._paging)

    @property
    def is_done(self) -> bool:
        return not self._ready and self._has_read_all()

    async def is_short(self) -> bool:
        return await self._pages.is_short()

    def _has_read_all(self) -> bool:
        return not self._run and self._in_key_order is None and self._pages.is_done

    async def next_page(self, most: int | None) -> Sequence[Found]:
        while len(self._ready) < (most or 1) and not self._has_read_all():
            await self._read((most or _LONG_RUN) - len(self._ready))
        found = self._ready[:most]
        del self._ready[:most]
        return found

    async def _read(self, missing: int) -> None:
        if self._in_key_order is not None:
            self._ready += await self._in_key_order.next_page(missing)
            if self._in_key_order.is_done:
                self._in_key_order = None
        elif len(self._run) >= self._long_run:
            self._reread_run()
        else:
            self._add(await self._pages.next_page(missing + 1))
            if self._pages.is_done:
                self._end_run()

    def _add(self, pairs: Sequence[Found]) -> None:
        head_size = self._plan.head_size
        for pair in pairs:
            bounds, by_key = _split(self._plan, self._ties, pair[0][head_size:])
            if bounds != self._bounds:
                self._end_run()
                self._bounds = bounds
            self._run.append((by_key, pair))

    def _end_run(self) -> None:
        run, reverse = self._run, self._ties.reverse
        if self._after is not None:
            _, reached = _split(self._plan, self._ties, self._after)
            is_ahead = reached.__gt__ if reverse else reached.__lt__
            run = [one for one in run if is_ahead(one[0])]
        run.sort(reverse=reverse)
        self._ready += [pair for _, pair in run]
        self._run, self._after = [], None

    def _reread_run(self) -> None:
        """Read the current run of ties again in key order, and restart the main scan after that run."""
        self._in_key_order = self._open_pages(
            _in_key_order(self._plan, self._ties, self._bounds), self._after, self._run_paging
        )
        self._pages = self._open_pages(_from_run(self._plan, self._bounds, includes_run=False), None, self._paging)
        self._run, self._after = [], None
        # A filter may drop the rows of many runs, and rereading each of them would cost several round trips.
        self._long_run = min(_LONG_RUN, 2 * self._long_run)


def following_with_ties(plan: QueryPlan, ties: Ties, position: bytes) -> list[list[Span]]:
    """Return the ranges after `position` in tie order: the rest of its run of ties, and all later runs."""
    bounds, _ = _split(plan, ties, position)
    return _in_key_order(plan, ties, bounds).following(position) + _from_run(plan, bounds, includes_run=False).spans


def _split(plan: QueryPlan, ties: Ties, position: bytes) -> tuple[Range, bytes]:
    """Return the key range of the ties that `position` belongs to, and the bytes that order it among them."""
    size = plan.layout.encoding.leading_size(plan.index, position, ties.parts)
    shared, rest = position[plan.ignored_at(position) : size], position[size:]
    # The last part of a text key has no terminator, so its extensions are other values.
    end = shared + (b"\0" if plan.layout.encoding.lacks_terminator(plan.index, ties.parts) else _END)
    if ties.skipped:
        rest = position[plan.layout.encoding.leading_size(plan.index, position, ties.parts + ties.skipped) :]
    return (shared, end), position if plan.index is None else rest


def _in_key_order(plan: QueryPlan, ties: Ties, bounds: Range) -> QueryPlan:
    """Return a plan that reads the ties within `bounds` in the order of their rows' keys."""
    if ties.skipped:
        return _merged_classes(plan, ties, bounds[0])
    run = plan.within(*bounds)
    spans = list(itertools.chain(*run.spans))
    turned = dataclasses.replace(run, spans=[spans], reverse=ties.reverse)
    if run.index is None or not run.ignored:
        # Here the whole position sorts like the key, so the merge ignores nothing.
        turned.ignored, turned.merged = {span.start: 0 for span in spans}, 0
    return turned


def _merged_classes(plan: QueryPlan, ties: Ties, shared: bytes) -> QueryPlan:
    """Return a plan that reads one run of ties in key order, if it has equal numbers such as 1 and 1.0.

    The index stores each number class in a range of its own after the prefix `shared`, and the plan merges these.
    """
    starts = [shared + form for form in sorted(skipped_forms(plan, ties))]
    spans = [span for start in starts for group in plan.within(start, start + _END).spans for span in group]
    ignored = {span.start: len(span.start) for span in spans}
    merged = ties.parts + ties.skipped
    return dataclasses.replace(plan, spans=[spans], ignored=ignored, merged=merged, reverse=ties.reverse, _ranges=None)


def _from_run(plan: QueryPlan, bounds: Range, *, includes_run: bool) -> QueryPlan:
    """Narrow `plan` to the keys after the run of ties `bounds`, or from that run on if `includes_run` is set."""
    low, high = bounds
    if plan.reverse:
        return plan.within(b"", high if includes_run else low)
    return plan.within(low if includes_run else high, _END)
