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

A client can be passed instead. `users.get(db, 1001)` reads the newest data, and `users.put(db, user)` runs a
transaction of its own, with retries.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, overload

from pytikv.calls.iterators import take_all
from pytikv.client.txn.blocking.client import Transaction, TransactionClient
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import TakesFields
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import WrongType
from pytikv.model.declared_catalog import DeclaredCatalog
from pytikv.model.errors import read_only, shown
from pytikv.model.expressions.nodes import Expression
from pytikv.model.queries.language.arguments import check_unique_values, with_conditions
from pytikv.model.queries.language.columns import Column, Columns
from pytikv.model.queries.language.conditions import Condition
from pytikv.model.queries.language.formulas import Assignments
from pytikv.model.queries.language.query import ALL_ROWS
from pytikv.model.queries.language.rules import declared_checks, declared_indexes
from pytikv.model.queries.per_table import Page, Queries
from pytikv.model.queries.unique import row_by, row_by_for_update
from pytikv.model.queries.writing.table_updates import TableUpdates
from pytikv.model.records.classes import require_msgspec
from pytikv.model.records.codecs import RowCodec
from pytikv.model.records.future_times import refuse_future_times
from pytikv.model.records.hints import forget_decoders
from pytikv.model.records.kinds import records_of
from pytikv.model.references.declaration import Refs, checked_refs
from pytikv.model.references.hook import References
from pytikv.model.references.relations import Relations
from pytikv.model.rows.bindings import AutomaticSchemas
from pytikv.model.rows.by_key import Rows
from pytikv.model.rows.hooks import WriteHook
from pytikv.model.rows.ids import IdSequence
from pytikv.model.rows.new_rows import Encoder
from pytikv.model.schema.catalog.write_plans import Declaration
from pytikv.model.schema.definition.description import Description
from pytikv.model.schema.definition.stored_description import fields_digest
from pytikv.model.select import Select
from pytikv.model.storage.dispatch import (
    AsyncReadable,
    AsyncReader,
    AsyncWritable,
    BlockingReader,
    Readable,
    Writable,
    WriteNeeds,
    in_client,
    listed,
    locking,
    locking_missing_rows,
    reading,
    writing,
    writing_many,
)
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.registry import register
from pytikv.model.storage.stored_rows import StoredRows
from pytikv.model.storage.table_schema import DeclaredTable, FieldSpec, Index, KeySpec, check_index_list, table_schema
from pytikv.model.storage.text_layout import declared_layout
from pytikv.model.storage.upgrades import UpgradeFunction, Upgrades
from pytikv.model.whole_table import TableUpkeep
from pytikv.rt.subinterpreters import require_daemon_threads

if TYPE_CHECKING:
    from pytikv.model.reflection.rows import Reflection
    from pytikv.model.schema.definition.schema import StoredSchema

__all__ = ["AsyncReader", "BlockingReader", "Page", "ReflectedTable", "Table"]


type IndexSpec = KeySpec | Index | Column | tuple[FieldSpec | Column, ...]

PUT: Final = WriteNeeds("put", may_extend_expiry=True)
_PUT_MANY: Final = WriteNeeds("put_many", may_extend_expiry=True, has_many_rows=True)
_INSERT: Final = WriteNeeds("insert")
_INSERT_MANY: Final = WriteNeeds("insert_many", has_many_rows=True)
_UPDATE: Final = WriteNeeds("update", may_extend_expiry=True, takes_key=True)
_DELETE: Final = WriteNeeds("delete", deletes=True, takes_key=True)
_DELETE_MANY: Final = WriteNeeds("delete_many", deletes=True, has_many_rows=True)

_DERIVED: Final = ("schema", "upgrades", "rows", "queries", "references", "_registration")
"""The attributes that an unpickled table rebuilds from its declaration."""


def _also_by_name[F](update: F) -> F:
    """Show the arguments of `update` to `help` and `inspect` as they can be given: by position or by name."""
    shown = inspect.signature(lambda self, txn, key, **changes: None)
    setattr(update, "__signature__", shown)  # noqa: B010 (type checkers do not know this attribute)
    return update


class Table[R](TableUpdates[R], TableUpkeep[R], TakesFields):
    """A table of records of one class. It is immutable, and any number of threads and tasks may share it.

    A table can be pickled for other processes if its class and functions can. The pickle contains `secret`.

    Args:
        name: A letter, then up to 63 letters, digits, `_`, `-` or `.`. It is a part of every key.
        cls: A dataclass, a msgspec struct, a pydantic model or a generated protobuf message.
        key: The field that identifies a row, or a tuple of fields. `Desc("field")` is in descending order.
        unique: Unique indexes, each a field, a tuple of fields or an `Index`.
        index: Other indexes, likewise.
        codec: How values are stored: "json", "msgpack" or "protobuf". Default: protobuf for messages, otherwise JSON.
        groups: Large fields to store separately, as `{"photo": ["photo"]}`. `get(..., fields=[...])` reads only the
            groups it needs.
        shards: Number of parts (2 to 4096) over which rows are spread by a hash. This avoids hot spots if keys ascend.
            Scans merge the parts.
        keys: "tuple", or "text" for keys such as `user_1001` and `idx_email_a@b`, which other clients may use. The
            module `text_layout` describes their limits.
        version: The version that is stored with each value. Keep that of an existing table; a new table needs none.
        renamed: Maps the old names that stored rows have to the fields. To rename a field, write a migration.
        upgrade: Functions, by version, with which to read a table without a schema whose rows have an older `version`.
            The table cannot be written until a migration has converted these rows; see `CreateTable`.
        expires: A datetime field with the time at which a row expires; None means never. No read returns an
            expired row, and `sweep` deletes it. The table gets an index over the field.
        compress: Whether values are compressed with zstd.
        prefix: Bytes before all keys of the table, to separate applications that share a key space.
        secret: Signs the cursors of pages. Without it, only accidental changes are detected; see `cursors`.
        ids: A `Sequence` that fills the last field of the key, an int, if it is None or has its default.
        revision: An int field that every write of a row increments. `put` then refuses a stale record.
        refs: Maps a field, or a tuple of fields, to a `Ref` to the key of another table. The key or an index must
            begin with these fields. A write that would leave a row without its parent raises ReferenceViolation.
        updated: A datetime field that every write of a row sets to PD's time. Maintenance keeps it.
        checks: Conditions by name, such as `{"credit": c.credit >= 0}`; see `columns`. A write of a row for which one
            is false raises CheckViolation. As in SQL, a comparison of a field that is None with a value passes.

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
        unique: Iterable[IndexSpec] = (),
        index: Iterable[IndexSpec] = (),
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
        ids: IdSequence | None = None,
        revision: str | None = None,
        refs: Refs | None = None,
        updated: str | None = None,
        checks: Mapping[str, Condition | Expression] | None = None,
    ) -> None:
        require_daemon_threads()
        if not isinstance(secret, (bytes, bytearray, memoryview)):
            raise WrongType(f"the secret of a table must be bytes, not {type(secret).__name__}")
        check_index_list(name, "unique", unique)
        check_index_list(name, "index", index)
        records = records_of(cls, name, codec or "json")
        refuse_future_times(records)
        indexes = {"unique": declared_indexes(records, unique), "index": declared_indexes(records, index)}
        place: dict[str, Any] = {"name": name, "key": key, "shards": shards, "keys": keys, "prefix": prefix}
        shape = {**place, **indexes, "groups": groups, "expires": expires, "checks": declared_checks(records, checks)}
        self.schema: DeclaredTable = table_schema(records=records, **shape)
        self.cls, self.version = cls, version
        chosen, is_text = records.default_codec if codec is None else codec, self.schema.is_text
        row_codec = RowCodec(records, chosen, version=version, renamed=renamed, compress=compress, plain=is_text)
        layout = declared_layout(self.schema, records, row_codec)
        self.upgrades = Upgrades(upgrade, self.schema, records, row_codec) if upgrade else None
        # A pickle needs all arguments, and copies of those that the caller may change later.
        copies = {"groups": self.schema.groups, "renamed": row_codec.renamed, "upgrade": dict(upgrade or {})}
        rules: dict[str, Any] = {"ids": ids, "revision": revision, "updated": updated, "refs": {}}
        self._options = {**shape, **copies, **rules, "codec": codec, "compress": compress, "secret": secret}

        stored = StoredRows(layout, records, row_codec, self.upgrades)
        declaration = Declaration(layout, records, row_codec, self.upgrades.version if self.upgrades else 0)
        catalog = DeclaredCatalog(declaration, self._options)
        self.references = Relations(self)
        declared = _Declared(self.references, catalog, {"cls": cls, "version": version}, self._options)
        encoder = Encoder(records, row_codec, layout, stored)
        self.rows: Rows[R] = Rows(encoder, catalog, ids, revision, updated=updated, declared=declared)
        self.queries = Queries(self.rows, bytes(secret))
        self._registration = register(self.schema)
        # This comes last, because the table may be its own parent.
        if refs is not None:
            self._options["refs"] = checked_refs(refs, self.rows)
        self.references.connect(self.rows, self._options["refs"])

    def __getstate__(self) -> dict[str, Any]:
        forget_decoders(self.cls)
        return {name: value for name, value in vars(self).items() if name not in _DERIVED}

    def _declaration_for_workers(self) -> tuple[str, str]:
        return f"table {self.name!r}", fields_digest(self.cls)

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        Table.__init__(self, cls=self.cls, version=self.version, **self._options)

    @overload  # generated
    @staticmethod
    def reflect(db: TransactionClient, name: str, *, prefix: bytes = b"") -> ReflectedTable: ...
    @overload
    @staticmethod
    def reflect(
        db: AsyncTransactionClient, name: str, *, prefix: bytes = b""
    ) -> Coroutine[Any, Any, ReflectedTable]: ...
    @staticmethod
    def reflect(db: object, name: str, *, prefix: bytes = b"") -> object:
        """Return a read-only table whose rows are dicts, from the schema in the database. No class is needed.

        Raises SchemaError if the database has no such table, and ConfigError without the extra `model`.
        """
        require_msgspec("reflected tables")
        return in_client(db, _reflected, name, prefix)

    @property
    def name(self) -> str:
        """The table's name."""
        return self.schema.name

    @property
    def description(self) -> Description:
        """The fields, key, indexes and options of the declaration, as a `Description`."""
        from pytikv.model.reflection.from_schema import declared_description

        return declared_description(self.schema, self.rows.records, {**self._options, "version": self.version})

    @property
    def c(self) -> Columns:
        """The fields and properties, for conditions: `users.c.age >= 18` or `users.c["age"] >= 18`."""
        return self.queries.columns

    def _field_names(self) -> Collection[str]:
        return self.rows.records.fields

    def __repr__(self) -> str:
        return f"Table({self.name!r}, {self.cls.__name__}, {self.schema.summary})"

    # --- reading ------------------------------------------------------------------------------------------------------

    def select(self, /, *conditions: Condition | Callable[[R], object], **fields: object) -> Select[R]:
        """Return a query for the rows that meet all conditions: `users.select(users.c.age >= 18, city="Oslo")`.

        It takes the arguments of `Select.where`. Nothing is read until a terminal method such as `all` runs the query.
        """
        # Only a condition can have a subquery, which needs its outer query.
        outer: Select[R] | None = Select(self) if conditions else None
        return Select(self, with_conditions(self.queries.types, outer, ALL_ROWS, conditions, fields))

    @overload  # generated
    def get(self, txn: Readable, key: object) -> R | None: ...
    @overload
    def get(self, txn: AsyncReadable, key: object) -> Coroutine[Any, Any, R | None]: ...
    @overload  # generated
    def get(self, txn: Readable, key: object, *, fields: Sequence[str]) -> dict[str, Any] | None: ...
    @overload
    def get(
        self, txn: AsyncReadable, key: object, *, fields: Sequence[str]
    ) -> Coroutine[Any, Any, dict[str, Any] | None]: ...
    def get(self, txn: object, key: object, *, fields: Sequence[str] | None = None) -> object:
        """Return the row with this key, or None. A key of several fields is a tuple.

        With `fields`, return a dict of only these fields, and read only the field groups that contain them.
        """
        if fields is None:
            return reading(self.schema, "get", txn, self.rows.get, key)
        return reading(self.schema, "get", txn, self._get_fields, key, listed("fields", fields))

    async def _get_fields(self, txn: AsyncReader, key: object, fields: Sequence[str]) -> dict[str, Any] | None:
        return (await self.rows.get_fields(txn, [key], fields))[0]

    @overload  # generated
    def get_many(self, txn: Readable, keys: Iterable[object]) -> list[R | None]: ...
    @overload
    def get_many(self, txn: AsyncReadable, keys: Iterable[object]) -> Coroutine[Any, Any, list[R | None]]: ...
    @overload  # generated
    def get_many(
        self, txn: Readable, keys: Iterable[object], *, fields: Sequence[str]
    ) -> list[dict[str, Any] | None]: ...
    @overload
    def get_many(
        self, txn: AsyncReadable, keys: Iterable[object], *, fields: Sequence[str]
    ) -> Coroutine[Any, Any, list[dict[str, Any] | None]]: ...
    def get_many(self, txn: object, keys: Iterable[object], *, fields: Sequence[str] | None = None) -> object:
        """Return the rows with these keys, in the same order, with None for missing ones.

        All rows are read in parallel. `fields` works as in `get`.
        """
        if fields is None:
            return reading(self.schema, "get_many", txn, self.rows.get_many, listed("keys", keys))
        return reading(
            self.schema, "get_many", txn, self.rows.get_fields, listed("keys", keys), listed("fields", fields)
        )

    @overload  # generated
    def get_for_update(self, txn: Transaction, key: object, *, wait: float | None = None) -> R | None: ...
    @overload
    def get_for_update(
        self, txn: AsyncTransaction, key: object, *, wait: float | None = None
    ) -> Coroutine[Any, Any, R | None]: ...
    def get_for_update(self, txn: object, key: object, *, wait: float | None = None) -> object:
        """Return a row that this transaction will change, or None.

        A pessimistic transaction locks the row and reads its newest version. `get` would read an older one, and writing
        that back could undo another transaction. An optimistic transaction fails to commit (WriteConflict) if somebody
        else changes the row meanwhile, even if it does not write the row itself.

        `wait` is the most seconds to wait for another transaction's lock, after which LockTimeout is raised. With 0,
        KeyLocked is raised at once. The transaction stays usable.
        """
        return locking(self.schema, "get_for_update", txn, self._get_for_update, key, wait)

    async def _get_for_update(self, txn: AsyncTransaction, key: object, wait: float | None) -> R | None:
        return (await self.rows.get_for_update(txn, (key,), wait))[0]

    @overload  # generated
    def get_many_for_update(
        self, txn: Transaction, keys: Iterable[object], *, wait: float | None = None
    ) -> list[R | None]: ...
    @overload
    def get_many_for_update(
        self, txn: AsyncTransaction, keys: Iterable[object], *, wait: float | None = None
    ) -> Coroutine[Any, Any, list[R | None]]: ...
    def get_many_for_update(self, txn: object, keys: Iterable[object], *, wait: float | None = None) -> object:
        """Return rows like `get_for_update`, in the order of their keys. All are read and locked together."""
        return locking(self.schema, "get_many_for_update", txn, self.rows.get_for_update, listed("keys", keys), wait)

    @overload  # generated
    def exists(self, txn: Readable, key: object) -> bool: ...
    @overload
    def exists(self, txn: AsyncReadable, key: object) -> Coroutine[Any, Any, bool]: ...
    def exists(self, txn: object, key: object) -> object:
        """Return whether there is a row with this key."""
        return reading(self.schema, "exists", txn, self.rows.exists, key)

    @overload  # generated
    def by(self, txn: Readable, **fields: object) -> R | None: ...
    @overload
    def by(self, txn: AsyncReadable, **fields: object) -> Coroutine[Any, Any, R | None]: ...
    def by(self, txn: object, **fields: object) -> object:
        """Return the row with these values in a unique index, or None: `users.by(txn, email="a@b")`.

        The fields of the key work too. For an index over the elements of a collection, pass one element. Raises
        RowError unless a unique index has exactly these fields, or expressions of them such as `c.email.lower()`. A
        partial index is used only if no full one over these fields is built.
        """
        check_unique_values(self.queries.types, fields)
        return reading(self.rows.schema, "by", txn, row_by, self.rows, self.queries.types, fields)

    @overload  # generated
    def by_for_update(self, txn: Transaction, /, **fields: object) -> R | None: ...
    @overload
    def by_for_update(self, txn: AsyncTransaction, /, **fields: object) -> Coroutine[Any, Any, R | None]: ...
    def by_for_update(self, txn: object, /, **fields: object) -> object:
        """Like `by`, for a row that this transaction will change or insert.

            user = users.by_for_update(txn, email=email) or users.insert(txn, User(email=email))

        A pessimistic transaction locks the unique value whether a row has it or not, and the row if there is one. It
        reads the newest data. An optimistic transaction fails to commit (WriteConflict) if somebody else takes the
        value or changes the row meanwhile.
        """
        check_unique_values(self.queries.types, fields)
        return locking(self.rows.schema, "by_for_update", txn, row_by_for_update, self.rows, self.queries.types, fields)

    # --- writing ------------------------------------------------------------------------------------------------------

    @overload  # generated
    def put(self, txn: Writable, record: R) -> R: ...
    @overload
    def put(self, txn: AsyncWritable, record: R) -> Coroutine[Any, Any, R]: ...
    def put(self, txn: object, record: R) -> object:
        """Write a row and its index entries. It replaces the row with the same key.

        Return the record as it is stored, with its id and revision. The given record is not changed.

        Raises UniqueViolation if another row has the same value in a unique index, and RowError if the record does not
        fit. If the table has a `revision`, raises StaleRow if the row was changed or deleted since the record was read.
        Nothing is written then, and the transaction stays usable.
        """
        return writing(self.schema, PUT, txn, self.rows.writer.put_one, record, False)

    @overload  # generated
    def put_many(self, txn: Writable, records: Iterable[R]) -> list[R]: ...
    @overload
    def put_many(self, txn: AsyncWritable, records: Iterable[R]) -> Coroutine[Any, Any, list[R]]: ...
    def put_many(self, txn: object, records: Iterable[R]) -> object:
        """Write rows like `put`, with all reads in parallel. If one is refused, none of them is written.

        The rows can exchange their unique values.
        """
        return writing_many(self.schema, _PUT_MANY, txn, self.rows.writer.put, "records", records, False)

    @overload  # generated
    def insert(self, txn: Writable, record: R) -> R: ...
    @overload
    def insert(self, txn: AsyncWritable, record: R) -> Coroutine[Any, Any, R]: ...
    def insert(self, txn: object, record: R) -> object:
        """Write a new row and return it like `put`. Raises RowExists if its key exists, and the errors of `put`."""
        writer = self.rows.writer
        return writing(self.schema, _INSERT, txn, writer.put_one, record, True, first_try=writer.put_unread)

    @overload  # generated
    def insert_many(self, txn: Writable, records: Iterable[R]) -> list[R]: ...
    @overload
    def insert_many(self, txn: AsyncWritable, records: Iterable[R]) -> Coroutine[Any, Any, list[R]]: ...
    def insert_many(self, txn: object, records: Iterable[R]) -> object:
        """Write new rows like `insert`, with all reads in parallel."""
        return writing_many(self.schema, _INSERT_MANY, txn, self.rows.writer.put, "records", records, True)

    @overload  # generated
    def update(self, txn: Writable, key: object, /, **changes: object) -> R | None: ...
    @overload
    def update(self, txn: AsyncWritable, key: object, /, **changes: object) -> Coroutine[Any, Any, R | None]: ...
    @overload  # generated
    def update(self, txn: Writable, key: object, **changes: object) -> R | None: ...
    @overload
    def update(self, txn: AsyncWritable, key: object, **changes: object) -> Coroutine[Any, Any, R | None]: ...
    @_also_by_name  # type: ignore[misc]  # arguments by name arrive in `changes`
    def update(self, txn: object = ..., key: object = ..., /, **changes: object) -> object:  # pyright: ignore[reportInconsistentOverload] (as above)
        """Change fields of a row and return the new row, or None if there is none.

        A value such as `table.c.views + 1` is computed from the row that is replaced.

        Stored fields that the class does not have stay as they are, because another release may need them. A field in
        `changes` is written even if the class's validators already turn its stored value into the new one.

        Raises RowError for an unknown field, a wrong value or a change of the key or the revision, and UniqueViolation.
        """
        # Fields may be called `txn` and `key`. These names mean the arguments only if those are not given by position.
        txn = changes.pop("txn", None) if txn is ... else txn
        key = changes.pop("key", ...) if key is ... else key
        if key is ...:
            raise WrongType("update needs the key of a row: update(txn, key, field=value)")
        new, update = Assignments(self.rows.records, changes), self.rows.writer.update
        return writing(
            self.schema, _UPDATE, txn, update, key, new.given, new.compute, fields=new.given, computed=new.formulas
        )

    @overload  # generated
    def delete(self, txn: Writable, key: object) -> bool: ...
    @overload
    def delete(self, txn: AsyncWritable, key: object) -> Coroutine[Any, Any, bool]: ...
    def delete(self, txn: object, key: object) -> object:
        """Delete a row and its index entries. Return whether it existed."""
        return writing(self.schema, _DELETE, txn, self._delete_one, key)

    async def _delete_one(self, txn: AsyncTransaction, key: object) -> bool:
        return await self.rows.writer.delete(txn, (key,)) == 1

    @overload  # generated
    def delete_many(self, txn: Writable, keys: Iterable[object]) -> int: ...
    @overload
    def delete_many(self, txn: AsyncWritable, keys: Iterable[object]) -> Coroutine[Any, Any, int]: ...
    def delete_many(self, txn: object, keys: Iterable[object]) -> object:
        """Delete rows. Return how many existed."""
        layout = self.rows.layout
        delete = locking_missing_rows(txn, self.rows.writer.delete, lambda key: layout.row_key(layout.encoded(key)))
        return writing_many(self.schema, _DELETE_MANY, txn, delete, "keys", keys)


class _Declared:
    """Connects a table's `Rows` to references and stored schemas. It does not keep the `Table` alive."""

    def __init__(
        self, relations: Relations, catalog: DeclaredCatalog, own: dict[str, Any], options: dict[str, Any]
    ) -> None:
        self.references: WriteHook = References(catalog, relations.children, _indexed_rows)
        self._relations = relations
        self._own = own
        self._options = options

    def bind(self, schema: StoredSchema) -> Rows[Any]:
        from pytikv.model.binding.binding import bound

        return bound(self._relations, self._own | self._options, schema)

    def automatic(self) -> AutomaticSchemas[Rows[Any]]:
        from pytikv.model.binding.automatic.first_use import FirstUse

        return FirstUse(self._relations, self._own | self._options)

    def reduced(self) -> tuple[Any, ...]:
        forget_decoders(self._own["cls"])
        family = self._relations.family()
        same = [table for table in family if table.rows is self._relations.rows]
        return _rows_of, (family, same[0] if same else self._own | self._options)


async def _indexed_rows(txn: AsyncReader, place: TableLocation) -> Rows[Any]:
    from pytikv.model.binding.binding import indexed_rows

    return await indexed_rows(txn, place)


def _rows_of(family: list[Table[Any]], own: Table[Any] | dict[str, Any]) -> Rows[Any]:
    table = Table(**own) if isinstance(own, dict) else own
    table.rows.relatives = [*family, table]
    return table.rows


class ReflectedTable(Table[dict[str, Any]]):
    """A read-only table without its class, returned by `Table.reflect`. Its rows are dicts.

    Values are converted to the types in the stored schema. Values that do not fit, and undeclared fields, are returned
    as they are stored. A row that still needs an upgrade function gets no defaults, and has its version under
    `"@version"`.

    A protobuf table evaluates queries as with its class, and gives each nested message as a dict of its fields.

    Methods that write or need the class raise WrongType.

    Attributes:
        missing: If the table has no schema or description, a sentence that says what is unknown. Otherwise empty.
        seen_types: Without a description, the classes that the values of each field have in the first rows, by name.
    """

    def __init__(self, reflection: Reflection) -> None:
        """For internal use: call `Table.reflect` instead."""
        from pytikv.model.reflection.rows import reflected_rows

        self._reflection = reflection
        self.missing = reflection.missing
        self.seen_types = reflection.seen
        self.rows = reflected_rows(reflection)
        self.schema = self.rows.schema
        self.cls = dict
        self.upgrades = None
        self.version = reflection.description.version
        self.queries = Queries(self.rows, b"", is_read_only=True)

    @property
    def description(self) -> Description:
        """The table's `Description`: from its stored schema, from older metadata, or else inferred from its rows."""
        return self._reflection.description

    def __reduce__(self) -> tuple[Any, ...]:
        return ReflectedTable, (self._reflection,)

    def __repr__(self) -> str:
        return f"ReflectedTable({self.name!r}, fields={list(self.rows.records.fields)!r}, {self.schema.summary})"


def _refuse(table: ReflectedTable, /, *args: object, **options: object) -> None:
    raise read_only(table.name)


def _with_dicts(read: Callable[..., object]) -> Callable[..., object]:
    """Wrap a method that returns rows, so that the messages of a reflected protobuf table become dicts."""

    async def later(as_result: Callable[[Any], object], found: Awaitable[object]) -> object:
        return as_result(await found)

    @functools.wraps(read)
    def method(table: ReflectedTable, /, *args: object, **options: object) -> object:
        found, as_result = read(table, *args, **options), table.rows.records.as_result
        if as_result is None:
            return found
        return later(as_result, found) if inspect.isawaitable(found) else as_result(found)

    return method


_READS: Final = frozenset({"get", "get_many", "exists", "by", "select", "watch", "index_states", "reflect"})
"""The methods that a reflected table has too."""

for _name, _ in inspect.getmembers(Table, inspect.isfunction):
    if not _name.startswith("_") and _name not in _READS:
        setattr(ReflectedTable, _name, _refuse)
for _name in ("get", "get_many", "by"):
    setattr(ReflectedTable, _name, _with_dicts(getattr(Table, _name)))


async def _reflected(db: AsyncTransactionClient, name: str, prefix: bytes) -> ReflectedTable:
    from pytikv.model.reflection.finding import find

    return ReflectedTable(await find(db, name, prefix))


def checked_tables(tables: Any) -> list[Table[Any]]:
    """Return the argument `tables` as a list without repetitions. Raises WrongType."""
    listed: list[Any] = take_all(tables) if isinstance(tables, Iterable) else [None]
    if not all(isinstance(table, Table) for table in listed):
        raise WrongType(f"tables must be a list of tables, such as [users, orders], not {shown(tables)}")
    for table in listed:
        if isinstance(table, ReflectedTable):
            raise read_only(table.name)
    return list(dict.fromkeys(listed))
