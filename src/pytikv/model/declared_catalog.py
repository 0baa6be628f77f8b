"""The catalog that a `Table` makes for its class. It gets the rules of `inferred`, which lies above `catalog`.

A managed table uses the catalog of `managed.rows` instead, so a program with only such tables never
imports these rules.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pytikv.calls.current import import_for_call
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.model.catalog.duties import Declaration
from pytikv.model.catalog.ignored_rules import IgnoredRules
from pytikv.model.catalog.rules import Rules
from pytikv.model.catalog.table_catalog import Catalog
from pytikv.model.description.value import Description
from pytikv.model.storage.stored_rows import StoredRows


class DeclaredCatalog(Catalog):
    """Infers its rules at their first use, from `options`: the arguments of the `Table`."""

    _ends_with_adoption = True

    def __init__(self, declaration: Declaration, stored: StoredRows[Any], options: Mapping[str, Any]) -> None:
        def make_rules(catalog: Catalog) -> Rules:
            from pytikv.model.inferred.rules import InferredRules

            return InferredRules(catalog, stored, options)

        super().__init__(declaration, make_rules)
        self.ignored = IgnoredRules(declaration, declaration.records, options)

    async def _admit(self, backend: TxnBackend) -> None:
        if "rules" not in vars(self):
            await self._import_inference(backend)
        await super()._admit(backend)

    async def _import_inference(self, backend: TxnBackend) -> None:
        await import_for_call(backend.rt, "pytikv.model.inferred.rules")
        # This part needs msgspec, which a table of protobuf messages does not.
        if self.declaration.records.kind != "protobuf":
            await import_for_call(backend.rt, "pytikv.model.inferred.description.class_types")


def declared_description(catalog: Catalog) -> Description:
    """Return the description of the class for which a `Table` has made its catalog."""
    from pytikv.model.inferred.rules import rules_of

    return rules_of(catalog).comparisons.declared
