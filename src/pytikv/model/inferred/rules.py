"""The `Rules` of a table without migrations. Reads and writes reach this package only through them.

No read or write passes if the declaration would misread the rows, and no row is read that needs an upgrade which the
declaration has lost. A writer first notes its class in the catalog, and takes the indexes out of use that it cannot
maintain.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Hashable, Mapping
from typing import Any, Final

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import (
    Reader,
    snapshot_at,
)
from pytikv.errors import TransactionAborted
from pytikv.model.catalog import link_refusals
from pytikv.model.catalog.duties import Duty
from pytikv.model.catalog.leases import Leases, View
from pytikv.model.catalog.linking import Linking, read_links_to
from pytikv.model.catalog.row import CatalogRow
from pytikv.model.catalog.table_catalog import Catalog
from pytikv.model.catalog.transitions import is_empty
from pytikv.model.description.stored_form import decode
from pytikv.model.errors import SchemaError
from pytikv.model.inferred.catalog.admission import Admission
from pytikv.model.inferred.catalog.borrowed import with_borrowed_indexes
from pytikv.model.inferred.catalog.comparisons import Comparisons
from pytikv.model.inferred.catalog.descriptions import BecameManaged, UnmanagedTransitions, aborted
from pytikv.model.inferred.catalog.sharing import Sharing
from pytikv.model.inferred.catalog.upgrade_proofs import UpgradeProofs
from pytikv.model.inferred.description.declared import describer
from pytikv.model.inferred.description.differences import has_same_expiry
from pytikv.model.inferred.description.facts import Facts
from pytikv.model.inferred.description.memory import Memory
from pytikv.model.inferred.rows.fewer_fields import KeptFields, for_fewer_fields
from pytikv.model.inferred.rows.read_checks import ReadChecks
from pytikv.model.storage.stored_rows import StoredRows
from pytikv.types import MAX_TIMESTAMP

logger: Final = logging.getLogger("pytikv")

_UNDECLARED_INDEX: Final = (
    "table %r has an index %r that this program does not declare. It maintains the index all the same: when no "
    "program uses it, call table.drop_index(db, %r)"
)


class InferredRules:
    """The rules of one declared table, for all stores. Threads and tasks may share them."""

    def __init__(self, catalog: Catalog, stored: StoredRows[Any], options: Mapping[str, Any]) -> None:
        self._catalog = catalog
        self._declaration = declaration = catalog.declaration
        self._schema = declaration.schema
        self._stored = stored
        describe = describer(declaration.schema, declaration.records, declaration.codec, options)
        self.comparisons = Comparisons(declaration.layout, stored, describe)
        self.admission = Admission(declaration, self.comparisons, catalog.ignored)
        self.sharing = Sharing(declaration, self.comparisons, self.admission)
        self.proofs = UpgradeProofs(declaration, stored)
        self.read_checks = ReadChecks(declaration, stored, self.comparisons, self.admission)
        self._declared_upgrades = stored.upgrades
        self._lost_upgrades: frozenset[int] = frozenset()
        self._prepared: tuple[Duty, Duty] | None = None
        """The catalog's last duty that needed no `Comparisons.settle`, and the writer's."""
        self._same_expiry: bytes | None = None
        """The last stored description that was found to have the declared expiry."""

    async def admit(self, backend: TxnBackend) -> None:
        """Raise SchemaError if the declaration must wait for a review."""
        await self.admission.require(backend)

    async def introduce(self, backend: TxnBackend, view: View) -> View:
        """Create the catalog row or note the declaration in it, and return the row as it is then."""
        leases = Leases.of(backend, self._catalog.key)
        if not self._declaration.is_noted(view.value):
            with contextlib.suppress(BecameManaged):
                await UnmanagedTransitions(self._declaration, backend).introduce()
            view = await leases.read(backend)
        duty = self._catalog.duty_of(view)
        self._catalog.refuse_moved(duty.moved)
        await self.refuse_misfit(backend, view)
        if self._catalog.identity not in leases.introduced:
            for name in sorted(duty.ready - self._schema.indexes.keys()):
                logger.warning(_UNDECLARED_INDEX, self._schema.name, name, name)
        return view

    async def fits(self, backend: TxnBackend, view: View) -> bool:
        """Tell whether the declaration finds and understands the rows that a view describes."""
        await self.learn_upgrades(backend, view.row)
        await self.admission.renew(backend, view)
        if self.admission.has_doubts:
            self._catalog.record_checks = self.read_checks
        if view.row.renamed:
            await self.comparisons.refuse_old_names(backend, view.row)
        return not self._catalog.duty_of(view).moved and not await self.comparisons.misread(backend, view)

    async def learn_upgrades(self, backend: TxnBackend, row: CatalogRow) -> None:
        """Let reads refuse the rows that need an upgrade which an earlier release had, and this one has not."""
        if not self._declaration.version:
            return
        stored, own = await self.comparisons.stored(backend, row), self._declared_upgrades
        # Earlier versions of pytikv noted the upgrades only in the description.
        known = Memory.of(row).upgrades.union(() if stored is None else stored.upgrades)
        lost = frozenset(old for old in known if old < self._declaration.version and not (own and own.has(old)))
        if lost != self._lost_upgrades:
            self._lost_upgrades = lost
            self._stored.upgrades = self._declaration.refusing(own, lost)
            # The table may be used with several stores, each with its own past.
            self._catalog.forget_views()

    async def refuse_misfit(self, backend: TxnBackend, view: View) -> None:
        """Raise SchemaError if the declaration would misread the table. An empty table takes any declaration."""
        if await self.fits(backend, view):
            return
        if await is_empty(snapshot_at(backend, None), self._declaration.layout.everything()):
            return
        self._catalog.refuse_moved(self._catalog.duty_of(view).moved)
        if misread := await self.comparisons.misread(backend, view):
            raise SchemaError(f"{misread.text(self._schema.name)}. pytikv table plan lists the differences")

    async def is_unmigrated(self, backend: TxnBackend, row: CatalogRow, index: str, moment: int) -> bool:
        """Tell whether an upgrade changes the entries of an index in a row that exists at a timestamp."""
        return await self.proofs.is_changed(backend, row, index, moment)

    async def unmigrated(self, backend: TxnBackend, row: CatalogRow, *, tries_upgrades: bool) -> list[str]:
        """Return the ready indexes that an upgrade changes."""
        return await self.proofs.unmigrated(backend, row, tries_upgrades=tries_upgrades)

    def blame_upgrade(self, backend: TxnBackend, row: CatalogRow, index: str, moment: int) -> bool:
        """Note that an upgrade changes the entries of an index, unless there is a proof that none does."""
        if is_open := self.proofs.is_open(row, index, moment):
            self.proofs.note_change(backend, index)
        return is_open

    # --- writers ------------------------------------------------------------------------------------------------------

    def known_duty(self, backend: TxnBackend, leases: Leases, view: View, duty: Duty) -> Duty | None:
        """Return the duty of a writer, or None if it needs `prepare_writes`."""
        last = self._prepared
        if last is None or last[0] is not duty or not self.admission.lets_write(backend, leases):
            return None
        if duty.moved or duty.new_groups or (duty.unchecked and duty.unchecked != leases.unchecked):
            return None
        if (duty.links or duty.children) and self._relations(duty) not in leases.linked:
            return None
        return last[1]

    async def prepare_writes(
        self, backend: TxnBackend, view: View, duty: Duty, *, is_upkeep: bool
    ) -> tuple[View, Duty]:
        """Store the writer's groups, class and references. Return the view and the duty that hold then."""
        if duty.new_groups:
            with contextlib.suppress(BecameManaged):
                await UnmanagedTransitions(self._declaration, backend).add_groups()
            view = await self._catalog.load(backend)
        is_admitted = self.admission.is_admitted(backend)
        if await self.comparisons.settle(backend, view, is_admitted=is_admitted):
            view = await self._catalog.load(backend)
        if view.row.schema:
            raise aborted(self._schema.name)
        await self.admission.note_writer(backend, is_upkeep=is_upkeep)
        while (duty := await self._writers_duty(backend, view.row, plain := self._catalog.duty_of(view))).blocked:
            await self.sharing.abandon(backend, duty.blocked)
            view = await self._catalog.load(backend)
        if self.comparisons.is_settled(view, is_admitted=is_admitted):
            self._prepared = (plain, duty)
        leases = Leases.of(backend, self._catalog.key)
        if (duty.links or duty.children) and self._relations(duty) not in leases.linked:
            await self._prepare_links(backend, duty, warns=not is_upkeep)
            view = await self._catalog.load(backend)
            duty = self._catalog.duty_of(view)
            leases.linked.add(self._relations(duty))
            return await self.prepare_writes(backend, view, duty, is_upkeep=is_upkeep)
        if not is_upkeep:
            self._warn_of_unchecked(leases, duty)
        return view, duty

    async def _writers_duty(self, backend: TxnBackend, row: CatalogRow, duty: Duty) -> Duty:
        """Add to a duty what a writer does for the fields that its class lacks."""
        last = self._prepared
        if last is not None and last[0] is duty:
            return last[1]
        stored, declared = await self.comparisons.stored(backend, row), self.comparisons.declared
        if stored is not None:
            duty = with_borrowed_indexes(self._declaration, row, duty, stored)
            duty = duty._replace(first=for_fewer_fields(self.sharing, row, stored, declared))
        return duty._replace(last=(KeptFields(self.comparisons),))

    async def duty_at_commit(self, backend: TxnBackend, before: CatalogRow, row: CatalogRow, duty: Duty) -> Duty:
        """Return the duty that a later catalog row asks of a running transaction. May raise TransactionAborted."""
        # The migration may have passed the place of a row that this transaction adds.
        if Facts.of(row).began != Facts.of(before).began:
            stored = await self.comparisons.stored(backend, row)
            if stored is not None and Facts.of(row).gaps(stored, self.comparisons.declared):
                raise TransactionAborted(
                    f"a migration of table {self._schema.name!r} began while the transaction ran, so it was rolled "
                    "back: retry it"
                )
        return await self._writers_duty(backend, row, duty)

    def _relations(self, duty: Duty) -> Hashable:
        return duty.links, duty.children, len(self._declaration.parents), self._schema.expires

    async def _prepare_links(self, backend: TxnBackend, duty: Duty, *, warns: bool) -> None:
        if duty.children:
            await self.refuse_expiry(backend)
        if self._declaration.parents:
            await Linking(self._declaration, backend).introduce(warns=warns)

    async def refuse_expiry(self, backend: TxnBackend) -> None:
        """Raise SchemaError if the rows of the table expire, and the store has a link to it."""
        if self._schema.expires is not None:
            for one in await read_links_to(snapshot_at(backend, None), self._schema.place):
                raise link_refusals.expiring_parent(one.link)

    def _warn_of_unchecked(self, leases: Leases, duty: Duty) -> None:
        for name in sorted(duty.unchecked - leases.unchecked):
            logger.warning(
                "the unique index %r of table %r is not built, so writes that give it a value are refused: run "
                "pytikv table apply",
                name,
                self._schema.name,
            )
        leases.unchecked = duty.unchecked

    # --- upkeep -------------------------------------------------------------------------------------------------------

    def digest(self, index: str | None = None) -> str:
        """Return the digest of the description, or the fingerprint of an index's code."""
        if index is None:
            return self.comparisons.digest
        return self.comparisons.declared.code.get(f"index {index}", "")

    async def other_expiry(self, reader: Reader, *, allows_new: bool) -> str:
        """Say how the stored description differs from the declaration in its expiry. Return "" if it does not."""
        place, declared = self._schema.place, self.comparisons.declared
        value = await reader.get(place.description_key)
        if value is None or value == self._same_expiry:
            return ""
        stored = decode(value, place)
        if has_same_expiry(stored.description, declared):
            self._same_expiry = value
            return ""
        if allows_new and self.comparisons.digest not in stored.earlier:
            return ""
        theirs, ours = stored.description.expires, declared.expires
        return f"the stored description has expires={theirs!r}, and the declaration has expires={ours!r}"

    async def unproven(self, backend: TxnBackend) -> list[str]:
        """Return the indexes for which queries must try the upgrades on the rows, until a migration has finished."""
        if not self.proofs.at_risk or await is_empty(snapshot_at(backend, None), self._declaration.layout.ranges(None)):
            return []
        row = (await Leases.of(backend, self._catalog.key).read(backend)).row
        return [name for name in self.proofs.at_risk if self.proofs.is_open(row, name, MAX_TIMESTAMP)]


def rules_of(catalog: Catalog) -> InferredRules:
    """Return the rules of the catalog that a `Table` has made for its class."""
    rules = getattr(catalog, "inferred", None)
    assert isinstance(rules, InferredRules)
    return rules
