"""Run the options of a query side by side, until one ends or the caller has enough rows.

TiKV has no statistics, so only reading can tell which path is the cheapest. The options send their requests together,
and each doubles its pages. One that has cost more than the others waits for them; see `send_cheapest`. Some options
start late, or never; see `trial_history`.

Rows are returned as soon as any option finds them, each row once. An option wins early if it has at most `FIRST_KEYS`
rows left to fetch. An option drops out early if it must fetch at least as many rows as another option has left.

An option may fail on a row that is not part of the result, or on an index that is not built. The others then take over.

A serializable transaction checks only the reads of those options on which the result depends; see `Meter`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NoReturn

from pytikv.client.txn.for_tables.access import ReadsAhead, backend_of, is_serializable
from pytikv.model.errors import RowError, SchemaError
from pytikv.model.queries.planning.plans import FIRST_KEYS, Node, Plan
from pytikv.model.queries.running.loading import END, RowBatch
from pytikv.model.queries.running.lockstep import PausedCall, paused_reads, send_cheapest
from pytikv.model.queries.running.reads import Meter, Reads
from pytikv.model.queries.running.sorting import ranks_of
from pytikv.model.queries.running.steps import MAX_HELD, Estimate, Step, raise_final
from pytikv.model.queries.running.trial_history import History, Start
from pytikv.model.storage.table_schema import Part

_TRIP_BYTES: Final = 4096
_ROW_BYTES: Final = 200
"""What a round trip, and a row that must still be fetched, count toward the start of a late option."""
_SPARE_ROWS: Final = 16
"""A preferred option wins although it must fetch up to so many more rows than another one."""
_FALLBACK_BYTES: Final = 8 << 20
"""After a failure that probably concerns the result, the other options may cost this much without finding a row.

Otherwise one unreadable row could make each query scan the whole table before it raises.
"""


class _Option:
    """An option that has started: its step, the paused call of that step, and what it has cost and found."""

    def __init__(self, place: int, step: Step, meter: Meter) -> None:
        self.place = place
        self.step = step
        self.meter = meter
        self.call = PausedCall(step.next_page, meter)
        self.rows_found = 0
        self.is_short = False
        """Whether its first request has reached the end of its ranges."""


class Trial:
    """The rows of some options. All give them in `order`, or in any order if that is None."""

    def __init__(
        self,
        reads: Reads,
        nodes: Sequence[Node],
        make_step: Callable[[Node, Reads], Step],
        order: Sequence[Part] | None,
        history: History,
    ) -> None:
        self._reads = reads
        self._nodes = nodes
        self._make_step = make_step
        self._history = history
        self._is_serializable = is_serializable(reads.txn)
        self._waiting = history.starts(nodes, is_serializable=self._is_serializable, tries_all=reads.is_explained)
        self._preference = [start.place for start in self._waiting]
        self._running: list[_Option] = []
        self._meters: list[Meter] = []
        self._given = _GivenRows(order)
        self._trips = 0
        self._errors: dict[int, RowError | SchemaError] = {}
        self._cost_limit: int | None = None
        self._start_options(0)

    @property
    def is_done(self) -> bool:
        """See `Step`."""
        if len(self._running) != 1:
            return False
        (option,) = self._running
        if not option.call.is_idle or not option.step.is_done:
            return False
        self._rely_on_only(option)
        return True

    def estimate(self) -> Estimate:
        """See `Step`."""
        estimates = self._estimates() or [Estimate()]
        left = min([one.rows_left for one in estimates if one.rows_left is not None], default=None)
        # An option that has not started may need no rows at all.
        at_least = 0 if self._waiting else min(one.rows_at_least for one in estimates)
        return Estimate(left, at_least, min(one.rows_held for one in estimates))

    async def next_page(self) -> RowBatch:
        """See `Step`."""
        # Options that start together are compared by their times, which pages that were read ahead would hide.
        if len(self._running) > 1 and isinstance(self._reads.parallel, ReadsAhead):
            return END
        while True:
            await self._advance()
            if len(self._running) > 1 or self._waiting:
                self._drop_losers()
            ready = [option for option in self._running if option.call.has_result]
            if not ready:
                await self._go_on()
                continue
            # An option that has ended makes the others needless.
            option = min(ready, key=lambda one: bool(one.call.result.rows))
            page = option.call.take()
            if not page.rows:
                self._declare_winner(option)
                self._rely_on_only(option)
                return page
            if (page := self._new_rows(option, page)).rows:
                return page

    def _new_rows(self, option: _Option, page: RowBatch) -> RowBatch:
        """Return the rows of a page that no option has given before."""
        option.rows_found += len(page.rows)
        if self._cost_limit is not None:
            self._cost_limit = max(self._cost_limit, option.call.cost + _FALLBACK_BYTES)
        page = self._given.add(option.meter, page)
        if not page.rows:
            return page
        self._note_winner(option)
        option.meter.counts = True
        if self._given.order is not None:
            # This option has found all earlier rows too.
            self._rely_on_only(option)
        if self._given.is_full:
            self._declare_winner(max(self._running, key=lambda one: one.rows_found / (1 + one.call.cost)))
        return page

    # --- starting and sending -----------------------------------------------------------------------------------------

    def _start_options(self, effort: int) -> bool:
        """Start the options whose delay is over, and tell whether there were any."""
        due = [start for start in self._waiting if start.delay <= effort]
        for start in due:
            self._waiting.remove(start)
            meter = Meter(self._reads.meter, start.free_requests)
            meter.is_preferred = self._is_serializable and start.place == self._preference[0]
            step = self._make_step(self._nodes[start.place], paused_reads(self._reads, meter))
            self._meters.append(meter)
            self._running.append(_Option(start.place, step, meter))
        self._running.sort(key=lambda option: self._preference.index(option.place))
        return bool(due)

    def _effort(self) -> int:
        """Return what the cheapest running option has cost, or is known to cost."""
        costs = [option.call.cost + _ROW_BYTES * option.step.estimate().rows_at_least for option in self._running]
        if self._is_serializable:
            # A few round trips cost less than a conflict over a busy range.
            return min(costs)
        return min(costs) + _TRIP_BYTES * self._trips

    async def _go_on(self) -> None:
        """Start further options if they are due. Otherwise send the next requests."""
        if self._waiting and self._start_options(self._effort()):
            return
        if self._cost_limit is not None and min(option.call.cost for option in self._running) > self._cost_limit:
            self._give_up()
        new = [option for option in self._running if not option.meter.requests]
        clock = backend_of(self._reads.txn).rt.now
        try:
            await send_cheapest(self._reads, [option.call for option in self._running], clock if new else None)
        finally:
            # After a timeout too, so that the next query does not wait for the same option.
            self._history.note_times({one.place: one.call.took_s for one in new if one.call.took_s is not None})
        self._trips += 1

    # --- failing ------------------------------------------------------------------------------------------------------

    async def _advance(self) -> None:
        """Let each option work until it needs the store or has rows."""
        while due := [option for option in self._running if not option.call.is_paused]:
            option = due[0]
            try:
                await option.call.advance()
            except (RowError, SchemaError) as error:
                self._errors[option.place] = error.with_traceback(None)
                self._replace_failed(option)

    def _replace_failed(self, option: _Option) -> None:
        """Go on without an option. If it was the last one, those that have lost or not started begin anew."""
        # The first plan is the one that the query would take without a trial.
        is_first_plan = option.place == 0 and isinstance(self._nodes[0], Plan)
        is_short = option.step.estimate().rows_left is not None
        if isinstance(self._errors[option.place], RowError) and (is_first_plan or is_short):
            self._cost_limit = option.call.cost + _FALLBACK_BYTES
        self._running.remove(option)
        if self._running:
            return
        self._waiting = [Start(place, 0) for place in self._preference if place not in self._errors]
        if self._given.is_full or not self._start_options(0):
            self._give_up()

    def _give_up(self) -> NoReturn:
        # The program may catch the error and act on it.
        for meter in self._meters:
            meter.counts = True
        # An index that is not built matters only if no option could run without it.
        place = min(self._errors, key=lambda one: (isinstance(self._errors[one], SchemaError), one))
        raise_final(self._reads, self._errors.pop(place))

    # --- winning ------------------------------------------------------------------------------------------------------

    def _estimates(self) -> list[Estimate]:
        return [option.step.estimate() for option in self._running]

    def _drop_losers(self) -> None:
        estimates = self._estimates()
        # A conflict costs a transaction more than any short range does.
        winner = early_winner(estimates, FIRST_KEYS if self._is_serializable else _SPARE_ROWS)
        if winner is None:
            self._keep([self._running[at] for at in still_running(estimates)])
        else:
            option = self._running[winner]
            option.is_short = option.meter.requests == 1
            self._declare_winner(option)

    def _note_winner(self, option: _Option) -> None:
        self._history.note_winner(option.place, option.call.cost, option.meter.requests, is_short=option.is_short)

    def _declare_winner(self, option: _Option) -> None:
        self._note_winner(option)
        self._waiting = []
        self._keep([option])

    def _keep(self, options: list[_Option]) -> None:
        for option in self._running:
            if option not in options:
                option.call.close()
        self._running = options
        if len(options) == 1 and not self._waiting:
            options[0].meter.counts = True

    def _rely_on_only(self, option: _Option) -> None:
        for meter in self._meters:
            meter.counts = meter is option.meter


class _GivenRows:
    """The rows that a trial has returned, so that no option returns one of them again."""

    def __init__(self, order: Sequence[Part] | None) -> None:
        self.order = order
        self._count = 0
        self._keys: set[bytes] = set()
        self._last_row: RowBatch | None = None
        self._last_source: object = None

    @property
    def is_full(self) -> bool:
        """Whether further rows are not remembered, so that they must all come from one option."""
        return self._count > MAX_HELD

    def add(self, source: object, page: RowBatch) -> RowBatch:
        """Return the rows of an option's page that are new. `source` identifies the option."""
        order = self.order
        page = self._not_among_keys(page) if order is None else self._after_last_row(source, page, order)
        self._count += len(page.rows)
        return page

    def _not_among_keys(self, page: RowBatch) -> RowBatch:
        if self._keys:
            page = page.only([key not in self._keys for key in page.encoded_keys()])
        if not self.is_full:
            self._keys.update(page.encoded_keys())
        return page

    def _after_last_row(self, source: object, page: RowBatch, order: Sequence[Part]) -> RowBatch:
        if self._last_row is not None and source is not self._last_source:
            (last,) = ranks_of(self._last_row, order)
            page = page.only([rank > last for rank in ranks_of(page, order)])
        if page.rows:
            self._last_row, self._last_source = page.between(-1, None), source
        return page


def early_winner(estimates: Sequence[Estimate], spare_rows: int) -> int | None:
    """Return the index of the first option that is short, and at most `spare_rows` longer than the shortest."""
    left = _rows_left(estimates)
    most = min(FIRST_KEYS, min(left.values(), default=0) + spare_rows)
    return next((at for at, rows in left.items() if rows <= most), None)


def still_running(estimates: Sequence[Estimate]) -> list[int]:
    """Return the indexes of the options that may still be the cheapest."""
    places = list(range(len(estimates)))
    if left := _rows_left(estimates):
        best = min(left, key=left.__getitem__)
        places = [at for at in places if at == best or estimates[at].rows_at_least < left[best]]
    return [at for at in places if estimates[at].rows_held <= MAX_HELD] or places[:1]


def _rows_left(estimates: Sequence[Estimate]) -> dict[int, int]:
    return {at: one.rows_left for at, one in enumerate(estimates) if one.rows_left is not None}
