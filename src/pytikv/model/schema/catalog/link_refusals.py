"""What is refused because of a stored link. `references.declaration` has what is refused in a declaration. No I/O.

docs/reference/queries.md has both in one list.
"""

from __future__ import annotations

from pytikv.model.errors import SchemaError
from pytikv.model.schema.catalog.links import Link


def _reference(link: Link) -> str:
    return f"the reference {link.name!r} of table {link.child.name!r}"


def expiring_parent(link: Link) -> SchemaError:
    """A table with `expires` is a parent."""
    return SchemaError(
        f"the rows of table {link.target.place.name!r} cannot expire, because {_reference(link)} needs them: remove "
        "expires, or remove the reference with a migration"
    )


def no_index(link: Link) -> SchemaError:
    """A parent row is deleted, and its children cannot be found."""
    return SchemaError(
        f"rows of table {link.target.place.name!r} cannot be deleted, because {_reference(link)} has no index that "
        "is ready: build one with pytikv table build-index, or with pytikv schema apply if the table has migrations"
    )


def needed_index(link: Link, index: str) -> SchemaError:
    """The only index of a link is dropped."""
    return SchemaError(
        f"index {index!r} was not dropped, because {_reference(link)} needs it: first build another index that "
        "begins with its fields, or remove the reference with a migration"
    )


class ParentInUse(SchemaError):
    """The stored rows forbid a job, and not the declaration. Commands have another exit code for that."""

    code = SchemaError.code


def parent_in_use(link: Link, done: str) -> SchemaError:
    """A table is truncated or dropped, and rows refer to it. `done` is the participle."""
    child, parent = link.child.name, link.target.place.name
    first = "delete the children" if link.child == link.target.place else f"empty table {child!r}"
    return ParentInUse(
        f"table {parent!r} was not {done}, because {_reference(link)} refers to its rows: first {first}, set "
        f"{link.name!r} to None in its rows, or remove the reference with a migration"
    )
