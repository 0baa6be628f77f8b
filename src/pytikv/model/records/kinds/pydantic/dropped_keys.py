"""Finds the keys that pydantic silently drops when it converts the dicts of an update to nested records.

Such a key is probably a misspelt field. The search follows the core schema, and stops where application code receives
the input, because that code may read any key. Classes that set `extra` have chosen what happens to unknown keys.
"""

import itertools
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property
from typing import Any, Final

from pytikv.introspection.libraries import is_model, pydantic_schema
from pytikv.model.errors import shown
from pytikv.model.records.fields import view_of
from pytikv.model.records.hints import aliases_of, is_record, member_hints, per_class, reachable
from pytikv.model.records.kinds.pydantic.aliases import input_names
from pytikv.model.records.kinds.pydantic.schemas import Schema, gets_input, gets_result, settings_of

_COLLECTIONS: Final = (list, tuple, set, frozenset, deque)
_CONTAINERS: Final = (dict, *_COLLECTIONS, Mapping)
_INNER: Final = ("schema", "lax_schema", "json_schema")
"""The keys under which a core schema holds the inner schema that receives its input."""

_fields_of: Final = per_class(member_hints)


def dropped_key(record: Any, field: str, given: object) -> str:
    """Return a message for the first key in `given` that pydantic dropped from `record`'s `field`, or ""."""
    if not isinstance(given, _CONTAINERS):
        return ""
    cls = type(record)
    return _Search(record, field).within({field: given}, pydantic_schema(cls), cls) or ""


class _Search:
    """Walks an input value along its core schema, looking for a dropped key.

    Methods return a message, or "" if nothing was dropped, or None if the value belongs to another arm of a union.
    """

    def __init__(self, record: object, field: str) -> None:
        self._record = record
        self._field = field
        self._definitions: dict[str, Schema] = {}
        self._keys: dict[int, dict[Any, Schema]] = {}
        """The results of `_schemas_by_key`, by the id of the schema."""
        self._may_be_replaced = False
        """Whether a validator may have replaced pydantic's result, so that the record does not show the chosen arms."""

    def within(self, given: Any, node: Schema, cls: Any) -> str | None:
        """Search `given` under the schema `node`. `cls` is the record class that contains `node`."""
        if not isinstance(given, _CONTAINERS) or node["type"] == "any" or gets_input(node):
            return ""
        self._may_be_replaced |= gets_result(node)
        for one in node.get("definitions", ()):
            self._definitions[one["ref"]] = one
        match node["type"]:
            case "definition-ref":
                return self.within(given, self._definitions[node["schema_ref"]], cls)
            case "union" | "tagged-union":
                return self._in_union(given, node["choices"], cls)
            case "model" | "dataclass":
                return self.within(given, node["schema"], node["cls"])
            case "model-fields" | "dataclass-args" | "typed-dict":
                return self._in_record(given, node, node.get("cls", cls))
        for name in _INNER:
            if name in node:
                return self.within(given, node[name], cls)
        return self._in_container(given, node, cls)

    @cached_property
    def _made(self) -> set[type]:
        """The classes of all nested records and maps in the result, which show the union arms that were chosen."""
        return {type(part) for part in records_and_maps(self._record)}

    @cached_property
    def _map_sizes(self) -> set[int]:
        """The sizes of the dicts in the updated field, which show whether a union has kept an input as a dict.

        Sizes are compared instead of keys, because pydantic may have converted the keys to another type.
        """
        parts = records_and_maps(getattr(self._record, self._field, None))
        return {len(part) for part in parts if isinstance(part, Mapping)}

    def _in_union(self, given: object, choices: Any, cls: Any) -> str | None:
        if isinstance(choices, dict):
            choices = choices.values()
        # A choice may come with a label.
        nodes = [choice[0] if isinstance(choice, tuple) else choice for choice in choices]
        found = [self.within(given, node, cls) for node in nodes if self._may_be_chosen(given, node)]
        if "" in found:
            return ""
        return next(filter(None, found), None)

    def _may_be_chosen(self, given: object, node: Schema) -> bool:
        """Return True if pydantic may have chosen the union arm `node` for `given`, judging by the result."""
        if node["type"] == "definition-ref":
            return self._may_be_chosen(given, self._definitions[node["schema_ref"]])
        if node["type"] in ("model", "dataclass"):
            return node["cls"] in self._made or (self._may_be_replaced and _has_required(given, node["cls"]))
        if node["type"] == "dict":
            return isinstance(given, Mapping) and (self._may_be_replaced or len(given) in self._map_sizes)
        return "schema" not in node or self._may_be_chosen(given, node["schema"])

    def _in_record(self, given: object, node: Schema, cls: Any) -> str | None:
        if not isinstance(given, Mapping):
            return None
        if id(node) not in self._keys:
            self._keys[id(node)] = _schemas_by_key(node, cls)
        schemas = self._keys[id(node)]
        parts = [(value, schemas[key]) for key, value in given.items() if key in schemas]
        if any(itertools.starmap(_is_other_tag, parts)):
            return None
        for key in given:
            if key not in schemas and not self._sets_extra(cls):
                return f"{cls.__name__} has no field {shown(key)}"
        return self._first(parts, cls)

    def _sets_extra(self, cls: Any) -> bool:
        settings = settings_of(cls)
        # A standard dataclass or typed dict inherits its settings.
        if settings is None:
            return any("extra" in (settings_of(one) or ()) for one in self._made)
        return "extra" in settings

    def _in_container(self, given: Any, node: Schema, cls: Any) -> str | None:
        if isinstance(given, Mapping):
            schemas, values = node.get("values_schema"), given.values()
        else:
            schemas, values = node.get("items_schema"), given
        if schemas is None:
            return None
        # Only a tuple has a list of schemas.
        if not isinstance(schemas, list):
            schemas = [schemas]
        return self._first(zip(values, itertools.cycle(schemas), strict=False), cls)

    def _first(self, parts: Iterable[tuple[object, Schema]], cls: Any) -> str:
        for value, node in parts:
            if found := self.within(value, node, cls):
                return found
        return ""


def _schemas_by_key(node: Schema, cls: Any) -> dict[Any, Schema]:
    """Map each input key that the record schema `node` accepts to the schema of its value."""
    fields = node["fields"]
    if isinstance(fields, list):
        fields = {field["name"]: field for field in fields}
    schemas = {name: field["schema"] for name, field in fields.items()}
    aliases = input_names(cls) if is_model(cls) else dict(_aliases(fields))
    # A dump has the computed fields too.
    for one in node.get("computed_fields", ()):
        name = one["property_name"]
        aliases = {name: "", one.get("alias", name): ""} | aliases
    return {key: schemas.get(name, {"type": "any"}) for key, name in aliases.items()} | schemas


def _aliases(fields: Mapping[str, Schema]) -> Iterator[tuple[str, str]]:
    """Yield `(input key, field)` for the aliases of a dataclass or typed dict. The start of a path has no field."""
    for name, field in fields.items():
        match field.get("validation_alias"):
            case str(alias):
                yield alias, name
            case [str(start), *_]:
                yield start, ""
            case [*paths]:
                yield from ((path[0], "") for path in paths)


def _has_required(given: Any, cls: Any) -> bool:
    """Return True if a value is a mapping with all fields that a class needs."""
    view = view_of(cls)
    if view is None or not isinstance(given, Mapping):
        return False
    aliases = aliases_of(cls)
    names = {aliases.get(key, key) for key in given}
    return all(field.name in names for field in view.fields if field.is_required)


def _is_other_tag(value: object, node: Schema) -> bool:
    if node["type"] == "default":
        node = node["schema"]
    return node["type"] == "literal" and value not in node["expected"]


def records_and_maps(value: object) -> Iterator[object]:
    """Yield the records and maps in a value, at any depth, each before its parts."""
    parts: Iterable[object] = ()
    if is_record(type(value)):
        yield value
        parts = [getattr(value, name, None) for name in _fields_of(type(value))]
    elif isinstance(value, Mapping):
        yield value
        parts = value.values()
    elif isinstance(value, _COLLECTIONS):
        parts = value
    for part in parts:
        yield from records_and_maps(part)


# --- extras -----------------------------------------------------------------------------------------------------------
# Find and remove the extra fields of the pydantic models within a record.


@per_class
def may_have_extras(cls: type) -> bool:
    """Return True if a class, or a model within it, allows extra fields."""
    return any(is_model(arm) and arm.model_config.get("extra") == "allow" for arm in reachable(cls))
