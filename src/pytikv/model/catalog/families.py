"""The first catalog rows of new tables. No I/O.

Every writer creates the catalog row of its table first. So if related tables get their rows in one transaction, no
writer can miss a link between them, and nobody has to wait for a lease.
"""

from __future__ import annotations

from collections.abc import Mapping

from pytikv.model.catalog.duties import Declaration
from pytikv.model.catalog.row import READY, CatalogRow
from pytikv.model.storage.place import Place


def first_rows(family: Mapping[Place, Declaration], now: int) -> dict[Place, CatalogRow]:
    """Return the catalog rows of tables that have no keys yet. Their indexes and the links between them are ready."""
    rows = {place: CatalogRow({}, {}) for place in family}
    for place, declaration in family.items():
        row = rows[place]
        declaration.note(row)
        row.indexes = dict.fromkeys([*declaration.forms, *declaration.marks], READY)
        row.links = [link._replace(since=now) for link in declaration.parents if link.target.place in family]
        for link in row.links:
            rows[link.target.place].children.add(place)
    return rows
