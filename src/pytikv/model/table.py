# `make generate` writes the blocking overloads in this file, each from the asyncio overload below it.
"""Tables: typed records in a transaction or a snapshot, blocking or asyncio.

    @dataclass
    class User:
        id: int
        email: str
        age: int

    users = Table("user", User, key="id", unique=["email"], index=["age"])

    with db.begin() as txn:
        users.put(txn, User(1001, "a@b", 30))
        users.get(txn, 1001)                     # User | None
        users.by(txn, email="a@b")

A table is only a declaration, without data or a connection: create it once, next to its class. Every method takes the
transaction or snapshot as its first argument. With a blocking one it returns the result, with an asynchronous one a
coroutine or an asynchronous iterator; type checkers know both. Changes are written when the transaction commits.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from typing import Any, Generic, NamedTuple, TypeVar, overload

from pytikv.client.arguments import check_count
from pytikv.client.txn.blocking import Snapshot, Transaction, TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.reads.snapshot import AsyncSnapshot
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.dispatch import AsyncReader, BlockingReader, in_client, in_transaction, in_writer, no_transaction
from pytikv.model.queries.cursors import Cursors
from pytikv.model.queries.pages import RowPages, Wish, iterate_rows, settled
from pytikv.model.queries.planner import Plan, check_limit, held_by_entries, plan_query
from pytikv.model.records.codecs import RowCodec
from pytikv.model.records.kinds import records_of
from pytikv.model.rows.by_key import Rows
from pytikv.model.schema.maintenance import Maintenance
from pytikv.model.storage.layout import Layout
from pytikv.model.storage.registry import register
from pytikv.model.storage.table_schema import Index, KeySpec, TableSchema, table_schema
from pytikv.model.storage.text_layout import TextLayout, check_text
from pytikv.model.storage.upgrades import UpgradeFunction, Upgrades
from pytikv.model.storage.walk import BATCH, OnProgress, Progress
from pytikv.model.whole_table import TableUpkeep

__all__ = ["AsyncReader", "BlockingReader", "Page", "Table"]

R = TypeVar("R")
T = TypeVar("T")


class Table(TableUpkeep[R]):
    """A table of records of one class. It is immutable, and any number of threads and tasks may share it.

    Args:
        name: A letter, then up to 63 letters, digits, `_`, `-` or `.`. It is a part of every key.
        cls: A dataclass, a msgspec struct, a pydantic model or a generated protobuf message.
        key: The field that identifies a row, or a tuple of fields. `Desc("field")` sorts downward.
        unique: Unique indexes, each a field, a tuple of fields or an `Index`.
        index: Other indexes, likewise.
        codec: How values are stored: "json", "msgpack" or "protobuf". Default: protobuf for messages, otherwise JSON.
        groups: Large fields to store separately, as `{"photo": ["photo"]}`. `get(..., fields=[...])` reads only the
            groups it needs.
        shards: Number of parts (2 to 4096) over which rows are spread by a hash. This avoids hot spots if keys ascend.
            Scans merge the parts.
        keys: "tuple", or "text" for keys such as `user_1001` and `idx_email_a@b`, which other programs may use. The
            module `text_layout` describes their limits.
        version: Version of the class, stored with each value; see `migrate`.
        renamed: Maps old names of fields to new ones.
        upgrade: Maps a version to a function that converts rows of that version or earlier ones whenever they are read.
            It takes the stored fields as a dict (for protobuf: the message) and returns those of the next version.
            For a large table with indexes, wrap the function in `Upgrade`.
        expires: A datetime field with the time at which a row expires, or None in it for never. No read returns an
            expired row, and `sweep` deletes it. The table gets an index over the field.
        compress: Whether values are compressed with zstd.
        prefix: Bytes before all keys of the table, to separate programs that share a key space.
        secret: Signs the cursors of pages. Without it, only accidental changes are detected; see `cursors`.

    Raises:
        SchemaError: The declaration contradicts itself or another table of this name.
        ConfigError: A library is not installed.
    """

    def __init__(
        self,
        name: str,
        cls: type[R],
        *,
        key: KeySpec,
        unique: Iterable[KeySpec | Index] = (),
        index: Iterable[KeySpec | Index] = (),
        codec: str | None = None,
        groups: Mapping[str, Sequence[str]] | None = None,
        shards: int = 0,
        keys: str = "tuple",
        version: int = 0,
        renamed: Mapping[str, str] | None = None,
        upgrade: Mapping[int, UpgradeFunction] | None = None,
        expires: str | None = None,
        compress: bool = False,
        prefix: bytes = b"",
        secret: bytes = b"",
    ) -> None:
        records = records_of(cls, name)
        self.schema: TableSchema = table_schema(
            name,
            records,
            key=key,
            unique=unique,
            index=index,
            groups=groups,
            shards=shards,
            keys=keys,
            prefix=prefix,
            expires=expires,
        )
        self.cls = cls
        chosen = records.default_codec if codec is None else codec
        row_codec = RowCodec(
            records, chosen, version=version, renamed=renamed, compress=compress, plain=self.schema.is_text
        )
        layout = Layout
        if self.schema.is_text:
            check_text(self.schema, records)
            layout = TextLayout
        self.upgrades = Upgrades(upgrade, self.schema, records, row_codec) if upgrade else None
        self.rows = Rows(self.schema, records, row_codec, layout(self.schema, records, row_codec), self.upgrades)
        self.version = version
        self._cursors = Cursors(self.schema, secret)
        self._registration = register(self.schema)

    @property
    def name(self) -> str:
        """The table's name."""
        return self.schema.name

    def __repr__(self) -> str:
        return f"Table({self.name!r}, {self.cls.__name__}, key={self.schema.key_fields!r})"

    # --- reading ------------------------------------------------------------------------------------------------------

    @overload  # generated
    def get(self, txn: BlockingReader, key: Any) -> R | None: ...
    @overload
    def get(self, txn: AsyncReader, key: Any) -> Coroutine[Any, Any, R | None]: ...
    @overload  # generated
    def get(self, txn: BlockingReader, key: Any, *, fields: Sequence[str]) -> dict[str, Any] | None: ...
    @overload
    def get(
        self, txn: AsyncReader, key: Any, *, fields: Sequence[str]
    ) -> Coroutine[Any, Any, dict[str, Any] | None]: ...
    def get(self, txn: Any, key: Any, *, fields: Sequence[str] | None = None) -> Any:
        """Return the row with this key, or None.

        `fields` returns a dict of these fields only and reads no group it does not need. A key of several fields is a
        tuple.
        """
        if fields is None:
            return in_transaction(txn, self.rows.get, key)
        return in_transaction(txn, self._get_fields, key, tuple(fields))

    async def _get_fields(self, txn: AsyncReader, key: Any, fields: Sequence[str]) -> dict[str, Any] | None:
        return (await self.rows.get_fields(txn, [key], fields))[0]

    @overload  # generated
    def get_many(self, txn: BlockingReader, keys: Iterable[Any]) -> list[R | None]: ...
    @overload
    def get_many(self, txn: AsyncReader, keys: Iterable[Any]) -> Coroutine[Any, Any, list[R | None]]: ...
    @overload  # generated
    def get_many(
        self, txn: BlockingReader, keys: Iterable[Any], *, fields: Sequence[str]
    ) -> list[dict[str, Any] | None]: ...
    @overload
    def get_many(
        self, txn: AsyncReader, keys: Iterable[Any], *, fields: Sequence[str]
    ) -> Coroutine[Any, Any, list[dict[str, Any] | None]]: ...
    def get_many(self, txn: Any, keys: Iterable[Any], *, fields: Sequence[str] | None = None) -> Any:
        """Return the rows with these keys, in the same order, with None for missing ones.

        All rows are read in parallel. `fields` works as in `get`.
        """
        if fields is None:
            return in_transaction(txn, self.rows.get_many, list(keys))
        return in_transaction(txn, self.rows.get_fields, list(keys), tuple(fields))

    @overload  # generated
    def get_for_update(self, txn: Transaction, key: Any) -> R | None: ...
    @overload
    def get_for_update(self, txn: AsyncTransaction, key: Any) -> Coroutine[Any, Any, R | None]: ...
    def get_for_update(self, txn: Any, key: Any) -> Any:
        """Return a row that this transaction will change, or None.

        A pessimistic transaction locks the row and reads its newest version. `get` would read an older one, and writing
        that back could undo another transaction. An optimistic transaction fails to commit (WriteConflict) if
        somebody else changes the row meanwhile, even if it does not write the row itself.
        """
        return in_writer(txn, self._get_for_update, key)

    async def _get_for_update(self, txn: AsyncTransaction, key: Any) -> R | None:
        return (await self.rows.get_for_update(txn, (key,)))[0]

    @overload  # generated
    def get_many_for_update(self, txn: Transaction, keys: Iterable[Any]) -> list[R | None]: ...
    @overload
    def get_many_for_update(
        self, txn: AsyncTransaction, keys: Iterable[Any]
    ) -> Coroutine[Any, Any, list[R | None]]: ...
    def get_many_for_update(self, txn: Any, keys: Iterable[Any]) -> Any:
        """Return rows like `get_for_update`, in the order of their keys. All are read and locked together."""
        return in_writer(txn, self.rows.get_for_update, list(keys))

    @overload  # generated
    def exists(self, txn: BlockingReader, key: Any) -> bool: ...
    @overload
    def exists(self, txn: AsyncReader, key: Any) -> Coroutine[Any, Any, bool]: ...
    def exists(self, txn: Any, key: Any) -> Any:
        """Return whether there is a row with this key."""
        return in_transaction(txn, self.rows.exists, key)

    @overload  # generated
    def by(self, txn: BlockingReader, **fields: Any) -> R | None: ...
    @overload
    def by(self, txn: AsyncReader, **fields: Any) -> Coroutine[Any, Any, R | None]: ...
    def by(self, txn: Any, **fields: Any) -> Any:
        """Return the row with these values in a unique index, or None: `users.by(txn, email="a@b")`.

        The fields of the key work too. Raises RowError if no unique index has exactly these fields.
        """
        return in_transaction(txn, self.rows.by, fields)

    # --- queries ------------------------------------------------------------------------------------------------------

    @overload  # generated
    def query(self, txn: BlockingReader, *, fields: Sequence[str], **query: Any) -> Iterator[dict[str, Any]]: ...
    @overload
    def query(self, txn: AsyncReader, *, fields: Sequence[str], **query: Any) -> AsyncIterator[dict[str, Any]]: ...
    @overload  # generated
    def query(
        self,
        txn: BlockingReader,
        *,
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
        index: str | None = None,
        reverse: bool = False,
        limit: int | None = None,
        where: Callable[[R], bool] | Mapping[str, Any] | None = None,
        scan: bool = False,
        fields: Sequence[str] | None = None,
        **conditions: Any,
    ) -> Any:
        """Iterate over the rows that meet all conditions, in the order of the key or index that is used.

        A condition names a field: `age=30`, `age=(18, 30)` (half-open, None: no limit), `city=["Rome", "Oslo"]`,
        `email=Prefix("a")`. Without conditions, all rows are returned. They are fetched in pages.

        Args:
            txn: A transaction or snapshot.
            index: The index to use. Required for a partial one.
            reverse: Whether to start at the other end.
            limit: Number of rows. None: all.
            where: Function of a row, as a further condition. Or a dict of conditions, for fields that are called like
                an argument: `where={"limit": 5}`.
            scan: Whether to read the whole table if no key or index begins with a field of the conditions.
            fields: Return dicts of these fields instead of records. If the index contains them, no rows are read.
            conditions: Fields and their values.

        Raises:
            RowError: The query would read the whole table, and `scan` is not set.
            SchemaError: The index is not built, and the query cannot use another one.
        """
        query = conditions | {"index": index, "reverse": reverse, "scan": scan, "where": where}
        function = _function_in(query)
        plan = self._plan(query)
        check_limit(limit)
        return _iterate(txn, self.rows, plan, Wish(limit=limit, where=function, fields=fields))

    def explain(self, *, fields: Sequence[str] | None = None, **query: Any) -> str:
        """Describe how a query is run, such as "1 range of index 'age', filtered by city".

        Takes the arguments of `query` except the transaction. Reads nothing, so it assumes that all indexes are built.
        """
        where = _function_in(query)
        query.pop("limit", None)
        plan = self._plan(query)
        text = plan.describe() + (", filtered by a function" if where is not None else "")
        if plan.index is None:
            return text
        held = held_by_entries(self.schema, self.rows.records, plan.index)
        is_covered = fields is not None and where is None and held.issuperset((*fields, *plan.filters))
        return f"{text}; {'entries alone' if is_covered else 'rows'} are read"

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
        return in_transaction(txn, self._first, query)

    async def _first(self, txn: AsyncReader, query: dict[str, Any]) -> Any:
        wish = Wish(limit=1, where=_function_in(query), fields=query.pop("fields", None))
        found = await RowPages(txn, self.rows, self._plan(query), wish).next_page()
        return found[0] if found else None

    def _plan(self, query: dict[str, Any]) -> Plan:
        """Plan a query from the keyword arguments of `query`."""
        index, reverse, scan = query.pop("index", None), query.pop("reverse", False), query.pop("scan", False)
        rows, more = self.rows, query.pop("where", {})
        if twice := more.keys() & query.keys():
            raise rows.records.error("has two conditions in this query: one in where=, one as an argument", min(twice))
        query = {**query, **more}
        return plan_query(
            self.schema, rows.records, rows.layout, query, index=index, reverse=bool(reverse), scan=bool(scan)
        )

    @overload  # generated
    def count(self, txn: BlockingReader, **query: Any) -> int: ...
    @overload
    def count(self, txn: AsyncReader, **query: Any) -> Coroutine[Any, Any, int]: ...
    def count(self, txn: Any, **query: Any) -> Any:
        """Return the number of rows of a query. Takes the arguments of `query` except `fields`.

        It reads the rows themselves only if a filter needs them.
        """
        return in_transaction(txn, self._count, query)

    async def _count(self, txn: AsyncReader, query: dict[str, Any]) -> int:
        where, limit = _function_in(query), query.pop("limit", None)
        check_limit(limit)
        wish = Wish(limit=limit, where=where, fields=(), count_only=True)
        return await RowPages(txn, self.rows, self._plan(query), wish).count()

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
        return in_transaction(txn, self._page, limit, cursor, query)

    async def _page(self, txn: AsyncReader, limit: int, cursor: str | None, query: dict[str, Any]) -> Page[Any]:
        where, fields = _function_in(query), query.pop("fields", None)
        plan, after = await settled(txn, self.rows, self._plan(query)), None
        if cursor is not None:
            plan, after = self._cursors.open(plan, cursor)
        rows, position = await RowPages(txn, self.rows, plan, Wish(after=after, where=where, fields=fields)).take(limit)
        return Page(rows, None if position is None else self._cursors.seal(plan, position))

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
        if not query:
            raise self.rows.records.error("needs conditions for delete_where: to delete all rows, use truncate")
        function = _function_in(query)
        plan = self._plan(query)
        work = Maintenance(self.rows).delete_found
        return in_client(db, work, plan, function, batch=batch, on_progress=on_progress)

    # --- writing ------------------------------------------------------------------------------------------------------

    @overload  # generated
    def put(self, txn: Transaction, record: R) -> None: ...
    @overload
    def put(self, txn: AsyncTransaction, record: R) -> Coroutine[Any, Any, None]: ...
    def put(self, txn: Any, record: R) -> Any:
        """Write a row and its index entries. It replaces the row with the same key.

        Raises UniqueViolation if another row has the same value in a unique index, and RowError if the record does not
        fit. Nothing is written then, and the transaction stays usable.
        """
        return in_writer(txn, self.rows.put, (record,), False)

    @overload  # generated
    def put_many(self, txn: Transaction, records: Iterable[R]) -> None: ...
    @overload
    def put_many(self, txn: AsyncTransaction, records: Iterable[R]) -> Coroutine[Any, Any, None]: ...
    def put_many(self, txn: Any, records: Iterable[R]) -> Any:
        """Write rows like `put`, with all reads in parallel. If one is refused, none of them is written.

        The rows can exchange their unique values.
        """
        return in_writer(txn, self.rows.put, tuple(records), False)

    @overload  # generated
    def insert(self, txn: Transaction, record: R) -> None: ...
    @overload
    def insert(self, txn: AsyncTransaction, record: R) -> Coroutine[Any, Any, None]: ...
    def insert(self, txn: Any, record: R) -> Any:
        """Write a new row. Raises RowExists if there is a row with its key, and otherwise the errors of `put`."""
        return in_writer(txn, self.rows.put, (record,), True)

    @overload  # generated
    def insert_many(self, txn: Transaction, records: Iterable[R]) -> None: ...
    @overload
    def insert_many(self, txn: AsyncTransaction, records: Iterable[R]) -> Coroutine[Any, Any, None]: ...
    def insert_many(self, txn: Any, records: Iterable[R]) -> Any:
        """Write new rows like `insert`, with all reads in parallel."""
        return in_writer(txn, self.rows.put, tuple(records), True)

    @overload  # generated
    def update(self, txn: Transaction, key: Any, **changes: Any) -> R | None: ...
    @overload
    def update(self, txn: AsyncTransaction, key: Any, **changes: Any) -> Coroutine[Any, Any, R | None]: ...
    def update(self, txn: Any, key: Any, **changes: Any) -> Any:
        """Change fields of a row and return the new row, or None if there is none.

        Stored fields that the class does not have stay as they are. A program of another release may need them. `put`
        removes them.

        Raises RowError for an unknown field, a wrong value or a change of the key, and UniqueViolation.
        """
        return in_writer(txn, self.rows.update, key, changes)

    @overload  # generated
    def delete(self, txn: Transaction, key: Any) -> bool: ...
    @overload
    def delete(self, txn: AsyncTransaction, key: Any) -> Coroutine[Any, Any, bool]: ...
    def delete(self, txn: Any, key: Any) -> Any:
        """Delete a row and its index entries. Return whether it existed."""
        return in_writer(txn, self._delete_one, key)

    async def _delete_one(self, txn: AsyncTransaction, key: Any) -> bool:
        return await self.rows.delete(txn, (key,)) == 1

    @overload  # generated
    def delete_many(self, txn: Transaction, keys: Iterable[Any]) -> int: ...
    @overload
    def delete_many(self, txn: AsyncTransaction, keys: Iterable[Any]) -> Coroutine[Any, Any, int]: ...
    def delete_many(self, txn: Any, keys: Iterable[Any]) -> Any:
        """Delete rows. Return how many existed."""
        return in_writer(txn, self.rows.delete, tuple(keys))


class Page(NamedTuple, Generic[R]):
    """The rows of one page, and the cursor for the next one (None after the last page)."""

    rows: list[R]
    cursor: str | None


def _function_in(query: dict[str, Any]) -> Any:
    """Take the argument `where` out of a query, unless it is a dict of conditions."""
    return None if isinstance(query.get("where"), Mapping) else query.pop("where", None)


def _iterate(txn: Any, rows: Rows[Any], plan: Plan, wish: Wish) -> Any:
    if isinstance(txn, (Transaction, Snapshot)):
        return _iterate_blocking(txn, RowPages(txn._core, rows, plan, wish))
    if isinstance(txn, (AsyncTransaction, AsyncSnapshot)):
        return iterate_rows(RowPages(txn, rows, plan, wish))
    raise no_transaction(txn)


def _iterate_blocking(txn: BlockingReader, pages: RowPages[Any]) -> Iterator[Any]:
    while page := txn._rt.run(pages.next_page()):
        yield from page
