"""Choose the `Rows` that matches a table's stored schema in a given database. Every read and write asks this first.

Binding a class to a stored schema gives a new `Rows` (`binding.binding`). The `Rows` that a `Table` creates itself only
reads, in databases where no write has stored a schema yet. No `Rows` depends on a database, so one table can serve
several at once. The choice is made from the cached catalog row, so it takes no request.

When the lease is due for renewal, the previous `Rows` predicts the call's first read, which is then sent together with
the read of the catalog row. The call finds the values already cached, unless the schema has changed what it reads.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Coroutine, Sequence
from typing import TYPE_CHECKING, Any, Final, Protocol

from pytikv.calls.current import import_for_call
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import Reader, backend_of, can_read_ahead, read_ts, reads_before
from pytikv.errors import TransactionAborted
from pytikv.model.errors import SchemaError
from pytikv.model.schema.catalog.closed_tables import refuse_closed
from pytikv.model.schema.catalog.leases import Leases, View, renewing, share
from pytikv.model.schema.catalog.row import CatalogRow
from pytikv.model.schema.catalog.table_catalog import Catalog
from pytikv.model.storage.location import TableLocation

if TYPE_CHECKING:
    from pytikv.model.schema.definition.schema import StoredSchema


class _Rows(Protocol):
    awaits_schema: bool
    catalog: Catalog


_MAX_SCHEMAS: Final = 16
"""The most `Rows` objects that a table caches. An automatic schema takes two."""
_STORE_ATTEMPTS: Final = 8
"""How often a write tries to store its schema while other classes store theirs."""
_STORE_CALLS: Final = 16
"""About how many reads and commits store a schema. With a single timeout for all, a slow link would never finish."""


class AutomaticSchemas[T](Protocol):
    """Stores and extends the schema of a table that has no migrations; see `binding.automatic.first_use`."""

    def bind(self, stored: StoredSchema, row: CatalogRow) -> T:
        """Return the class's `Rows` for the automatic schema `stored`, which the class may need to extend."""
        ...

    async def store(self, backend: TxnBackend, builds: str | None) -> None:
        """Store the schema of the class, or what it adds. `builds` names an index that the caller will build."""

    async def check_first_write(self, reader: Reader) -> None:
        """Raise the SchemaError that the first write to a table without a schema would get."""

    def check_validators(self) -> None:
        """Make reads of a table without a schema detect validators that change keys or index entries."""


def _cache_key(row: CatalogRow) -> str:
    # A migration may take a schema over without changing it, after which classes can no longer extend it.
    # An automatic schema may also have unbuilt indexes, which its rows must leave out.
    return f"{row.schema} automatic {row.missing()}" if row.is_automatic else row.schema


class Bindings[T: _Rows]:
    """Caches a declared table's `Rows` for each stored schema. Threads and tasks may share it.

    `bind` creates a `Rows`, and raises SchemaError if the class does not fit. It gets None if no schema is stored.
    """

    def __init__(
        self,
        place: TableLocation,
        bind: Callable[[StoredSchema | None], T],
        automatic: Callable[[], AutomaticSchemas[T]] | None = None,
        *,
        has_validators: bool = False,
    ) -> None:
        self._place = place
        self._key = place.catalog_key
        self._beside = (place.schema_key, place.description_key)
        self._bind = bind
        self._by_digest: dict[str, T] = {}
        leases = Leases(b"")
        self._last: tuple[Callable[[], object], Leases, View, int, Any] = (lambda: None, leases, leases.latest, 0, None)
        """From the last call: its backend, its leases, their view, when that is due for renewal, and the `Rows` chosen.
        """
        self.automatic = automatic
        """Only a declared table has this. Without it, an automatic schema is used as it is, and never extended."""
        self.has_validators = has_validators
        """Whether the class of a declared table runs code when a row is read."""
        self.has_schemas = False
        """Whether the table had a stored schema in any database."""

    @property
    def latest(self) -> tuple[T, View] | None:
        """The `Rows` and the view of the last call, or None if the table had no stored schema."""
        _, _, view, _, rows = self._last
        return (rows, view) if view.row.schema else None

    def known(self, txn: Reader) -> T | None:
        """Return the `Rows` of the last call if its view is valid for `txn` and needs no renewal, or else None."""
        backend, leases, view, due, rows = self._last
        if view is leases.latest and view.generation == leases.generation and reads_before(txn, backend(), due):
            return rows  # type: ignore[no-any-return]  # a cast would cost each call
        return None

    async def on(self, txn: Reader) -> T:
        """Return the `Rows` for the schema in the database of `txn`. Raises SchemaError if the class does not fit."""
        if (rows := self.known(txn)) is not None:
            return rows
        backend = backend_of(txn)
        leases = Leases.of(backend, self._key)
        leases.read_beside = self._beside
        view = await leases.view_for(txn)
        try:
            rows = await self._bound(backend, view)
        except SchemaError:
            # The migration that the class needs may be younger than the view.
            view = await leases.read(backend)
            rows = await self._bound(backend, view)
        self._last = (weakref.ref(backend), leases, view, view.due, rows)
        return rows

    async def for_writing(self, txn: Reader, builds: str | None = None) -> T:
        """Return the `Rows` with which `txn` writes. First store the class's schema, or its additions, if necessary.

        `builds` names the index that the caller is about to build. Raises SchemaError.
        """
        rows = self.known(txn) or await self.on(txn)
        rows.catalog.report_contradiction(backend_of(txn))
        attempts = 0
        while rows.awaits_schema:
            attempts += 1
            if attempts > _STORE_ATTEMPTS:
                raise TransactionAborted(
                    f"other processes kept changing the schema of table {self._place.name!r}, so nothing was written: "
                    "retry the transaction"
                )
            await self._store(backend_of(txn), builds)
            rows = await self.on(txn)
        return rows

    async def check_writable(self, txn: Reader) -> None:
        """Raise SchemaError if the class contradicts the automatic schema, or cannot store the first one.

        Writes nothing.
        """
        rows, backend = await self.on(txn), backend_of(txn)
        rows.catalog.report_contradiction(backend)
        if rows.awaits_schema:
            await (await self._automatic(backend)).check_first_write(txn)

    async def _store(self, backend: TxnBackend, builds: str | None) -> None:
        automatic = await self._automatic(backend)
        await share(backend, (self, builds), lambda: automatic.store(backend, builds), _STORE_CALLS)
        await Leases.of(backend, self._key).read(backend)

    async def _automatic(self, backend: TxnBackend) -> AutomaticSchemas[T]:
        assert self.automatic is not None
        await import_for_call(backend.rt, "pytikv.model.binding.automatic.first_use")
        return self.automatic()

    def all(self) -> list[T]:
        """Return all cached `Rows` objects."""
        return list(self._by_digest.values())

    def leases(self, txn: Reader) -> Leases:
        """Return the leases on the table's catalog row, for the database of `txn`."""
        return Leases.of(backend_of(txn), self._key)

    def probable(self, txn: Reader) -> T | None:
        """Return the `Rows` for the latest view, even if its lease has ended, or None if there is none yet."""
        view = self.leases(txn).latest
        return self._by_digest.get(_cache_key(view.row)) if view.until else None

    async def outdated(self, txn: Reader) -> T | None:
        """If the lease is due for renewal, return the `Rows` for the previous view. Otherwise return None.

        The caller uses them to predict its first read, which it sends together with the renewal.
        """
        if self.known(txn) is not None or not can_read_ahead(txn):
            return None
        # A new snapshot has had no timestamp yet.
        moment = await read_ts(txn)
        if self.known(txn) is not None or not self.leases(txn).is_due(moment):
            return None
        return self.probable(txn)

    async def renew_beside(
        self, txn: Reader, read: Coroutine[Any, Any, object], if_found: Sequence[Leases] = ()
    ) -> None:
        """Renew the lease on the catalog row concurrently with the prefetch `read`. Call `on` afterwards.

        The leases in `if_found` are renewed too, but are waited for only if `read` finds something.
        """
        await renewing(txn, [self.leases(txn)], read, if_found)

    async def _bound(self, backend: TxnBackend, view: View) -> T:
        refuse_closed(self._place.name, view.value, view.row)
        if (rows := self._by_digest.get(_cache_key(view.row))) is not None:
            return rows
        schema = None
        if view.row.schema:
            await import_for_call(
                backend.rt, "pytikv.model.schema.catalog.stored_schema", "pytikv.model.binding.binding"
            )
            from pytikv.model.schema.catalog.stored_schema import schema_in

            schema = await schema_in(backend, self._place, view)
        elif self.has_validators:
            (await self._automatic(backend)).check_validators()
        if schema is None or not view.row.is_automatic:
            return self.to(view.row.schema, schema)
        if self.automatic is None:
            return self._kept(_cache_key(view.row), self.to(view.row.schema, schema))
        self.has_schemas = True
        return self._kept(_cache_key(view.row), (await self._automatic(backend)).bind(schema, view.row))

    def to(self, digest: str, schema: StoredSchema | None) -> T:
        """Return the cached `Rows` for `digest`, or bind the class to `schema`. Raises SchemaError."""
        self.has_schemas |= schema is not None
        return self.cached(digest, lambda: self._bind(schema))

    def cached(self, digest: str, bind: Callable[[], T]) -> T:
        """Return the cached `Rows` for `digest`, or else call `bind` and cache its result."""
        if (rows := self._by_digest.get(digest)) is not None:
            return rows
        return self._kept(digest, bind())

    def _kept(self, key: str, rows: T) -> T:
        # Another thread may be reading the dict, so it is replaced.
        self._by_digest = dict([*self._by_digest.items(), (key, rows)][-_MAX_SCHEMAS:])
        return rows
