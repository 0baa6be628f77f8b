"""The hooks through which a `Catalog` checks that a declaration is compatible with the stored table.

A class is compared with a stored schema when it is bound to that schema, so the hooks in `binding.rows` have little to
decide. Those in `declared_catalog` compare a class with what an earlier version of pytikv has recorded.
"""

from collections.abc import Sequence
from typing import Any, Protocol

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.model.schema.catalog.leases import View
from pytikv.model.schema.catalog.write_plans import WritePlan


class Rules(Protocol):
    """Decides whether a declaration may read and write its table. The default methods allow everything."""

    async def fits(self, backend: TxnBackend, view: View) -> bool:
        """Return True if the declaration can find and decode the table's rows while `view` is valid."""
        return True

    async def refuse_misfit(self, backend: TxnBackend, view: View) -> None:
        """Raise SchemaError if the declaration would misread rows that the table has now."""
        return

    def known_write_plan(self, view: View, write_plan: WritePlan) -> WritePlan | None:
        """Return the write plan to use, or None if the catalog must be updated before the first write.

        Every transaction that writes calls this, so it makes no request.
        """
        return write_plan

    async def prepare_writes(self, backend: TxnBackend, view: View, write_plan: WritePlan) -> tuple[View, WritePlan]:
        """Make the changes to the catalog that must precede a write. Return the resulting view and write plan."""
        return view, write_plan

    def digest(self) -> str:
        """Return a string that changes whenever the schema does. An interrupted job starts again if it has changed."""
        return ""


class RecordChecks(Protocol):
    """Checks decoded records against their stored values, for a class whose validators may change them."""

    def require(self, backend: TxnBackend, row_key: bytes, values: Sequence[bytes], record: Any) -> None:
        """Raise RowError if `record`, which was decoded from the stored `values` of a row, must not be returned."""

    def require_page(self, backend: TxnBackend, found: Sequence[tuple[bytes, bytes]], records: Sequence[Any]) -> None:
        """Raise RowError if one of `records`, decoded from the key-value pairs `found`, must not be returned.

        This is only for tables without field groups, in which each row is one pair.
        """
