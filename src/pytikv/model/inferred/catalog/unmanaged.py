"""Keep the inference away from a table that a migration has just created or adopted.

For up to a lease, a program may still take such a table for one without migrations.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import TransactionAborted
from pytikv.model.catalog.row import CatalogRow
from pytikv.model.catalog.transitions import Transitions

T = TypeVar("T")


class BecameManaged(Exception):
    """Ends a change of the catalog row. Unlike TransactionAborted, it does not make that change start again."""


def aborted(table: str) -> TransactionAborted:
    """Return the error for the write that needed the change. Its next attempt follows the schema."""
    return TransactionAborted(
        f"table {table!r} got a schema while the transaction ran, so nothing was written: retry it"
    )


class UnmanagedTransitions(Transitions):
    """Raises BecameManaged instead of changing the row of a managed table."""

    async def change(self, edit: Callable[[AsyncTransaction, CatalogRow], Awaitable[T]]) -> T:
        """Like `Transitions.change`."""

        async def unless_managed(txn: AsyncTransaction, row: CatalogRow) -> T:
            if row.schema:
                self._leases.revoke()
                raise BecameManaged
            return await edit(txn, row)

        return await super().change(unless_managed)
