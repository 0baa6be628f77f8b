"""Run all options of a trial side by side, until one ends or the caller has enough rows.

TiKV has no statistics, so only reading can tell which path is the cheapest. The options send their requests together,
and each doubles its pages. One that has received more bytes than the others waits for them. So k options receive at
most 2k times the bytes of the best one, plus their first pages.

Rows are returned as soon as any option finds them, each row once. An option wins early if it has at most `FIRST_KEYS`
rows left to fetch. An option drops out early if it must fetch at least as many rows as another option has left.

A serializable transaction checks only the reads of those options on which the result depends; see `Meter`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from pytikv.model.errors import RowError
from pytikv.model.queries.planning.plans import FIRST_KEYS
from pytikv.model.queries.running.loading import RowBatch
from pytikv.model.queries.running.lockstep import PausedCall, paused_reads, send_together
from pytikv.model.queries.running.reads import RESPONSE_BYTES, Meter, Reads
from pytikv.model.queries.running.sorting import ranks_of
from pytikv.model.queries.running.steps import MAX_HELD, Estimate, Step
from pytikv.model.storage.table_schema import Part

_FIRST_REQUESTS: Final = 100
"""An option that begins with more requests waits until the others have received as much."""


class _Runner:
    """One option of a trial: its step, the paused call of that step, and the bytes and rows that it has got."""

    def __init__(self, reads: Reads, make: Callable[[Reads], Step]) -> None:
        self.meter = Meter(reads.meter)
        self.step = make(paused_reads(reads, self.meter))
        self.run = PausedCall(self.step.next_page)
        self.rows_found = 0


class Trial:
    """The rows of some options. All give them in `order`, or in any order if that is None."""

    def __init__(self, reads: Reads, options: Sequence[Callable[[Reads], Step]], order: Sequence[Part] | None) -> None:
        self._reads = reads
        self._order = order
        self._runners = [_Runner(reads, make) for make in options]
        self._stakes = [runner.meter for runner in self._runners]
        self._lead = lead_allowed(len(options))
        self._is_first_trip = True
        self._rows_given = 0
        self._keys_given: set[bytes] = set()
        self._last_rank: bytes | None = None

    @property
    def is_done(self) -> bool:
        """See `Step`."""
        winner, *others = self._runners
        if others or not winner.run.is_idle or not winner.step.is_done:
            return False
        self._rely_on_only(winner)
        return True

    def estimate(self) -> Estimate:
        """See `Step`."""
        outlooks = self._outlooks()
        left = min([one.rows_left for one in outlooks if one.rows_left is not None], default=None)
        return Estimate(left, min(one.rows_at_least for one in outlooks), min(one.rows_held for one in outlooks))

    async def next_page(self) -> RowBatch:
        """See `Step`."""
        while True:
            await self._advance()
            if len(self._runners) > 1:
                self._keep([self._runners[at] for at in still_running(self._outlooks())])
            ready = [runner for runner in self._runners if runner.run.has_result]
            if not ready:
                await self._send()
                continue
            # An option that has ended makes the others needless.
            runner = min(ready, key=lambda one: bool(one.run.result.rows))
            page = runner.run.take()
            if not page.rows:
                self._keep([runner])
                self._rely_on_only(runner)
                return page
            if (page := self._new_rows(runner, page)).rows:
                return page

    def _outlooks(self) -> list[Estimate]:
        return [runner.step.estimate() for runner in self._runners]

    async def _advance(self) -> None:
        """Let each option work until it needs the store or has rows."""
        for runner in self._runners:
            try:
                await runner.run.advance()
            except RowError:
                # If the row that it could not read belongs to the result, the other options fail too.
                if len(self._runners) == 1:
                    raise
                self._keep([other for other in self._runners if other is not runner])

    async def _send(self) -> None:
        """Send the requests of the options that are not ahead of the others."""
        most = self._lead * min(runner.meter.spent for runner in self._runners)
        if self._is_first_trip:
            most, self._is_first_trip = max(most, _FIRST_REQUESTS * RESPONSE_BYTES), False
        await send_together(self._reads, [runner.run for runner in self._runners if runner.meter.spent <= most])

    def _keep(self, runners: list[_Runner]) -> None:
        for runner in self._runners:
            if runner not in runners:
                runner.run.close()
        self._runners = runners
        if len(runners) == 1:
            runners[0].meter.counts = True

    def _rely_on_only(self, runner: _Runner) -> None:
        for meter in self._stakes:
            meter.counts = meter is runner.meter

    # --- each row once ------------------------------------------------------------------------------------------------

    def _new_rows(self, runner: _Runner, page: RowBatch) -> RowBatch:
        """Return the rows of a page that no option has given before."""
        runner.rows_found += len(page.rows)
        page = self._not_among_keys(page) if self._order is None else self._after_last_rank(page, self._order)
        if not page.rows:
            return page
        runner.meter.counts = True
        if self._order is not None:
            # This option has found all earlier rows too.
            self._rely_on_only(runner)
        self._rows_given += len(page.rows)
        if self._rows_given > MAX_HELD:
            self._keep([max(self._runners, key=lambda one: one.rows_found / (1 + one.meter.spent))])
        return page

    def _not_among_keys(self, page: RowBatch) -> RowBatch:
        given = self._keys_given
        if given:
            page = page.only([key not in given for key in page.encoded_keys()])
        if len(self._runners) > 1:
            given.update(page.encoded_keys())
        return page

    def _after_last_rank(self, page: RowBatch, order: Sequence[Part]) -> RowBatch:
        last = self._last_rank
        if last is not None:
            page = page.only([rank > last for rank in ranks_of(page, order)])
        if page.rows:
            is_open = len(self._runners) > 1
            self._last_rank = ranks_of(page.between(-1, None), order)[0] if is_open else None
        return page


def lead_allowed(options: int) -> float:
    """Return the factor by which an option may exceed the lowest byte count of all options before it must wait.

    A request at most doubles the bytes of its option. The others then have 2k - 1 times the bytes of the best one.
    """
    return (2 * options - 1) / (2 * options - 2)


def still_running(outlooks: Sequence[Estimate]) -> list[int]:
    """Return the indexes in `outlooks` of the options that may still be the cheapest."""
    ended = {at: one.rows_left for at, one in enumerate(outlooks) if one.rows_left is not None}
    places = list(range(len(outlooks)))
    if ended:
        best = min(ended, key=ended.__getitem__)
        if ended[best] <= FIRST_KEYS:
            return [best]
        places = [at for at in places if at == best or outlooks[at].rows_at_least < ended[best]]
    return [at for at in places if outlooks[at].rows_held <= MAX_HELD] or places[:1]
