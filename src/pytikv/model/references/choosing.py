"""Choose the reference that `with_related`, `with_children` or `Has` follows. No I/O."""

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
    fitting = _references(child, parent)
    if not fitting:
        raise SchemaError(
            f"{table} has no reference to table {parent.name!r}. with_related reads a table that this one names in "
            "refs=, and with_children a table that names this one"
        )
    chosen = [one for one in fitting if via in (None, one.fields)]
    if len(chosen) == 1:
        return chosen[0]
    choices = " or ".join(map(_spelled_via, fitting))
    if chosen:
        raise SchemaError(f"{table} has several references to table {parent.name!r}: pass {choices}")
    raise SchemaError(f"{table} does not refer to table {parent.name!r} by {', '.join(via or ())}: pass {choices}")


def reference_either_way(
    own: TableSchema,
    own_relations: Relations | None,
    other: TableSchema,
    other_relations: Relations | None,
    via: tuple[str, ...] | None,
    is_parent: bool | None,
) -> tuple[Reference, bool]:
    """Return the only reference between two tables, and whether `other` is its parent. Raises SchemaError."""
    fitting = [(one, True) for one in _references(own_relations, other)]
    fitting += [(one, False) for one in _references(other_relations, own)]
    tables = f"tables {own.name!r} and {other.name!r}"
    if not fitting:
        raise SchemaError(f"{tables} have no reference between them: Has needs one to name the other in refs=")
    chosen = [(one, up) for one, up in fitting if via in (None, one.fields) and is_parent in (None, up)]
    if len(chosen) == 1:
        return chosen[0]

    has_both_directions = len({up for _, up in fitting}) > 1
    choices = [_spelled_via(one) + (f", is_parent={up}" if has_both_directions else "") for one, up in fitting]
    problem = "several references that fit" if chosen else "no such reference"
    raise SchemaError(f"{tables} have {problem}: pass {' or '.join(choices)}")


def _references(child: Relations | None, parent: TableSchema) -> list[Reference]:
    return [] if child is None else [one for one in child.outgoing if one.parent.schema.place == parent.place]


def _spelled_via(reference: Reference) -> str:
    return f"via={reference.fields[0] if len(reference.fields) == 1 else reference.fields!r}"
