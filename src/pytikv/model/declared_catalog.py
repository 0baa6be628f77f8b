"""The catalog that a `Table` uses to read a table that has no stored schema yet.

Such a table is new, or an earlier version of pytikv wrote it. A write first stores a schema (`binding.automatic`), and
then uses the catalog of `binding.rows`.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any

from pytikv.calls.current import import_for_call
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import snapshot_at
from pytikv.model.errors import SchemaError
from pytikv.model.records.sql_rules import sql_rules
from pytikv.model.schema.catalog.ignored_rules import IgnoredRules
from pytikv.model.schema.catalog.leases import Leases, View
from pytikv.model.schema.catalog.rules import Rules
from pytikv.model.schema.catalog.table_catalog import Catalog
from pytikv.model.schema.catalog.transitions import is_empty
from pytikv.model.schema.catalog.write_plans import Declaration
from pytikv.model.schema.definition.stored_description import decode
from pytikv.observe.redaction import free_of_values

if TYPE_CHECKING:
    from pytikv.model.schema.definition.schema import StoredSchema


class DeclaredCatalog(Catalog):
    """The catalog of a declared table without a stored schema. `options` are the arguments of the `Table`."""

    _ends_with_adoption = True

    def __init__(self, declaration: Declaration, options: Mapping[str, Any]) -> None:
        super().__init__(declaration, lambda catalog: _UnstoredRules(catalog, options))
        if rules := sql_rules(declaration.records.cls):
            self.ignored = IgnoredRules(declaration, rules, options)


class _UnstoredRules(Rules):
    """Lets a class read a table without a schema, unless older metadata shows that it would misread the rows."""

    def __init__(self, catalog: Catalog, options: Mapping[str, Any]) -> None:
        self._catalog = catalog
        self._declaration = catalog.declaration
        self._options = options
        self._verdict: tuple[bytes | None, str] = (None, "")
        """The catalog row that was compared last, and why the class would misread that table."""

    @cached_property
    def _schema(self) -> StoredSchema | None:
        """The fields and options of the class as a schema, or None if no schema can express them."""
        from pytikv.model.schema.definition.declared import schema_of_fields

        own = self._declaration
        return schema_of_fields(own.schema, own.records, {**self._options, "version": own.version})

    async def _misread(self, backend: TxnBackend, view: View) -> str:
        # If the table has got a schema during this read, the next read is bound to it.
        if view.value is None or view.row.schema:
            return ""
        compared, reason = self._verdict
        if compared == view.value:
            return reason
        place = self._declaration.schema.place
        value = await Leases.of(backend, place.catalog_key).value_at(backend, view, place.description_key)
        await import_for_call(
            backend.rt, "pytikv.model.binding.automatic.legacy", "pytikv.model.schema.definition.declared"
        )
        from pytikv.model.binding.automatic.legacy import LegacyMetadata, read_mismatches

        past = LegacyMetadata(place, view.row, None if value is None else decode(value, place))
        reason = next(read_mismatches(self._declaration, self._schema, past), "")
        self._verdict = (view.value, reason)
        return reason

    async def fits(self, backend: TxnBackend, view: View) -> bool:
        return not self._catalog.write_plan_of(view).moved and not await self._misread(backend, view)

    async def refuse_misfit(self, backend: TxnBackend, view: View) -> None:
        if await self.fits(backend, view):
            return
        if await is_empty(snapshot_at(backend, None), self._declaration.layout.everything()):
            return
        self._catalog.refuse_moved(self._catalog.write_plan_of(view).moved)
        table, reason = self._declaration.schema.name, await self._misread(backend, view)
        raise free_of_values(SchemaError(f"table {table!r} cannot be read with this class: {reason}"))

    def digest(self) -> str:
        from pytikv.model.schema.definition.stored_form import digest_of

        return "" if self._schema is None else digest_of(self._schema)
