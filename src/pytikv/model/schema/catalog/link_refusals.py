"""The errors for operations that a stored foreign key forbids. No I/O.

`references.declaration` has the errors for invalid declarations, and docs/reference/queries.md lists both.
"""

from pytikv.model.errors import SchemaError
from pytikv.model.schema.catalog.links import Link


def _reference(link: Link) -> str:
    return f"the reference {link.name!r} of table {link.child.name!r}"


def expiring_parent(link: Link) -> SchemaError:
    """Return the error for a table that has `expires` and is the parent of `link`."""
    return SchemaError(
        f"the rows of table {link.target.place.name!r} cannot expire, because {_reference(link)} refers to them: "
        "remove expires, or remove the reference with a migration"
    )


def no_index(link: Link) -> SchemaError:
    """Return the error for deleting a parent row while the child table has no ready index for `link`."""
    return SchemaError(
        f"rows of table {link.target.place.name!r} cannot be deleted, because {_reference(link)} has no index that "
        "is ready: build one with pytikv table build-index, or with pytikv schema apply if the table has migrations"
    )


def needed_index(link: Link, index: str) -> SchemaError:
    """Return the error for dropping the only index that finds the child rows of `link`."""
    return SchemaError(
        f"index {index!r} was not dropped, because {_reference(link)} needs it: first build another index that "
        "begins with its fields, or remove the reference with a migration"
    )


class ParentInUse(SchemaError):
    """Existing child rows prevent a truncate or drop. The command line has a separate exit code for this."""

    code = SchemaError.code


def parent_in_use(link: Link, done: str) -> SchemaError:
    """Return the error for emptying a table that child rows refer to. `done` is "truncated" or "dropped"."""
    child, parent = link.child.name, link.target.place.name
    first = "delete the children" if link.child == link.target.place else f"empty table {child!r}"
    return ParentInUse(
        f"table {parent!r} was not {done}, because {_reference(link)} refers to its rows: first {first}, set "
        f"{link.name!r} to None in its rows, or remove the reference with a migration"
    )
