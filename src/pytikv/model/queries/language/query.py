"""A query as one immutable value. `Select` makes it, and the planner reads it. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from pytikv.model.queries.language.conditions import Condition, separated
from pytikv.model.records.terms import Term
from pytikv.model.storage.table_schema import DeclaredTable, Part


class QueryWarning(UserWarning):
    """A condition of a query may not mean what its author thinks. The message says what to write instead."""


class Query(NamedTuple):
    """Which rows a call is about, in which order, and in which form."""

    conditions: tuple[Condition, ...] = ()
    """A row must meet all of them."""
    order: tuple[Part, ...] = ()
    named: str | None = None
    """The index that must be used."""
    reverse: bool = False
    """Whether the key, or the named index, is read from its end. A query with an `order` does not have this."""
    scan: bool = False
    """Whether the whole table may be read."""
    limit: int | None = None
    where: Callable[[object], object] | None = None
    """A further condition, as a function of a record."""
    fields: tuple[str, ...] | None = None
    """The fields to return in a dict. None: whole records."""
    offset: int = 0
    max_sorted: int | None = None
    """The most rows that may be sorted in memory. None: the key or an index must give the order."""
    follows_path: bool = False
    """Whether the rows come in the order of the fixed plan's key or index, as `pytikv table query` prints them."""
    takes_any_rows: bool = False
    """Whether it does not matter which rows `limit` and `offset` leave, as in a count."""
    anchor: tuple[str, ...] = ()
    """Fields that the key or index must search, because the query runs once for each of many values of them.

    The first conditions are the lists of these values.
    """
    changes_rows: bool = False
    """Whether it chooses rows to update or delete, or is a subquery of such a query."""
    is_negated: bool = False
    """Whether it is a subquery under an odd number of negations."""
    max_distinct: int | None = None
    """With `distinct`: the most different rows. None without it."""
    has_results: bool = False
    """Whether the results of subqueries have been put into its conditions."""
    asks_subqueries: bool = False
    """Whether each subquery that can be asked about rows is asked, and not read whole."""

    @property
    def is_distinct(self) -> bool:
        """Whether equal rows are returned once. Whole records differ in their keys anyway."""
        return self.max_distinct is not None and bool(self.fields)

    @property
    def is_sliced(self) -> bool:
        """Whether the query has a limit or an offset."""
        return self.limit is not None or self.offset > 0

    @property
    def states_order(self) -> bool:
        """Whether the caller has asked for an order, with `order_by` or `reverse`."""
        return bool(self.order) or self.reverse

    @property
    def breaks_ties(self) -> bool:
        """Whether rows that are equal in `order` must come in the order of their keys, whichever index is used."""
        if not (self.order or self.reverse or self.offset) and self.limit is None:
            return False
        # Whoever names an index has chosen its order.
        return not (self.takes_any_rows or self.follows_path) and (self.named is None or bool(self.order))

    @property
    def needs_order(self) -> bool:
        """Whether it matters in which order the rows come."""
        return bool(self.order) or self.breaks_ties

    @property
    def only_prefers_key_order(self) -> bool:
        """Whether it is a write with a limit, which takes any rows if no path has the order of the key."""
        if self.states_order or self.offset or self.takes_any_rows:
            return False
        return self.changes_rows and self.limit is not None

    def may_exclude_rows(self, schema: DeclaredTable) -> bool:
        """Tell whether the query has a condition that is not true by its form. A named partial index is one."""
        index = None if self.named is None else schema.indexes.get(self.named)
        if self.where is not None or (index is not None and index.where is not None):
            return True
        return not all(condition.constant() for condition in self.conditions)

    def with_conditions(self, conditions: tuple[Condition, ...]) -> Query:
        """Return the query with other conditions. Each query needs this, and `_replace` takes three times as long."""
        return tuple.__new__(Query, (conditions, *self[1:]))

    def at_most(self, rows: int) -> Query:
        """Return the query with a limit of `rows`, unless its own is lower."""
        if self.limit is not None and self.limit <= rows:
            return self
        return self._replace(limit=rows)

    def in_any_order(self) -> Query:
        """Return a query for the same rows, which has an order only if that chooses them."""
        if self.is_sliced:
            return self
        return self._replace(order=(), reverse=False, takes_any_rows=True)

    def for_counting(self) -> Query:
        """Return a query for the same number of rows, which wants nothing of them."""
        if self.is_distinct:
            return self._replace(order=())
        return self._replace(order=(), reverse=False, fields=(), takes_any_rows=True)

    def before_distinct(self) -> Query:
        """Return the query for the rows that `distinct` takes. The order, offset and limit apply to its result."""
        if not self.is_distinct:
            return self
        return self._replace(order=(), offset=0, limit=None, max_distinct=None, takes_any_rows=True)


ALL_ROWS: Final = Query()


def spelled_part(part: Part) -> str:
    """Return a part of an order or an index as it is written."""
    term = Term.parse(part.field)
    text = repr(part.field if term.is_field else term)
    return f"Desc({text})" if part.is_descending else text


def pieces_of_query(
    query: Query, functions: Sequence[Callable[..., object]], *, gives_values: bool
) -> list[str | Condition]:
    """Return the calls from `select` on. They are the same in every process, because cursors depend on them."""
    names = [getattr(function, "__name__", type(function).__name__) for function in functions]
    arguments = separated(", ", [*query.conditions, *names])
    calls = []
    if query.named is not None:
        calls.append(f"using({query.named!r})")
    if query.order:
        calls.append(f"order_by({', '.join(map(spelled_part, query.order))})")
    if query.reverse:
        calls.append("reverse()")
    if query.offset:
        calls.append(f"offset({query.offset})")
    if query.limit is not None:
        calls.append(f"limit({query.limit})")
    if query.scan:
        calls.append("allow_scan()")
    if query.max_sorted is not None:
        calls.append(f"allow_sort(max_rows={query.max_sorted})")
    if query.fields is not None:
        method = "values" if gives_values else "only"
        calls.append(f"{method}({', '.join(map(repr, query.fields))})")
    if query.max_distinct is not None:
        calls.append("distinct()")
    return ["select(", *arguments, ")", *(f".{call}" for call in calls)]
