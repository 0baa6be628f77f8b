"""Keep a delete from following the stored rule of a managed child, if the child's class declares another one.

That happens when a release runs before `apply` or `finish`. `managed.ending_references` covers the rules that a class
has only removed, which cannot be told from omitted ones before `apply`.
"""

from __future__ import annotations

from collections.abc import Mapping

from pytikv.client.txn.for_tables.access import Reader
from pytikv.model.catalog.duties import Declaration
from pytikv.model.catalog.links import RESTRICT, Link
from pytikv.model.references.relations import Relations
from pytikv.model.storage.place import Place


def _is_of_migration(table: Declaration) -> bool:
    """Tell whether a migration file defines the class of a table."""
    from pytikv.jobs.source_modules import source_of

    return source_of(table.records.cls.__module__) is not None


class DeclaredRules:
    """The rules that the classes declare along one cascade, which begins in `table`."""

    def __init__(self, table: Declaration) -> None:
        self._table = table
        self._children: dict[Place, Mapping[Place, Relations]] = {}
        """The declared children of the tables that were reached. The rows of a nested delete do not know them."""

    async def allowed(self, txn: Reader, link: Link, children: Mapping[Place, Relations]) -> Link:
        """Return a stored link, changed to `restrict` if the child's class declares that.

        Raises SchemaError if the class lacks the stored rule and does not fit the schema, as happens before `apply`.
        """
        child = self._children.setdefault(link.target.place, children).get(link.child)
        if child is None:
            return link
        declaration = child.rows.catalog.declaration
        # A migration may run in a program whose classes are several files ahead.
        if _is_of_migration(self._table) and not _is_of_migration(declaration):
            return link
        self._children.setdefault(link.child, child.children)

        rule = _rule_for(link, declaration)
        # A program that counts on a refusal must not delete children, even before its migration is finished.
        if RESTRICT in (link.on_delete, rule):
            return link._replace(on_delete=RESTRICT)
        if rule != link.on_delete:
            # This raises SchemaError if the class declares a rule that the schema does not have yet.
            await child.rows.bindings.on(txn)
        return link


def _rule_for(link: Link, child: Declaration) -> str | None:
    """Return the `on_delete` that the child declares for a stored link, or None if it lacks that reference."""
    for own in child.parents:
        if (own.fields, own.target.place) == (link.fields, link.target.place):
            return own.on_delete
    return None
