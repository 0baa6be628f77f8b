"""Make the steps for the tree of a query. No I/O."""

from __future__ import annotations

import functools
from collections.abc import Collection
from typing import Generic, TypeVar

from pytikv.model.queries.language.query import Query
from pytikv.model.queries.language.subqueries import Row, Use, innermost_first
from pytikv.model.queries.planning import trees
from pytikv.model.queries.planning.plans import Plan
from pytikv.model.queries.planning.positions import Mark, position_of, rank_of
from pytikv.model.queries.running.lookups import check_with_none, read_whole
from pytikv.model.queries.running.page_sizes import Demand
from pytikv.model.queries.running.path_run import PathRun
from pytikv.model.queries.running.race import Race
from pytikv.model.queries.running.reads import Reads
from pytikv.model.queries.running.sorting import Sort, Sorting
from pytikv.model.queries.running.steps import Deferred, Step
from pytikv.model.queries.running.unions import Union
from pytikv.model.rows.by_key import Rows

R = TypeVar("R")


class Builder(Generic[R]):
    """Makes steps that return the rows of a tree in the form `query.fields`, from the row after `mark` on."""

    def __init__(self, rows: Rows[R], tree: trees.Tree, query: Query, demand: Demand, mark: Mark | None) -> None:
        self.runs: list[PathRun[R]] = []
        """The steps of all plans so far."""
        self.results: dict[Use, Collection[Row]] = {}
        """The subqueries that were read whole."""
        self._rows = rows
        self._order = tree.order
        self._query = query
        self._demand = demand
        self._mark = None if mark is None else {**tree.constants, **mark}

    def step(self, node: trees.Node, reads: Reads) -> Step:
        """Return the step for a node."""
        match node:
            case trees.Trial():
                return Race(reads, [functools.partial(self.step, one) for one in node.options], self._order)
            case trees.Union():
                return Union(reads, [functools.partial(self.step, one) for one in node.arms], self._order)
            case trees.AfterSubqueries():
                # Check now, because a race would ignore this error whenever another option wins.
                for use in innermost_first(node.subqueries):
                    check_with_none(use)
                return Deferred(functools.partial(self._after_subqueries, node, reads), is_sure=node.is_complete)
            case Plan():
                return self._path(node, reads)

    async def _after_subqueries(self, node: trees.AfterSubqueries, reads: Reads) -> Step:
        results = await read_whole(reads, node.subqueries, self._query.changes_rows)
        self.results.update(results)
        return self.step(node.node_with(results), reads)

    def _path(self, plan: Plan, reads: Reads) -> Step:
        order, mark = self._order, self._mark
        if order is None:
            return self._run(plan, reads, self._query, self._demand, None)
        # A plan for a single row has no order from which a rank could be taken.
        if plan.sort is None and not plan.has_one_row():
            after = None if mark is None else position_of(plan, mark, order)
            if mark is None or after is not None:
                return self._run(plan, reads, self._query, self._demand, after)

        after = None if mark is None else rank_of(plan.layout, order, mark)
        wanted = None if self._demand.drops_rows else self._demand.rows
        sorting = Sorting(order, self._query.fields, after, wanted)
        query = self._query._replace(fields=sorting.fields_needed(self._rows.records))
        return Sort(self._run(plan, reads, query, Demand(), None), self._rows.records, sorting)

    def _run(self, plan: Plan, reads: Reads, query: Query, demand: Demand, after: bytes | None) -> Step:
        self.runs.append(PathRun(reads, self._rows, plan, query, demand, after))
        return self.runs[-1]
