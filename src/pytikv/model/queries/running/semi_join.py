"""Get the results of subqueries: whole, or only for the values that some rows have."""

from __future__ import annotations

import functools
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any, Final

from pytikv.model.queries.language.binding import bound, with_results
from pytikv.model.queries.language.conditions import Condition
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.language.subqueries import Results, Row, Use, innermost_first, subqueries_of
from pytikv.model.queries.running.lockstep import in_lockstep
from pytikv.model.queries.running.reads import Reads
from pytikv.model.queries.running.steps import MAX_HELD
from pytikv.model.records.values import comparable

_ASKED_AT_ONCE: Final = 512


async def read_whole(reads: Reads, uses: Iterable[Use], changes_rows: bool) -> Results:
    """Read subqueries from the inside out, so that their depth takes no room on the stack."""
    results: dict[Use, Collection[Row]] = {}
    for use in innermost_first(uses):
        check_with_none(use)
        query = with_results(use.query(), results) if use.inner() else use.query()
        results[use] = await use.read(reads, query._replace(changes_rows=changes_rows))
    return results


def check_with_none(use: Use) -> None:
    """Raise the error that a None from an inner subquery would cause. The indexes of text keys lack None."""
    if use.is_negated and (inner := use.inner()):
        results: Results = {one: [(None,)] if one.may_have_none() else [] for one in inner}
        use.check(with_results(use.query(), results))


class SemiJoin:
    """Asks the subqueries of one query about values. `known` has those that were read whole."""

    def __init__(self, reads: Reads, query: Query, known: Results | None = None) -> None:
        self._reads = reads
        self._query = query
        self._whole = dict(known or {})
        self._answers: dict[Use, dict[Row, bool]] = {}

    async def bound_for(
        self, conditions: Sequence[Condition], rows: Sequence[Any], read: Callable[[Any, str], object]
    ) -> list[Condition]:
        """Return the conditions with each subquery replaced by its values, as far as `rows` need them."""
        is_negated = self._query.is_negated
        results: dict[Use, Collection[Row]] = {}
        for use in subqueries_of(conditions, is_negated):
            if use not in self._whole and not use.condition.can_ask:
                self._whole |= await read_whole(self._reads, [use], self._query.changes_rows)
            if use in self._whole:
                results[use] = self._whole[use]
                continue
            fields = [subject.field for subject in use.condition.subjects()]
            values = {tuple([comparable(read(row, field)) for field in fields]): None for row in rows}
            results[use] = await self._among(use, [one for one in values if None not in one or use.may_have_none()])
        return [bound(condition, results, is_negated) for condition in conditions]

    async def _among(self, use: Use, values: Sequence[Row]) -> list[Row]:
        """Return the `values` that the subquery's result contains."""
        answers = self._answers.setdefault(use, {})
        if len(answers) > MAX_HELD:
            answers.clear()
        new = [one for one in values if one not in answers]
        for at in range(0, len(new), _ASKED_AT_ONCE):
            some = new[at : at + _ASKED_AT_ONCE]
            found = set(await self._ask(use, some))
            answers.update((one, one in found) for one in some)
        return [one for one in values if answers[one]]

    async def _ask(self, use: Use, values: Sequence[Row]) -> list[Row]:
        changes_rows = self._query.changes_rows
        together = use.question(values)._replace(changes_rows=changes_rows)
        varying = sum(len(set(column)) > 1 for column in zip(*values, strict=True))
        if varying <= 1 and use.finds_single_keys(together):
            return await use.read(self._reads, together)

        # A value may have any number of rows, and finding the first is enough.
        questions = [use.question([one])._replace(limit=1, changes_rows=changes_rows) for one in values]
        found = await in_lockstep(self._reads, [functools.partial(_answer, use, question) for question in questions])
        return [one for one, rows in zip(values, found, strict=True) if rows]


async def _answer(use: Use, question: Query, reads: Reads) -> list[Row]:
    return await use.read(reads, question)
