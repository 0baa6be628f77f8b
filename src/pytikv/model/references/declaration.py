"""Validate the argument `refs` of a table. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final, Literal, NamedTuple, Protocol

from pytikv.model.errors import SchemaError, shown
from pytikv.model.schema.catalog.index_forms import key_types, names_of
from pytikv.model.schema.catalog.links import CASCADE, RESTRICT, SET_NULL, Link, Target
from pytikv.model.schema.definition.rules import finds_children
from pytikv.model.storage.table_schema import DeclaredTable, check_name

if TYPE_CHECKING:
    from pytikv.model.rows.by_key import Rows

OnDelete = Literal["restrict", "cascade", "set_null"]

_INEXACT_TYPES: Final = frozenset({"float", "decimal", "tuple"})
"""Equal values of these types can have different stored keys."""


class AnyTable(Protocol):
    """The attributes of `Table` that this package uses. Importing `Table` itself would create a cycle."""

    schema: DeclaredTable
    rows: Rows[Any]


class Ref:
    """A reference to the key of a parent table, as in `refs={"author": Ref(users, on_delete="cascade")}`.

    Args:
        parent: The table. A name stands for this table, or for one with the same prefix that is declared later.
        on_delete: What a delete of the parent row does if rows refer to it. "restrict" raises ReferenceViolation,
            "cascade" deletes these rows, and "set_null" sets their field to None.
    """

    __slots__ = ("on_delete", "parent")

    def __init__(self, parent: AnyTable | str, on_delete: OnDelete = "restrict") -> None:
        if isinstance(parent, str):
            check_name(parent)
        elif not isinstance(getattr(parent, "schema", None), DeclaredTable):
            raise SchemaError(f"Ref needs a table or the name of one, not {shown(parent)}")
        if on_delete not in (RESTRICT, CASCADE, SET_NULL):
            raise SchemaError(f"on_delete must be 'restrict', 'cascade' or 'set_null', not {on_delete!r}")
        self.parent = parent
        self.on_delete: OnDelete = on_delete

    def __repr__(self) -> str:
        return f"Ref({parent_name(self)!r}, on_delete={self.on_delete!r})"


Refs = Mapping[str, Ref] | Mapping[tuple[str, ...], Ref] | Mapping[str | tuple[str, ...], Ref]
"""References by their field, or by a tuple of fields."""


class Reference(NamedTuple):
    """A validated foreign key: the `fields` of `child` hold a key of `parent`, unless one of them is None."""

    child: AnyTable
    fields: tuple[str, ...]
    parent: AnyTable
    on_delete: str

    @property
    def link(self) -> Link:
        """This foreign key in the form that the catalog stores."""
        rows, parent = self.child.rows, self.parent.schema
        names = tuple(tuple(names_of(field, rows.records, rows.codec.renamed)) for field in self.fields)
        target = Target(parent.place, tuple(part.is_descending for part in parent.key), parent.shards)
        return Link(self.child.schema.place, self.fields, names, target, self.on_delete)


def parent_name(ref: Ref) -> str:
    """Return the name of the parent table."""
    return ref.parent if isinstance(ref.parent, str) else ref.parent.schema.name


def nullable_fields(rows: Rows[Any], fields: tuple[str, ...]) -> list[str]:
    """Return those of `fields` that `set_null` clears: the ones that allow None and are not in the primary key."""
    free = [field for field in fields if field not in rows.schema.key_fields]
    return [field for field in free if type(None) in (rows.records.classes_of(field) or ())]


def checked_refs(refs: object, rows: Rows[Any]) -> dict[tuple[str, ...], Ref]:
    """Validate `refs` against the child table, and return it keyed by tuples of fields. Raises SchemaError."""
    table = rows.schema.name
    if not isinstance(refs, Mapping):
        raise SchemaError(f"table {table!r}: refs must be a dict such as {{'author': Ref(users)}}, not {shown(refs)}")
    checked: dict[tuple[str, ...], Ref] = {}
    for spec, ref in refs.items():
        fields = spec if isinstance(spec, tuple) else (spec,)
        fault = "is declared twice" if fields in checked else _fault_of_child(rows, fields, ref)
        if fault:
            raise _refusal(table, fields, fault)
        checked[fields] = ref
    return checked


def _fault_of_child(rows: Rows[Any], fields: tuple[str, ...], ref: object) -> str:
    schema, records = rows.schema, rows.records
    if not isinstance(ref, Ref):
        return f"must be a Ref, such as Ref(users), not {shown(ref)}"
    if not fields or not records.fields.keys() >= set(fields):
        return f"must consist of fields of {records.cls.__name__}: {', '.join(records.fields)}"
    if schema.is_text:
        return "cannot be enforced with text keys, because software without pytikv may write such tables"
    has_index = any(finds_children(index, fields) for index in schema.indexes.values())
    if not has_index and schema.key_fields[: len(fields)] != fields:
        return f"needs a key or an index of all rows that begins with its fields: add index=[{_spec(fields)}]"
    if ref.on_delete == SET_NULL and not nullable_fields(rows, fields):
        return "has on_delete='set_null', so it needs a field that may be None and is not part of the key"
    return ""


def refusal_of(reference: Reference) -> SchemaError | None:
    """Return an error if the parent table or its key is unsuitable for `reference`, and otherwise None."""
    if fault := _fault_of_parent(reference):
        return _refusal(reference.child.schema.name, reference.fields, fault)
    return None


def _fault_of_parent(reference: Reference) -> str:
    child, parent = reference.child.rows, reference.parent.rows
    table, key = f"table {parent.schema.name!r}", parent.schema.key_fields
    if parent.schema.is_text:
        return f"cannot refer to {table}, because it has text keys, so software without pytikv may write it"
    if parent.schema.expires is not None:
        return f"cannot refer to {table}, because its rows expire without a delete"
    if len(key) != len(reference.fields):
        return f"needs one field for each part of the key of {table}: {', '.join(key)}"
    for field, part in zip(reference.fields, key, strict=True):
        wanted, found = key_types(parent.records.classes_of(part)), key_types(child.records.classes_of(field))
        if len(wanted) != 1 or wanted[0] in _INEXACT_TYPES:
            return f"cannot refer to {part!r} of {table}, which needs a single type other than float, Decimal or tuple"
        if found != wanted:
            return f"needs the same type in {field!r} as in {part!r} of {table}: {wanted[0]}"
    return ""


def _refusal(table: str, fields: tuple[str, ...], fault: str) -> SchemaError:
    return SchemaError(f"table {table!r}: the reference {_spec(fields)} {fault}")


def _spec(fields: tuple[str, ...]) -> str:
    """Format `fields` as the source code for an argument of `Table`."""
    return repr(fields[0] if len(fields) == 1 else fields)
