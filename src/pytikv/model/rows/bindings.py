"""Choose the `Rows` that serve a declaration in a store. Every read and write asks this first.

The rows that a `Table` declares serve the stores in which it has no migrations. In a managed table, the class is
*bound* to the stored schema, which gives it other rows (`managed.binding`). None of these objects depends on a store,
so one table can serve several stores at once. The leased catalog row makes the choice, so it takes no request.

When the lease is due, the rows of the last view say what the call will probably read first. That is fetched beside
the catalog row. The call then goes on as always, and finds the answers at hand unless the schema has changed its reads.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Coroutine, Sequence
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

from pytikv.calls.current import import_for_call
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import Reader, backend_of, can_read_ahead, read_ts, reads_before
from pytikv.model.catalog.closed_tables import refuse_closed
from pytikv.model.catalog.leases import Leases, View, renewing
from pytikv.model.errors import SchemaError
from pytikv.model.storage.place import Place

if TYPE_CHECKING:
    from pytikv.model.schemas.schema import StoredSchema

T = TypeVar("T")

_MAX_SCHEMAS: Final = 8
"""The most schemas for which a declaration keeps its rows."""


class Bindings(Generic[T]):
    """The rows of one declaration for each schema. Threads and tasks may share it.

    `bind` makes them, and raises SchemaError if the class does not fit. It gets None for a table without migrations.
    """

    def __init__(self, place: Place, bind: Callable[[StoredSchema | None], T]) -> None:
        self._place = place
        self._key = place.catalog_key
        self._bind = bind
        self._by_digest: dict[str, T] = {}
        leases = Leases(b"")
        self._last: tuple[Callable[[], object], Leases, View, int, Any] = (lambda: None, leases, leases.latest, 0, None)
        """The backend of the last call, its leases, their view, when that is due, and the rows for it."""
        self.has_schemas = False
        """Whether the table was managed in any store."""

    @property
    def latest(self) -> tuple[T, View] | None:
        """The rows and the view of the last call, if its table was managed."""
        _, _, view, _, rows = self._last
        return (rows, view) if view.row.schema else None

    def known(self, txn: Reader) -> T | None:
        """Like `on`, if the last answer still holds and needs no renewal. Otherwise return None."""
        backend, leases, view, due, rows = self._last
        if view is leases.latest and view.generation == leases.generation and reads_before(txn, backend(), due):
            return rows  # type: ignore[no-any-return]  # a cast would cost each call
        return None

    async def on(self, txn: Reader) -> T:
        """Return the rows for the store of a transaction or snapshot. Raises SchemaError."""
        if (rows := self.known(txn)) is not None:
            return rows
        backend = backend_of(txn)
        leases = Leases.of(backend, self._key)
        view = await leases.view_for(txn)
        try:
            rows = await self._bound(backend, view)
        except SchemaError:
            # The migration that the class needs may be younger than the view.
            view = await leases.read(backend)
            rows = await self._bound(backend, view)
        self._last = (weakref.ref(backend), leases, view, view.due, rows)
        return rows

    def leases(self, txn: Reader) -> Leases:
        """Return the leases on the table's catalog row in the store of a transaction or snapshot."""
        return Leases.of(backend_of(txn), self._key)

    def probable(self, txn: Reader) -> T | None:
        """Return the rows for the latest view, even if that has run out. None if there are none yet."""
        view = self.leases(txn).latest
        return self._by_digest.get(view.row.schema) if view.until else None

    async def outdated(self, txn: Reader) -> T | None:
        """Return the `probable` rows if the lease is due for renewal, so that they can guess the first read."""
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
        """Renew the view during a read that the `outdated` rows have guessed; see `renewing`. Call `on` afterwards."""
        await renewing(txn, [self.leases(txn)], read, if_found)

    async def _bound(self, backend: TxnBackend, view: View) -> T:
        refuse_closed(self._place.name, view.value, view.row)
        if (rows := self._by_digest.get(view.row.schema)) is not None:
            return rows
        schema = None
        if view.row.schema:
            await import_for_call(backend.rt, "pytikv.model.catalog.stored_schema", "pytikv.model.managed.binding")
            from pytikv.model.catalog.stored_schema import schema_in

            schema = await schema_in(backend, self._place, view)
        return self.to(view.row.schema, schema)

    def to(self, digest: str, schema: StoredSchema | None) -> T:
        """Return the rows for a schema with this digest. Raises SchemaError."""
        if (rows := self._by_digest.get(digest)) is not None:
            return rows
        self.has_schemas |= schema is not None
        rows = self._bind(schema)
        # Another thread may be reading the dict, so it is replaced.
        self._by_digest = dict([*self._by_digest.items(), (digest, rows)][-_MAX_SCHEMAS:])
        return rows
