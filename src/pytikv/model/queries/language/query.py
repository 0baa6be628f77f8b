"""A query as one immutable value. `Select` makes it, and the planner reads it. No I/O."""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from pytikv.model.queries.language.conditions import Condition, separated
from pytikv.model.records.terms import Term
from pytikv.model.storage.table_schema import DeclaredTable, Part


class QueryWarning(UserWarning):
    """A condition of a query may not mean what its author thinks. The message says what to write instead."""


class Query(NamedTuple):
    """The conditions, order, limit and projection of a query."""

    conditions: tuple[Condition, ...] = ()
    """The conditions that each row of the result must meet."""
    order: tuple[Part, ...] = ()
    named: str | None = None
    """The index that must be used."""
    reverse: bool = False
    """Whether the key, or the named index, is read backward. It is never set together with `order`."""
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
    """Whether the rows must come in the stored order of the fixed plan, as `pytikv table query` prints them."""
    takes_any_rows: bool = False
    """Whether any matching rows may fill `limit` and `offset`, regardless of their order, as in a count."""
    correlated: tuple[str, ...] = ()
    """For a query that runs once for each of many outer rows: the fields that its access path must search.

    The first conditions of the query hold the values of these fields.
    """
    changes_rows: bool = False
    """Whether the query selects rows to update or delete, or is a subquery of such a query."""
    is_negated: bool = False
    """Whether it is a subquery under an odd number of negations."""
    max_distinct: int | None = None
    """The most distinct rows that `distinct` may collect, or None if the query has no `distinct`."""
    has_results: bool = False
    """Whether subqueries in the conditions have been replaced by their results."""
    probes_subqueries: bool = False
    """Whether every subquery that can be probed must be probed, instead of being read whole."""

    @property
    def is_distinct(self) -> bool:
        """Whether duplicates must be removed: the query has `distinct`, and returns only some fields."""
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
        # With `using` and without `order_by`, the rows come in the order of the named index.
        return not (self.takes_any_rows or self.follows_path) and (self.named is None or bool(self.order))

    @property
    def needs_order(self) -> bool:
        """Whether it matters in which order the rows come."""
        return bool(self.order) or self.breaks_ties

    @property
    def only_prefers_key_order(self) -> bool:
        """Whether this is a write with a limit, which may take any rows if no access path gives the key order."""
        if self.states_order or self.offset or self.takes_any_rows:
            return False
        return self.changes_rows and self.limit is not None

    def may_exclude_rows(self, schema: DeclaredTable) -> bool:
        """Return True if the query has a function, a condition that can be false, or a named partial index."""
        index = None if self.named is None else schema.indexes.get(self.named)
        if self.where is not None or (index is not None and index.where is not None):
            return True
        return not all(condition.constant() for condition in self.conditions)

    def with_conditions(self, conditions: tuple[Condition, ...]) -> Query:
        """Return a copy with other `conditions`. This is three times as fast as `_replace`."""
        return tuple.__new__(Query, (conditions, *self[1:]))

    def at_most(self, rows: int) -> Query:
        """Return the query with a limit of `rows`, unless its own is lower."""
        if self.limit is not None and self.limit <= rows:
            return self
        return self._replace(limit=rows)

    def in_any_order(self) -> Query:
        """Return the query without its order, unless a limit or an offset makes the order select the rows."""
        if self.is_sliced:
            return self
        return self._replace(order=(), reverse=False, takes_any_rows=True)

    def for_counting(self) -> Query:
        """Return a query that finds the same number of rows, but needs no order and no fields."""
        if self.is_distinct:
            return self._replace(order=())
        return self._replace(order=(), reverse=False, fields=(), takes_any_rows=True)

    def before_distinct(self) -> Query:
        """Return the query that reads the input of `distinct`, without the order, offset and limit of its output."""
        if not self.is_distinct:
            return self
        return self._replace(order=(), offset=0, limit=None, max_distinct=None, takes_any_rows=True)


ALL_ROWS: Final = Query()


def spelled_part(part: Part) -> str:
    """Return one field of an order or an index as Python source, such as `Desc('day')`."""
    term = Term.parse(part.field)
    text = repr(part.field if term.is_field else term)
    return f"Desc({text})" if part.is_descending else text


def pieces_of_query(
    query: Query, functions: Sequence[Callable[..., object]], *, gives_values: bool
) -> list[str | Condition]:
    """Return the Python source of `query` from `select(` on, as a list of strings and conditions to be joined.

    `functions` are its function filters. The result must be the same in every process, because cursors depend on it.
    """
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
