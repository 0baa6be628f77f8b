"""Compute how a restore or a copy changes the stored foreign keys of its tables. No I/O.

A link keeps its state only if both its tables are restored completely, from one timestamp and under their own names.
The tables of any other link are a *torn pair*: the child may have rows whose parents are missing.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import NamedTuple

from pytikv.model.schema.catalog.links import Link
from pytikv.model.schema.catalog.row import CatalogRow, is_catalog
from pytikv.model.storage.location import TableLocation

Values = Mapping[bytes, bytes | None]
"""Catalog rows by their keys."""


class Pair(NamedTuple):
    """A child table and a parent table that a foreign key connects."""

    child: TableLocation
    parent: TableLocation


def torn_pairs(
    tables: Iterable[tuple[TableLocation, bytes | None]], is_whole: Callable[[TableLocation], bool]
) -> set[Pair]:
    """Return the child-parent pairs that may have orphans after a restore, because a table is not restored fully.

    `tables` has the location and the encoded catalog row of each restored table. `is_whole` returns True for a table
    that is restored completely.
    """
    pairs: set[Pair] = set()
    for place, value in tables:
        row = CatalogRow.decode(value)
        pairs.update(Pair(place, link.target.place) for link in row.links_of(place))
        pairs.update(Pair(child, place) for child in row.children)
    return {pair for pair in pairs if not all(map(is_whole, pair))}


def removed_links(place: TableLocation, before: bytes | None, after: bytes | None) -> list[Link]:
    """Return the foreign keys that the table loses if the catalog row `after` replaces `before`."""
    kept = CatalogRow.decode(after).links_of(place)
    return [link for link in CatalogRow.decode(before).links_of(place) if not link.among(kept)]


def before_restore(pairs: Collection[Pair], values: Values, now: int) -> dict[bytes, bytes]:
    """Return the catalog rows to write before a restore, so that no link of `pairs` stays ready.

    `values` has the current catalog rows that may be changed.
    """
    rows = _decoded(pairs, values)
    for child, parent in pairs:
        if child in rows:
            _distrust(rows[child], parent, now, is_new=False)
        elif parent in rows:
            rows[parent].children.discard(child)
    return _changed(rows, values)


def after_restore(pairs: Collection[Pair], values: Values, now: int) -> dict[bytes, bytes]:
    """Return the catalog rows to write after a restore, for the child-parent `pairs` that may have orphans.

    Their links become unchecked, and each parent's row lists its child again. `values` has the restored catalog rows.
    """
    rows = _decoded(pairs, values)
    for child, parent in pairs:
        if child not in rows:
            continue
        # A parent without a catalog row has no writers yet. The child's next writer creates that row.
        children = rows[parent].children if parent in rows else set()
        _distrust(rows[child], parent, now, is_new=child not in children)
        if any(link.target.place == parent for link in rows[child].links_of(child)):
            children.add(child)
        else:
            children.discard(child)
    return _changed(rows, values)


def _distrust(row: CatalogRow, parent: TableLocation, now: int, *, is_new: bool) -> None:
    row.distrust(now, lambda link: link.target.place == parent, is_new=is_new)


def _decoded(pairs: Collection[Pair], values: Values) -> dict[TableLocation, CatalogRow]:
    stored = {place: values.get(place.catalog_key) for pair in pairs for place in pair}
    return {place: CatalogRow.decode(value) for place, value in stored.items() if is_catalog(value)}


def _changed(rows: Mapping[TableLocation, CatalogRow], values: Values) -> dict[bytes, bytes]:
    by_key = {place.catalog_key: row for place, row in rows.items()}
    return {key: row.encode() for key, row in by_key.items() if row != CatalogRow.decode(values[key])}
