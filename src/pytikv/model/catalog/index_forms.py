"""What the stored keys of a table depend on, as the catalog notes it. No I/O.

Entries of an index fit only the declaration that they were written for. If a field becomes unique or a float becomes a
Decimal, the index keeps its name, but queries would not find the old entries. So the catalog stores the *form* of the
rows and of each index, to compare them with later declarations.

A field of another name is taken for the same one if the class does not have the old name any more, and if the two have
a stored name in common where these are known: it was renamed. The condition of a partial index is unknown, so a change
of it is not noticed.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from pytikv.model.records.classes import Records
from pytikv.model.records.fields import is_flat
from pytikv.model.records.scalars import SCALARS
from pytikv.model.storage.table_schema import IndexSchema, Part, TableSchema

__all__ = ["Form", "described_index", "difference", "index_form", "row_form", "widened"]

Form = Mapping[str, Any]
"""JSON values by name. Those of the default are left out: false, 0 and empty lists."""

_TYPES: Final = {scalar.cls: scalar.key_name for scalar in SCALARS} | {tuple: "tuple"}
"""The types of a tuple's parts. A class comes before its base class."""


def row_form(schema: TableSchema, records: Records[Any]) -> Form:
    """Return the form of a table's rows."""
    return _given({**_parts(schema, schema.key, records), "shards": schema.shards})


def index_form(schema: TableSchema, index: IndexSchema, records: Records[Any], renamed: Mapping[str, str]) -> Form:
    """Return the form of an index."""
    is_computed = not records.fields.keys() >= set(index.fields)
    names = [
        sorted({field, records.wire_names.get(field, field), *(old for old, new in renamed.items() if new == field)})
        for field in index.fields
    ]
    return _given(
        {
            **_parts(schema, index.parts, records),
            "unique": index.is_unique,
            "covers": sorted(index.covering),
            "each": index.each is not None,
            "partial": index.where is not None,
            "elements": index.each is not None and index.fields.index(index.each) + 1,
            "computed": is_computed,
            "names": not is_computed and records.kind != "protobuf" and names,
        }
    )


def described_index(
    name: str, form: Form | None, schema: TableSchema, records: Records[Any], renamed: Mapping[str, str]
) -> IndexSchema | str:
    """Return the index that a stored form describes, or the reason why a class cannot compute its entries."""
    if not form:
        return "the catalog does not describe it"
    if form.get("partial") or form.get("computed"):
        return "it has a condition or a property"
    parts = tuple(Part(renamed.get(one.lstrip("-"), one.lstrip("-")), one.startswith("-")) for one in form["fields"])
    covering = tuple(renamed.get(one, one) for one in form.get("covers", ()))
    for field in (*(part.field for part in parts), *covering):
        if field not in records.fields:
            return f"the writer's class has no field {field!r}"
    if not all(is_flat(records.fields[field].hint) for field in covering):
        return "it covers a nested field"  # this class may know only a part of the value
    elements = form.get("elements", len(parts) == 1)
    if form.get("each") and not elements:
        return "the catalog does not say which field has the elements"
    each = parts[elements - 1].field if form.get("each") else None
    index = IndexSchema(name, parts, bool(form.get("unique")), covering, None, each)
    stored, own = form.get("types", []), _parts(schema, parts, records).get("types", [])
    if list(map(bool, stored)) != list(map(bool, own)) or not _fits("types", stored, own, records.fields.__contains__):
        return f"its types are {_shown(stored)}, and those in the writer's class {_shown(own)}"
    return index


def _given(form: dict[str, Any]) -> Form:
    return {name: value for name, value in form.items() if value}


def _parts(schema: TableSchema, parts: Sequence[Part], records: Records[Any]) -> dict[str, Any]:
    fields = [f"-{part.field}" if part.is_descending else part.field for part in parts]
    if schema.is_text:
        return {"fields": fields}  # in text keys, values of all types are text
    return {"fields": fields, "types": ["|".join(_types(records.classes_of(part.field))) for part in parts]}


def _types(classes: Iterable[type] | None) -> list[str]:
    """Return the types that values of these classes have in keys. Empty: unknown."""
    found: set[str] = set()
    for cls in classes or ():
        if issubclass(cls, enum.Enum):
            found.update(_types({type(member.value) for member in cls}))
        elif cls is not type(None):
            found.add(next((name for kind, name in _TYPES.items() if issubclass(cls, kind)), ""))
    if "float" in found:
        found.discard("integer")  # keys hold whole numbers of float fields as floats
    return [] if "" in found else sorted(found)


def difference(stored: Form, declared: Form, has_field: Callable[[str], bool]) -> str:
    """Describe how a declaration differs from a stored form. Empty: not at all.

    `has_field` tells whether the class has a field or property of some name.
    """
    for name in ("fields", "types", "unique", "covers", "each", "partial", "shards"):
        old, new = stored.get(name), declared.get(name)
        if old != new and not _fits(name, old or [], new or [], has_field):
            return f"{name}: {_shown(old)}, now {_shown(new)}"
    if any(
        set(one).isdisjoint(other)
        for one, other in zip(stored.get("names", ()), declared.get("names", ()), strict=False)
    ):
        return f"fields: {_shown(stored['fields'])}, now {_shown(declared['fields'])}"
    return ""


def widened(stored: Form, declared: Form) -> Form:
    """Return a stored form with the types of a declaration that fits it, and the members that older releases omit."""
    stored = {**stored, **{name: declared[name] for name in ("elements", "computed") if name in declared}}
    if "names" in declared:
        known = stored.get("names") or [[field.lstrip("-")] for field in stored["fields"]]
        stored["names"] = [sorted({*one, *other}) for one, other in zip(known, declared["names"], strict=True)]
    old, new = stored.get("types"), declared.get("types")
    if old == new or not old or not new:
        return stored
    pairs = zip(old, new, strict=True)
    both = ["|".join(sorted({*one.split("|"), *other.split("|")})) if one and other else "" for one, other in pairs]
    return {**stored, "types": both}


def _fits(name: str, old: Any, new: Any, has_field: Callable[[str], bool]) -> bool:
    """Tell whether different lists of a form have the same meaning."""
    if name not in ("fields", "types", "covers") or len(old) != len(new):
        return False
    if name == "covers":
        return all(one in new or not has_field(one) for one in old)
    pairs = zip(old, new, strict=True)
    if name == "types":
        return all(not one or not other or set(one.split("|")) & set(other.split("|")) for one, other in pairs)
    return all(one == other or _is_renamed(one, other, has_field) for one, other in pairs)


def _is_renamed(old: str, new: str, has_field: Callable[[str], bool]) -> bool:
    return old.startswith("-") == new.startswith("-") and not has_field(old.lstrip("-"))


def _shown(value: Any) -> str:
    return ", ".join(value) if isinstance(value, list) else str(value or "none")
