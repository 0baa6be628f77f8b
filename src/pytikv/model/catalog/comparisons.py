"""Compare a declaration with the stored description, and store the declaration's if that is due.

The catalog row has the digest of the stored description. What was found out is kept by that digest, so a program reads
the description only when another release has changed it.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any

from pytikv.client.txn.access import snapshot_at
from pytikv.client.txn.backend import TxnBackend
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.catalog.descriptions import note_digest, read_stored, run_repeatable, write_description
from pytikv.model.catalog.leases import View
from pytikv.model.catalog.misread_rows import MisreadRows
from pytikv.model.catalog.row import catalog_key
from pytikv.model.catalog.transitions import is_empty
from pytikv.model.description.misreads import Misread, misreads
from pytikv.model.description.stored_form import Stored, digest_of
from pytikv.model.description.succession import is_other_table, is_successor
from pytikv.model.description.value import Description
from pytikv.model.errors import SchemaError
from pytikv.model.storage.layout import Layout
from pytikv.model.storage.stored_rows import StoredRows

__all__ = ["Comparisons"]


class Comparisons:
    """What one declaration knows about stored descriptions. Threads and tasks may share it."""

    describe: Callable[[], Description]
    """Describes the declaration. `Table` sets it."""

    def __init__(self, layout: Layout, stored: StoredRows[Any]) -> None:
        self._ranges = layout.everything()
        self.rows = MisreadRows(layout, stored)
        self._misreads: dict[str, list[Misread]] = {"": []}
        self._confirmed: tuple[View | None, Misread | None] = (None, None)
        """The last view for which the rows were asked, and their answer."""
        self.settled: set[str] = set()
        """The digests of the descriptions that the declaration's writers leave as they are."""

    @functools.cached_property
    def declared(self) -> Description:
        """The description of the declaration. It is made when it is first needed, to keep imports quick."""
        return self.describe()

    @functools.cached_property
    def _digest(self) -> str:
        return digest_of(self.declared)

    async def misread(self, backend: TxnBackend, view: View) -> Misread | None:
        """Return why the declaration would misread the rows of the table that a view describes, or None."""
        if not (found := await self._possible(backend, view.row.description)):
            return None
        last = self._confirmed
        if last[0] is not view:
            last = self._confirmed = (view, await self.rows.confirmed(snapshot_at(backend, None), found))
        return last[1]

    async def _possible(self, backend: TxnBackend, digest: str) -> list[Misread]:
        """Return how the declaration would misread rows that have the description with this digest."""
        if digest in self._misreads:
            return self._misreads[digest]
        if digest == self._digest:
            return self._misreads.setdefault(digest, [])
        declared = self.declared
        try:
            stored = await read_stored(snapshot_at(backend, None), declared.name, declared.prefix, declared.keys)
        except SchemaError:
            stored = None  # programs do not depend on the description, and `plan` reports the damage
        found = [] if stored is None else misreads(stored.description, declared)
        # The description may have been replaced since the catalog row was read.
        if stored is None or stored.digest == digest:
            self._misreads[digest] = found
        return found

    async def settle(self, backend: TxnBackend, digest: str) -> bool:
        """Before a write, store the declaration's description if it is due. Return whether the store was asked."""
        if digest == self._digest:
            self.settled.add(digest)
        if digest in self.settled:
            return False
        kept = await run_repeatable(backend, self._offer) or digest
        if kept and not await self._possible(backend, kept):
            self.settled.add(kept)
        return True

    async def _offer(self, txn: AsyncTransaction) -> str:
        """Return the digest of the description that the table now has, or nothing if that cannot be decoded."""
        declared = self.declared
        try:
            stored = await read_stored(txn, declared.name, declared.prefix, declared.keys)
        except SchemaError:
            return ""
        if stored is None and (misread := await self.rows.of_codec(txn, declared.codec)):
            raise SchemaError(misread.text(declared.name))
        if stored is not None and await self._stays(txn, stored):
            # The digest may be missing, because the first releases drop it when they write the catalog row.
            return await note_digest(txn, catalog_key(declared.name, declared.prefix, declared.keys), stored.digest)
        return await write_description(txn, declared, stored)

    async def _stays(self, txn: AsyncTransaction, stored: Stored) -> bool:
        old, declared = stored.description, self.declared
        if found := misreads(old, declared):
            return await self.rows.confirmed(txn, found) is not None
        if is_other_table(old, declared):
            return not await is_empty(txn, self._ranges)
        return not is_successor(stored, declared)
