# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""`Select`: a query as an immutable value.

    newest = posts.select(posts.c.created >= since, status="open").order_by(Desc("created")).limit(20)
    newest.all(db)

It checks its arguments and collects them in a `Query`. The package `queries` does the work.
"""

# ruff: noqa: SLF001 (a query reads the parts of the queries that it is given)

from __future__ import annotations

import operator
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping, Sequence
from concurrent.futures import Executor
from typing import TYPE_CHECKING, Any, NoReturn, Protocol, Self, overload

from pytikv.client.arguments import check_count
from pytikv.client.txn.blocking.client import Snapshot, TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.codec.tuples import Desc
from pytikv.errors import InvalidArgument, WrongType
from pytikv.model.errors import shown
from pytikv.model.queries.explaining import Explanation
from pytikv.model.queries.language.arguments import (
    check_choice,
    checked_fields,
    checked_order,
    functions_of,
    with_conditions,
)
from pytikv.model.queries.language.columns import Column, name_of
from pytikv.model.queries.language.conditions import Condition, spelled
from pytikv.model.queries.language.query import ALL_ROWS, Query, pieces_of_query
from pytikv.model.queries.language.subqueries import Row, Subquery
from pytikv.model.queries.per_table import Page, Queries
from pytikv.model.queries.related import (
    Relative,
    Source,
    Via,
    check_relative,
    children_of,
    parent_of,
    spelled_call,
    with_relatives,
)
from pytikv.model.queries.running.reads import Reads
from pytikv.model.queries.writing.returning import Returning
from pytikv.model.records.values import ValueType
from pytikv.model.references.relations import Relations
from pytikv.model.storage.dispatch import AsyncReadable, AsyncWritable, Readable, Work, Writable, reading, reading_long
from pytikv.model.storage.walk import BATCH, OnProgress, Pace, Progress

if TYPE_CHECKING:
    from pytikv.model.formats.arrow.rows import ArrowRows, AsyncArrowRows
    from pytikv.model.grouped import Grouped
    from pytikv.model.queries.language.aggregates import Aggregate
    from pytikv.model.queries.writing.calls import Writes

__all__ = ["Select"]


type BackfillFunction[T] = Callable[[T], Mapping[str, object] | None]


class _Table(Protocol):
    queries: Queries[Any]


class TableOf[P](Protocol):
    def select(self) -> Select[P]: ...


class Select[T](Subquery):
    """A query of one table, made by `Table.select`. It is immutable, so threads and tasks may share it.

    Options such as `where` and `limit` return a new query, and may come in any order. Terminal methods such as `all`
    and `count` run it, with a client, a snapshot or a transaction. They raise RowError if the query would read the
    whole table without `allow_scan` or sort without `allow_sort`, and SchemaError if the only suitable index is not
    built.

    The result does not depend on which index is used. With `order_by`, `limit`, `offset` or `first`, rows that are
    otherwise equal come in the order of their keys, and with `reverse` in the opposite order. Without these, rows come
    in any order.
    """

    def __init__(
        self, table: _Table, query: Query = ALL_ROWS, value: str | None = None, relatives: tuple[Relative, ...] = ()
    ) -> None:
        """Use `Table.select` instead: this is for the library itself."""
        self._table = table
        self._query = query
        self._value = value
        """The field that `values` has selected, or None."""
        self._relatives = relatives

    @property
    def _queries(self) -> Queries[Any]:
        return self._table.queries

    def _with(self, query: Query) -> Self:
        return type(self)(self._table, query, self._value, self._relatives)

    def _with_results(self, query: Query, value: str | None, relatives: tuple[Relative, ...] = ()) -> Select[Any]:
        """Like `_with`, for a query whose results have another type."""
        return type(self)(self._table, query, value, relatives)

    def __repr__(self) -> str:
        return spelled(self._pieces())

    def _pieces(self) -> list[str | Condition]:
        calls = pieces_of_query(self._query, functions_of(self._query.where), gives_values=self._value is not None)
        return [f"{self._queries.rows.schema.name}.", *calls, *(f".{one.source.spelled}" for one in self._relatives)]

    # Type checkers must go on reporting a loop over a query.
    if not TYPE_CHECKING:

        def __bool__(self) -> NoReturn:
            raise WrongType("a query has no rows until it runs: call exists(db), or a method such as all(db)")

        __iter__ = __aiter__ = __bool__

    # --- options ------------------------------------------------------------------------------------------------------

    def where(self, /, *conditions: Condition | Callable[[Any], object], **fields: object) -> Self:
        """Add conditions, all of which a row must meet.

        Args:
            conditions: Expressions on the fields of `Table.c`, or functions of a record, which cannot use an index.
            fields: The value that each of these fields must equal. A keyword is always the name of a field.
        """
        return self._with(with_conditions(self._table.queries.types, self, self._query, conditions, fields))

    def order_by(self, *fields: str | Column | Desc) -> Self:
        """Sort by `fields`, replacing any earlier order. `Desc(field)` sorts in descending order.

        None sorts before all values, and ties are ordered by the table's key. The key or an index must give this order,
        unless the query has `allow_sort`.
        """
        types = self._queries.types
        check_choice(types, "order_by", fields, takes_properties=True)
        return self._with(_with_one_order(self._query._replace(order=checked_order(types, fields))))

    def reverse(self) -> Self:
        """Return the rows in the reverse order of their stored keys, or with `using` in that of the index.

        This is for tables with `keys="text"`, whose stored order `order_by` cannot always express: as strings, the ids
        9, 10 and 11 are stored as 10, 11, 9. The offset and the limit count from the end. A second call undoes the
        first.

        It cannot be combined with `order_by` or `distinct`; use `Desc(field)` there. The query reads a single key or
        index, so `|` across fields is only a filter.
        """
        return self._with(_with_one_order(self._query._replace(reverse=not self._query.reverse)))

    def limit(self, rows: int | None) -> Self:
        """Limit the result to `rows` rows. None removes the limit."""
        if rows is not None:
            check_count("limit", rows, low=0)
        return self._with(self._query._replace(limit=rows))

    def offset(self, rows: int) -> Self:
        """Skip the first `rows` rows. Only their keys are read, unless a filter, expiry or a validator needs more."""
        return self._with(self._query._replace(offset=check_count("offset", rows, low=0)))

    def allow_scan(self) -> Self:
        """Allow reading the whole table if no key or index can search the conditions."""
        return self._with(self._query._replace(scan=True))

    def allow_sort(self, max_rows: int = 10_000) -> Self:
        """Allow sorting in memory if no key or index gives the order.

        With a limit, the sort keeps only the first `offset + limit` rows, so any number of rows may match. It still
        reads them all. If it would have to keep more than `max_rows` rows, the query raises RowError.
        """
        return self._with(self._query._replace(max_sorted=check_count("max_rows", max_rows)))

    def using(self, index: str) -> Self:
        """Force the query to use the index called `index`.

        A partial index returns only the rows that it contains. If the query has no order, it gets that of the index.
        """
        if not isinstance(index, str):
            raise WrongType(f"using takes the name of an index, not {type(index).__name__}")
        return self._with(self._query._replace(named=index))

    def only(self, *fields: str | Column) -> Select[dict[str, Any]]:
        """Return dicts of `fields` instead of records.

        If the index contains these fields and the class has no validators or other code, no rows are read.
        """
        self._refuse_relatives("only")
        if not fields:
            raise InvalidArgument("only needs at least one field")
        check_choice(self._queries.types, "only", fields, takes_properties=False)
        names = checked_fields(self._queries.rows.records, fields)
        return self._with_results(self._query._replace(fields=names), None)

    def values[V = Any](self, field: str | Column[V, Any]) -> Select[V]:
        """Return the value of one field for each row. Such a query can be the argument of `in_`."""
        self._refuse_relatives("values")
        check_choice(self._queries.types, "values", (field,), takes_properties=False)
        names = checked_fields(self._queries.rows.records, (field,))
        return self._with_results(self._query._replace(fields=names), name_of(field))

    def distinct(self, max_rows: int = 100_000) -> Self:
        """Remove duplicates from the results of `values` or `only`, and sort them by their fields.

        `order_by`, `offset` and `limit` apply to the distinct rows, and the order can use only their fields. More than
        `max_rows` distinct rows raise RowError, whatever the limit is.
        """
        return self._with(_with_one_order(self._query._replace(max_distinct=check_count("max_rows", max_rows))))

    def group_by(self, *fields: str | Column | Desc, max_groups: int = 100_000) -> Grouped:
        """Group the rows by the values of `fields`, which may be properties, for `Grouped.aggregate`.

        The groups are sorted by these fields, and `Desc(field)` sorts in descending order. An `order_by` of the query
        takes precedence, unless it selects the rows for an offset or a limit. More than `max_groups` groups raise
        RowError.
        """
        from pytikv.model.grouped import Grouped

        self._refuse_distinct("group_by")
        return Grouped(self, fields, max_groups)

    def _refuse_distinct(self, method: str) -> None:
        if self._query.max_distinct is not None:
            raise InvalidArgument(f"{method} cannot use a query with distinct")

    # --- related rows -------------------------------------------------------------------------------------------------

    @overload
    def with_related[*Ts, P](
        self: Select[tuple[*Ts]], parent: TableOf[P] | Select[P], *, via: Via = None
    ) -> Select[tuple[*Ts, P | None]]: ...
    @overload
    def with_related[P](self, parent: TableOf[P] | Select[P], *, via: Via = None) -> Select[tuple[T, P | None]]: ...
    def with_related(self, parent: object, *, via: Via = None) -> Select[Any]:
        """Return each row in a tuple with the row that it refers to, or with None. A further call extends the tuple.

        Args:
            parent: A table that this one names in `refs`. For some of its fields or for its own related rows, pass a
                query without conditions: `posts.select().with_related(users)`.
            via: The field or fields of the reference, if there are several to that table.
        """
        source = as_select("with_related", parent)._as_source("with_related", via)
        return self._with_relative(parent_of(self._relations, source, via))

    @overload
    def with_children[*Ts, P](
        self: Select[tuple[*Ts]], children: TableOf[P] | Select[P], *, via: Via = None
    ) -> Select[tuple[*Ts, list[P]]]: ...
    @overload
    def with_children[P](self, children: TableOf[P] | Select[P], *, via: Via = None) -> Select[tuple[T, list[P]]]: ...
    def with_children(self, children: object, *, via: Via = None) -> Select[Any]:
        """Return each row in a tuple with a list of the rows that refer to it. A further call extends the tuple.

        Args:
            children: A table that names this one in `refs`, or a query of it. The query's order, offset and limit
                apply to the children of each row.
            via: The field or fields of the reference, if that table has several to this one.
        """
        other = as_select("with_children", children)
        source = other._as_source("with_children", via)
        return self._with_relative(children_of(self._queries, other._relations, source, via))

    @property
    def _relations(self) -> Relations | None:
        return getattr(self._table, "references", None)

    def _as_source(self, method: str, via: Via) -> Source:
        self._refuse_distinct(method)
        return Source(self._queries, self._query, self._finish, spelled_call(method, self, via))

    def _with_relative(self, relative: Relative) -> Select[Any]:
        check_relative(relative, self._query, gives_values=self._value is not None)
        return self._with_results(self._query, self._value, (*self._relatives, relative))

    def _refuse_relatives(self, method: str) -> None:
        if self._relatives:
            raise InvalidArgument(f"{method} cannot follow with_related or with_children")

    # --- terminal methods that read -----------------------------------------------------------------------------------

    @overload  # generated
    def all(self, txn: Readable) -> list[T]: ...
    @overload
    def all(self, txn: AsyncReadable) -> Coroutine[Any, Any, list[T]]: ...
    def all(self, txn: object) -> object:
        """Return the rows as a list."""
        return self._read("all", txn, self._table.queries.all, self._query, self._finish)

    @overload  # generated
    def iter(self, txn: Readable) -> Iterator[T]: ...
    @overload
    def iter(self, txn: AsyncReadable) -> AsyncIterator[T]: ...
    def iter(self, txn: object) -> object:
        """Iterate over the rows, which are fetched in pages. Writes during the loop do not affect the result."""
        return self._queries.iterate(txn, self._query, self._finish)

    @overload  # generated
    def first(self, txn: Readable) -> T | None: ...
    @overload
    def first(self, txn: AsyncReadable) -> Coroutine[Any, Any, T | None]: ...
    def first(self, txn: object) -> object:
        """Return the first row, or None."""
        return self._read("first", txn, self._queries.first, self._query, self._finish)

    @overload  # generated
    def one(self, txn: Readable) -> T: ...
    @overload
    def one(self, txn: AsyncReadable) -> Coroutine[Any, Any, T]: ...
    def one(self, txn: object) -> object:
        """Return the only row. Raises RowMissing if there is none, and RowError if there are several."""
        return self._read("one", txn, self._queries.one, self._query, self._finish, self)

    @overload  # generated
    def exists(self, txn: Readable) -> bool: ...
    @overload
    def exists(self, txn: AsyncReadable) -> Coroutine[Any, Any, bool]: ...
    def exists(self, txn: object) -> object:
        """Return True if the query has at least one row."""
        return self._read("exists", txn, self._queries.exists, self._query.for_counting())

    @overload  # generated
    def count(self, txn: Readable) -> int: ...
    @overload
    def count(self, txn: AsyncReadable) -> Coroutine[Any, Any, int]: ...
    def count(self, txn: object) -> object:
        """Return the number of rows that `all` would return, so `limit` and `offset` apply. It needs no order."""
        return self._read_long("count", txn, self._queries.count, self._query.for_counting())

    @overload  # generated
    def count_by(self, txn: Readable, field: str | Column) -> dict[Any, int]: ...
    @overload
    def count_by(self, txn: AsyncReadable, field: str | Column) -> Coroutine[Any, Any, dict[Any, int]]: ...
    def count_by(self, txn: object, field: str | Column) -> object:
        """Return the number of rows for each value of a field or property, in any order: `{"open": 3}`.

        If the field is a collection, a row counts once for each distinct element. A tuple of fixed length is one value.
        """
        check_choice(self._queries.types, "count_by", (field,), takes_properties=True)
        self._refuse_distinct("count_by")
        name = name_of(self._queries.columns[name_of(field)])
        return self._read_long("count_by", txn, self._queries.grouping.count_by, self._query.in_any_order(), name)

    @overload  # generated
    def aggregate(self, txn: Readable, /, **aggregates: Aggregate) -> dict[str, Any]: ...
    @overload
    def aggregate(self, txn: AsyncReadable, /, **aggregates: Aggregate) -> Coroutine[Any, Any, dict[str, Any]]: ...
    def aggregate(self, txn: object, /, **aggregates: Aggregate) -> object:
        """Compute aggregates over the rows that `all` would return: `aggregate(db, n=Count(), total=Sum("price"))`.

        The result is a dict with the same keywords. Values that are None are skipped. If there are no values, a `Count`
        is 0 and the other aggregates are None.
        """
        from pytikv.model.queries.language.aggregates import checked_aggregates
        from pytikv.model.queries.running.accumulation import Totals

        self._refuse_distinct("aggregate")
        totals = Totals("aggregate", checked_aggregates(self._queries.types, aggregates))
        return self._read_long("aggregate", txn, self._queries.grouping.aggregate, self._query.in_any_order(), totals)

    @overload  # generated
    def page(self, txn: Readable, cursor: str | None = None) -> Page[T]: ...
    @overload
    def page(self, txn: AsyncReadable, cursor: str | None = None) -> Coroutine[Any, Any, Page[T]]: ...
    def page(self, txn: object, cursor: str | None = None) -> object:
        """Return up to `limit` rows, and a cursor for the next page. The cursor of the last page is None.

        Without a cursor, or with an empty one, this is the first page, which begins at the offset. A cursor is a string
        that can be sent to a browser. A cursor that was changed, or belongs to other conditions or another order,
        raises CursorError. Conditions that are functions are not compared. Each page may be read in another transaction
        or process.
        """
        self._refuse_distinct("page")
        if not self._query.limit:
            raise InvalidArgument("page needs a size of at least 1: call limit(rows) first")
        return self._read("page", txn, self._queries.page, self._query, self._query.limit, cursor, self._finish)

    @overload
    def explain(self, txn: None = None) -> Explanation: ...
    @overload  # generated
    def explain(self, txn: Readable) -> Explanation: ...
    @overload
    def explain(self, txn: AsyncReadable) -> Coroutine[Any, Any, Explanation]: ...
    def explain(self, txn: object = None) -> object:
        """Describe how the query runs, such as "1 range of index 'age', filtered by city".

        Without `txn`, this reads nothing, assumes that all indexes are built, and lists the candidate access paths.
        With `txn`, it runs the query, and reports which path was chosen and how many rows were read and returned.
        """
        return self._queries.explain(txn, self._query, self._finish)

    @overload  # generated
    def arrow(
        self, snapshot: Snapshot | TransactionClient, *, types: Mapping[str, object] | None = None
    ) -> ArrowRows: ...
    @overload
    def arrow(
        self, snapshot: AsyncSnapshot | AsyncTransactionClient, *, types: Mapping[str, object] | None = None
    ) -> AsyncArrowRows: ...
    def arrow(self, snapshot: object, *, types: Mapping[str, object] | None = None) -> object:
        """Return the rows as an Arrow stream, for pandas, Polars or DuckDB. Needs the extra `arrow`.

        Nothing is read before the first batch is requested. The types of the columns follow from the class. A value
        that does not fit its column raises RowError when it is read.

        Args:
            snapshot: A snapshot, or a client for a new one. A transaction is refused, because it may change between
                two readings.
            types: Other Arrow types for some fields, or their names: `{"price": "decimal(12, 2)"}`. "string" holds any
                value. "datetime" and "Decimal" stand for all values of that class, so `{"datetime": "timestamp[us]"}`
                is for a class whose times have no zone.
        """
        from pytikv.model.formats.arrow.rows import arrow_rows

        self._refuse_relatives("arrow")
        self._refuse_distinct("arrow")
        return arrow_rows(snapshot, self._queries.rows, self._queries.plan(self._query), self._query, types)

    def _read(self, operation: str, txn: object, work: Work[object], *args: object) -> object:
        return reading(self._table.queries.rows.schema, operation, txn, work, *args)

    def _read_long(self, operation: str, txn: object, work: Work[object], *args: object) -> object:
        return reading_long(self._table.queries.rows.schema, operation, txn, work, *args)

    async def _finish(self, reads: Reads, rows: Sequence[Any]) -> Sequence[Any]:
        """Convert fetched rows to the query's results: add related rows, or pick the field of `values`."""
        if self._relatives:
            return await with_relatives(self._queries, self._relatives, reads, rows)
        if (as_result := self._table.queries.rows.records.as_result) is not None:
            rows = as_result(list(rows))
        if self._value is None:
            return rows
        return [row[self._value] for row in rows]

    # --- terminal methods that write ----------------------------------------------------------------------------------

    @overload  # generated
    def update(self, txn: Writable, /, **changes: object) -> int: ...
    @overload
    def update(self, txn: AsyncWritable, /, **changes: object) -> Coroutine[Any, Any, int]: ...
    def update(self, txn: object, /, **changes: object) -> object:
        """Change fields of all matching rows atomically, and return the number of these rows.

        The conditions are checked on the version of a row that is replaced, and a value such as `c.stock - 1` is
        computed from that version. Without a condition, the query needs `allow_scan`. Raises the errors of
        `Table.update`, and TransactionTooLarge if the rows take more than `max_txn_bytes`: `backfill` has no such
        limit.

        This is how a worker claims a row: of all workers that run `jobs.select(id=7, worker=None).update(db,
        worker=me)` at once, only one gets 1.
        """
        return self._writes("update").update(txn, changes)

    @overload  # generated
    def delete(self, txn: Writable) -> int: ...
    @overload
    def delete(self, txn: AsyncWritable) -> Coroutine[Any, Any, int]: ...
    def delete(self, txn: object) -> object:
        """Delete all matching rows atomically, and return their number. The rules of `update` apply."""
        return self._writes("delete").delete(txn)

    def returning(self) -> Returning[T]:
        """Make `update` return the new rows and `delete` the old ones, instead of their number.

        Call it after all other options: `query.returning().delete(db)`.
        """
        return Returning(self._writes("returning"), self._queries.rows.records, self._query.fields, self._value)

    @overload  # generated
    def backfill(
        self,
        db: TransactionClient,
        function: BackfillFunction[T],
        *,
        batch: int = BATCH,
        on_progress: OnProgress | None = None,
        jobs: int = 1,
        rate: float | None = None,
        name: str | None = None,
        executor: Executor | None = None,
        once: bool = False,
    ) -> Progress: ...
    @overload
    def backfill(
        self,
        db: AsyncTransactionClient,
        function: BackfillFunction[T],
        *,
        batch: int = BATCH,
        on_progress: OnProgress | None = None,
        jobs: int = 1,
        rate: float | None = None,
        name: str | None = None,
        executor: Executor | None = None,
        once: bool = False,
    ) -> Coroutine[Any, Any, Progress]: ...
    def backfill(
        self,
        db: object,
        function: BackfillFunction[T],
        *,
        batch: int = BATCH,
        on_progress: OnProgress | None = None,
        jobs: int = 1,
        rate: float | None = None,
        name: str | None = None,
        executor: Executor | None = None,
        once: bool = False,
    ) -> object:
        """Update the matching rows in many transactions. `function` returns a dict of changes for a record, or None.

        A change to the record itself is not stored. If the function does not return that field, the call raises
        WrongType, and keeps the changes of its earlier transactions.

        The table may be in use, but rows that others write meanwhile may be missed. One call changes a row only once,
        though a repeated transaction calls `function` again. Without a `name`, the next call starts from the beginning,
        also after an error. The conditions cannot have a subquery.

        The result is false if no row was changed. A transaction that is repeated after a lost response counts only its
        last attempt, so claim a row with `update`, which raises an error if its outcome is unknown.

        With a `name`, the job stores its progress in the database. The same call then continues after an interruption,
        and each row is changed once. Such a job scans the table in key order, and uses no index. When it has finished,
        the name is free again. Until then, a call with this name and other conditions raises InvalidArgument. Functions
        cannot be compared, so a job with a name cannot have one as a condition.

        With `once`, the name stays taken until `pytikv jobs forget`, and backups of the table include the job. Calling
        a finished job changes nothing, and the result has `was_finished`. Calling a cancelled one raises JobCancelled.

        The other options are those of `Table.build_index`.
        """
        pace = Pace(batch, jobs, rate, executor)
        return self._writes("backfill").backfill(db, function, pace, on_progress, name, once)

    @overload  # generated
    def delete_in_steps(
        self,
        db: TransactionClient,
        *,
        batch: int = BATCH,
        on_progress: OnProgress | None = None,
        jobs: int = 1,
        rate: float | None = None,
        name: str | None = None,
        executor: Executor | None = None,
        once: bool = False,
    ) -> Progress: ...
    @overload
    def delete_in_steps(
        self,
        db: AsyncTransactionClient,
        *,
        batch: int = BATCH,
        on_progress: OnProgress | None = None,
        jobs: int = 1,
        rate: float | None = None,
        name: str | None = None,
        executor: Executor | None = None,
        once: bool = False,
    ) -> Coroutine[Any, Any, Progress]: ...
    def delete_in_steps(
        self,
        db: object,
        *,
        batch: int = BATCH,
        on_progress: OnProgress | None = None,
        jobs: int = 1,
        rate: float | None = None,
        name: str | None = None,
        executor: Executor | None = None,
        once: bool = False,
    ) -> object:
        """Delete the matching rows in many transactions, with the options and guarantees of `backfill`.

        Without a condition, the query needs `allow_scan`.
        """
        pace = Pace(batch, jobs, rate, executor)
        return self._writes("delete_in_steps").delete_in_steps(db, pace, on_progress, name, once)

    def _writes(self, method: str) -> Writes:
        from pytikv.model.queries.writing.calls import Writes

        self._refuse_relatives(method)
        self._refuse_distinct(method)
        return Writes(self._queries, self._query)

    # --- as the argument of `in_` -------------------------------------------------------------------------------------

    def _as_subquery(self) -> Query:
        if self._value is None:
            raise WrongType('a subquery in in_() must return exactly one field: call values("field") on it')
        return self._query.in_any_order()

    def _check_plan(self, query: Query) -> Sequence[Condition]:
        return self._queries.plan(query, may_be_probed=True).filters

    def _value_types(self) -> Sequence[ValueType]:
        return [self._queries.types.of(field) for field in self._query.fields or ()]

    async def _read_rows(self, reads: Reads, query: Query) -> Sequence[Row]:
        rows = await self._queries.rows_within(reads, query)
        columns = [map(operator.itemgetter(field), rows) for field in self._query.fields or ()]
        return list(zip(*columns, strict=True))

    def _count_single_keys(self, query: Query) -> int:
        return len(self._queries.plan(query, may_be_probed=True).points)


def _with_one_order(query: Query) -> Query:
    """Return the query. Raises InvalidArgument if it has `reverse` beside an option that sorts by values."""
    if query.reverse and (query.order or query.max_distinct is not None):
        raise InvalidArgument("reverse cannot be combined with order_by or distinct: call order_by(Desc(field))")
    return query


def as_select(method: str, given: Any) -> Select[Any]:
    """Return a query, or the query for all rows of a table. Raises WrongType, which names `method`."""
    if isinstance(given, Select):
        return given
    if not isinstance(getattr(given, "queries", None), Queries):
        raise WrongType(f"{method} takes a table or a query of one, not {shown(given)}")
    return Select(given)
