"""A `Table` built from a stored schema without the application's class, for the steps of migrations."""

from typing import Any

from pytikv.model.binding.binding import rows_of
from pytikv.model.queries.per_table import Queries
from pytikv.model.schema.definition.schema import StoredSchema
from pytikv.model.table import Table


class _SchemaTable(Table[Any]):
    def __init__(self, schema: StoredSchema, keeps_updated: bool) -> None:
        self._arguments = (schema, keeps_updated)
        self.rows = rows_of(schema, keeps_updated=keeps_updated)
        self.schema = self.rows.schema
        self.cls = self.rows.records.cls
        self.upgrades = None
        self.version = schema.version
        self.queries = Queries(self.rows, b"")

    def __reduce__(self) -> tuple[Any, ...]:
        return table_of, self._arguments

    def _declaration_for_workers(self) -> tuple[str, str]:
        return f"table {self.name!r}", self.rows.catalog.rules.digest()


def table_of(schema: StoredSchema, keeps_updated: bool = False) -> Table[Any]:
    """Return a picklable `Table` with a class generated from `schema`. It is not registered as a declared table."""
    return _SchemaTable(schema, keeps_updated)
