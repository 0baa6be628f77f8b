"""The rows of the arms of a union, which have none in common. The arms send their requests together."""

from __future__ import annotations

import bisect
import operator
from collections.abc import Callable, Sequence

from pytikv.model.queries.running.loading import END, Loaded
from pytikv.model.queries.running.lockstep import SideBySide, paused_reads, send_together
from pytikv.model.queries.running.ranks import RankedRow, page_of, ranked_rows
from pytikv.model.queries.running.reads import Reads
from pytikv.model.queries.running.steps import Outlook, Step
from pytikv.model.storage.table_schema import Part

_rank = operator.itemgetter(0)


class _Arm:
    """One arm, and in a merge the rows that wait for their turn."""

    def __init__(self, step: Step) -> None:
        self.step = step
        self.run = SideBySide(step.next_page)
        self.waiting: list[RankedRow] = []
        self.has_ended = False

    def take(self) -> Loaded:
        page = self.run.take()
        self.has_ended = not page.rows
        return page


class Union:
    """The rows of some arms. All give them in `order`, which is kept, or in any order if that is None."""

    def __init__(self, reads: Reads, arms: Sequence[Callable[[Reads], Step]], order: Sequence[Part] | None) -> None:
        self._reads = reads
        self._order = order
        self._arms = [_Arm(make(paused_reads(reads, reads.stake))) for make in arms]

    @property
    def is_done(self) -> bool:
        """See `Step`."""
        return all(not arm.waiting and arm.run.is_idle and (arm.has_ended or arm.step.is_done) for arm in self._arms)

    def outlook(self) -> Outlook:
        """See `Step`."""
        left, at_least, held = zip(*[arm.step.outlook() for arm in self._arms], strict=True)
        return Outlook(None if None in left else sum(left), sum(at_least), sum(held))

    async def next_page(self) -> Loaded:
        """See `Step`."""
        if self._order is None:
            return await self._next_of_any_arm()
        return await self._next_merged(self._order)

    async def _next_of_any_arm(self) -> Loaded:
        while arms := [arm for arm in self._arms if not arm.has_ended]:
            for arm in arms:
                await arm.run.advance()
                if arm.run.has_result and (page := arm.take()).rows:
                    return page
            await send_together(self._reads, [arm.run for arm in arms if not arm.has_ended])
        return END

    async def _next_merged(self, order: Sequence[Part]) -> Loaded:
        while empty := [arm for arm in self._arms if not arm.waiting and not arm.has_ended]:
            for arm in empty:
                await arm.run.advance()
                if arm.run.has_result:
                    arm.waiting = ranked_rows(arm.take(), order)
            await send_together(self._reads, [arm.run for arm in empty])

        # The next page of an arm may have any rank after its last one.
        open_ends = [arm.waiting[-1].rank for arm in self._arms if arm.waiting and not arm.step.is_done]
        rows: list[RankedRow] = []
        for arm in self._arms:
            count = bisect.bisect_right(arm.waiting, min(open_ends), key=_rank) if open_ends else len(arm.waiting)
            rows += arm.waiting[:count]
            del arm.waiting[:count]
        return page_of(sorted(rows, key=_rank))
