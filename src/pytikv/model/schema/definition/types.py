"""The types in a stored schema. No I/O.

They are the JSON Schemas of `field_types`, without fingerprints, and each is complete in itself:

{"type": "object", "$id": "Node", "properties": ...}   a record, defined where it is used; see `fields`
{"$ref": "Node"}                                       the nearest enclosing record of this name
"title"                                                the name of an enumeration or a named tuple, for readers only
"""

import json
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from pytikv.model.schema.definition.field_types import NULL, scalar_in

Type = Mapping[str, Any]

ANY: Final[Type] = {}
TEXT: Final[Type] = {"type": "string"}


def arms_of(type_: Type) -> list[Type]:
    """Return the alternatives of a type."""
    return list(type_.get("anyOf", [type_]))


def is_record(arm: Type) -> bool:
    """Return True if an alternative defines a record."""
    return "properties" in arm


def is_nullable(type_: Type) -> bool:
    """Return True if None is one of the alternatives of a type."""
    return NULL in arms_of(type_)


def kind_of(arm: Type) -> str:
    """Return how `arm` is stored: a scalar's name, "record", "tuple of N", "list", "dict", "None" or "any"."""
    if "enum" in arm:
        return type(arm["enum"][0]).__name__
    if is_record(arm) or "$ref" in arm:
        return "record"
    if "prefixItems" in arm:
        return f"tuple of {len(arm['prefixItems'])}"
    if scalar := scalar_in(arm):
        return scalar.name
    return {"array": "list", "object": "dict", "null": "None"}.get(arm.get("type", ""), "any")


def choice(values: Iterable[Any]) -> Type:
    """Return the type that allows only these values. It has one alternative for each of their classes."""
    return union({"enum": [value]} for value in values)


def union(types: Iterable[Type]) -> Type:
    """Return the type that allows the values of all `types`. Their order does not matter.

    >>> union([NULL, {"enum": ["b"]}, {"enum": ["a"]}])
    {'anyOf': [{'enum': ['a', 'b']}, {'type': 'null'}]}
    """
    arms: list[Type] = []
    literals: dict[str, set[Any]] = {}
    for arm in (arm for one in types for arm in arms_of(one)):
        if arm.keys() == {"enum"}:
            literals.setdefault(kind_of(arm), set()).update(arm["enum"])
        elif arm not in arms:
            arms.append(arm)
    arms += [{"enum": sorted(values)} for values in literals.values()]
    if ANY in arms or not arms:
        return ANY
    if len(arms) == 1:
        return arms[0]
    return {"anyOf": sorted(arms, key=_order)}


def _order(arm: Type) -> tuple[bool, str, str]:
    # A record keeps its place when its fields change.
    return arm == NULL, kind_of(arm), json.dumps(outline(arm), sort_keys=True)


def inner_types(arm: Type) -> list[Type]:
    """Return the types of the elements of a container. For a dict, these are its keys and its values."""
    if "prefixItems" in arm:
        return list(arm["prefixItems"])
    if "items" in arm:
        return [arm["items"]]
    if "additionalProperties" in arm:
        return [arm.get("x-keys", TEXT), arm["additionalProperties"]]
    return []


def arms_within(type_: Type) -> list[Type]:
    """Return the alternatives of a type and of its containers' elements."""
    found = arms_of(type_)
    for arm in found:
        found += [one for inner in inner_types(arm) for one in arms_of(inner)]
    return found


def with_inner_types(arm: Type, inner: list[Type]) -> Type:
    """Return a container with other types of elements; see `inner_types`."""
    if "prefixItems" in arm:
        return {**arm, "prefixItems": inner}
    if "items" in arm:
        return {**arm, "items": inner[0]}
    if "additionalProperties" not in arm:
        return arm
    changed = {**arm, "x-keys": inner[0], "additionalProperties": inner[1]}
    if inner[0] == TEXT:
        del changed["x-keys"]
    return changed


def map_records(type_: Type, change: Callable[[Type], Type]) -> Type:
    """Return `type_` with `change` applied to each record and `$ref`, also in containers but not inside records."""
    if "anyOf" in type_:
        return union(map_records(arm, change) for arm in type_["anyOf"])
    if kind_of(type_) == "record":
        return change(type_)
    return with_inner_types(type_, [map_records(inner, change) for inner in inner_types(type_)])


def record_name(arm: Type) -> str:
    """Return the name of the record that an alternative defines or refers to."""
    return str(arm.get("$id") or arm.get("$ref", ""))


def outline(type_: Type) -> Type:
    """Return `type_` with each record replaced by a `$ref` to its name."""
    return map_records(type_, lambda arm: {"$ref": record_name(arm)})
