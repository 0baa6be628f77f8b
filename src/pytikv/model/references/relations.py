"""The graph of foreign keys between the tables that this process declares. No I/O.

A child table holds strong references to its parents, and a parent only weak ones to its children. A parent that is
declared twice, or unpickled, finds its children through the latest declaration of each table.
"""

# ruff: noqa: SLF001 (the objects of this one class connect each other)
from __future__ import annotations

import functools
import itertools
import weakref
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from pytikv.model.errors import SchemaError
from pytikv.model.references.declaration import AnyTable, Ref, Reference, parent_name, refusal_of
from pytikv.model.schema.catalog.write_plans import Declaration
from pytikv.model.storage.location import TableLocation
from pytikv.model.storage.table_schema import DeclaredTable

if TYPE_CHECKING:
    # `schema status` imports this module, and needs no rows.
    from pytikv.model.rows.by_key import Rows

_numbers: Final = itertools.count()
_declared: Final[weakref.WeakValueDictionary[int, Relations]] = weakref.WeakValueDictionary()
"""The relations of all tables, in the order of their declaration."""


class Relations:
    """The references from and to one table: `table.references`."""

    rows: Rows[Any]
    """The table's rows, from `connect` on."""

    def __init__(self, table: AnyTable) -> None:
        self._table = weakref.ref(table)
        self._resolved: dict[tuple[str, ...], Reference] = {}
        self.children: weakref.WeakValueDictionary[TableLocation, Relations] = weakref.WeakValueDictionary()
        """The tables that declare a reference to this one."""

    def connect(self, rows: Rows[Any], refs: Mapping[tuple[str, ...], Ref]) -> None:
        """Connect the table to its parents, and to earlier tables that name it as their parent. Raises SchemaError."""
        self.rows = rows
        self._refs = refs
        self._awaited = {ref.parent for ref in refs.values() if isinstance(ref.parent, str)} - {rows.schema.name}
        """The parents given by name that may still be declared. Until then, an earlier table of that name stands in."""

        if self._refusal() is not None:
            from pytikv.introspection import collector

            # A table that is found by its name may be unused, and not collected yet.
            collector.collect()
            if (error := self._refusal()) is not None:
                raise error
        for child, reference, parent in self._connections():
            child._connect(reference, parent)
            if parent is self:
                child._awaited.discard(rows.schema.name)
        self.rows.catalog.declaration.children_by_name = functools.partial(children_of, rows.schema.place)
        _declared[next(_numbers)] = self

    @property
    def outgoing(self) -> list[Reference]:
        """The references that the table declares. Raises SchemaError if a parent was named and never declared."""
        for fields, ref in self._refs.items():
            if fields not in self._resolved:
                raise SchemaError(
                    f"table {self.rows.schema.name!r} refers to table {parent_name(ref)!r}, which this process has "
                    "not declared with the same prefix: import it, or correct the name"
                )
        return [self._resolved[fields] for fields in self._refs]

    def family(self) -> list[AnyTable]:
        """Return all tables that foreign keys connect with this one, directly or not, in the order of declaration.

        The table itself is among them, unless it was garbage collected.
        """
        found: list[Relations] = [self]
        for one in found:
            place = one.rows.schema.place
            relatives = {link.target.place for link in one.rows.catalog.declaration.parents} | set(children_of(place))
            known = {other.rows.schema.place for other in found}
            found += filter(None, map(declared_at, sorted(relatives - known)))
        return [table for one in _all() if one in found and (table := one._table()) is not None]

    def _refusal(self) -> SchemaError | None:
        return next(filter(None, [refusal_of(reference) for _, reference, _ in self._connections()]), None)

    def _connections(self) -> list[tuple[Relations, Reference, Relations]]:
        """Return (child, reference, parent) for each foreign key whose two tables exist now that this one does."""
        schema = self.rows.schema
        ends = [(self, fields, self._parent_of(ref)) for fields, ref in self._refs.items()]
        for other in _all():
            if schema.name in other._awaited and other.rows.schema.prefix == schema.prefix:
                ends += [(other, fields, self) for fields, ref in other._refs.items() if ref.parent == schema.name]
        found = []
        for child, fields, parent in ends:
            if parent and (child_table := child._table()) and (parent_table := parent._table()):
                reference = Reference(child_table, fields, parent_table, child._refs[fields].on_delete)
                found.append((child, reference, parent))
        return found

    def _parent_of(self, ref: Ref) -> Relations | None:
        if not isinstance(ref.parent, str):
            return _relations_of(ref.parent)
        if ref.parent == self.rows.schema.name:
            return self
        return declared_at(self.rows.schema.place._replace(name=ref.parent))

    def _connect(self, reference: Reference, parent: Relations) -> None:
        self._resolved[reference.fields] = reference
        parent.children[self.rows.schema.place] = self
        self.rows.catalog.add_link(reference.link, parent.rows.catalog)
        for bound in parent.rows.bindings.all():
            bound.catalog.forget_write_plan()


def declared_at(place: TableLocation) -> Relations | None:
    """Return the relations of the latest table that this process has declared at `place`, or None."""
    for one in reversed(_all()):
        if (one.rows.schema.name, one.rows.schema.prefix) == (place.name, place.prefix):
            return one
    return None


def declared_tables() -> list[AnyTable]:
    """Return all tables that this process declares."""
    return [table for one in _all() if (table := one._table()) is not None]


def program_tables() -> list[AnyTable]:
    """Return the tables that the application declares, without those that are declared inside migrations."""
    # This import loads OpenSSL, which the declaration of a table does not need.
    from pytikv.jobs.source_modules import source_of

    return [table for table in declared_tables() if source_of(table.rows.records.cls.__module__) is None]


def children_of(parent: TableLocation) -> dict[TableLocation, Declaration]:
    """Return the tables whose latest declaration has a foreign key to the table at `parent`."""
    latest = {one.rows.schema.place: one.rows.catalog.declaration for one in _all()}
    return {place: one for place, one in latest.items() if any(link.target.place == parent for link in one.parents)}


def _all() -> list[Relations]:
    # `valuerefs` copies, so another thread may declare a table meanwhile.
    found = [reference() for reference in _declared.valuerefs()]
    return [one for one in found if one is not None and one._table() is not None]


def _relations_of(table: AnyTable) -> Relations:
    found = getattr(table, "references", None)
    if not isinstance(found, Relations):
        raise SchemaError(f"the reflected table {table.schema.name!r} cannot be a parent: declare it with its class")
    return found


# --- choosing ---------------------------------------------------------------------------------------------------------
# Choose the reference that `with_related`, `with_children` or `Has` follows.


def reference_between(child: Relations | None, parent: DeclaredTable, via: tuple[str, ...] | None) -> Reference:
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
    own: DeclaredTable,
    own_relations: Relations | None,
    other: DeclaredTable,
    other_relations: Relations | None,
    via: tuple[str, ...] | None,
    is_parent: bool | None,
) -> tuple[Reference, bool]:
    """Return the only reference between two tables, and whether `other` is its parent. Raises SchemaError."""
    fitting = [(one, True) for one in _references(own_relations, other)]
    fitting += [(one, False) for one in _references(other_relations, own)]
    tables = f"tables {own.name!r} and {other.name!r}"
    if not fitting:
        raise SchemaError(
            f"{tables} have no reference between them, which Has needs: declare it with refs= in the child table"
        )
    chosen = [(one, up) for one, up in fitting if via in (None, one.fields) and is_parent in (None, up)]
    if len(chosen) == 1:
        return chosen[0]

    has_both_directions = len({up for _, up in fitting}) > 1
    choices = [_spelled_via(one) + (f", is_parent={up}" if has_both_directions else "") for one, up in fitting]
    problem = "several references that fit" if chosen else "no such reference"
    raise SchemaError(f"{tables} have {problem}: pass {' or '.join(choices)}")


def _references(child: Relations | None, parent: DeclaredTable) -> list[Reference]:
    return [] if child is None else [one for one in child.outgoing if one.parent.schema.place == parent.place]


def _spelled_via(reference: Reference) -> str:
    return f"via={reference.fields[0] if len(reference.fields) == 1 else reference.fields!r}"
