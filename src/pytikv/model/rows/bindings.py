"""Choose the `Rows` that serve a declaration in a store. Every read and write asks this first.

The rows that a `Table` declares serve the stores in which it has no migrations. In a managed table, the class is
*bound* to the stored schema, which gives it other rows (`managed.binding`). None of these objects depends on a store,
so one table can serve several stores at once. The leased catalog row makes the choice, so it takes no request.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, Generic, TypeVar

from pytikv.calls.current import import_for_call
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import Reader, backend_of, read_ts, reads_before, reads_newest
from pytikv.model.catalog.closed_tables import refuse_closed
from pytikv.model.catalog.leases import Leases, View
from pytikv.model.errors import SchemaError
from pytikv.model.storage.place import Place

if TYPE_CHECKING:
    from pytikv.model.schemas.schema import Schema

T = TypeVar("T")

_MAX_SCHEMAS: Final = 8
"""The most schemas for which a declaration keeps its rows."""


class Bindings(Generic[T]):
    """The rows of one declaration for each schema. Threads and tasks may share it.

    `bind` makes them, and raises SchemaError if the class does not fit. It gets None for a table without migrations.
    """

    def __init__(self, place: Place, bind: Callable[[Schema | None], T]) -> None:
        self._place = place
        self._key = place.catalog_key
        self._bind = bind
        self._by_digest: dict[str, T] = {}
        leases = Leases(b"")
        self._last: tuple[Callable[[], object], Leases, View, Any] = (lambda: None, leases, leases.latest, None)
        """The backend of the last call, its leases, their view, and the rows for it."""
        self.has_schemas = False
        """Whether the table was managed in any store."""

    @property
    def latest(self) -> tuple[T, View] | None:
        """The rows and the view of the last call, if its table was managed."""
        _, _, view, rows = self._last
        return (rows, view) if view.row.schema else None

    def known(self, txn: Reader) -> T | None:
        """Like `on`, if the last answer still holds. Otherwise return None."""
        backend, leases, view, rows = self._last
        if view is leases.latest and view.generation == leases.generation and reads_before(txn, backend(), view.until):
            return rows  # type: ignore[no-any-return]  # a cast would cost each call
        return None

    async def on(self, txn: Reader) -> T:
        """Return the rows for the store of a transaction or snapshot. Raises SchemaError."""
        if (rows := self.known(txn)) is not None:
            return rows
        backend = backend_of(txn)
        leases = Leases.of(backend, self._key)
        # A reader of the newest data needs no timestamp, so it is not made to fetch one for each read.
        view = leases.recent(backend) if reads_newest(txn) else None
        if view is None:
            moment = await read_ts(txn)
            view = leases.cached(moment) or await leases.view(backend, moment)
        try:
            rows = await self._bound(backend, view)
        except SchemaError:
            # The migration that the class needs may be younger than the view.
            view = await leases.read(backend)
            rows = await self._bound(backend, view)
        self._last = (weakref.ref(backend), leases, view, rows)
        return rows

    async def _bound(self, backend: TxnBackend, view: View) -> T:
        refuse_closed(self._place.name, view.value, view.row)
        if (rows := self._by_digest.get(view.row.schema)) is not None:
            return rows
        schema = None
        if view.row.schema:
            # The imports are here because many programs have no managed table.
            await import_for_call(backend.rt, "pytikv.model.catalog.stored_schema", "pytikv.model.managed.binding")
            from pytikv.model.catalog.stored_schema import schema_in

            schema = await schema_in(backend, self._place, view)
        return self.to(view.row.schema, schema)

    def to(self, digest: str, schema: Schema | None) -> T:
        """Return the rows for a schema with this digest. Raises SchemaError."""
        if (rows := self._by_digest.get(digest)) is not None:
            return rows
        self.has_schemas |= schema is not None
        rows = self._bind(schema)
        # Another thread may be reading the dict, so it is replaced.
        self._by_digest = dict([*self._by_digest.items(), (digest, rows)][-_MAX_SCHEMAS:])
        return rows
