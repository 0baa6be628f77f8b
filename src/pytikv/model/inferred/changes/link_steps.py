"""Compare the declared references of a table with its stored links, and look for orphans in the sample."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from pytikv.client.txn.snapshot import AsyncSnapshot
from pytikv.model.catalog.links import Link
from pytikv.model.catalog.row import CatalogRow
from pytikv.model.catalog.stored_links import StoredLink, stored_like
from pytikv.model.inferred.changes.samples import Tally
from pytikv.model.inferred.changes.trial import Upgraded
from pytikv.model.table import Table
from pytikv.model.upkeep.orphans import orphans_among


class LinkSteps:
    """The methods that yield give the name of a reference and a reason. Raises SchemaError if a parent is unknown."""

    def __init__(self, table: Table[Any], row: CatalogRow, stored: Sequence[StoredLink]) -> None:
        self._rows = table.rows
        self._declared = [reference.link for reference in table.references.outgoing]
        self._original = row.original
        self._stored = stored
        self.misfits = Tally()
        """The orphans that keep a reference from becoming ready."""
        self.strays = Tally()
        """The orphans of references that are ready."""

    async def look(self, snapshot: AsyncSnapshot, rows: Sequence[Upgraded]) -> None:
        """Look for the parents of some readable rows."""
        if not self._declared:
            return
        records = [(row, self._rows.stored.record(row.row_key, values)) for row, values in rows]
        for orphan in await orphans_among(snapshot, self._rows, self._declared, records):
            if self._why_unchecked(orphan.link):
                self.misfits.add(orphan.link.name, "have no parent", str(orphan))
            else:
                fault = "have no parent, so a program that cannot keep references has written"
                self.strays.add(orphan.link.name, fault, str(orphan))

    def to_remove(self) -> Iterator[tuple[str, str]]:
        """Yield the stored links that are not declared."""
        for link, _, _ in self._stored:
            if not link.among(self._declared):
                parent = link.target.place.name
                yield link.name, f"the store has this reference to {parent!r}, and the table does not declare it"

    def to_store(self, *, has_rows: bool) -> Iterator[tuple[str, str]]:
        """Yield the declared references that must be stored or checked. An empty table's first write does that."""
        for link in self._declared:
            stored = stored_like(link, self._stored)
            if has_rows and (reason := self._why_unchecked(link)):
                yield link.name, reason
            elif stored is not None and stored.link.on_delete != link.on_delete:
                yield link.name, f"the store has on_delete={stored.link.on_delete!r}"

    def _why_unchecked(self, link: Link) -> str:
        stored = stored_like(link, self._stored)
        if stored is None and self._original:
            return f"this copy of table {self._original!r} takes no part in cascades until its reference is stored"
        if stored is None:
            return f"the table had rows before the reference to {link.target.place.name!r} was declared"
        if not stored.proves(link):
            return "a restore, a lost index or an unfinished apply may have left rows without a parent"
        declaration = self._rows.catalog.declaration
        if all(index and declaration.change(stored.row, index) for index in stored.row.paths(stored.link)):
            return "its index is built again"
        return ""
