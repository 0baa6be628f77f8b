"""The interface through which a table's reads and writes consult the catalog.

Either an index is complete and correct, or a query that needs it raises SchemaError. Three rules ensure that:

* A reader uses an index only if a view of the catalog row (`leases`) shows it as ready at the reader's timestamp. A
  reader that upgrades rows uses no index while a row may await an upgrade. A serializable commit reads the index again,
  so the index must still be ready then.
* A transaction takes its `WritePlan` from a view at its first write. Its commit checks the catalog again if the view
  has expired (`_WritePlanCondition`).
* A process that changes the row waits for the views of the others to expire (`transitions`). The row is never changed
  in a replica, because the writers of the source would not see the change (`followed`).

The catalog's `rules` decide whether the declaration may read and write at all. The catalog row is read outside the
caller's transaction, about once per lease and connection, so it causes no conflicts.
"""

import functools
import weakref
from collections.abc import Callable
from functools import cached_property
from typing import Final, NamedTuple

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import (
    Reader,
    backend_of,
    conditions_of,
    fixed_ts,
    has_writes,
    is_serializable,
    read_ts,
    reads_before,
    reads_newest,
    snapshot_at,
)
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import TransactionAborted
from pytikv.model.errors import SchemaError
from pytikv.model.schema.catalog.advice import ADOPT_AND_CHANGE, CONVERT_ROWS
from pytikv.model.schema.catalog.ignored_rules import IgnoredRules
from pytikv.model.schema.catalog.leases import LeasedCondition, Leases, RowCondition, View
from pytikv.model.schema.catalog.links import Link
from pytikv.model.schema.catalog.lost_rows import rebuilt_row
from pytikv.model.schema.catalog.row import MISSING, READY, CatalogRow
from pytikv.model.schema.catalog.rules import RecordChecks, Rules
from pytikv.model.schema.catalog.transitions import is_empty
from pytikv.model.schema.catalog.write_plans import Declaration, IndexStatus, WritePlan
from pytikv.observe.redaction import free_of_values
from pytikv.settings.strictness import Hazard, report
from pytikv.types import MAX_TIMESTAMP

_UNMIGRATED: Final = IndexStatus("unmigrated", "an upgrade may change its values in rows that are not converted yet")


class Contradiction(NamedTuple):
    """How a class with all stored fields disagrees with the rules or options of the schema."""

    text: str
    is_reference: bool = False


class Catalog:
    """Checks the reads and writes of one declared table against its catalog row. Threads and tasks may share it.

    `make_rules` is called at the first use.
    """

    _ends_with_adoption = False
    """Whether another `Catalog` takes over for this class once the table has a stored schema."""

    def __init__(self, declaration: Declaration, make_rules: Callable[[Catalog], Rules]) -> None:
        self.declaration = declaration
        self.key = declaration.layout.catalog_key
        self._schema = declaration.schema
        self._make_rules = make_rules
        self.ignored: IgnoredRules | None = None
        """Reports the SQL constraints of the class that the table does not enforce."""
        self.contradiction: Contradiction | None = None
        self._has_warned = False
        self.record_checks: RecordChecks | None = None
        """Checks each record that is read. It is None unless the class has validators, so other tables pay nothing."""
        self._readable: tuple[Callable[[], object], Leases, int, int] = (lambda: None, Leases(b""), 0, 0)
        """The last view that allowed reads: its backend, its cache, its expiry timestamp and its generation."""
        self._fitting: tuple[Callable[[], object], Leases, View | None] = (lambda: None, Leases(b""), None)
        """The last view that was compatible with the declaration, preceded by its backend and its cache."""
        names = (sorted(declaration.stored_names), declaration.renamed)
        self.identity = repr((declaration.rows, declaration.forms, declaration.version, declaration.upgrades_to, names))
        self.forget_write_plan()

    @cached_property
    def rules(self) -> Rules:
        """The compatibility checks for this declaration, created at the first use."""
        # Threads that come here at once must get the same object.
        rules: Rules = vars(self).setdefault("rules", self._make_rules(self))
        return rules

    def add_link(self, link: Link, parent: Catalog) -> None:
        """Register the foreign key `link` in the declarations of this table and of `parent`."""
        others = {one: its for one, its in self.declaration.parents.items() if one.fields != link.fields}
        self.declaration.parents = others | {link: parent.declaration}
        parent.declaration.children[self._schema.place] = self.declaration
        self.forget_write_plan()
        parent.forget_write_plan()

    def forget_write_plan(self) -> None:
        """Discard the cached write plans, so that the next write computes a new one."""
        declaration = self.declaration
        # One table object may be used with several databases, as in a copy.
        self._write_plans = functools.lru_cache(maxsize=4)(
            lambda value: declaration.write_plan(CatalogRow.decode(value))
        )

    def write_plan_of(self, view: View) -> WritePlan:
        """Return the write plan for the catalog row in `view`. The result is cached."""
        return self._write_plans(view.value)

    def _report_ignored(self, backend: TxnBackend) -> None:
        if self.ignored is not None:
            self.ignored.report(strict=backend.config.strict)

    async def _view(self, backend: TxnBackend, moment: int) -> View:
        """Return a view that is valid at `moment`. Raises SchemaError if the declaration would misread the rows."""
        last_backend, leases, view = self._fitting
        if view is not None and last_backend() is backend and leases.cached(moment) is view:
            return view
        self._report_ignored(backend)
        leases = Leases.of(backend, self.key)
        view = leases.cached(moment) or await leases.view(backend, moment)
        if await self.rules.fits(backend, view):
            leases.introduced.add(self.identity)
            self._fitting = (weakref.ref(backend), leases, view)
            return view
        return await self.load(backend)

    async def load(self, backend: TxnBackend) -> View:
        """Read the current catalog row. Raises SchemaError if the declaration would misread the table's rows."""
        self._report_ignored(backend)
        leases = Leases.of(backend, self.key)
        view = await leases.read(backend)
        await self.rules.refuse_misfit(backend, view)
        leases.introduced.add(self.identity)
        return view

    def refuse_moved(self, change: str) -> None:
        """Raise SchemaError if `change`, a description of changed keys, shards or field groups, is not empty."""
        if change.startswith("groups"):
            error = SchemaError(
                f"table {self._schema.name!r} has rows that another release stored with other field groups ({change}): "
                "declare the group in this release too"
            )
            raise free_of_values(error)
        if change:
            error = SchemaError(
                f"table {self._schema.name!r} has rows that were stored with another key or other shards "
                f"({change}): declare it as before, or give the new table another name or prefix and copy the rows"
            )
            raise free_of_values(error)

    # --- writers ------------------------------------------------------------------------------------------------------

    def report_contradiction(self, backend: TxnBackend) -> None:
        """Raise SchemaError if the class contradicts an automatic schema. With `strict=False`, warn once instead.

        If migrations own the table, they declare it, and every class is only a view.
        """
        if self.contradiction is None:
            return
        row = Leases.of(backend, self.key).latest.row
        # A restored copy has the schema of the original table, but takes no part in its references.
        if not row.is_automatic or (self.contradiction.is_reference and not row.links_of(self._schema.place)):
            return
        if backend.config.strict or not self._has_warned:
            text = f"table {self._schema.name!r} {self.contradiction.text}"
            error = SchemaError(
                f"{text}, so nothing was written. Declare the table as it is stored. If the change is intended, it "
                f"needs a migration: {ADOPT_AND_CHANGE}"
            )
            report(Hazard.CONTRADICTED_SCHEMA, free_of_values(error), strict=backend.config.strict, text=text)
            self._has_warned = True

    def known_write_plan(self, txn: AsyncTransaction) -> WritePlan | None:
        """Return the write plan for `txn` if it is available without a request, and otherwise None."""
        conditions = conditions_of(txn)
        if isinstance(guard := conditions.get(self), _WritePlanCondition):
            return guard.write_plan
        backend = backend_of(txn)
        if self.ignored is not None:
            # A client with `strict=False` on the same connection may have prepared the writes, so check again.
            self.ignored.report(strict=backend.config.strict)
        leases = Leases.of(backend, self.key)
        view = leases.cached(txn.start_ts)
        if view is None or self.identity not in leases.introduced:
            return None
        write_plan = self.rules.known_write_plan(view, self.write_plan_of(view))
        if write_plan is None or write_plan.schema != self.declaration.digest:
            return None
        if self.contradiction is not None:
            self.report_contradiction(backend)
        conditions[self] = _WritePlanCondition(self, backend, leases, view, write_plan)
        return write_plan

    async def write_plan(self, txn: AsyncTransaction) -> WritePlan:
        """Return the write plan for `txn`, and make its commit fail if the catalog requires more by then."""
        if (write_plan := self.known_write_plan(txn)) is not None:
            return write_plan
        backend = backend_of(txn)
        view = await self._view(backend, txn.start_ts)
        self.report_contradiction(backend)
        view, write_plan = await self.rules.prepare_writes(backend, view, self.write_plan_of(view))
        if write_plan.schema != self.declaration.digest:
            raise _changed("schema", self._schema.name)
        conditions_of(txn)[self] = _WritePlanCondition(self, backend, Leases.of(backend, self.key), view, write_plan)
        return write_plan

    async def read(self, txn: AsyncTransaction) -> CatalogRow:
        """Read the catalog row in `txn`. A pessimistic transaction also locks it."""
        return CatalogRow.decode(await (txn.get_for_update(self.key) if txn.is_pessimistic else txn.get(self.key)))

    # --- readers ------------------------------------------------------------------------------------------------------

    async def require(self, txn: Reader, index: str, *, asks_again: bool = True) -> None:
        """Raise SchemaError unless `txn` may use `index`. With `asks_again`, reread the catalog before raising."""
        backend, moment = backend_of(txn), await read_ts(txn)
        view = await self._view(backend, moment)
        error = await self._refusal(backend, view, index, moment)
        if error is not None and asks_again:
            view = await self.load(backend)
            error = await self._refusal(backend, view, index, moment)
        if error is not None:
            raise error
        if isinstance(txn, AsyncTransaction) and is_serializable(txn) and (self, index) not in conditions_of(txn):
            conditions_of(txn)[self, index] = self._stays_ready(backend, view, index)

    def may_search(self, txn: Reader, index: str) -> bool:
        """Return True if the cached view shows that `txn` may use `index`, so that no request is needed."""
        backend, leases, view = self._fitting
        moment = fixed_ts(txn, backend())
        if moment is None or view is None or leases.cached(moment) is not view or self.declaration.upgrades_to:
            return False
        since = self._write_plans(view.value).usable.get(index)
        if since is None or since > moment:
            return False
        return not (isinstance(txn, AsyncTransaction) and is_serializable(txn)) or (self, index) in conditions_of(txn)

    def _stays_ready(self, backend: TxnBackend, view: View, index: str) -> RowCondition:
        """Return a commit condition which requires that `index` has stayed ready since `view` was read."""
        since = self.write_plan_of(view).usable.get(index)

        def is_ready(later: View) -> bool:
            # The catalog row is gone if somebody has deleted the whole table, as test suites do.
            if later.value in (None, view.value):
                return True
            # The first write of a new table makes its indexes ready from the beginning.
            return self.write_plan_of(later).usable.get(index) == (since or 0)

        failure = (
            f"index {index!r} of table {self._schema.name!r} was taken out of use while the transaction ran, so the "
            "transaction was rolled back: retry it"
        )
        condition = RowCondition(backend, self.key, is_ready, failure)
        condition.trust(view)
        return condition

    def may_read(self, txn: Reader) -> bool:
        """Return True if the cached view shows that the declaration can read the rows at the timestamp of `txn`.

        False means that the catalog must be asked. Every read by key calls this.
        """
        backend, leases, until, generation = self._readable
        return reads_before(txn, backend(), until) and generation == leases.generation

    async def require_table(self, txn: Reader) -> None:
        """Raise SchemaError if the declaration would misread the rows. Writes nothing."""
        if self.may_read(txn):
            return
        backend = backend_of(txn)
        self._report_ignored(backend)
        leases = Leases.of(backend, self.key)
        view = await leases.view_for(txn)
        if view.row.schema and self._ends_with_adoption:
            # The table got a stored schema during this read, which changes no row. The next read is bound to that
            # schema.
            return
        if await self.rules.fits(backend, view):
            self._readable = (weakref.ref(backend), leases, view.until, view.generation)
        else:
            await self.rules.refuse_misfit(backend, await leases.read(backend))

    async def _refusal(self, backend: TxnBackend, view: View, index: str, moment: int) -> SchemaError | None:
        since = self.write_plan_of(view).usable.get(index)
        if since is None and await self._is_new(backend, view, moment):
            # Reads never write, so the index becomes ready only with the first write.
            since = 0
        if since is None:
            return self._not_ready(view.row, index, self.declaration.status(view.row, index))
        if since > moment and not await is_empty(snapshot_at(backend, moment), self.declaration.layout.everything()):
            return SchemaError(
                f"index {index!r} of table {self._schema.name!r} was built after this transaction or snapshot began: "
                "begin a new one"
            )
        if self._awaits_upgrade(view.row, moment):
            return self._not_ready(view.row, index, _UNMIGRATED)
        return None

    def _awaits_upgrade(self, row: CatalogRow, moment: int) -> bool:
        """Return True if some rows may still need one of the declared upgrade functions at the timestamp `moment`."""
        version = self.declaration.upgrades_to
        return bool(version) and row.oldest_version(moment) < version

    async def _is_new(self, backend: TxnBackend, view: View, moment: int | None) -> bool:
        """Return True if the table counts as empty, so that its first write makes all indexes ready.

        A table without a catalog row counts as empty without a scan if it has text keys, or if its row was deleted.
        It also does if its indexes turn out to be complete; see `lost_rows`.
        """
        if view.value is None and (self._schema.is_text or self._was_wiped(backend)):
            return True
        snapshot = snapshot_at(backend, moment)
        if await is_empty(snapshot, self.declaration.layout.everything()):
            return True
        return view.value is None and await rebuilt_row(snapshot, self.declaration) is not None

    def _was_wiped(self, backend: TxnBackend) -> bool:
        """Return True if the catalog row was deleted, as by a test suite, while all declared indexes were ready."""
        row = Leases.of(backend, self.key).wiped_row()
        return row is not None and all(self.declaration.state(row, name) == READY for name in self._schema.indexes)

    def _not_ready(self, row: CatalogRow, index: str, status: IndexStatus) -> SchemaError:
        state = "out of date" if status.state in ("outdated", "unmigrated") else self.declaration.state(row, index)
        build = f"run table.build_index(db, {index!r}) or pytikv table build-index"
        advice = f"To build it, {build}"
        if status is _UNMIGRATED:
            advice = f"To convert them, {CONVERT_ROWS}"
        table = self._schema.name
        error = SchemaError(f"index {index!r} of table {table!r} is {state}, because {status.reason}. {advice}")
        return free_of_values(error)

    async def report_wrong_entry(self, txn: Reader, index: str) -> None:
        """Raise SchemaError because an entry of `index` does not match its row. With `strict=False`, warn once."""
        if reads_newest(txn) or has_writes(txn):
            return  # the row may have changed since the entry was read
        backend = backend_of(txn)
        warned_indexes = Leases.of(backend, self.key).warned_indexes
        if backend.config.strict or index not in warned_indexes:
            text = self._wrong_entry(index)
            error = SchemaError(f"{text}. To read past such entries, use db.with_options(strict=False)")
            report(Hazard.WRONG_ENTRY, free_of_values(error), strict=backend.config.strict, text=text)
            warned_indexes.add(index)

    def _wrong_entry(self, index: str) -> str:
        return (
            f"index {index!r} of table {self._schema.name!r} has an entry that does not match its row, so queries "
            "may also miss rows: call table.check(db, repair=True)"
        )

    # --- reports ------------------------------------------------------------------------------------------------------

    async def states(self, backend: TxnBackend) -> dict[str, str]:
        """Return the current state of every declared index: READY, BUILDING or MISSING."""
        if not self._schema.indexes:
            return {}
        view = await self.load(backend)
        row = view.row
        states = {name: self.declaration.state(row, name) for name in self._schema.indexes}
        if set(states.values()) != {READY} and await self._is_new(backend, view, None):
            return dict.fromkeys(states, READY)
        return states | dict.fromkeys(self._unmigrated(row), MISSING)

    async def report(self, backend: TxnBackend) -> dict[str, IndexStatus]:
        """Return the status of the declared indexes and of those that only the catalog lists. Writes nothing."""
        view = await Leases.of(backend, self.key).read(backend)
        names = [*self._schema.indexes, *view.row.index_states]
        report = {name: self.declaration.status(view.row, name) for name in names}
        unmigrated = self._unmigrated(view.row)
        moved = self.declaration.moved(view.row)
        is_ready = not moved and all(report[name].state == "ready" for name in self._schema.indexes)
        if not is_ready and await self._is_new(backend, view, None):
            report |= dict.fromkeys(self._schema.indexes, IndexStatus("ready"))
        else:
            self.refuse_moved(moved)
        return report | dict.fromkeys(unmigrated, _UNMIGRATED)

    def _unmigrated(self, row: CatalogRow) -> list[str]:
        """Return the ready indexes whose entries may be outdated, because some rows still await an upgrade."""
        if not self._awaits_upgrade(row, MAX_TIMESTAMP):
            return []
        return [name for name in self._schema.indexes if row.indexes.get(name) == READY]


class _WritePlanCondition(LeasedCondition):
    """Lets a writer commit only if the current catalog requires no more than the write plan that it followed."""

    __slots__ = ("_backend", "_catalog", "write_plan")

    def __init__(
        self, catalog: Catalog, backend: TxnBackend, leases: Leases, view: View, write_plan: WritePlan
    ) -> None:
        self._catalog = catalog
        self._backend = backend
        self._leases = leases
        self._view = view
        self.write_plan = write_plan

    async def renew(self, txn_id: int) -> None:
        view = await self._leases.view(self._backend, self.holds_until())
        is_wiped = self._view.row.is_automatic and not view.row.schema and not view.row.description
        if is_wiped and self.write_plan.live.issuperset(view.row.index_states):
            # A test suite has deleted all keys. The next write stores the schema again.
            self._view = view._replace(row=self._view.row)
            return
        self.check(self._catalog.write_plan_of(view))
        self._view = view

    def check(self, write_plan: WritePlan) -> None:
        """Raise TransactionAborted if the writes that were made do not satisfy the newer `write_plan`."""
        table = self._catalog.declaration.schema.name
        if write_plan.schema != self.write_plan.schema:
            raise _changed("schema", table)
        if not self.write_plan.covers(write_plan):
            raise _changed("indexes or references" if write_plan.links or write_plan.children else "indexes", table)


def _changed(what: str, table: str) -> TransactionAborted:
    return TransactionAborted(
        f"the {what} of table {table!r} changed while the transaction ran, so it was rolled back: retry it"
    )
