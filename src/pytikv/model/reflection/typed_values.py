"""Convert decoded values to the types that a description states. No I/O.

A value that does not match its type stays as it is stored, because inspecting such rows is one use of reflection.
"""

import contextlib
import copy
import functools
import operator
import types
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Literal

import msgspec

from pytikv.model.schema.definition.description import FieldDescription
from pytikv.model.schema.definition.field_types import Schema, alternatives, has_other_tag, scalar_in, tags_of
from pytikv.model.schema.definition.stored_description import fields_in

Convert = Callable[[Any], Any]

_MISFITS: Final = (ValueError, TypeError, RecursionError)
_CONTAINERS: Final[Mapping[Any, tuple[type, ...]]] = {"array": (list, tuple), "object": (dict,)}
_AS_DECODED: Final = (type(None), bool, int, float, str, bytes)


class TypedValues:
    """Builds functions that convert decoded JSON or MessagePack values to the types of one description."""

    def __init__(self, definitions: Mapping[str, Schema]) -> None:
        self._definitions = definitions
        self._records: dict[int, Convert] = {}

    def members(self, fields: Sequence[FieldDescription], *, fills: bool) -> Callable[[Any], dict[str, Any]]:
        """Return a function that converts a record's members to `fields`. With `fills`, it adds missing defaults."""
        converters = [(field, self._converter(field.schema)) for field in fields]

        def convert(stored: dict[str, Any]) -> dict[str, Any]:
            others, row = dict(stored), {}
            for field, typed in converters:
                if field.stored_name in others:
                    row[field.name] = typed(others.pop(field.stored_name))
                elif fills and field.default:
                    row[field.name] = typed(copy.deepcopy(field.default[0]))
            return row | {name: value for name, value in others.items() if name not in row}

        return convert

    def _converter(self, schema: Schema, *, is_key: bool = False) -> Convert:
        """Return a function that converts a value to the type `schema`, or leaves it unchanged if it does not match.

        Pass `is_key` for the keys of a dict, which JSON stores as strings.
        """
        arms = alternatives(schema, self._definitions)
        exact = {type(value) for arm in arms for value in arm.get("enum", ())}
        exact |= {scalar.cls for scalar in map(scalar_in, arms) if scalar and scalar.cls in _AS_DECODED}
        tries = [self._arm(arm, is_key=is_key) for arm in arms]

        def convert(value: Any) -> Any:
            if value is None or type(value) in exact:
                return value
            for typed in filter(None, tries):
                try:
                    return typed(value)
                except _MISFITS:
                    continue
            return value

        return convert

    def _arm(self, arm: Schema, *, is_key: bool) -> Convert | None:
        """Return a converter for one arm of a union, or None if it needs none. It raises for values of other arms."""
        if scalar := scalar_in(arm):
            return functools.partial(msgspec.convert, type=scalar.cls, strict=not is_key)
        if is_key and "enum" in arm:
            return functools.partial(msgspec.convert, type=type(arm["enum"][0]), strict=False)
        if arm.get("type") not in _CONTAINERS:
            return None
        if arm["type"] == "array":
            make = self._array
        elif "properties" in arm:
            make = self._record
        else:
            # JSON Schema calls a dict an object too, but names no properties for it.
            make = self._map
        # The converter is made at its first use, since a record may contain itself.
        made = functools.cache(functools.partial(make, arm))

        def convert(value: Any) -> Any:
            if not isinstance(value, _CONTAINERS[arm["type"]]):
                raise TypeError("it has another type")
            return made()(value)

        return convert

    def _array(self, arm: Schema) -> Convert:
        if "prefixItems" in arm:
            parts = [self._converter(part) for part in arm["prefixItems"]]
            return lambda value: tuple([typed(one) for typed, one in zip(parts, value, strict=True)])
        item = self._converter(arm.get("items", {}))
        kind = _as_set if arm.get("uniqueItems") else tuple if arm.get("x-tuple") else list
        return lambda value: kind([item(one) for one in value])

    def _map(self, arm: Schema) -> Convert:
        key = self._converter(arm.get("x-keys", {}), is_key=True)
        item = self._converter(arm.get("additionalProperties", {}))
        return lambda value: {key(name): item(one) for name, one in value.items()}

    def _record(self, arm: Schema) -> Convert:
        if id(arm) not in self._records:
            members = self.members(fields_in(arm), fills=True)
            self._records[id(arm)] = functools.partial(_record, set(arm.get("required", ())), tags_of(arm), members)
        return self._records[id(arm)]


def _record(required: set[str], tags: Mapping[str, Any], members: Convert, stored: dict[str, Any]) -> Any:
    """Convert `stored` with `members`. Raises ValueError if required fields or tags show it is another record."""
    if required - stored.keys() or has_other_tag(stored, tags):
        raise ValueError("it is another record")
    return members(stored)


def _as_set(items: list[Any]) -> Any:
    try:
        return set(items)
    except TypeError:
        return items  # records have become dicts, which a set cannot hold


def hint_of(schema: Schema) -> Any:
    """Return the Python type hint for converted values of the type `schema`. A nested record is a dict."""
    hint = _hint(schema)
    with contextlib.suppress(TypeError, NotImplementedError):
        msgspec.json.Decoder(hint)
        return hint
    return Any  # a union whose alternatives look alike in JSON, or a choice beyond int64


def _hint(schema: Schema) -> Any:
    if "anyOf" in schema:
        hints = list(map(_hint, schema["anyOf"]))
        return Any if Any in hints else functools.reduce(operator.or_, hints)
    if "enum" in schema:
        generic: Any = Literal
        classes = list(dict.fromkeys(map(type, schema["enum"])))
        return generic[tuple(schema["enum"])] if {*classes} <= {int, str} else functools.reduce(operator.or_, classes)
    if "prefixItems" in schema:
        return types.GenericAlias(tuple, tuple(map(_hint, schema["prefixItems"])))
    if schema.get("type") == "array":
        item = _hint(schema.get("items", {}))
        generic = set if schema.get("uniqueItems") else tuple if schema.get("x-tuple") else list
        return types.GenericAlias(generic, (item, ...) if generic is tuple else item)
    if "$ref" in schema or schema.get("type") == "object":
        keys = _hint(schema["x-keys"]) if "x-keys" in schema else str
        return types.GenericAlias(dict, (keys, _hint(schema.get("additionalProperties", {}))))
    scalar = scalar_in(schema)
    return scalar.cls if scalar else type(None) if schema.get("type") == "null" else Any
