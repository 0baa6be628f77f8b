# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""`Grouped`: a query whose rows are divided into groups, made by `Select.group_by`."""

import copy
from collections.abc import Coroutine, Sequence
from typing import Any, overload

from pytikv.client.arguments import check_count
from pytikv.codec.tuples import Desc
from pytikv.model.queries.language.aggregates import (
    Aggregate,
    checked_aggregates,
    checked_group_order,
    checked_groups,
    order_of_groups,
)
from pytikv.model.queries.language.columns import Column
from pytikv.model.queries.language.query import Query, spelled_part
from pytikv.model.queries.per_table import Queries
from pytikv.model.queries.running.accumulation import Totals
from pytikv.model.storage.dispatch import AsyncReadable, Readable, reading_long
from pytikv.model.storage.table_schema import Part

__all__ = ["Grouped"]


class Grouped:
    """A query whose rows are grouped, made by `Select.group_by`. It is immutable, so threads and tasks may share it."""

    _order: tuple[Part, ...] | None = None
    _limit: int | None = None

    def __init__(self, select: Any, fields: Sequence[object], max_groups: int) -> None:
        """Use `Select.group_by` instead: this is for the library itself."""
        self._select = select
        self._groups = checked_groups(self._queries.types, fields)
        self._max_groups = check_count("max_groups", max_groups)

    @property
    def _queries(self) -> Queries[Any]:
        queries: Queries[Any] = self._select._queries  # noqa: SLF001 (it is hidden only from users)
        return queries

    def __repr__(self) -> str:
        text = f"{self._select!r}.group_by({', '.join(map(spelled_part, self._groups))})"
        if self._order is not None:
            text += f".order_by({', '.join(map(spelled_part, self._order))})"
        if self._limit is not None:
            text += f".limit({self._limit})"
        return text

    def order_by(self, *names: str | Column | Desc) -> Grouped:
        """Sort the groups by their fields, or by keywords of `aggregate`: `order_by(Desc("total"))`.

        None sorts before all values. Ties are ordered by the fields of `group_by`.
        """
        changed = copy.copy(self)
        changed._order = checked_group_order(self._queries.types, names)  # noqa: SLF001 (it is a copy of this one)
        return changed

    def limit(self, groups: int | None) -> Grouped:
        """Return at most `groups` groups. All rows are still read, and `max_groups` applies. None removes the limit."""
        if groups is not None:
            check_count("limit", groups, low=0)
        changed = copy.copy(self)
        changed._limit = groups  # noqa: SLF001 (as above)
        return changed

    @overload  # generated
    def aggregate(self, txn: Readable, /, **aggregates: Aggregate) -> list[dict[str, Any]]: ...
    @overload
    def aggregate(
        self, txn: AsyncReadable, /, **aggregates: Aggregate
    ) -> Coroutine[Any, Any, list[dict[str, Any]]]: ...
    def aggregate(self, txn: object, /, **aggregates: Aggregate) -> object:
        """Run the query, and return a dict for each group with its fields and `aggregates`, in the groups' order.

        Raises RowError if there are more than `max_groups` groups, or if a value cannot be computed.
        """
        queries = self._queries
        query: Query = self._select._query  # noqa: SLF001 (as above)
        checked = checked_aggregates(queries.types, aggregates, self._groups)
        order = order_of_groups(queries.types, query, self._groups, checked, self._order)
        totals = Totals("group_by", checked, self._groups, self._max_groups, order=order, limit=self._limit)
        return reading_long(
            queries.rows.schema, "aggregate", txn, queries.grouping.groups, query.in_any_order(), totals
        )
