"""The states in which migrations keep all programs out of a table. No I/O."""

from __future__ import annotations

from typing import Final

from pytikv.model.errors import SchemaError
from pytikv.model.schema.catalog.row import CatalogRow

CREATING: Final = "creating"
"""The first `apply` of a new store is unfinished. The table stays empty, so its steps need no scans and no waits."""
DROPPING: Final = "dropping"
"""A step is deleting the rows."""
TOMBSTONE: Final = b'{"dropped": true}'
"""Replaces the catalog row after that step, or a forgotten program would find the table empty and create it again.

It is no catalog row, so searches for tables pass over it.
"""
LET_COMPLETE: Final = "let pytikv schema apply complete. "


def refuse_closed(table: str, value: bytes | None, row: CatalogRow) -> None:
    """Raise SchemaError if a catalog row, stored and decoded, is in one of these states."""
    if row.closed == CREATING:
        raise SchemaError(
            f"table {table!r} is still being created: {LET_COMPLETE}A Run step must name all tables that its function "
            "uses"
        )
    if row.closed or value == TOMBSTONE:
        raise SchemaError(
            f"table {table!r} was dropped by a migration. To use its name again, create it with another migration, or "
            f"free the name with pytikv table drop {table} --tables MODULE"
        )
