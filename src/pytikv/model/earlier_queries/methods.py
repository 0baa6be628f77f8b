# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""The methods of `Table` that take conditions and options as keywords of one call.

Each parses its arguments, and the package `queries` does the work.
"""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast, overload

from pytikv._support.properties import cached_property
from pytikv._support.typing import deprecated
from pytikv.client.arguments import check_count
from pytikv.client.txn.blocking.client import Snapshot, TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import is_strict
from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.errors import WrongType
from pytikv.model.earlier_queries.parser import Parser
from pytikv.model.errors import shown
from pytikv.model.queries.explaining import Explanation
from pytikv.model.queries.language.conditions import Condition
from pytikv.model.queries.language.formulas import Assignments
from pytikv.model.queries.language.query import Query
from pytikv.model.queries.per_table import Page, Queries
from pytikv.model.rows.by_key import Rows
from pytikv.model.storage.dispatch import (
    AsyncReadable,
    Readable,
    on_whole_table,
    reading,
    reading_long,
)
from pytikv.model.storage.walk import BATCH, OnProgress, Progress

if TYPE_CHECKING:
    from pytikv.model.arrow.rows import ArrowRows, AsyncArrowRows

R = TypeVar("R")
F = TypeVar("F", bound=Callable[..., object])


def _options(**defaults: object) -> Callable[[F], F]:
    """Show options in the signature of a method that takes them from its `**keywords`.

    As parameters they would not tell a default from the same value in a call, which may be meant for a field.
    """

    def declare(method: F) -> F:
        signature = inspect.signature(method)
        *named, keywords = signature.parameters.values()
        options = [
            inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=one) for name, one in defaults.items()
        ]
        vars(method)["__signature__"] = signature.replace(parameters=[*named, *options, keywords])
        return method

    return declare


class EarlierQueries(Generic[R]):
    """The part of `Table` that finds rows by keywords."""

    rows: Rows[R]
    queries: Queries[R]

    @cached_property
    def _parser(self) -> Parser[R]:
        return Parser(self.rows.schema, self.queries.types)

    @overload  # generated
    def query(
        self, txn: Readable, *conditions: Condition, fields: Sequence[str], **keywords: object
    ) -> Iterator[dict[str, Any]]: ...
    @overload
    def query(
        self, txn: AsyncReadable, *conditions: Condition, fields: Sequence[str], **keywords: object
    ) -> AsyncIterator[dict[str, Any]]: ...
    @overload  # generated
    def query(
        self,
        txn: Readable,
        *conditions: Condition,
        order_by: object = ...,
        index: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        where: Callable[[R], bool] | Condition | Mapping[str, object] | None = None,
        scan: bool = False,
        **keywords: object,
    ) -> Iterator[R]: ...
    @overload
    def query(
        self,
        txn: AsyncReadable,
        *conditions: Condition,
        order_by: object = ...,
        index: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        where: Callable[[R], bool] | Condition | Mapping[str, object] | None = None,
        scan: bool = False,
        **keywords: object,
    ) -> AsyncIterator[R]: ...
    @deprecated("Use select(...).iter(db) or select(...).all(db).")
    @_options(order_by=..., index=None, reverse=False, limit=None, where=None, scan=False, fields=None)
    def query(self, txn: object, *conditions: Condition, **keywords: object) -> object:
        """Iterate over the rows that meet all conditions: `users.query(db, users.c.age >= 18, city="Oslo")`.

        This is an earlier call. New programs should use `select(...).iter(db)` or `select(...).all(db)`.

        Without conditions, all rows are returned. They are fetched in pages, and come in the order `order_by` or that
        of the index that is used. Writes during the loop do not change its rows.

        Args:
            txn: A transaction, a snapshot, or a client for the newest data.
            conditions: Expressions on the fields of `c`.
            keywords: Fields and the values that they must have. A list is a choice of values and a pair a half-open
                range; see also `Prefix` and `Not`. A keyword that is both a field and an option gives a `QueryWarning`.

        Keyword Args:
            order_by (object): A field, `Desc(field)` or a tuple of these. The key or an index must give this order.
                None sorts before all values. If the class has a field `order_by`, this is a condition unless it
                contains `Desc` or a field of `c`.
            index (str): The index to use. Required for a partial one.
            reverse (bool): Whether to start at the other end.
            limit (int): Number of rows. None: all.
            where (object): Function of a row, as a further condition. Or an expression, or a dict of keyword
                conditions.
            scan (bool): Whether to read the whole table if no key or index begins with a field of the conditions.
            fields (Sequence[str]): Return dicts of these fields instead of records. If the index contains them and the
                class is plain, no rows are read.

        Raises:
            RowError: The query would read the whole table, and `scan` is not set. Or no index gives the order:
                the message names the index to declare.
            SchemaError: The index is not built, and the query cannot use another one.
        """
        query = self._parser.parse("query", conditions, keywords, is_strict(txn))
        return self.queries.iterate(txn, query)

    @overload
    def explain(self, /, *conditions: Condition, **keywords: object) -> Explanation: ...
    @overload  # generated
    def explain(self, txn: Readable, /, *conditions: Condition, **keywords: object) -> Explanation: ...
    @overload
    def explain(
        self, txn: AsyncReadable, /, *conditions: Condition, **keywords: object
    ) -> Coroutine[Any, Any, Explanation]: ...
    @deprecated("Use select(...).explain().")
    @_options(fields=None)
    def explain(self, /, *arguments: object, **keywords: object) -> object:
        """Describe how a query is run, such as "1 range of index 'age', filtered by city". Takes its arguments.

        This is an earlier call. New programs should use `select(...).explain()`.

        Without a transaction it reads nothing, so it assumes that all indexes are built. With a transaction, snapshot
        or client it runs the query, and also tells how many rows were read and how many of them were returned.
        """
        has_txn = bool(arguments) and not isinstance(arguments[0], Condition)
        txn, conditions = (arguments[0], arguments[1:]) if has_txn else (None, arguments)
        query = self._parser.parse("explain", conditions, keywords, is_strict(txn))
        return self.queries.explain(txn, query)

    @overload  # generated
    def first(
        self, txn: Readable, *conditions: Condition, fields: Sequence[str], **keywords: object
    ) -> dict[str, Any] | None: ...
    @overload
    def first(
        self, txn: AsyncReadable, *conditions: Condition, fields: Sequence[str], **keywords: object
    ) -> Coroutine[Any, Any, dict[str, Any] | None]: ...
    @overload  # generated
    def first(self, txn: Readable, *conditions: Condition, **keywords: object) -> R | None: ...
    @overload
    def first(
        self, txn: AsyncReadable, *conditions: Condition, **keywords: object
    ) -> Coroutine[Any, Any, R | None]: ...
    @deprecated("Use select(...).first(db).")
    def first(self, txn: object, *conditions: Condition, **keywords: object) -> object:
        """Return the first row of a query, or None. Takes the arguments of `query` except `limit`.

        This is an earlier call. New programs should use `select(...).first(db)`.
        """
        query = self._parser.parse("first", conditions, keywords, is_strict(txn))
        return reading(self.rows.schema, "first", txn, self.queries.first, query)

    @overload  # generated
    def count(self, txn: Readable, *conditions: Condition, **keywords: object) -> int: ...
    @overload
    def count(self, txn: AsyncReadable, *conditions: Condition, **keywords: object) -> Coroutine[Any, Any, int]: ...
    @deprecated("Use select(...).count(db).")
    def count(self, txn: object, *conditions: Condition, **keywords: object) -> object:
        """Return the number of rows of a query. Takes the arguments of `query` except `fields`.

        This is an earlier call. New programs should use `select(...).count(db)`.

        It reads the rows themselves only if a filter needs them, or if a validator may change the indexed values.
        """
        query = self._parser.parse("count", conditions, keywords, is_strict(txn))
        return reading_long(self.rows.schema, "count", txn, self.queries.count, query)

    @overload  # generated
    def page(
        self,
        txn: Readable,
        *conditions: Condition,
        limit: int,
        cursor: str | None = None,
        fields: Sequence[str],
        **keywords: object,
    ) -> Page[dict[str, Any]]: ...
    @overload
    def page(
        self,
        txn: AsyncReadable,
        *conditions: Condition,
        limit: int,
        cursor: str | None = None,
        fields: Sequence[str],
        **keywords: object,
    ) -> Coroutine[Any, Any, Page[dict[str, Any]]]: ...
    @overload  # generated
    def page(
        self, txn: Readable, *conditions: Condition, limit: int, cursor: str | None = None, **keywords: object
    ) -> Page[R]: ...
    @overload
    def page(
        self, txn: AsyncReadable, *conditions: Condition, limit: int, cursor: str | None = None, **keywords: object
    ) -> Coroutine[Any, Any, Page[R]]: ...
    @deprecated("Use select(...).limit(n).page(db, cursor).")
    @_options(cursor=None)
    def page(self, txn: object, *conditions: Condition, limit: int, **keywords: object) -> object:
        """Return up to `limit` rows of a query and a cursor for the next page, or None as the cursor of the last one.

        This is an earlier call. New programs should use `select(...).limit(n).page(db, cursor)`.

        Pass the `cursor` of the previous page with the same query; `limit`, `fields` and a function in `where` may
        differ. None and an empty text ask for the first page. A cursor is text that can be sent to a browser. If it was
        changed or belongs to another query, it raises CursorError. Each page may be read in another transaction or
        process. Rows that are written meanwhile may or may not appear.
        """
        check_count("limit", limit, low=1)
        query = self._parser.parse("page", conditions, keywords, is_strict(txn))
        return reading(self.rows.schema, "page", txn, self.queries.page, query, limit, keywords.get("cursor"))

    @overload  # generated
    def arrow(
        self,
        snapshot: Snapshot | TransactionClient,
        *conditions: Condition,
        types: Mapping[str, object] | None = None,
        **keywords: object,
    ) -> ArrowRows: ...
    @overload
    def arrow(
        self,
        snapshot: AsyncSnapshot | AsyncTransactionClient,
        *conditions: Condition,
        types: Mapping[str, object] | None = None,
        **keywords: object,
    ) -> AsyncArrowRows: ...
    @deprecated("Use select(...).arrow(db).")
    @_options(types=None)
    def arrow(self, snapshot: object, *conditions: Condition, **keywords: object) -> object:
        """Return the rows of a query as an Arrow stream, for pandas, Polars or DuckDB. Needs the extra `arrow`.

        This is an earlier call. New programs should use `select(...).arrow(db)`.

        Nothing is read before the first batch is requested. The types of the columns follow from the class. A value
        that does not fit its column raises RowError when it is read.

        Args:
            snapshot: A snapshot, or a client for a new one. A transaction is refused, because it may change between
                two readings.
            conditions: As in `query`.
            keywords: The keywords and options of `query`, such as `fields`, `order_by` and `limit`.

        Keyword Args:
            types (Mapping[str, object]): Other Arrow types for some fields, or their names:
                `{"price": "decimal(12, 2)"}`. "string" holds any value. "datetime" and "Decimal" stand for all values
                of that class, so `{"datetime": "timestamp[us]"}` is for a class whose times have no zone.
        """
        from pytikv.model.arrow.rows import arrow_rows

        query = self._parser.parse("arrow", conditions, keywords, is_strict(snapshot))
        types = cast("Mapping[str, object] | None", keywords.get("types"))
        return arrow_rows(snapshot, self.rows, self.queries.planner.plan(query), query, types)

    # --- changing many rows -------------------------------------------------------------------------------------------

    @overload  # generated
    def update_where(
        self,
        db: TransactionClient,
        changes: Mapping[str, object],
        /,
        *conditions: Condition,
        batch: int = BATCH,
        on_progress: OnProgress | None = None,
        **keywords: object,
    ) -> Progress: ...
    @overload
    def update_where(
        self,
        db: AsyncTransactionClient,
        changes: Mapping[str, object],
        /,
        *conditions: Condition,
        batch: int = BATCH,
        on_progress: OnProgress | None = None,
        **keywords: object,
    ) -> Coroutine[Any, Any, Progress]: ...
    @deprecated("Use select(...).update(db, ...) or select(...).backfill(db, function).")
    @_options(batch=BATCH, on_progress=None)
    def update_where(
        self, db: object, changes: Mapping[str, object], /, *conditions: Condition, **keywords: object
    ) -> object:
        """Change fields of all rows of a query: `users.update_where(db, {"city": "Mumbai"}, c.city == "Bombay")`.

        This is an earlier call. New programs should use `select(...).backfill(db, function)`, or
        `select(...).update(db, ...)` for a single transaction.

        It works like `delete_where`, and changes each row as `update` does. If a row is refused (UniqueViolation,
        RowError), the transactions before its own stay committed. The result is false if no row was changed.
        """
        if not isinstance(changes, Mapping):
            raise WrongType(f"update_where takes a dict of changes before its conditions, not {shown(changes)}")
        if not changes:
            raise self.rows.records.error("needs at least one change for update_where")
        assignments = Assignments(self.rows.records, changes, strict=is_strict(db))
        for field in assignments.formulas:
            # After a lost commit it repeats its step, which would count twice.
            raise self.rows.records.error("cannot be computed by update_where: call select(...).update", field)
        self.rows.writer.check_changes(changes)
        query = self._parser.parse("update_where", conditions, keywords, is_strict(db))
        return self._change("update_where", db, query, assignments.given, keywords)

    @overload  # generated
    def delete_where(
        self,
        db: TransactionClient,
        *conditions: Condition,
        batch: int = BATCH,
        on_progress: OnProgress | None = None,
        **keywords: object,
    ) -> Progress: ...
    @overload
    def delete_where(
        self,
        db: AsyncTransactionClient,
        *conditions: Condition,
        batch: int = BATCH,
        on_progress: OnProgress | None = None,
        **keywords: object,
    ) -> Coroutine[Any, Any, Progress]: ...
    @deprecated("Use select(...).delete(db) or select(...).delete_in_steps(db).")
    @_options(batch=BATCH, on_progress=None)
    def delete_where(self, db: object, *conditions: Condition, **keywords: object) -> object:
        """Delete all rows of a query, in transactions of up to `batch` rows: `users.delete_where(db, c.age < 18)`.

        This is an earlier call. New programs should use `select(...).delete_in_steps(db)`, or
        `select(...).delete(db)` for a single transaction.

        Takes the arguments of `query` except `limit` and `fields`. The conditions are checked for each row in the
        transaction that deletes it. Rows that are written meanwhile may remain. After an interruption, call it again.

        The result has the number of rows as `changed`, and is false if that is 0.

        Raises RowError if there is no condition (to delete all rows, use `truncate`), or for most keywords for which
        `query` would give a `QueryWarning`.
        """
        query = self._parser.parse("delete_where", conditions, keywords, is_strict(db))
        return self._change("delete_where", db, query, None, keywords)

    def _change(
        self, name: str, db: object, query: Query, changes: Mapping[str, object] | None, keywords: Mapping[str, object]
    ) -> object:
        from pytikv.model.earlier_queries.changing import BulkChange

        change = BulkChange(self.rows, self.queries.planner.plan(query), query, changes)
        batch, on_progress = keywords.get("batch", BATCH), keywords.get("on_progress")
        if on_progress is not None and not callable(on_progress):
            raise WrongType(f"on_progress must be a function, not {type(on_progress).__name__}")
        return on_whole_table(self.rows.schema, name, db, change.run, batch, on_progress, checks_restores=True)
