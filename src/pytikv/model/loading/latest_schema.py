"""The stored schema under which a load or an export has used its table."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, cast

from pytikv.model.rows.by_key import Rows

if TYPE_CHECKING:
    from pytikv.model.managed.rows import BoundRows
    from pytikv.model.schemas.schema import Schema


def latest_schema(rows: Rows[Any]) -> Schema | None:
    """Return the schema that has served the latest call of a declaration, or None if that table was not managed."""
    latest = rows.bindings.latest
    return None if latest is None else cast("BoundRows[Any]", latest[0]).stored_schema
