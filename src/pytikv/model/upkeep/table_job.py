"""What all jobs on a whole table have in common, and what their steps check and store in the catalog row.

A step that changes the row conflicts with every other change of it. The steps of several jobs must not conflict with
each other, so they leave the row as it is. Like a writer's transaction, such a step commits only while a lease shows
that its work is still wanted.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of, conditions_of
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import TransactionAborted
from pytikv.model.catalog.leases import LeasedCondition, Leases
from pytikv.model.catalog.row import CatalogRow
from pytikv.model.catalog.table_catalog import Catalog
from pytikv.model.catalog.transitions import Transitions
from pytikv.model.rows.by_key import Rows
from pytikv.model.storage.walk import OnProgress, Pace


class TableJob:
    """Base of a build, a check, a sweep and the like. An object serves one call of a table."""

    def __init__(self, db: AsyncTransactionClient, rows: Rows[Any], pace: Pace, on_progress: OnProgress | None) -> None:
        self._db = db
        self._rows = rows
        self._pace = pace
        self._on_progress = on_progress
        self._backend = backend_of(db)
        self._schema = rows.schema
        self._layout = rows.layout
        self._stored = rows.stored
        self._catalog = rows.catalog
        self._declaration = rows.catalog.declaration
        self._transitions = Transitions(self._declaration, self._backend)


def note_position(row: CatalogRow, work: str, position: bytes | None) -> None:
    """Note how far a walk is, if the step has a position to store."""
    if position is not None:
        row.work[work] = max(position, row.work.get(work, b""))  # a concurrent walk may be further


async def revise(catalog: Catalog, txn: AsyncTransaction, edit: Callable[[CatalogRow], object]) -> bool:
    """Let `edit` change the catalog row, and write the row if it differs. Return whether it was written.

    Call this last in a step, because a writer that has locked a row may have to change the catalog before it commits.
    """
    row = await catalog.read(txn)
    before = row.encode()
    edit(row)
    if row.encode() == before:
        return False
    await catalog.write(txn, row)
    return True


async def require(catalog: Catalog, txn: AsyncTransaction, test: Callable[[CatalogRow], bool]) -> None:
    """Let a transaction commit only if the catalog row passes a test. Raises TransactionAborted, now or then."""
    condition = _StillWanted(backend_of(txn), catalog.key, test)
    await condition.look(txn.start_ts)
    conditions_of(txn)[condition] = condition


class _StillWanted(LeasedCondition):
    """The condition of a step's commit."""

    def __init__(self, backend: TxnBackend, key: bytes, test: Callable[[CatalogRow], bool]) -> None:
        self._backend = backend
        self._leases = Leases.of(backend, key)
        self._test = test

    async def look(self, moment: int) -> None:
        """Test a view that holds at a timestamp."""
        view = await self._leases.view(self._backend, moment)
        if not self._test(view.row) and not self._test((view := await self._leases.read(self._backend)).row):
            raise TransactionAborted("the indexes of a table changed while a step of a build ran: build again")
        self._view = view

    async def renew(self) -> None:
        await self.look(self.holds_until())
