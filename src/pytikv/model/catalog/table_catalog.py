"""The catalog of a table, as its readers and writers consult it.

An index is right, or a query that needs it raises SchemaError. Three parts ensure that:

* A reader uses an index only if a view of the catalog row (`leases`) shows it as ready at the reader's timestamp.
  A reader that upgrades rows also needs a proof that this changes no entry (`upgrade_proofs`).
* A writer takes its `Duty` from a view at its first write. It first takes the indexes out of use that it cannot
  maintain. Its commit checks the catalog again if the view has run out (`_Guard`).
* Whoever changes the row waits for the views of others to run out (`transitions`). Nobody changes it in a copy that
  follows, whose writers would not see that (`followed`).

No read or write passes if the declaration would misread the rows, and no row is read that needs an upgrade which the
declaration has lost. The catalog row is read outside the caller's transaction, at most about once in a lease for each
connection, so it causes no conflicts.
"""

from __future__ import annotations

import logging
import weakref
from collections.abc import Callable, Hashable
from typing import Any, Final

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import (
    Reader,
    backend_of,
    conditions_of,
    has_writes,
    read_ts,
    reads_before,
    reads_newest,
    snapshot_at,
)
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import TransactionAborted
from pytikv.model.catalog import link_refusals
from pytikv.model.catalog.duties import Declaration, Duty, IndexStatus
from pytikv.model.catalog.followed import is_followed
from pytikv.model.catalog.leases import LeasedCondition, Leases, View
from pytikv.model.catalog.linking import Linking
from pytikv.model.catalog.links import Link
from pytikv.model.catalog.row import MISSING, CatalogRow
from pytikv.model.catalog.stored_links import read_links_to
from pytikv.model.catalog.transitions import Transitions, is_empty
from pytikv.model.errors import SchemaError
from pytikv.model.inferred.catalog.admission import Admission
from pytikv.model.inferred.catalog.comparisons import Comparisons
from pytikv.model.inferred.catalog.sharing import Sharing
from pytikv.model.inferred.catalog.upgrade_proofs import UpgradeProofs
from pytikv.model.storage.stored_rows import StoredRows
from pytikv.settings.strictness import Hazard, report
from pytikv.types import MAX_TIMESTAMP

logger: Final = logging.getLogger("pytikv")

_UNMIGRATED: Final = IndexStatus("unmigrated", "an upgrade changes its values in rows that are not migrated yet")


class Catalog:
    """The catalog of one declared table. Threads and tasks may share it."""

    def __init__(self, declaration: Declaration, stored: StoredRows[Any]) -> None:
        self.declaration = declaration
        self.key = declaration.layout.catalog_key
        self._schema = declaration.schema
        self.comparisons = Comparisons(declaration.layout, stored)
        self.admission = Admission(declaration, self.comparisons, self.forget_duty)
        self.sharing = Sharing(declaration, self.comparisons, self.admission)
        self._readable: tuple[Callable[[], object], Leases, int, int] = (lambda: None, Leases(b""), 0, 0)
        """The backend of the last read, its leases, and `until` and `generation` of the view that allowed it."""
        self._fitting: tuple[Callable[[], object], Leases, View | None] = (lambda: None, Leases(b""), None)
        """The backend, its leases and the view that `_view` has last found to fit."""
        self._proofs = UpgradeProofs(declaration, stored)
        self._stored = stored
        self._declared_upgrades = stored.upgrades
        self._lost_upgrades: frozenset[int] = frozenset()
        names = (sorted(declaration.stored_names), declaration.renamed)
        self._identity = repr(
            (declaration.rows, declaration.forms, declaration.version, declaration.upgrades_to, names)
        )
        self._last: tuple[bytes | None, Duty] = (None, declaration.duty(CatalogRow({}, {})))
        self._writing: dict[bool, tuple[bytes | None, Duty]] = {}
        """Like `_last`, by whether the client is strict. It is set only if `Comparisons.settle` had nothing to do."""

    def add_link(self, link: Link, parent: Catalog) -> None:
        """Add a reference to the declarations of this table and its parent."""
        others = {one: its for one, its in self.declaration.parents.items() if one.fields != link.fields}
        self.declaration.parents = others | {link: parent.declaration}
        parent.declaration.children[self._schema.place] = self.declaration
        self.forget_duty()
        parent.forget_duty()

    def forget_duty(self) -> None:
        """Compute the duty again at the next write."""
        self._last = (None, self.declaration.duty(CatalogRow({}, {})))
        self._writing = {}

    def duty_of(self, view: View) -> Duty:
        """Return what writers must maintain according to a view."""
        last = self._last
        if last[0] != view.value:
            last = self._last = (view.value, self.declaration.duty(view.row))
        return last[1]

    async def writers_duty(self, backend: TxnBackend, view: View) -> Duty:
        """Like `duty_of`, with what only a strict writer does."""
        if not backend.config.strict:
            return self.duty_of(view)
        last = self._writing.get(True)
        if last is not None and last[0] == view.value:
            return last[1]
        return await self._strict_duty(backend, view.row, self.duty_of(view))

    async def _strict_duty(self, backend: TxnBackend, row: CatalogRow, duty: Duty) -> Duty:
        stored = await self.comparisons.stored(backend, row)
        return duty if stored is None else self.declaration.strict_duty(row, duty, stored, self.comparisons.declared)

    async def _view(self, backend: TxnBackend, moment: int) -> View:
        """Return a view that holds at a timestamp. Raises SchemaError if the table cannot find its rows."""
        last_backend, leases, view = self._fitting
        if view is not None and last_backend() is backend and leases.cached(moment) is view:
            return view
        await self.admission.require(backend)
        leases = Leases.of(backend, self.key)
        if self._identity in leases.introduced:
            view = leases.cached(moment) or await leases.view(backend, moment)
            if view.value is not None and await self._fits(backend, view):
                self._fitting = (weakref.ref(backend), leases, view)
                return view
        return await self.load(backend)

    async def _fits(self, backend: TxnBackend, view: View) -> bool:
        """Tell whether the declaration finds and understands the rows that a view describes."""
        await self.learn_upgrades(backend, view.row)
        await self.admission.renew(backend, view)
        if backend.config.strict and view.row.renamed:
            await self.comparisons.refuse_old_names(backend, view.row)
        return not self.duty_of(view).moved and not await self.comparisons.misread(backend, view)

    async def learn_upgrades(self, backend: TxnBackend, row: CatalogRow) -> None:
        """Let reads refuse the rows that need an upgrade which an earlier release had, and this one has not."""
        if not self.declaration.version:
            return
        stored, own = await self.comparisons.stored(backend, row), self._declared_upgrades
        # Earlier versions of pytikv noted the upgrades only in the description.
        known = row.memory.upgrades.union(() if stored is None else stored.upgrades)
        lost = frozenset(old for old in known if old < self.declaration.version and not (own and own.has(old)))
        if lost != self._lost_upgrades:
            self._lost_upgrades = lost
            self._stored.upgrades = self.declaration.refusing(own, lost)
            # The table may be used with several stores, each with its own past.
            self._fitting = (lambda: None, Leases(b""), None)
            self._readable = (lambda: None, Leases(b""), 0, 0)

    async def _refuse_misfit(self, backend: TxnBackend, view: View) -> None:
        """Raise SchemaError if the declaration would misread the table. An empty table takes any declaration."""
        if await self._fits(backend, view):
            return
        if await is_empty(snapshot_at(backend, None), self.declaration.layout.everything()):
            return
        self._refuse_moved(self.duty_of(view).moved)
        if misread := await self.comparisons.misread(backend, view):
            raise SchemaError(f"{misread.text(self._schema.name)}. pytikv table plan lists the differences")

    async def load(self, backend: TxnBackend) -> View:
        """Note the declaration in the row, and return the row as it is now. Raises SchemaError like `_view`."""
        await self.admission.require(backend)
        leases = Leases.of(backend, self.key)
        view = await leases.read(backend)
        if not self.declaration.is_noted(view.value):
            await Transitions(self.declaration, backend).introduce()
            view = await leases.read(backend)
        duty = self.duty_of(view)
        self._refuse_moved(duty.moved)
        await self._refuse_misfit(backend, view)
        if self._identity not in leases.introduced:
            leases.introduced.add(self._identity)
            for name in sorted(duty.ready - self._schema.indexes.keys()):
                logger.warning(
                    "table %r has an index %r that this program does not declare. It maintains the index all the same: "
                    "when no program uses it, call table.drop_index(db, %r)",
                    *(self._schema.name, name, name),
                )
        return view

    def _refuse_moved(self, change: str) -> None:
        if change.startswith("groups"):
            raise SchemaError(
                f"table {self._schema.name!r} has rows that another release stored with other groups ({change}): "
                "declare the group in this release too"
            )
        if change:
            raise SchemaError(
                f"table {self._schema.name!r} has rows that were stored with another key or other shards "
                f"({change}): declare it as before, or give the new table another name or prefix and copy the rows"
            )

    # --- writers ------------------------------------------------------------------------------------------------------

    def known_duty(self, txn: AsyncTransaction) -> Duty | None:
        """Like `duty`, if that needs no request. Otherwise return None."""
        conditions = conditions_of(txn)
        if isinstance(guard := conditions.get(self), _Guard):
            return guard.duty
        backend = backend_of(txn)
        leases = Leases.of(backend, self.key)
        if self._identity not in leases.introduced or (backend.config.strict and not self.admission.lets_write(leases)):
            return None
        view, last = leases.cached(txn.start_ts), self._writing.get(backend.config.strict)
        if view is None or last is None or view.value != last[0]:
            return None
        duty = last[1]
        if duty.moved or duty.new_groups or (duty.unchecked and duty.unchecked != leases.unchecked):
            return None
        if (duty.links or duty.children) and self._relations(duty) not in leases.linked:
            return None
        conditions[self] = _Guard(self, backend, leases, view, duty)
        return duty

    async def duty(self, txn: AsyncTransaction, *, is_upkeep: bool = False) -> Duty:
        """Return what the writes of a transaction must maintain. It commits only if that is still enough.

        `is_upkeep`: the transaction only rewrites rows, so it gets no warning about unique indexes.
        """
        if (duty := self.known_duty(txn)) is not None:
            return duty
        backend = backend_of(txn)
        view = await self._view(backend, txn.start_ts)
        if self.duty_of(view).new_groups:
            await Transitions(self.declaration, backend).add_groups()
            view = await self.load(backend)
        if await self.comparisons.settle(backend, view):
            view = await self.load(backend)
        await self.admission.note_writer(backend, is_upkeep=is_upkeep)
        while (duty := await self.writers_duty(backend, view)).blocked:
            await self.sharing.abandon(backend, duty.blocked)
            view = await self.load(backend)
        if self.comparisons.is_settled(backend, view):
            self._writing[backend.config.strict] = (view.value, duty)
        leases = Leases.of(backend, self.key)
        if (duty.links or duty.children) and self._relations(duty) not in leases.linked:
            await self._prepare_links(backend, duty, warns=not is_upkeep)
            leases.linked.add(self._relations(self.duty_of(await self.load(backend))))
            return await self.duty(txn, is_upkeep=is_upkeep)
        if not is_upkeep:
            self._warn_of_unchecked(leases, duty)
        conditions_of(txn)[self] = _Guard(self, backend, leases, view, duty)
        return duty

    def _relations(self, duty: Duty) -> Hashable:
        return duty.links, duty.children, len(self.declaration.parents), self._schema.expires

    async def _prepare_links(self, backend: TxnBackend, duty: Duty, *, warns: bool) -> None:
        if duty.children:
            await self.refuse_expiry(backend)
        if self.declaration.parents:
            await Linking(self.declaration, backend).introduce(warns=warns)

    async def refuse_expiry(self, backend: TxnBackend) -> None:
        """Raise SchemaError if the rows of the table expire, and the store has a link to it."""
        if self._schema.expires is not None:
            for one in await read_links_to(snapshot_at(backend, None), self._schema.place):
                raise link_refusals.expiring_parent(one.link)

    def _warn_of_unchecked(self, leases: Leases, duty: Duty) -> None:
        for name in sorted(duty.unchecked - leases.unchecked):
            logger.warning(
                "the unique index %r of table %r is not built, so a write can repeat the value of an older row: run "
                "pytikv table apply",
                name,
                self._schema.name,
            )
        leases.unchecked = duty.unchecked

    async def read(self, txn: AsyncTransaction) -> CatalogRow:
        """Read the row in a transaction. A pessimistic transaction locks it."""
        return CatalogRow.decode(await (txn.get_for_update(self.key) if txn.is_pessimistic else txn.get(self.key)))

    async def write(self, txn: AsyncTransaction, row: CatalogRow) -> None:
        """Write the row in a transaction, after the transaction's other writes to the table."""
        await txn.put(self.key, row.encode())
        # Any other change of the row now conflicts with the transaction, so its guard needs no lease.
        guard = conditions_of(txn).pop(self, None)
        if isinstance(guard, _Guard):
            duty = self.declaration.duty(row)
            if guard.duty.borrowed:
                duty = await self._strict_duty(backend_of(txn), row, duty)
            guard.check(duty)

    # --- readers ------------------------------------------------------------------------------------------------------

    async def require(self, txn: Reader, index: str, *, asks_again: bool = True) -> None:
        """Raise SchemaError unless a reader may use an index. `asks_again`: read the catalog before raising."""
        backend, moment = backend_of(txn), await read_ts(txn)
        view = await self._view(backend, moment)
        error = await self._refusal(backend, view, index, moment)
        if error is not None and asks_again:
            error = await self._refusal(backend, await self.load(backend), index, moment)
        if error is not None:
            raise error

    def may_read(self, txn: Reader) -> bool:
        """Tell whether `require_table` is known to pass. Every read by key asks this, so it is kept short."""
        backend, leases, until, generation = self._readable
        return reads_before(txn, backend(), until) and generation == leases.generation

    async def require_table(self, txn: Reader) -> None:
        """Raise SchemaError if the declaration would misread the rows. Writes nothing."""
        if self.may_read(txn):
            return
        backend = backend_of(txn)
        await self.admission.require(backend)
        leases = Leases.of(backend, self.key)
        # A reader of the newest data needs no timestamp, so it is not made to fetch one for each read.
        view = leases.recent(backend) if reads_newest(txn) else None
        if view is None:
            view = await leases.view(backend, await read_ts(txn))
        if await self._fits(backend, view):
            self._readable = (weakref.ref(backend), leases, view.until, view.generation)
        else:
            await self._refuse_misfit(backend, await leases.read(backend))

    async def _refusal(self, backend: TxnBackend, view: View, index: str, moment: int) -> SchemaError | None:
        since = self.duty_of(view).usable.get(index)
        if since is None and await is_followed(backend, self.key, moment) and await self._is_new(backend, view, moment):
            # Only the follower may change the row, so no first use has made the index ready.
            since = 0
        if since is None:
            return self._not_ready(view.row, index, self.declaration.status(view.row, index))
        if since > moment and not await is_empty(snapshot_at(backend, moment), self.declaration.layout.everything()):
            return SchemaError(
                f"index {index!r} of table {self._schema.name!r} was built after this transaction or snapshot began: "
                "begin a new one"
            )
        if self._proofs.at_risk and await self._proofs.is_changed(backend, view.row, index, moment):
            return self._not_ready(view.row, index, _UNMIGRATED)
        return None

    async def _is_new(self, backend: TxnBackend, view: View, moment: int | None) -> bool:
        """Tell whether the first use of the table makes all its indexes ready."""
        if view.value is None and self._schema.is_text:
            return True
        return await is_empty(snapshot_at(backend, moment), self.declaration.layout.everything())

    def _not_ready(self, row: CatalogRow, index: str, status: IndexStatus) -> SchemaError:
        state = "out of date" if status.state in ("outdated", "unmigrated") else self.declaration.state(row, index)
        advice = f"table.build_index(db, {index!r}) or pytikv table build-index"
        if status is _UNMIGRATED:
            advice = "pytikv table apply"  # `migrate` would also delete the fields that the class lacks
        return SchemaError(
            f"index {index!r} of table {self._schema.name!r} is {state}, because {status.reason}. Run {advice}"
        )

    async def doubt(self, txn: Reader, index: str) -> None:
        """Report an entry that does not match its row. Raises SchemaError if an upgrade may be the reason."""
        if reads_newest(txn) or has_writes(txn):
            return  # the row may have changed since the entry was read
        backend, moment = backend_of(txn), await read_ts(txn)
        row = (await self._view(backend, moment)).row
        if self._proofs.is_open(row, index, moment):
            self._proofs.note_change(backend, index)
            raise self._not_ready(row, index, _UNMIGRATED)
        doubted = Leases.of(backend, self.key).doubted
        if backend.config.strict or index not in doubted:
            error = SchemaError(
                f"index {index!r} of table {self._schema.name!r} has an entry that does not match its row, so queries "
                "may also miss rows: call table.check(db, repair=True)"
            )
            report(Hazard.WRONG_ENTRY, error, strict=backend.config.strict)
            doubted.add(index)

    # --- reports ------------------------------------------------------------------------------------------------------

    async def states(self, backend: TxnBackend) -> dict[str, str]:
        """Return the current state of every declared index: READY, BUILDING or MISSING."""
        if not self._schema.indexes:
            return {}
        row = (await self.load(backend)).row
        states = {name: self.declaration.state(row, name) for name in self._schema.indexes}
        return states | dict.fromkeys(await self._proofs.unmigrated(backend, row, tries_upgrades=True), MISSING)

    async def report(self, backend: TxnBackend, *, tries_upgrades: bool = True) -> dict[str, IndexStatus]:
        """Return the status of the declared indexes, and of those that only the store has. Writes nothing.

        Without `tries_upgrades` no rows are read, so an index that an upgrade changes may be reported as ready.
        """
        view = await Leases.of(backend, self.key).read(backend)
        names = [*self._schema.indexes, *view.row.index_states]
        report = {name: self.declaration.status(view.row, name) for name in names}
        unmigrated = await self._proofs.unmigrated(backend, view.row, tries_upgrades=tries_upgrades)
        moved = self.declaration.moved(view.row)
        is_ready = not moved and all(report[name].state == "ready" for name in self._schema.indexes)
        if not is_ready and await self._is_new(backend, view, None):
            report |= dict.fromkeys(self._schema.indexes, IndexStatus("ready"))
        else:
            self._refuse_moved(moved)
        return report | dict.fromkeys(unmigrated, _UNMIGRATED)

    async def unproven(self, backend: TxnBackend) -> list[str]:
        """Return the indexes for which queries must try the upgrades on the rows, until a migration has finished."""
        if not self._proofs.at_risk or await is_empty(snapshot_at(backend, None), self.declaration.layout.ranges(None)):
            return []
        row = (await Leases.of(backend, self.key).read(backend)).row
        return [name for name in self._proofs.at_risk if self._proofs.is_open(row, name, MAX_TIMESTAMP)]


class _Guard(LeasedCondition):
    """The condition of a writer's commit: its duty has not grown."""

    __slots__ = ("_backend", "_catalog", "duty")

    def __init__(self, catalog: Catalog, backend: TxnBackend, leases: Leases, view: View, duty: Duty) -> None:
        self._catalog = catalog
        self._backend = backend
        self._leases = leases
        self._view = view
        self.duty = duty

    async def renew(self) -> None:
        view = await self._leases.view(self._backend, self.holds_until())
        self.check(await self._catalog.writers_duty(self._backend, view))
        # The migration may have passed the place of a row that this transaction adds.
        if view.row.facts.began != self._view.row.facts.began and await self._leaves_gaps(view.row):
            raise TransactionAborted(
                f"a migration of table {self._catalog.declaration.schema.name!r} began while the transaction ran, so "
                "it was rolled back: retry it"
            )
        self._view = view

    async def _leaves_gaps(self, row: CatalogRow) -> bool:
        comparisons = self._catalog.comparisons
        stored = await comparisons.stored(self._backend, row)
        return stored is not None and bool(row.facts.gaps(stored, comparisons.declared))

    def check(self, duty: Duty) -> None:
        """Raise TransactionAborted if the writes do not fulfil a later duty."""
        if not self.duty.covers(duty):
            what = "indexes or references" if duty.links or duty.children else "indexes"
            raise TransactionAborted(
                f"the {what} of table {self._catalog.declaration.schema.name!r} changed while the transaction ran, so "
                "it was rolled back: retry it"
            )
