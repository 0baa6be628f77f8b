"""Race the candidates of a query against each other, until one ends or the caller has enough rows.

TiKV has no statistics, so only reading can tell which access path is the cheapest. The candidates send their requests
together, and each doubles its pages. One that has cost more than the others waits for them; see `send_cheapest`.

An example. A table of tickets has indexes on `owner` and on `state`. Owner 7 has 3 tickets, owner 9 has 50,000, and of
a million tickets 40 are closed.

1. `select(owner=7, state="open").all(db)` has no history, so both candidates request 101 entries in one round trip.
`owner` gets 3 and has reached its end. `state` gets 101 and has not. `owner` is *short*, so it wins, fetches 3 rows and
filters them by their state. `state` fetches no row.
2. For the next owner, the executor reads `owner` alone. Its first page is complete again, so no race runs.
3. For `select(owner=9, state="closed")`, that first page overflows. A race starts and reuses the page. `state` joins
when its delay is over, reaches its end after 40 entries, and wins.
4. The next query starts with `owner` again. Queries have searched it for many different values and `state` for only
two, so `owner` is *preferred*, and `state` never runs alone.

Rows are returned as soon as any candidate finds them, each row once. A candidate wins early if it has at most
`FIRST_KEYS` rows left to fetch. It drops out early if it must fetch at least as many rows as another one has left. If
it fails on a row that is not part of the result, or on an index that is not built, the others take over. A serializable
transaction checks only the reads of the candidates on which the result depends; see `CostMeter`.

The `RaceHistory` decides when each candidate starts, and which short one wins. It never changes an answer.

* The candidate that queries have searched for the most different values is preferred. An index on a state has few
  ranges, which all transactions share and which are full of deleted entries.
* The candidates that are less preferred than the last winner start late, and so usually not at all.
* So does a candidate whose first response was slow. The store's work on deleted entries shows only as time.
* In a serializable transaction, a candidate with far fewer values than the preferred one starts later still.

`TUNING` has all thresholds.
"""

import math
import weakref
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final, NamedTuple, NoReturn

from pytikv.client.txn.for_tables.access import ReadsAhead, backend_of, is_serializable
from pytikv.model.errors import RowError, SchemaError
from pytikv.model.queries.language.conditions import AllOf
from pytikv.model.queries.language.leaves import Between, OneOf
from pytikv.model.queries.language.subqueries import SubqueryUse, innermost_first
from pytikv.model.queries.planning.access_paths import AccessPath, Shape
from pytikv.model.queries.planning.plans import FIRST_KEYS, AfterSubqueries, CheapestOf, Node, QueryPlan, UnionOf
from pytikv.model.queries.planning.searches import Search
from pytikv.model.queries.running.loading import END, RowBatch
from pytikv.model.queries.running.reads import CostMeter, PausedCall, Reads, paused_reads, send_cheapest
from pytikv.model.queries.running.sorting import after_rank, ranks_of
from pytikv.model.queries.running.steps import MAX_HELD, Estimate, QueryStep, raise_final
from pytikv.model.rows.by_key import Rows
from pytikv.model.storage.table_schema import Part
from pytikv.rt.interface import Runtime


class RaceTuning(NamedTuple):
    """The thresholds of plan races. They change what a query costs, but not which rows match it.

    All costs are in bytes of responses. Time, round trips and rows are converted to that unit.
    """

    head_start_bytes: int = 16_384
    """A candidate that is less preferred than the last winner starts once the others have cost this much."""
    trip_bytes: int = 4096
    """What each round trip counts toward the start of a late candidate, except in a serializable transaction."""
    row_bytes: int = 200
    """What each row that must still be fetched counts toward the start of a late candidate."""
    spare_rows: int = 16
    """A more preferred candidate wins even if it must fetch this many more rows than the shortest one."""

    shared_range_bytes: int = 256 << 10
    """A serializable transaction reads up to this much more to avoid a range that many other transactions use."""
    max_losses: int = 8
    """That extra delay ends once the preferred candidate has lost this many serializable races in a row."""

    slow_factor: int = 4
    """A first response is slow if it takes more than this many times as long as the quickest one."""
    least_lag_s: float = 0.005
    """A response is never slow if it is at most this much later than the quickest one."""
    most_lag_s: float = 0.1
    """The most lag for which a slow candidate is delayed in later races."""
    bytes_per_s: int = 10_000_000
    """About how fast the client decodes rows. It converts a candidate's lag into a delay."""

    full_race_every: int = 256
    """After this many queries of a shape, all candidates start together again, because the data changes."""
    max_values: int = 64
    """The most different searched values that are counted for a candidate. A unique lookup counts as this many."""
    max_histories: int = 256
    """The most race histories that a table keeps. Beyond this number, all of them are forgotten."""

    fallback_bytes: int = 8 << 20
    """After an error that probably concerns the result, the other candidates may cost this much without finding a row.

    The query then raises that error. Otherwise one unreadable row could make each query scan the whole table first.
    """


TUNING: Final = RaceTuning()


class Start(NamedTuple):
    """The candidate with the index `place` starts once the running candidates have cost `delay` bytes."""

    place: int
    delay: int
    free_requests: int = 0
    """The requests that are not charged to the candidate, because it needed that many when it won last time."""


class RaceHistory:
    """What earlier plan races of one query shape have shown about its candidates, which it knows by their index.

    Threads may share it: a lost update only makes a later race less informed.
    """

    def __init__(self, options: int) -> None:
        self._winner: int | None = None
        """The index of the candidate that has won last."""
        self._was_cheap = False
        self._was_short = False
        self._preferred = 0
        self._free_requests: dict[int, int] = {}
        self._values: list[set[int]] = [set() for _ in range(options)]
        self._was_serializable = False
        self._losses = 0
        self._lags = [0] * options
        self._slow_in_a_row = [0] * options
        self._until_full_race = TUNING.full_race_every

    def starts(self, options: Sequence[Node], *, is_serializable: bool, tries_all: bool) -> list[Start]:
        """Record a new race of `options`, and return when each starts, the most preferred one first.

        With `tries_all`, as in `explain`, no candidate is delayed for the last winner's sake.
        """
        alone = None if tries_all else self.short_winner(is_serializable=is_serializable)
        varieties = self._varieties(options)
        places = sorted(range(len(options)), key=lambda place: -varieties[place])
        self._preferred, self._was_short = places[0], False
        if self._was_serializable:
            self._losses = 0 if self._winner in (None, places[0]) else self._losses + 1
        self._was_serializable = is_serializable
        self._until_full_race -= 1
        if tries_all or self._until_full_race <= 0:
            self._until_full_race, self._losses = TUNING.full_race_every, 0
            self._free_requests = {}
            delays = [0] * len(options)
            if self._was_cheap and not tries_all:
                # The winner was cheap, so a slow candidate could not gain as much as it costs to try it again.
                for place in self._behind_winner(places):
                    delays[place] = self._lags[place]
        else:
            delays = self._delays(places)
        if alone is not None:
            delays = [0 if place == alone else max(1, delay) for place, delay in enumerate(delays)]
        if is_serializable:
            # What a transaction conflicts with must not depend on one slow response.
            delays[places[0]] = 0
            for place in places[1:]:
                if 2 * max(1, varieties[place]) <= varieties[places[0]] and self._losses < TUNING.max_losses:
                    delays[place] += TUNING.shared_range_bytes
        least = min(delays)
        return [Start(place, delays[place] - least, self._free_requests.get(place, 0)) for place in places]

    def short_winner(self, *, is_serializable: bool) -> int | None:
        """Return the index of the last winner if it was short and may run alone in the next query, or else None."""
        place = self._winner
        if place is None or not self._was_short or self._lags[place] or self._until_full_race <= 1:
            return None
        # What a transaction conflicts with must not depend on the values of the last query.
        if is_serializable and place != self._preferred:
            return None
        # A candidate with far fewer values wins only for rare values of the other field, and is expensive otherwise.
        if 2 * max(1, len(self._values[place])) <= len(self._values[self._preferred]):
            return None
        return place

    def note_short_again(self, paths: Sequence[AccessPath | None], searches: Mapping[str, Search]) -> None:
        """Record a query that the last winner has answered alone, and the values that it has searched for.

        `paths` has the access path of each candidate, or None for one without a single path, such as a union.
        """
        self._until_full_race -= 1
        for place, path in enumerate(paths):
            seen = self._values[place]
            if len(seen) < TUNING.max_values and path is not None and (values := _values_in(searches, path)):
                seen.add(hash(repr(values)))
            if len(seen) > len(self._values[self._preferred]):
                self._preferred = place

    def _varieties(self, options: Sequence[Node]) -> list[int]:
        """Record the values that each candidate searches, and return how many different ones each has had."""
        found = []
        for seen, option in zip(self._values, options, strict=True):
            if len(seen) < TUNING.max_values and (values := _searched_values(option)):
                seen.add(hash(repr(values)))
            is_unique = isinstance(option, QueryPlan) and option.has_one_row()
            found.append(TUNING.max_values if is_unique else len(seen))
        return found

    def _delays(self, places: Sequence[int]) -> list[int]:
        delays = list(self._lags)
        for place in self._behind_winner(places):
            delays[place] += TUNING.head_start_bytes
        return delays

    def _behind_winner(self, places: Sequence[int]) -> Sequence[int]:
        winner = self._winner
        return () if winner is None else places[places.index(winner) + 1 :]

    def note_winner(self, place: int, cost: int, requests: int, *, is_short: bool) -> None:
        """Record that the candidate with the index `place` leads or has won, after `cost` bytes and `requests`.

        `is_short` says that its first request has reached the end of its ranges.
        """
        self._was_short = is_short
        self._winner, self._was_cheap = place, cost <= TUNING.head_start_bytes
        self._free_requests = {place: requests}

    def note_times(self, seconds: Mapping[int, float]) -> None:
        """Record the `seconds` that some candidates, by index, have waited for their first responses.

        Only requests that were sent together are compared, since a busy client or network delays them alike.
        """
        least = min(seconds.values(), default=math.inf)
        if least == math.inf:
            return
        for place, took in seconds.items():
            if took <= max(TUNING.slow_factor * least, least + TUNING.least_lag_s):
                self._lags[place] = self._slow_in_a_row[place] = 0
                continue
            self._lags[place] = int(min(took - least, TUNING.most_lag_s) * TUNING.bytes_per_s)
            # One slow response may be an accident, so it is soon measured again. Repeats are trusted longer.
            trusted_for = 2 * 4 ** self._slow_in_a_row[place]
            if trusted_for < TUNING.full_race_every:
                self._until_full_race = min(self._until_full_race, trusted_for)
                self._slow_in_a_row[place] += 1


class LastRace(NamedTuple):
    """The top-level plan race of the latest query of one shape.

    `paths` has the access path of each candidate, or None for one without a single path, such as a union.
    """

    history: RaceHistory
    paths: Sequence[AccessPath | None]


class RaceHistories:
    """The race histories of all query shapes of one table. Threads may share it."""

    def __init__(self) -> None:
        self._by_form: dict[object, RaceHistory] = {}
        self.last: dict[Shape | None, LastRace] = {}

    def of(self, shape: Shape | None, options: Sequence[Node], *, is_outermost: bool) -> RaceHistory:
        """Return the history of the race between `options` in queries of `shape`, and create it if necessary."""
        form = (shape, *map(_name_of, options))
        history = self._by_form.get(form)
        if history is None:
            if len(self._by_form) >= TUNING.max_histories:
                self._by_form.clear()
                self.last.clear()
            history = self._by_form[form] = RaceHistory(len(options))
        if is_outermost:
            paths = [one.path if isinstance(one, QueryPlan) and one.shape == shape else None for one in options]
            self.last[shape] = LastRace(history, paths)
        return history


_histories: Final[weakref.WeakKeyDictionary[Rows[Any], RaceHistories]] = weakref.WeakKeyDictionary()


def histories_of(rows: Rows[Any]) -> RaceHistories:
    """Return the race histories of the table that `rows` belong to."""
    return _histories.get(rows) or _histories.setdefault(rows, RaceHistories())


def _name_of(option: Node) -> object:
    return option.index_name if isinstance(option, QueryPlan) else type(option)


def _searched_values(option: Node) -> list[object]:
    """Return a sample of the values that a candidate searches: one for each list or closed range."""
    match option:
        case CheapestOf(nodes) | UnionOf(nodes):
            return [value for node in nodes for value in _searched_values(node)]
        case AfterSubqueries():
            queries = [use.query() for use in innermost_first(option.subqueries, SubqueryUse.inner)]
            lists = [one.values for query in queries for one in query.conditions if isinstance(one, OneOf)]
            return [value for values in lists for value in _sample_of(values)]
        case QueryPlan():
            return _values_in(option.searches, option.path)


def _values_in(searches: Mapping[str, Search], path: AccessPath) -> list[object]:
    found: list[object] = []
    for field in path.searched:
        search = searches[field]
        found += map(repr, search.values) if search.kind == "value" else _values_of(search)
    return found


def _values_of(search: Search) -> Sequence[object]:
    if search.within is None:
        return _sample_of(search.values)
    parts = search.within.parts if isinstance(search.within, AllOf) else [search.within]
    lows = [one.low for one in parts if isinstance(one, Between) and one.low is not None]
    highs = [one.high for one in parts if isinstance(one, Between) and one.high is not None]
    # Ranges with an open end, such as "after now", overlap however their bounds differ.
    return lows if lows and highs else ()


def _sample_of(values: Collection[object]) -> list[object]:
    # The order of a set differs from process to process, and the choice of a path should not.
    return [min(map(repr, values))] if values else []


# --- the race ---------------------------------------------------------------------------------------------------------


def _clock_of(rt: Runtime) -> Callable[[], float]:
    """Return the clock that times the candidates. Tests replace it, so that a busy machine changes no plan."""
    return rt.now


class _Candidate:
    """A candidate that has started: its step, the paused call of that step, and what it has cost and found."""

    def __init__(self, place: int, step: QueryStep, meter: CostMeter) -> None:
        self.place = place
        self.step = step
        self.meter = meter
        self.call = PausedCall(step.next_page, meter)
        self.rows_found = 0
        self.is_short = False
        """Whether its first request has reached the end of its ranges."""


class PlanRace:
    """A step that races `nodes` and returns each row once. All nodes are sorted by `order`, unless that is None."""

    def __init__(
        self,
        reads: Reads,
        nodes: Sequence[Node],
        make_step: Callable[[Node, Reads], QueryStep],
        order: Sequence[Part] | None,
        history: RaceHistory,
    ) -> None:
        self._reads = reads
        self._nodes = nodes
        self._make_step = make_step
        self._history = history
        self._is_serializable = is_serializable(reads.txn)
        self._waiting = history.starts(nodes, is_serializable=self._is_serializable, tries_all=reads.is_explained)
        self._preference = [start.place for start in self._waiting]
        self._running: list[_Candidate] = []
        self._meters: list[CostMeter] = []
        self._given = _GivenRows(order)
        self._trips = 0
        self._errors: dict[int, RowError | SchemaError] = {}
        self._cost_limit: int | None = None
        self._start_candidates(0)

    @property
    def is_done(self) -> bool:
        if len(self._running) != 1:
            return False
        (option,) = self._running
        if not option.call.is_idle or not option.step.is_done:
            return False
        self._rely_on_only(option)
        return True

    def estimate(self) -> Estimate:
        estimates = self._estimates() or [Estimate()]
        left = min([one.rows_left for one in estimates if one.rows_left is not None], default=None)
        # A candidate that has not started may need no rows at all.
        at_least = 0 if self._waiting else min(one.rows_at_least for one in estimates)
        return Estimate(left, at_least, min(one.rows_held for one in estimates))

    async def next_page(self) -> RowBatch:
        # Candidates that start together are compared by their response times, which prefetched pages would hide.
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
            # A candidate that has ended makes the others needless.
            option = min(ready, key=lambda one: bool(one.call.result.rows))
            page = option.call.take()
            if not page.rows:
                self._declare_winner(option)
                self._rely_on_only(option)
                return page
            if (page := self._new_rows(option, page)).rows:
                return page

    def _new_rows(self, option: _Candidate, page: RowBatch) -> RowBatch:
        """Return the rows of the candidate's `page` that no candidate has returned before."""
        option.rows_found += len(page.rows)
        if self._cost_limit is not None:
            self._cost_limit = max(self._cost_limit, option.call.cost + TUNING.fallback_bytes)
        page = self._given.add(option.meter, page)
        if not page.rows:
            return page
        self._note_winner(option)
        option.meter.counts = True
        if self._given.order is not None:
            # The rows are sorted, so this candidate has found all earlier rows too.
            self._rely_on_only(option)
        if self._given.is_full:
            self._declare_winner(max(self._running, key=lambda one: one.rows_found / (1 + one.call.cost)))
        return page

    # --- starting and sending -----------------------------------------------------------------------------------------

    def _start_candidates(self, effort: int) -> bool:
        """Start the candidates whose delay is at most `effort` bytes. Return True if there were any."""
        due = [start for start in self._waiting if start.delay <= effort]
        for start in due:
            self._waiting.remove(start)
            meter = CostMeter(self._reads.meter, start.free_requests)
            meter.is_preferred = self._is_serializable and start.place == self._preference[0]
            step = self._make_step(self._nodes[start.place], paused_reads(self._reads, meter))
            self._meters.append(meter)
            self._running.append(_Candidate(start.place, step, meter))
        self._running.sort(key=lambda option: self._preference.index(option.place))
        return bool(due)

    def _effort(self) -> int:
        """Return the cost in bytes of the cheapest running candidate, including the rows that it must still fetch."""
        costs = [option.call.cost + TUNING.row_bytes * option.step.estimate().rows_at_least for option in self._running]
        if self._is_serializable:
            # A few round trips cost less than a conflict over a busy range.
            return min(costs)
        return min(costs) + TUNING.trip_bytes * self._trips

    async def _go_on(self) -> None:
        """Start further candidates if they are due. Otherwise send the next requests."""
        if self._waiting and self._start_candidates(self._effort()):
            return
        if self._cost_limit is not None and min(option.call.cost for option in self._running) > self._cost_limit:
            self._give_up()
        new = [option for option in self._running if not option.meter.requests]
        clock = _clock_of(backend_of(self._reads.txn).rt)
        try:
            await send_cheapest(self._reads, [option.call for option in self._running], clock if new else None)
        finally:
            # After a timeout too, so that the next query does not wait for the same candidate.
            self._history.note_times({one.place: one.call.took_s for one in new if one.call.took_s is not None})
        self._trips += 1

    # --- failing ------------------------------------------------------------------------------------------------------

    async def _advance(self) -> None:
        """Run each candidate until it needs a request or has a page of rows."""
        while due := [option for option in self._running if not option.call.is_paused]:
            option = due[0]
            try:
                await option.call.advance()
            except (RowError, SchemaError) as error:
                self._errors[option.place] = error.with_traceback(None)
                self._replace_failed(option)

    def _replace_failed(self, option: _Candidate) -> None:
        """Remove a failed candidate. If it was the last one running, start those that have lost or not yet started."""
        # The first plan is the one that the query would take without a race, so its error probably concerns the result.
        is_first_plan = option.place == 0 and isinstance(self._nodes[0], QueryPlan)
        is_short = option.step.estimate().rows_left is not None
        if isinstance(self._errors[option.place], RowError) and (is_first_plan or is_short):
            self._cost_limit = option.call.cost + TUNING.fallback_bytes
        self._running.remove(option)
        if self._running:
            return
        self._waiting = [Start(place, 0) for place in self._preference if place not in self._errors]
        if self._given.is_full or not self._start_candidates(0):
            self._give_up()

    def _give_up(self) -> NoReturn:
        # The application may catch the error and act on it, so all reads stay in the transaction's read set.
        for meter in self._meters:
            meter.counts = True
        # An index that is not built matters only if no candidate could run without it.
        place = min(self._errors, key=lambda one: (isinstance(self._errors[one], SchemaError), one))
        raise_final(self._reads, self._errors.pop(place))

    # --- winning ------------------------------------------------------------------------------------------------------

    def _estimates(self) -> list[Estimate]:
        return [option.step.estimate() for option in self._running]

    def _drop_losers(self) -> None:
        estimates = self._estimates()
        # A conflict costs a transaction more than any short range does.
        winner = early_winner(estimates, FIRST_KEYS if self._is_serializable else TUNING.spare_rows)
        if winner is None:
            self._keep([self._running[at] for at in still_running(estimates)])
        else:
            option = self._running[winner]
            option.is_short = option.meter.requests == 1
            self._declare_winner(option)

    def _note_winner(self, option: _Candidate) -> None:
        self._history.note_winner(option.place, option.call.cost, option.meter.requests, is_short=option.is_short)

    def _declare_winner(self, option: _Candidate) -> None:
        self._note_winner(option)
        self._waiting = []
        self._keep([option])

    def _keep(self, options: list[_Candidate]) -> None:
        for option in self._running:
            if option not in options:
                option.call.close()
        self._running = options
        if len(options) == 1 and not self._waiting:
            options[0].meter.counts = True

    def _rely_on_only(self, option: _Candidate) -> None:
        for meter in self._meters:
            meter.counts = meter is option.meter


class _GivenRows:
    """The rows that a race has returned, so that no candidate returns one of them again."""

    def __init__(self, order: Sequence[Part] | None) -> None:
        self.order = order
        self._count = 0
        self._keys: set[bytes] = set()
        self._last_row: RowBatch | None = None
        self._last_source: object = None

    @property
    def is_full(self) -> bool:
        """Whether the limit of remembered rows is reached, so that all further rows must come from one candidate."""
        return self._count > MAX_HELD

    def add(self, source: object, page: RowBatch) -> RowBatch:
        """Record and return the rows of `page` that are new. `source` identifies the candidate."""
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
            page = after_rank(order, last, page)
        if page.rows:
            self._last_row, self._last_source = page.between(-1, None), source
        return page


def early_winner(estimates: Sequence[Estimate], spare_rows: int) -> int | None:
    """Return the index of a candidate that wins without further racing, or None.

    That is the first one with few rows left to fetch, and at most `spare_rows` more than any other candidate.
    """
    left = _rows_left(estimates)
    most = min(FIRST_KEYS, min(left.values(), default=0) + spare_rows)
    return next((at for at, rows in left.items() if rows <= most), None)


def still_running(estimates: Sequence[Estimate]) -> list[int]:
    """Return the indexes of the candidates that may still be the cheapest."""
    places = list(range(len(estimates)))
    if left := _rows_left(estimates):
        best = min(left, key=left.__getitem__)
        places = [at for at in places if at == best or estimates[at].rows_at_least < left[best]]
    return [at for at in places if estimates[at].rows_held <= MAX_HELD] or places[:1]


def _rows_left(estimates: Sequence[Estimate]) -> dict[int, int]:
    return {at: one.rows_left for at, one in enumerate(estimates) if one.rows_left is not None}
