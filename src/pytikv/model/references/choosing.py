"""Choose the reference that `with_related` or `with_children` follows. No I/O."""

from __future__ import annotations

from pytikv.model.errors import SchemaError
from pytikv.model.references.declaration import Reference
from pytikv.model.references.relations import Relations
from pytikv.model.storage.table_schema import TableSchema


def reference_between(child: Relations | None, parent: TableSchema, via: tuple[str, ...] | None) -> Reference:
    """Return a child's only reference to a parent, or the one with the fields `via`. Raises SchemaError."""
    if child is None:
        raise SchemaError("related rows need the child table with its class and refs=, not a reflected one")
    table = f"table {child.rows.schema.name!r}"
    fitting = [one for one in child.outgoing if one.parent.schema.place == parent.place]
    if not fitting:
        raise SchemaError(
            f"{table} has no reference to table {parent.name!r}. with_related reads a table that this one names in "
            "refs=, and with_children a table that names this one"
        )
    chosen = [one for one in fitting if via in (None, one.fields)]
    if len(chosen) == 1:
        return chosen[0]
    choices = " or ".join(f"via={one.fields[0] if len(one.fields) == 1 else one.fields!r}" for one in fitting)
    if chosen:
        raise SchemaError(f"{table} has several references to table {parent.name!r}: pass {choices}")
    raise SchemaError(f"{table} does not refer to table {parent.name!r} by {', '.join(via or ())}: pass {choices}")
