"""Evaluate subqueries, by reading them whole or by probing them for the values that some outer rows have."""

import contextlib
import functools
from collections.abc import Callable, Collection, Coroutine, Sequence
from typing import Any, Final

from pytikv.model.errors import RowError, SchemaError
from pytikv.model.queries.language.conditions import Condition
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.language.subqueries import (
    Results,
    Row,
    SubqueryUse,
    bound,
    innermost_first,
    readable_in,
    subqueries_of,
    with_results,
)
from pytikv.model.queries.planning import key_ranges
from pytikv.model.queries.running.reads import (
    CostMeter,
    PausedCall,
    Reads,
    charge_in_advance,
    in_lockstep,
    paused_reads,
    send_cheapest,
)
from pytikv.model.queries.running.steps import MAX_HELD, raise_final
from pytikv.model.records.values import comparable

_PROBED_AT_ONCE: Final = 512
_KEYS_FOR_A_REQUEST: Final = 16
"""Planning and looking up so many keys takes about as much of the client's time as one request."""
_MAX_TRIED_LEVELS: Final = 3
"""The deepest nesting at which inner subqueries are raced. Each race may read the levels below it twice."""


async def read_whole(
    reads: Reads, uses: Sequence[SubqueryUse], changes_rows: bool, unread: list[SchemaError] | None = None
) -> Results:
    """Read the subqueries `uses` whole, innermost first and without recursion, and return their results.

    An inner subquery that can be probed is left to the plan race of the query around it.

    A subquery that needs an unbuilt index raises SchemaError. If the caller passes the list `unread`, and the subquery
    can be probed instead, the error is appended to that list, and the results lack that subquery.
    """
    check_with_none(uses)
    results: dict[SubqueryUse, Collection[Row]] = {}
    # If several queries share a subquery, their plan races would multiply its reads from level to level.
    inner_of = SubqueryUse.inner if _share_a_subquery(uses) else _read_before
    for use in innermost_first(uses, inner_of):
        query = with_results(use.query(), results) if inner_of(use) else use.query()
        try:
            results[use] = await use.read(reads, query._replace(changes_rows=changes_rows))
        except SchemaError as error:
            if not use.condition.can_probe or (unread is None and use in uses):
                raise
            if unread is not None:
                unread.append(error)
    return results


def _read_before(use: SubqueryUse) -> list[SubqueryUse]:
    """Return the inner subqueries of `use` that are read whole beforehand, without a plan race."""
    if use.condition.levels > _MAX_TRIED_LEVELS:
        return use.inner()
    return use.prerequisites()


def _share_a_subquery(uses: Sequence[SubqueryUse]) -> bool:
    inner = [one for use in innermost_first(uses, SubqueryUse.inner) for one in use.inner()]
    return len(set(inner)) < len(inner)


async def with_subqueries_read(reads: Reads, query: Query) -> Query:
    """Read the subqueries of `query` whole where possible, and return `query` with their results as lists."""
    uses = readable_in(query)
    return with_results(query, await read_whole(reads, uses, query.changes_rows)) if uses else query


def check_with_none(uses: Sequence[SubqueryUse]) -> None:
    """Raise RowError if a None in the result of an inner subquery would leave one of `uses` without a plan.

    That happens with text keys, whose indexes have no entries for None. The check makes the error independent of data.
    """
    for use in innermost_first(uses, SubqueryUse.inner):
        if use.is_negated and (inner := use.inner()):
            results: Results = {one: [(None,)] if one.may_have_none() else [] for one in inner}
            use.check(with_results(use.query(), results))


class CorrelatedQuery:
    """A query that runs for each of many values: a probed subquery, or the query for the children of rows.

    A plan race in each of these runs would begin to read the query's own subqueries again and again. So the runs probe
    them, while a single competing call reads them whole with an equal budget. Once that call ends, the runs use its
    results.
    """

    def __init__(self, reads: Reads, query: Query) -> None:
        self._reads = reads
        self._query = query._replace(probes_subqueries=True)
        self._probing_meter = CostMeter(reads.meter)
        self._reading_meter = CostMeter(reads.meter)
        self._reading: PausedCall[Results] | None = None
        if uses := [use for use in readable_in(query) if use.condition.can_probe]:
            read = functools.partial(read_whole, paused_reads(reads, self._reading_meter), uses, query.changes_rows)
            self._reading = PausedCall(read, self._reading_meter)

    async def run[T](self, work: Callable[[Reads, Query], Coroutine[Any, Any, T]]) -> T:
        """Return the result of `work`, which runs the query for some values. `work` may be abandoned and restarted."""
        self._query = await with_subqueries_read(self._reads, self._query)
        if (reading := self._reading) is not None:
            ask = functools.partial(work, paused_reads(self._reads, self._probing_meter), self._query)
            with contextlib.closing(PausedCall(ask, self._probing_meter)) as asking:
                if await self._first_to_end(asking, reading) is asking:
                    self._probing_meter.counts = True
                    return asking.result
            self._reading_meter.counts = True
            self._query, self._reading = with_results(self._query, reading.result), None
        return await work(self._reads, self._query)

    async def _first_to_end(self, *calls: PausedCall[Any]) -> PausedCall[Any]:
        """Run calls side by side, and return the first that has a result. Raises an error only if all fail."""
        running = list(calls)
        while True:
            for call in list(running):
                try:
                    await call.advance()
                except (RowError, SchemaError) as error:
                    running.remove(call)
                    if call is self._reading:
                        self._reading = None
                    if not running:
                        # The application may catch the error and act on it, so all reads stay in the transaction's read
                        # set.
                        self._probing_meter.counts = self._reading_meter.counts = True
                        raise_final(self._reads, error)
                if call.has_result:
                    return call
            await send_cheapest(self._reads, running)


class SemiJoin:
    """Probes the subqueries of `query`, and caches the answers. `known` has the results that were read whole."""

    def __init__(self, reads: Reads, query: Query, known: Results | None = None) -> None:
        self._reads = reads
        self._query = query
        self._whole = dict(known or {})
        self._answers: dict[SubqueryUse, dict[Row, bool]] = {}
        self._probed: dict[SubqueryUse, CorrelatedQuery] = {}

    async def bound_for(
        self, conditions: Sequence[Condition], rows: Sequence[Any], read: Callable[[Any, str], object]
    ) -> list[Condition]:
        """Return `conditions` with each subquery replaced by a list of values, for evaluating them on `rows`.

        The list of a probed subquery has only values that occur in `rows`.
        """
        is_negated = self._query.is_negated
        results = {use: await self._result(use, rows, read) for use in subqueries_of(conditions, is_negated)}
        return [bound(condition, results, is_negated) for condition in conditions]

    async def _result(
        self, use: SubqueryUse, rows: Sequence[Any], read: Callable[[Any, str], object]
    ) -> Collection[Row]:
        if use in self._whole:
            return self._whole[use]
        if use.condition.can_probe:
            try:
                return await self._among(use, _values_of(use, rows, read))
            except SchemaError:
                # The index for the probes is not built. A `CorrelatedQuery` reads the subquery once for all runs.
                if self._query.correlated or not use.condition.can_read:
                    raise
        self._whole |= await read_whole(self._reads, [use], self._query.changes_rows)
        return self._whole[use]

    async def _among(self, use: SubqueryUse, values: Sequence[Row]) -> list[Row]:
        """Return the `values` that the subquery's result contains."""
        answers = self._answers.setdefault(use, {})
        if len(answers) > MAX_HELD:
            answers.clear()
        new = [one for one in values if one not in answers]
        for at in range(0, len(new), _PROBED_AT_ONCE):
            some = new[at : at + _PROBED_AT_ONCE]
            found = set(await self._probe(use, some))
            answers.update((one, one in found) for one in some)
        return [one for one in values if answers[one]]

    async def _probe(self, use: SubqueryUse, values: Sequence[Row]) -> list[Row]:
        if use not in self._probed:
            outer = self._query
            # If the outer query is correlated, its `CorrelatedQuery` is already reading this subquery whole.
            only_probes = outer.probes_subqueries and use.condition.can_read
            query = use.query()._replace(changes_rows=outer.changes_rows, probes_subqueries=only_probes)
            self._probed[use] = CorrelatedQuery(self._reads, query)
        return await self._probed[use].run(functools.partial(_found_values, use, values))


def _values_of(use: SubqueryUse, rows: Sequence[Any], read: Callable[[Any, str], object]) -> list[Row]:
    """Return the distinct values of `rows` for which the subquery `use` must be probed."""
    kinds = use.condition.kinds
    values: dict[Row, None] = {}
    for row in rows:
        # A property that fails here fails again in the condition. A value without the declared type is in no result.
        with contextlib.suppress(RowError):
            typed = [kind.in_keys(read(row, kind.subject.field), is_held=True) for kind in kinds]
            values[tuple(map(comparable, typed))] = None
    return [one for one in values if None not in one or use.may_have_none()]


async def _found_values(use: SubqueryUse, values: Sequence[Row], reads: Reads, query: Query) -> list[Row]:
    if keys_each := use.count_single_keys(use.probe(query, values[:1])):
        return await _found_by_keys(use, values, keys_each, reads, query)
    # A value may have any number of rows, and finding the first is enough.
    first = query._replace(limit=1)
    found = await in_lockstep(reads, [functools.partial(_answer, use, first, one) for one in values])
    return [one for one, rows in zip(values, found, strict=True) if rows]


async def _found_by_keys(
    use: SubqueryUse, values: Sequence[Row], keys_each: int, reads: Reads, query: Query
) -> list[Row]:
    """Probe the subquery for many `values` at once by point lookups, of which each value needs `keys_each`."""
    # The meter counts response bytes, so the many keys that do not exist would cost this candidate nothing.
    if requests := (keys_each - 1) * len(values) // _KEYS_FOR_A_REQUEST:
        await charge_in_advance(reads, requests)

    found: list[Row] = []
    at_once = max(1, key_ranges.MAX_COMBINATIONS // keys_each)
    for at in range(0, len(values), at_once):
        found += await use.read(reads, use.probe(query, values[at : at + at_once]))
    return found


async def _answer(use: SubqueryUse, query: Query, value: Row, reads: Reads) -> list[Row]:
    return await use.read(reads, use.probe(query, [value]))
