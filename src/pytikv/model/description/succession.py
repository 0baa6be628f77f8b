"""Decide whether a write of a release replaces the stored description. No I/O.

`apply` always replaces it. A mere write does so only for a release that is plainly the next one, and only once. So two
releases that run side by side do not take turns, and `plan` still sees every difference that needs a decision.
"""

from __future__ import annotations

import dataclasses

from pytikv.model.description.stored_form import Stored, digest_of
from pytikv.model.description.value import Description

__all__ = ["is_other_table", "is_successor"]


def is_other_table(stored: Description, declared: Description) -> bool:
    """Tell whether two descriptions differ in how rows are found or encoded, as if only the name were the same."""
    return (stored.key, stored.shards, stored.codec) != (declared.key, declared.shards, declared.codec)


def is_successor(stored: Stored, declared: Description) -> bool:
    """Tell whether a declaration only adds to the stored description or upgrades its rows, and was never stored."""
    old = stored.description
    if digest_of(declared) in stored.earlier or declared.version < old.version:
        return False
    kept = dataclasses.replace(
        old,
        version=declared.version,
        upgrades=declared.upgrades,
        compress=declared.compress,
        indexes={**declared.indexes, **old.indexes},
        properties={**declared.properties, **old.properties},
        expires=old.expires or declared.expires,
        revision=old.revision or declared.revision,
        ids=old.ids or declared.ids,
        descriptor=declared.descriptor,
    )
    if any(version >= old.version for version in declared.upgrades):
        # An upgrade function may change the fields in any way.
        return not is_other_table(old, declared) and (kept.groups, kept.expires) == (declared.groups, declared.expires)
    optional = {name: field for name, field in declared.fields.items() if not field.is_required}
    definitions = {**declared.definitions, **old.definitions}
    return declared == dataclasses.replace(kept, fields={**optional, **old.fields}, definitions=definitions)
