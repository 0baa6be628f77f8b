"""Plan a `Select`, and find the candidates for its plan race. No I/O.

The candidates are the `candidate_paths`, a union for each condition with `|`, and for each subquery the choice between
reading it whole and probing it. Whether a query can run depends on its shape alone, and never on the data.

The *fixed* plan is the one that `Planner` prefers. It need not be the one that runs, but cursors are made for it, so
they do not depend on the data either.
"""

import contextlib
import functools
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from pytikv.model.errors import RowError
from pytikv.model.queries.language.conditions import AllOf, AnyOf, Condition, NoneOf
from pytikv.model.queries.language.leaves import PLAIN
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.language.subqueries import (
    BoundSubquery,
    Results,
    SubqueryUse,
    leaves_of,
    readable_in,
    subqueries_of,
    with_lists_joined,
    with_results,
)
from pytikv.model.queries.planning.access_paths import AccessPath
from pytikv.model.queries.planning.key_ranges import Request
from pytikv.model.queries.planning.planner import Planner
from pytikv.model.queries.planning.plans import (
    FIRST_KEYS,
    AfterSubqueries,
    CheapestOf,
    Node,
    QueryPlan,
    Tree,
    UnionOf,
    cheapest_of,
    gives_order,
)
from pytikv.model.queries.planning.prepared import PreparedPlans
from pytikv.model.storage.table_schema import Part

MAX_ARMS: Final = 64
"""The most arms of a union. A longer chain of `|` over several fields is evaluated as a filter."""
_MAX_DEPTH: Final = 16
"""A condition in which `&` and `|` are nested more deeply than this gets no union, and is a filter."""
_MAX_LEADING: Final = 4
"""Up to this many subqueries, each gets a candidate that reads only it. Beyond, all are read or all are probed."""
_NOTHING: Final = frozenset[str]()


class _Task(NamedTuple):
    """A query that is being planned, and the indexes that it must not use."""

    query: Query
    left_out: frozenset[str]


class Optimizer[R]:
    """Plans the queries of one table, including the candidates of their plan races. Threads may share it."""

    def __init__(self, planner: Planner[R], key_fields: Sequence[str]) -> None:
        self._planner = planner
        self._key_fields = frozenset(key_fields)
        self._prepared = PreparedPlans(planner.types, planner.partial_fields)

    def plan(self, query: Query, left_out: frozenset[str] = _NOTHING, *, may_be_probed: bool = False) -> QueryPlan:
        """Return the fixed plan, with `choices` set if another candidate may be cheaper. Raises RowError.

        `left_out` are indexes to avoid. `may_be_probed` says that `query` is a subquery that its outer query may probe.
        It then gets no warning about a full scan of a partial index, because that scan may never run.
        """
        # Candidates are combined by ascending ranks, so a reversed query has only one plan. So has a correlated query.
        if query.correlated or query.reverse:
            return self._planner.plan(query)
        if query.follows_path:
            # Only the fixed plan gives the stored order that the caller wants. If there is none, a union may still find
            # the rows.
            with contextlib.suppress(RowError):
                return self._planner.plan(query)
        if query.named is not None:
            # The user has chosen the access path, so no other one may race or replace it.
            return self._with_named_index(query)

        # Find the fixed plan. Prepared plans are made with all indexes, so they are of no use if some are left out.
        if left_out or (plan := self._prepared.bound(query)) is None:
            try:
                plan = self._planner.without_fallback(query, left_out)
            except RowError:
                # No single access path serves the query, but another candidate may, such as a union. A full scan then
                # stands in for the fixed plan.
                plan = self._planner.whole_table(query)
                if self._tree(query, plan.sort is not None, False, left_out) is None:
                    # No candidate serves it either. A query that a subquery narrows gets a second try, in which it may
                    # sort.
                    if query.max_sorted is None and _is_narrowed_by_subquery(plan):
                        return self.plan(query._replace(max_sorted=sys.maxsize), left_out)
                    # If only the order rules out a union, that error is more helpful than the original one.
                    self._refuse_order_of_terms(query, left_out)
                    raise
                plan.is_stand_in = True
            plan.has_choices = plan.is_stand_in or self._has_choices(query, plan)
            if not left_out:
                self._prepared.keep(query, plan)

        # The functions below are bound to this query's values, so a prepared plan gets new ones each time.
        if plan.has_choices:
            plan.choices = functools.partial(self._tree, query, plan.sort is not None, not plan.is_stand_in)
            # A simple query can run along one candidate without building the whole tree. The others need that tree,
            # which decides whether they may run and how their rows are sorted.
            if plan.sort is None and not (plan.is_stand_in or plan.has_subqueries):
                plan.single_choice = functools.partial(self._tree_along, query)
        if plan.pending is not None:
            # The ranges are placeholders, so plan again once the subqueries have been read.
            plan.pending = plan.pending._replace(plan_with=functools.partial(self._with_results, query, left_out))
        if plan.index is not None:
            # Only the catalog knows whether the index is built, so the executor may need the next best plan.
            plan.fallback = functools.partial(self._without, query, left_out, plan.index.name)
            is_whole_index = not plan.path.served and plan.index.condition is not None
            # Warn only about the query as the user wrote it, and not about a variant that planning has derived.
            if is_whole_index and not (query.scan or may_be_probed or query.has_results or left_out):
                self._planner.warn_of_scan(query, plan.index.name, functools.partial(self._can_search, query))
        return plan

    def _can_search(self, query: Query) -> bool:
        return any(map(_searches, self._options(_Task(query, _NOTHING))))

    def _with_named_index(self, query: Query) -> QueryPlan:
        """Plan a query that names its index. It can only choose between reading and probing subqueries."""
        plan = self._planner.plan(query)
        if plan.pending is not None and not _probing_changes_order(query, plan) and self._has_choices(query, plan):
            plan.choices = functools.partial(self._tree, query, plan.sort is not None, True)
        return plan

    def _with_results(self, query: Query, left_out: frozenset[str], results: Results) -> QueryPlan:
        return _whatever_the_values(self.plan, with_results(query, results), left_out)

    def _without(self, query: Query, left_out: frozenset[str], index: str) -> QueryPlan | None:
        try:
            return self.plan(query, left_out | {index})
        except RowError:
            return None

    def _has_choices(self, query: Query, plan: QueryPlan) -> bool:
        is_plain = PLAIN.issuperset(map(type, query.conditions))
        if is_plain and not (plan.has_alternatives or query.has_results):
            return False
        if query.needs_order and plan.depends_on_number_class():
            # A cursor of this plan depends on the stored class of a number, so no other plan could continue it.
            return False
        if plan.pending is not None:
            # A subquery that cannot be probed must be read first, which leaves nothing to race.
            can_probe = any(use.condition.can_probe for use in plan.pending.subqueries)
            return can_probe and len(list(self._options(_Task(query, _NOTHING)))) > 1
        if _is_few_keys(plan):
            return False
        if query.has_results and with_lists_joined(query).conditions != query.conditions:
            return True
        if plan.has_alternatives:
            return True
        if is_plain:
            return False
        return any(map(self._may_divide, query.conditions)) or bool(self._planner.further_searches(query))

    # --- trees --------------------------------------------------------------------------------------------------------

    def _tree(self, query: Query, sorts: bool, is_allowed: bool, left_out: frozenset[str]) -> Tree | None:
        """Return the tree of all candidates for `query`, or None if the query cannot run.

        Args:
            query: The query.
            sorts: Whether the fixed plan sorts its rows in memory.
            is_allowed: Whether the fixed plan may run. If not, another candidate must make the query legal.
            left_out: The indexes that are not built.
        """
        options = list(self._options(_Task(query, left_out)))
        if not options or not (is_allowed or self._may_replace_plan(query, options, left_out)):
            return None
        root = cheapest_of(options)
        if sorts and not gives_order(root):
            return Tree(root, None, {})
        return self._in_order(query, root)

    def _tree_along(self, query: Query, fixed: QueryPlan, path: AccessPath) -> Tree:
        plan = fixed if path is fixed.path else self._planner.along(Request(query, fixed.searches), path)
        return self._in_order(query, plan)

    def _in_order(self, query: Query, root: Node) -> Tree:
        if not query.needs_order:
            return Tree(root, None, {})
        constants = self._planner.constants(query)
        return Tree(root, self._deciding(query.order, constants), constants, query.breaks_ties)

    def _may_replace_plan(self, query: Query, options: Sequence[Node], left_out: frozenset[str]) -> bool:
        """Return True if `query` may run by one of the candidates `options`, although it has no valid fixed plan."""
        if any(_is_allowed_union(query, option) for option in options):
            return True
        try:
            self._planner.plan(with_lists_joined(_with_empty_results(query)), left_out)
        except RowError:
            return False
        return True

    def _deciding(self, order: Sequence[Part], constants: Mapping[str, object]) -> tuple[Part, ...]:
        """Return `order` without the fields in `constants`, and cut off once it includes the whole primary key."""
        known = set(constants)
        parts = []
        for part in order:
            if part.field not in known and not known >= self._key_fields:
                parts.append(part)
                known.add(part.field)
        return tuple(parts)

    def _options(self, task: _Task) -> Iterator[Node]:
        """Yield the candidates for each useful choice of which subqueries are read whole."""
        readable = readable_in(task.query)
        for read in _sets_to_read(readable):
            if not read:
                yield from self._without_subqueries(task)
                continue
            preview = self._after_results(task, dict.fromkeys(read, ()))
            if preview:
                node_with = functools.partial(self._node_with, task, read)
                yield AfterSubqueries(read, node_with, cheapest_of(preview), len(read) == len(readable))

    def _after_results(self, task: _Task, results: Results) -> list[Node]:
        return self._without_subqueries(task._replace(query=with_results(task.query, results)))

    def _node_with(self, task: _Task, read: Sequence[SubqueryUse], results: Results) -> Node | None:
        options = self._after_results(task, results)
        if options:
            return cheapest_of(options)
        if not all(use in results for use in read):
            return None
        # Like each plan in a tree, this one must probe the subqueries that were not read.
        query = with_results(task.query, results)._replace(probes_subqueries=True)
        return _whatever_the_values(self._planner.plan, query, task.left_out)

    def _without_subqueries(self, task: _Task) -> list[Node]:
        """Return the candidate plans for `task` that probe its remaining subqueries instead of reading them whole."""
        if task.query.has_results:
            task = task._replace(query=with_lists_joined(task.query))
        return self._with_unions(task, self._planner.candidates(task.query, task.left_out), task.query.conditions)

    def _with_unions(self, task: _Task, plans: Sequence[QueryPlan], conditions: Sequence[Condition]) -> list[Node]:
        """Return `plans`, and a union for each `a | b` in `conditions` whose alternatives can be searched."""
        if task.query.named is not None:
            return list(plans)
        for plan in plans:
            # An empty list gives a plan without ranges. If that plan sorts, the query may be refused without the union.
            if _is_few_keys(plan) and (plan.sort is None or _names_few_rows(plan)):
                return [plan]
        unions = [self._union(task, one) for one in conditions if self._may_divide(one)]
        return [*plans, *filter(None, unions)]

    def _may_divide(self, condition: Condition) -> bool:
        """Return True if `condition` is an `a | b` whose alternatives a union may search with different paths."""
        if not isinstance(condition, AnyOf) or len(condition.parts) > MAX_ARMS or condition.depth > _MAX_DEPTH:
            return False
        return not subqueries_of([condition]) and self._planner.may_need_union(condition)

    def _union(self, task: _Task, divided: Condition) -> UnionOf | None:
        """Return a union for the `a | b` condition `divided`, or None if one of its alternatives has no access path."""
        arms = []
        for term, query in _terms(task.query, divided):
            fields = self._planner.searched_fields(term)
            plans = self._planner.candidates(query, task.left_out, one_of=fields)
            options = self._with_unions(task._replace(query=query), plans, _parts_of(term))
            if not options:
                return None
            arms.append(cheapest_of(options))
        return UnionOf(arms)

    def _refuse_order_of_terms(self, query: Query, left_out: frozenset[str]) -> None:
        """Raise RowError if a union could find the rows of `query`, but an arm cannot give the query's order."""
        query = _with_empty_results(query)
        for divided in filter(self._may_divide, query.conditions):
            if self._union(_Task(query, left_out), divided) is not None:
                for term, _ in _terms(query, divided):
                    others = [one for one in query.conditions if one is not divided]
                    self._planner.plan(query._replace(conditions=(*others, *_parts_of(term))), left_out)


def _is_narrowed_by_subquery(plan: QueryPlan) -> bool:
    """Return True if `plan` searches for a single value only because a subquery is unread. Such a plan may sort."""
    return plan.pending is not None and any(
        one.kind == "list" and len(one.values) == 1 for one in plan.searches.values()
    )


def _with_empty_results(query: Query) -> Query:
    """Return `query` with empty results for its subqueries, which has the same shape as with real results."""
    return with_results(query, dict.fromkeys(readable_in(query), ()))


def _terms(query: Query, divided: Condition) -> Iterator[tuple[Condition, Query]]:
    """Yield each alternative of the `a | b` condition `divided`, with a query for the rows that match it first."""
    assert isinstance(divided, AnyOf)
    # The alternative keeps the position of `a | b`, because it may guard the conditions that follow.
    place = query.conditions.index(divided)
    before = query.conditions[:place]
    after = [one for one in query.conditions[place:] if one is not divided]
    for at, term in enumerate(divided.parts):
        earlier = [NoneOf(divided.parts[:at])] if at else []
        yield term, query._replace(conditions=(*before, *earlier, *_parts_of(term), *after))


def _parts_of(term: Condition) -> Sequence[Condition]:
    return term.parts if isinstance(term, AllOf) else (term,)


def _whatever_the_values(
    plan: Callable[[Query, frozenset[str]], QueryPlan], query: Query, left_out: frozenset[str]
) -> QueryPlan:
    """Plan `query`, whose subqueries have been read, and fall back to a table scan instead of raising RowError.

    The query was accepted before the results were known, so it must not fail if they have too many values for an index.
    """
    try:
        return plan(query, left_out)
    except RowError:
        return plan(query._replace(scan=True), left_out)


def _probing_changes_order(query: Query, plan: QueryPlan) -> bool:
    """Return True if probing the subqueries, instead of reading them whole, may change the order of the rows.

    An index over elements has several entries for a row, and the row appears at the first one in the searched ranges. A
    plan that probes its subqueries searches wider ranges, so it may find an earlier entry.
    """
    if plan.index is None or plan.index.each is None or query.needs_order or query.takes_any_rows:
        return False
    with_subqueries = [one for one in query.conditions if subqueries_of([one])]
    return any(subject.field in plan.index.read_fields for one in with_subqueries for subject in one.subjects())


def _searches(node: Node) -> bool:
    """Return True if `node` has a candidate that does not read a whole table or index."""
    match node:
        case CheapestOf():
            return any(map(_searches, node.options))
        case AfterSubqueries():
            return _searches(node.preview)
        case UnionOf():
            return True
        case QueryPlan():
            return node.path.served > 0


def _is_few_keys(plan: QueryPlan) -> bool:
    """Return True if `plan` makes so few point lookups that no other plan is worth racing."""
    return len(plan.points) <= FIRST_KEYS and plan.has_only_points


def _is_allowed_union(query: Query, option: Node) -> bool:
    """Return True if the candidate `option` has a union that gives the query's order, or that is allowed to sort."""
    nodes = [option]
    if isinstance(option, AfterSubqueries):
        nodes = getattr(option.preview, "options", [option.preview])
    unions = [node for node in nodes if isinstance(node, UnionOf)]
    return any(query.max_sorted is not None or _sorts_few(union) for union in unions)


def _sorts_few(union: UnionOf) -> bool:
    return all(gives_order(arm) or (isinstance(arm, QueryPlan) and _names_few_rows(arm)) for arm in union.arms)


def _names_few_rows(plan: QueryPlan) -> bool:
    """Return True if a plan finds few enough rows, by their keys or unique values, to sort without `allow_sort`."""
    if plan.spans:
        return 0 < len(plan.points) <= FIRST_KEYS
    # An empty list may stand in for a subquery that is not read yet, and that can have any number of values.
    from_subqueries = [
        one.subject.field for one, is_negated in leaves_of(plan.conditions, BoundSubquery) if not is_negated
    ]
    return plan.path.finds_single_keys and set(plan.path.searched).isdisjoint(from_subqueries)


def _sets_to_read(readable: Sequence[SubqueryUse]) -> Iterator[list[SubqueryUse]]:
    """Yield the choices of which subqueries to read whole: all of `readable`, each one alone, and none.

    A subquery that cannot be probed is part of every choice.
    """
    needed = [use for use in readable if not use.condition.can_probe]
    optional = [use for use in readable if use.condition.can_probe]
    yield list(readable)
    if 1 < len(optional) <= _MAX_LEADING:
        yield from ([*needed, use] for use in optional)
    if optional:
        yield needed
