"""Compare a declaration with the stored description, before a program reads or writes.

The catalog row has the digest of the stored description. What was found out is kept by that digest, so a program reads
the description only when another release has changed it.

Only `apply` replaces a description, unless it is of no use: it belongs to an empty table that was declared otherwise,
or the rows disprove it. Any other writer only adds to the table's `memory` and `facts`.
"""

from __future__ import annotations

import copy
from collections.abc import Callable
from typing import Any

from pytikv._properties import cached_property
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import snapshot_at
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.model.catalog.leases import View
from pytikv.model.catalog.row import CatalogRow
from pytikv.model.catalog.stored_description import read_stored
from pytikv.model.catalog.transitions import is_empty, is_managed
from pytikv.model.description.stored_form import Stored, digest_of
from pytikv.model.description.value import Description
from pytikv.model.errors import SchemaError
from pytikv.model.inferred.catalog.descriptions import (
    edit_row,
    note_writer,
    run_repeatable,
    write_description,
)
from pytikv.model.inferred.catalog.misread_rows import MisreadRows
from pytikv.model.inferred.description.facts import Facts
from pytikv.model.inferred.description.memory import Memory
from pytikv.model.inferred.description.misreads import Misread, misreads
from pytikv.model.inferred.description.verdicts import finished_renames
from pytikv.model.storage.layout import Layout
from pytikv.model.storage.stored_rows import StoredRows
from pytikv.settings.strictness import Hazard, report


class Comparisons:
    """What one declaration knows about stored descriptions. Threads and tasks may share it."""

    def __init__(self, layout: Layout, stored: StoredRows[Any], describe: Callable[[], Description]) -> None:
        self._describe = describe
        self._layout = layout
        self.rows = MisreadRows(layout, stored)
        self._stored: dict[str, Description | None] = {"": None}
        self._misreads: dict[tuple[str, frozenset[int], str], list[Misread]] = {}
        self._confirmed: tuple[View | None, Misread | None] = (None, None)
        """The last view for which the rows were asked, and their answer."""
        self._settled: dict[bool, bytes | None] = {}
        """The last value of the catalog row for which `settle` had nothing to do, by whether the client is strict."""

    @cached_property
    def declared(self) -> Description:
        """The description of the declaration. It is made when it is first needed, to keep imports quick."""
        return self._describe()

    @cached_property
    def digest(self) -> str:
        """The digest of `declared`."""
        return digest_of(self.declared)

    async def misread(self, backend: TxnBackend, view: View) -> Misread | None:
        """Return why the declaration would misread the rows of the table that a view describes, or None."""
        if not (found := await self._possible(backend, view.row)):
            return None
        last = self._confirmed
        if last[0] is not view:
            last = self._confirmed = (view, await self.rows.confirmed(snapshot_at(backend, None), found))
        return last[1]

    async def _possible(self, backend: TxnBackend, row: CatalogRow) -> list[Misread]:
        """Return how the declaration would misread rows that have the description of a catalog row."""
        known = (row.description, Memory.of(row).upgrades, repr(Memory.of(row).members))
        if known in self._misreads:
            return self._misreads[known]
        stored = await self.stored(backend, row)
        found: list[Misread] = []
        if stored is not None and stored is not self.declared:
            found = misreads(stored, self.declared, Memory.of(row))
        if row.description in self._stored:
            self._misreads[known] = found
        return found

    async def stored(self, backend: TxnBackend, row: CatalogRow) -> Description | None:
        """Return the description of a catalog row, or a newer one. None: there is none that can be decoded."""
        digest = row.description
        if digest in self._stored:
            return self._stored[digest]
        declared = self.declared
        if digest == self.digest:
            return self._stored.setdefault(digest, declared)
        try:
            stored = await read_stored(snapshot_at(backend, None), declared.place)
        except SchemaError:
            stored = None  # programs do not depend on the description, and `plan` reports the damage
        found = None if stored is None else stored.description
        # The description may have been replaced since the catalog row was read.
        if stored is None or stored.digest == digest:
            self._stored[digest] = found
        return found

    async def refuse_old_names(self, backend: TxnBackend, row: CatalogRow) -> None:
        """Raise SchemaError if the class has a field under a name that other programs no longer write."""
        declared = self.declared
        names = {field.stored_name for field in declared.fields.values()}
        stored = None if names.isdisjoint(row.renamed) else await self.stored(backend, row)
        finished = {} if stored is None else finished_renames(stored, Facts.of(row), row.renamed)
        for old, new in finished.items():
            if old in names and new not in names and new not in declared.renamed:
                report(Hazard.FINISHED_RENAME, _old_name(declared.name, old, new), strict=True)

    def is_settled(self, backend: TxnBackend, view: View) -> bool:
        """Tell whether `settle` is known to have nothing to do."""
        return view.value is not None and view.value == self._settled.get(backend.config.strict)

    async def settle(self, backend: TxnBackend, view: View) -> bool:
        """Before a write, store the description or note the writer, if that is due. Return whether it was."""
        strict = backend.config.strict
        if self.is_settled(backend, view) or await self._is_noted(backend, view.row):
            self._settled[strict] = view.value
            return False
        self._settled[strict] = await run_repeatable(backend, lambda txn: self._offer(txn, is_strict=strict))
        return True

    async def _is_noted(self, backend: TxnBackend, row: CatalogRow) -> bool:
        stored, declared = await self.stored(backend, row), self.declared
        if stored is declared:
            return True
        if stored is None or _is_other_table(stored, declared) or await self._possible(backend, row):
            return False
        noted = copy.copy(row)
        note_writer(noted, stored, declared, is_strict=backend.config.strict)
        return noted == row

    async def _offer(self, txn: AsyncTransaction, *, is_strict: bool) -> bytes | None:
        """Store the description or note the writer, and return the value of the catalog row."""
        declared = self.declared
        if await is_managed(txn, declared.place):
            return await txn.get(self._layout.catalog_key)
        try:
            stored = await read_stored(txn, declared.place)
        except SchemaError:
            return await txn.get(self._layout.catalog_key)
        if stored is None and (misread := await self.rows.of_codec(txn, declared.codec)):
            raise SchemaError(misread.text(declared.name))
        if stored is not None and await self._stays(txn, stored):

            def note(row: CatalogRow) -> None:
                # The digest may be missing, because the first releases drop it when they write the catalog row.
                row.description = stored.digest
                Facts.of(row).with_earlier(stored).store_in(row)
                note_writer(row, stored.description, declared, is_strict=is_strict)

            await edit_row(txn, declared.place, note)
        else:
            await write_description(txn, declared, stored)
        return await txn.get(self._layout.catalog_key)

    async def _stays(self, txn: AsyncTransaction, stored: Stored) -> bool:
        old, declared = stored.description, self.declared
        row = CatalogRow.decode(await txn.get(self._layout.catalog_key))
        found = misreads(old, declared, Memory.of(row))
        # That an upgrade converts a field does not make the description of the release before wrong.
        if found := [one for one in found if one.moved is None]:
            return await self.rows.confirmed(txn, found) is not None
        return not _is_other_table(old, declared) or not await is_empty(txn, self._layout.everything())


def _old_name(table: str, old: str, new: str) -> SchemaError:
    return SchemaError(
        f"the field {old!r} of table {table!r} was renamed to {new!r}, and rows are written without the old name by "
        f"now, so a strict client does not use the table with this class: rename the field to {new!r}"
    )


def _is_other_table(stored: Description, declared: Description) -> bool:
    """Tell whether two descriptions differ in how rows are found or encoded, as if only the name were the same."""
    key = [(declared.renamed.get(part.field, part.field), part.is_descending) for part in stored.key]
    return (key, stored.shards, stored.codec) != (list(declared.key), declared.shards, declared.codec)
