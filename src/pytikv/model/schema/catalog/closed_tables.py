"""The states in which a migration closes a table to all applications: being created, or dropped. No I/O."""

from typing import Final

from pytikv.model.errors import SchemaError
from pytikv.model.schema.catalog.row import CatalogRow

CREATING: Final = "creating"
"""The first `apply` on a new database is unfinished. The table stays empty, so its steps need no scans or waits."""
DROPPING: Final = "dropping"
"""A migration is dropping the table, and is still deleting its rows."""
TOMBSTONE: Final = b'{"dropped": true}'
"""Replaces the catalog row of a dropped table, so that an outdated application cannot create the table again.

It does not count as a catalog row, so listings of tables skip it.
"""
LET_COMPLETE: Final = "let pytikv schema apply complete. "


def refuse_closed(table: str, value: bytes | None, row: CatalogRow) -> None:
    """Raise SchemaError if the table is being created or was dropped. `row` is the decoded `value`."""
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
