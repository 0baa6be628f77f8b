# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""`Grouped`: a query whose rows are divided into groups, made by `Select.group_by`."""

from __future__ import annotations

from collections.abc import Coroutine, Sequence
from typing import Any, overload

from pytikv.client.arguments import check_count
from pytikv.model.queries.language.aggregates import Aggregate, checked_aggregates, checked_groups
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.language.spelling import spelled_part
from pytikv.model.queries.per_table import Queries
from pytikv.model.queries.running.accumulation import Totals
from pytikv.model.storage.dispatch import AsyncReadable, Readable, reading_long

__all__ = ["Grouped"]


class Grouped:
    """The rows of a query in groups. It is immutable, so threads and tasks may share it."""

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
        return f"{self._select!r}.group_by({', '.join(map(spelled_part, self._groups))})"

    @overload  # generated
    def aggregate(self, txn: Readable, /, **aggregates: Aggregate) -> list[dict[str, Any]]: ...
    @overload
    def aggregate(
        self, txn: AsyncReadable, /, **aggregates: Aggregate
    ) -> Coroutine[Any, Any, list[dict[str, Any]]]: ...
    def aggregate(self, txn: object, /, **aggregates: Aggregate) -> object:
        """Return a dict for each group, with its fields and these aggregates, in the order of the groups.

        Raises RowError if there are more than `max_groups` groups, or if a value cannot be computed.
        """
        queries = self._queries
        query: Query = self._select._query  # noqa: SLF001 (as above)
        checked = checked_aggregates(queries.types, aggregates, self._groups)
        totals = Totals("group_by", checked, self._groups, self._max_groups)
        return reading_long(
            queries.rows.schema, "aggregate", txn, queries.grouping.groups, query.in_any_order(), totals
        )
