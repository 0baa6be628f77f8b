"""Keep the reviews of a table when a restore replaces the table and its description. No I/O."""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from typing import Any, Final

from pytikv.model.catalog.row import CatalogRow, is_catalog
from pytikv.model.description.stored_form import decode, with_releases
from pytikv.model.errors import SchemaError
from pytikv.model.inferred.description.releases import Releases
from pytikv.model.storage.place import Place

_KEPT: Final = "reviews"
"""The member of the catalog row that has the releases while a restore runs, in case it is interrupted."""


def set_aside(place: Place, values: Mapping[bytes, bytes]) -> tuple[Mapping[str, Any], dict[bytes, bytes]]:
    """Return the releases of a table if any has a review, and the changes that keep them in its catalog row."""
    catalog, description = values.get(place.catalog_key), values.get(place.description_key)
    if not is_catalog(catalog):
        return {}, {}
    row = CatalogRow.decode(catalog)
    if _KEPT not in row.unknown and description is not None:
        with contextlib.suppress(SchemaError):
            releases = Releases.of(decode(description, place))
            if any(one.accepted for one in releases.known):
                row.unknown[_KEPT] = releases.encode()
                return row.unknown[_KEPT], {place.catalog_key: row.encode()}
    return row.unknown.get(_KEPT, {}), {}


def with_reviews(place: Place, description: bytes, replaced: Mapping[str, Any]) -> bytes:
    """Add the reviews that `set_aside` has returned to a restored description. A damaged description is unchanged."""
    try:
        stored = decode(description, place)
        saved = Releases.of(stored)
        releases = saved.after_restore(Releases.of(stored._replace(releases=replaced)))
    except SchemaError:
        return description
    if releases == saved:
        return description
    return with_releases(description, {**stored.releases, **releases.encode()})
