# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""The methods of `Table` that take a query: conditions on fields, an order, and options.

The package `queries` does the work.
"""

from __future__ import annotations

import functools
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypeVar, overload

from pytikv.client.arguments import check_count
from pytikv.client.txn.blocking import Snapshot, Transaction, TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import InvalidArgument, WrongType
from pytikv.model.dispatch import AsyncReader, BlockingReader, no_transaction, on_whole_table, reading
from pytikv.model.queries.explaining import Explanation, explain_plan, explain_run
from pytikv.model.queries.observing import noted, page_runner
from pytikv.model.queries.pages import RowPages, Wish, settled
from pytikv.model.queries.planner import Plan, Planner
from pytikv.model.rows.by_key import Rows
from pytikv.model.storage.table_schema import Part
from pytikv.model.storage.tuples import Desc
from pytikv.model.storage.walk import BATCH, OnProgress, Progress
from pytikv.model.whole_table import maintenance

if TYPE_CHECKING:
    from pytikv.model.arrow.rows import ArrowRows, AsyncArrowRows
    from pytikv.model.queries.cursors import Cursors

__all__ = ["Page", "TableQueries"]

R = TypeVar("R")


class TableQueries(Generic[R]):
    """The part of `Table` that finds rows by conditions."""

    rows: Rows[R]
    _planner: Planner
    _secret: bytes

    @functools.cached_property
    def _cursors(self) -> Cursors:
        # The import is here because it loads OpenSSL, and most programs ask for no pages.
        from pytikv.model.queries.cursors import Cursors

        return Cursors(self.rows.schema, self._secret)

    @overload  # generated
    def query(self, txn: BlockingReader, *, fields: Sequence[str], **query: Any) -> Iterator[dict[str, Any]]: ...
    @overload
    def query(self, txn: AsyncReader, *, fields: Sequence[str], **query: Any) -> AsyncIterator[dict[str, Any]]: ...
    @overload  # generated
    def query(
        self,
        txn: BlockingReader,
        *,
        order_by: Any = ...,
        index: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        where: Callable[[R], bool] | Mapping[str, Any] | None = None,
        scan: bool = False,
        **conditions: Any,
    ) -> Iterator[R]: ...
    @overload
    def query(
        self,
        txn: AsyncReader,
        *,
        order_by: Any = ...,
        index: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        where: Callable[[R], bool] | Mapping[str, Any] | None = None,
        scan: bool = False,
        **conditions: Any,
    ) -> AsyncIterator[R]: ...
    def query(
        self,
        txn: Any,
        *,
        order_by: Any = ...,
        index: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        where: Callable[[R], bool] | Mapping[str, Any] | None = None,
        scan: bool = False,
        fields: Sequence[str] | None = None,
        **conditions: Any,
    ) -> Any:
        """Iterate over the rows that meet all conditions, in the order `order_by` or that of the index that is used.

        A condition names a field: `age=30`, `age=(18, 30)` (half-open, None: no limit), `city=["Rome", "Oslo"]`,
        `email=Prefix("a")`, `city=Not("Rome")`. Without conditions, all rows are returned. They are fetched in pages.

        Args:
            txn: A transaction or snapshot.
            order_by: A field, `Desc(field)` or a tuple of these. The key or an index must give this order. None sorts
                before all values. If the class has a field `order_by`, this is a condition unless it contains `Desc`.
            index: The index to use. Required for a partial one.
            reverse: Whether to start at the other end.
            limit: Number of rows. None: all.
            where: Function of a row, as a further condition. Or a dict of conditions, for fields that are called like
                an argument: `where={"limit": 5}`.
            scan: Whether to read the whole table if no key or index begins with a field of the conditions.
            fields: Return dicts of these fields instead of records. If the index contains them, no rows are read.
            conditions: Fields and their values.

        Raises:
            RowError: The query would read the whole table, and `scan` is not set. Or no index gives the order:
                the message names the index to declare.
            SchemaError: The index is not built, and the query cannot use another one.
        """
        query = dict(conditions, index=index, reverse=reverse, limit=limit, where=where, scan=scan, fields=fields)
        if order_by is not ...:
            query["order_by"] = order_by
        return _iterate(txn, self.rows, *self._planned(query))

    @overload
    def explain(self, *, fields: Sequence[str] | None = None, **query: Any) -> Explanation: ...
    @overload  # generated
    def explain(self, txn: BlockingReader, /, *, fields: Sequence[str] | None = None, **query: Any) -> Explanation: ...
    @overload
    def explain(
        self, txn: AsyncReader, /, *, fields: Sequence[str] | None = None, **query: Any
    ) -> Coroutine[Any, Any, Explanation]: ...
    # mypy does not see that a condition on a field called txn goes to `query`.
    def explain(self, txn: Any = None, /, *, fields: Sequence[str] | None = None, **query: Any) -> Any:  # type: ignore[misc]
        """Describe how a query is run, such as "1 range of index 'age', filtered by city". Takes its arguments.

        Without a transaction it reads nothing, so it assumes that all indexes are built. With a transaction or snapshot
        it runs the query, and also tells how many rows were read and how many of them were returned.
        """
        plan, wish = self._planned(query | {"fields": fields})
        if txn is None:
            return explain_plan(self.rows, plan, wish)
        return reading(self.rows.schema, "explain", txn, explain_run, self.rows, plan, wish)

    @overload  # generated
    def first(self, txn: BlockingReader, *, fields: Sequence[str], **query: Any) -> dict[str, Any] | None: ...
    @overload
    def first(
        self, txn: AsyncReader, *, fields: Sequence[str], **query: Any
    ) -> Coroutine[Any, Any, dict[str, Any] | None]: ...
    @overload  # generated
    def first(self, txn: BlockingReader, **query: Any) -> R | None: ...
    @overload
    def first(self, txn: AsyncReader, **query: Any) -> Coroutine[Any, Any, R | None]: ...
    def first(self, txn: Any, **query: Any) -> Any:
        """Return the first row of a query, or None. Takes the arguments of `query` except `limit`."""
        return reading(self.rows.schema, "first", txn, self._first, query)

    async def _first(self, txn: AsyncReader, query: dict[str, Any]) -> Any:
        wish = Wish(limit=1, where=_function_in(query), fields=query.pop("fields", None))
        pages = RowPages(txn, self.rows, self._plan(query), wish)
        found = await noted(pages, pages.next_page())
        return found[0] if found else None

    def _planned(self, query: dict[str, Any]) -> tuple[Plan, Wish]:
        """Check and plan the keyword arguments of `query`. The dict is used up."""
        limit, where, fields = _limit_in(query), _function_in(query), query.pop("fields", None)
        return self._plan(query), Wish(limit, None, where, fields)

    def _plan(self, query: dict[str, Any]) -> Plan:
        """Plan the conditions, the order and the options of a query that choose its ranges."""
        index, reverse, scan = query.pop("index", None), query.pop("reverse", False), query.pop("scan", False)
        order = self._order_in(query)
        if more := query.pop("where", None):
            if twice := more.keys() & query.keys():
                text = "has two conditions in this query: one in where=, one as an argument"
                raise self.rows.records.error(text, min(twice))
            query = {**query, **more}
        return self._planner.plan(query, order=order, index=index, reverse=bool(reverse), scan=bool(scan))

    def _order_in(self, query: dict[str, Any]) -> tuple[Part, ...]:
        """Take the argument `order_by` out of a query, unless it is a condition on a field of this name."""
        if "order_by" not in query:
            return ()
        if self.rows.records.part("order_by") is not None:
            given = query["order_by"]
            if not any(isinstance(one, Desc) for one in (given if isinstance(given, tuple) else (given,))):
                return ()
        return self._planner.order_of(query.pop("order_by"))

    def _drop_order(self, query: dict[str, Any]) -> None:
        """Drop the order of a query whose rows are only counted or deleted, so that the order needs no index.

        With text keys the order stays, since it rules out the indexes that lack rows.
        """
        if not self.rows.schema.is_text:
            self._order_in(query)

    @overload  # generated
    def count(self, txn: BlockingReader, **query: Any) -> int: ...
    @overload
    def count(self, txn: AsyncReader, **query: Any) -> Coroutine[Any, Any, int]: ...
    def count(self, txn: Any, **query: Any) -> Any:
        """Return the number of rows of a query. Takes the arguments of `query` except `fields`.

        It reads the rows themselves only if a filter needs them.
        """
        return reading(self.rows.schema, "count", txn, self._count, query)

    async def _count(self, txn: AsyncReader, query: dict[str, Any]) -> int:
        self._drop_order(query)
        wish = Wish(limit=_limit_in(query), where=_function_in(query), fields=(), count_only=True)
        pages = RowPages(txn, self.rows, self._plan(query), wish)
        return await noted(pages, pages.count())

    @overload  # generated
    def page(
        self, txn: BlockingReader, *, limit: int, cursor: str | None = None, fields: Sequence[str], **query: Any
    ) -> Page[dict[str, Any]]: ...
    @overload
    def page(
        self, txn: AsyncReader, *, limit: int, cursor: str | None = None, fields: Sequence[str], **query: Any
    ) -> Coroutine[Any, Any, Page[dict[str, Any]]]: ...
    @overload  # generated
    def page(self, txn: BlockingReader, *, limit: int, cursor: str | None = None, **query: Any) -> Page[R]: ...
    @overload
    def page(
        self, txn: AsyncReader, *, limit: int, cursor: str | None = None, **query: Any
    ) -> Coroutine[Any, Any, Page[R]]: ...
    def page(self, txn: Any, *, limit: int, cursor: str | None = None, **query: Any) -> Any:
        """Return up to `limit` rows of a query and a cursor for the next page, or None as the cursor of the last one.

        Pass the `cursor` of the previous page with the same query; `limit`, `fields` and `where` may differ. A cursor
        is text that can be sent to a browser. If it was changed or belongs to another query, it raises CursorError.
        Each page may be read in another transaction or process. Rows that are written meanwhile may or may not appear.
        """
        check_count("limit", limit, low=1)
        return reading(self.rows.schema, "page", txn, self._page, limit, cursor, query)

    async def _page(self, txn: AsyncReader, limit: int, cursor: str | None, query: dict[str, Any]) -> Page[Any]:
        where, fields = _function_in(query), query.pop("fields", None)
        best = await settled(txn, self.rows, self._plan(query))
        plan, after = (best, None) if cursor is None else self._cursors.open(best, cursor)
        pages = RowPages(txn, self.rows, plan, Wish(None, after, where, fields), is_settled=plan is best)
        rows, position = await noted(pages, pages.take(limit))
        return Page(rows, None if position is None else self._cursors.seal(plan, position))

    @overload  # generated
    def by(self, txn: BlockingReader, **fields: Any) -> R | None: ...
    @overload
    def by(self, txn: AsyncReader, **fields: Any) -> Coroutine[Any, Any, R | None]: ...
    def by(self, txn: Any, **fields: Any) -> Any:
        """Return the row with these values in a unique index, or None: `users.by(txn, email="a@b")`.

        The fields of the key work too. Raises RowError if no unique index has exactly these fields.
        """
        return reading(self.schema, "by", txn, self.rows.by, fields)

    @overload  # generated
    def arrow(self, snapshot: Snapshot, *, types: Mapping[str, Any] | None = None, **query: Any) -> ArrowRows: ...
    @overload
    def arrow(
        self, snapshot: AsyncSnapshot, *, types: Mapping[str, Any] | None = None, **query: Any
    ) -> AsyncArrowRows: ...
    def arrow(self, snapshot: Any, *, types: Mapping[str, Any] | None = None, **query: Any) -> Any:
        """Return the rows of a query as an Arrow stream, for pandas, Polars or DuckDB. Needs the extra `arrow`.

        Nothing is read before the first batch is requested. The types of the columns follow from the class. A value
        that does not fit its column raises RowError when it is read.

        Args:
            snapshot: A snapshot. A transaction is refused, because it may change between two readings.
            types: Other Arrow types for some fields, or their names: `{"price": "decimal(12, 2)"}`. "string" holds
                any value. "datetime" and "Decimal" stand for all values of that class, so
                `{"datetime": "timestamp[us]"}` is for a class whose times have no zone.
            query: The conditions and options of `query`, such as `fields`, `order_by` and `limit`.
        """
        from pytikv.model.arrow.rows import arrow_rows

        return arrow_rows(snapshot, self.rows, *self._planned(query), types)

    @overload  # generated
    def delete_where(
        self, db: TransactionClient, *, batch: int = BATCH, on_progress: OnProgress | None = None, **query: Any
    ) -> Progress: ...
    @overload
    def delete_where(
        self, db: AsyncTransactionClient, *, batch: int = BATCH, on_progress: OnProgress | None = None, **query: Any
    ) -> Coroutine[Any, Any, Progress]: ...
    def delete_where(self, db: Any, *, batch: int = BATCH, on_progress: OnProgress | None = None, **query: Any) -> Any:
        """Delete all rows of a query, in transactions of `batch` rows: `users.delete_where(db, age=(None, 18))`.

        Takes the arguments of `query` except `limit` and `fields`. Rows that are written meanwhile may remain. After an
        interruption, call it again. To delete all rows, use `truncate`.
        """
        conditions = dict(query)
        self._order_in(conditions)
        if not conditions:
            raise self.rows.records.error("needs conditions for delete_where: to delete all rows, use truncate")
        self._drop_order(query)
        function = _function_in(query)
        plan = self._plan(query)
        work = maintenance(self.rows).delete_found
        return on_whole_table(
            self.rows.schema, "delete_where", db, work, plan, function, batch=batch, on_progress=on_progress
        )


class Page(NamedTuple, Generic[R]):
    """The rows of one page, and the cursor for the next one (None after the last page)."""

    rows: list[R]
    cursor: str | None


def _function_in(query: dict[str, Any]) -> Any:
    """Take the argument `where` out of a query, unless it is a dict of conditions."""
    return None if isinstance(query.get("where"), Mapping) else query.pop("where", None)


def _limit_in(query: dict[str, Any]) -> int | None:
    """Take the argument `limit` out of a query. Raises WrongType, InvalidArgument."""
    limit = query.pop("limit", None)
    if limit is not None and (isinstance(limit, bool) or not isinstance(limit, int)):
        raise WrongType(f"limit must be an int or None, not {type(limit).__name__}")
    if limit is not None and limit < 0:
        raise InvalidArgument(f"limit must be at least 0, not {limit}")
    return limit


def _iterate(txn: Any, rows: Rows[Any], plan: Plan, wish: Wish) -> Any:
    if isinstance(txn, (Transaction, Snapshot)):
        return _iterate_blocking(txn, RowPages(txn._core, rows, plan, wish))
    if isinstance(txn, (AsyncTransaction, AsyncSnapshot)):
        return _iterate_async(RowPages(txn, rows, plan, wish))
    raise no_transaction(txn)


def _iterate_blocking(txn: BlockingReader, pages: RowPages[Any]) -> Iterator[Any]:
    run = page_runner(pages, "query")
    while page := txn._rt.run(run(pages.next_page)):
        yield from page


async def _iterate_async(pages: RowPages[Any]) -> AsyncIterator[Any]:
    run = page_runner(pages, "query")
    while page := await run(pages.next_page):
        for row in page:
            yield row
