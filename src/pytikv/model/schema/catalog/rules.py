"""What a `Catalog` asks about a declaration, besides the states of its indexes.

A class is compared with a stored schema when it is bound to it, so the rules of `binding.rows` have little to decide.
Those of `declared_catalog` compare a class with what an earlier version of pytikv has recorded.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol

from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.model.schema.catalog.leases import View
from pytikv.model.schema.catalog.write_plans import WritePlan


class Rules(Protocol):
    """Decides whether a declaration may use its table. The default of each method allows it, and stores nothing."""

    async def fits(self, backend: TxnBackend, view: View) -> bool:
        """Tell whether the declaration finds and understands the rows, for as long as a view holds."""
        return True

    async def refuse_misfit(self, backend: TxnBackend, view: View) -> None:
        """Raise SchemaError if the declaration would misread rows that the table has now."""
        return

    def known_write_plan(self, view: View, write_plan: WritePlan) -> WritePlan | None:
        """Return the write plan of a writer, or None if it needs `prepare_writes`. Every transaction asks this."""
        return write_plan

    async def prepare_writes(self, backend: TxnBackend, view: View, write_plan: WritePlan) -> tuple[View, WritePlan]:
        """Make the changes to the catalog that must precede a write. Return the resulting view and write plan."""
        return view, write_plan

    def digest(self) -> str:
        """Return a text that changes with the schema. A job starts again if it has."""
        return ""


class RecordChecks(Protocol):
    """Compares records with their stored values, for a class that runs code when it is read."""

    def require(self, backend: TxnBackend, row_key: bytes, values: Sequence[bytes], record: Any) -> None:
        """Raise RowError if a client must not use the record that it has decoded from all values of a row."""

    def require_page(self, backend: TxnBackend, found: Sequence[tuple[bytes, bytes]], records: Sequence[Any]) -> None:
        """Like `require`, for stored keys and values of a table without groups."""
