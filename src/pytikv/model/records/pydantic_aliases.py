"""Give stored fields to the classes that pydantic cannot validate by name. No I/O.

The option `by_name` reaches neither SQLModel's `model_validate` nor a model with its own `__init__`, which every
SQLModel class has, nor any record within them. These classes look for aliases. So each stored field is moved to where
its class looks, and any other member that an alias would find is left out.

Some values rightly have aliases: the input of a program or a file, the result of the program's own serializer, and what
the first releases stored for a class with `serialize_by_alias`. There, an alias counts if the field's name is missing.
"""

from __future__ import annotations

import functools
import inspect
import typing
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

from pytikv.introspection.libraries import (
    has_pydantic_init,
    is_pydantic_complete,
    is_root_model,
    pydantic_decorators,
    pydantic_schema,
)
from pytikv.model.records.hints import arms_but_none, is_a, is_model, member_hints, reachable
from pytikv.model.records.pydantic_revivers import Convert, best_arm, with_elements, with_items, with_members
from pytikv.model.records.pydantic_schemas import Schema, field_schemas, nodes_of, traits_of

_Path = tuple[Any, ...]
_MISSING: Final = object()
_WITH_FIELDS: Final = ("model-fields", "dataclass-args", "typed-dict")


class _Lookup(NamedTuple):
    """Where one class looks for its fields."""

    title: str
    paths: Mapping[str, list[_Path]]
    """The places of each field, in the order in which they are tried."""
    moves: Mapping[str, _Path]
    """The place to which a field is moved."""
    was_dumped: bool
    """Whether the first releases stored the fields under their aliases."""

    @property
    def aliased(self) -> list[str]:
        """The fields that the class looks for in another place than their name."""
        return [name for name, paths in self.paths.items() if paths != [(name,)]]


_Lookups = Mapping[Any, _Lookup]
"""The classes that are validated by their aliases."""


def placer(hint: Any, *, is_stored: bool) -> Convert | None:
    """Return a function that prepares a value for validation by name. None: values of this type need none."""
    return _placer(hint, {}, is_stored)


def model_placer(cls: Any, *, is_stored: bool) -> Convert | None:
    """Like `placer`, for a model whose `model_validate` does not take `by_name`."""
    lookups = _lookups_in(cls, is_constructed=False)
    if not any(one.aliased for one in lookups.values()):
        return None
    return _record_placer(cls, lookups, is_stored)


def _placer(hint: Any, lookups: _Lookups, is_stored: bool) -> Convert | None:
    if not any(_has_aliases(arm, lookups) for arm in reachable(hint)):
        return None
    choices = arms_but_none(hint)
    # The functions are made at the first call, because a type may contain itself.
    made = functools.cache(lambda at: _arm_placer(choices[at], lookups, is_stored))

    def place(found: Any) -> Any:
        at = best_arm(choices, found)
        if found is None or at is None:
            return found
        return made(at)(found)

    return place


def _has_own_init(arm: Any) -> bool:
    return is_model(arm) and has_pydantic_init(arm)


def _has_aliases(arm: Any, lookups: _Lookups) -> bool:
    if _has_own_init(arm):
        return any(one.aliased for one in _lookups_in(arm, is_constructed=True).values())
    cls = typing.get_origin(arm) or arm
    return isinstance(cls, type) and cls in lookups and bool(lookups[cls].aliased)


def _arm_placer(arm: Any, lookups: _Lookups, is_stored: bool) -> Convert:
    if _has_own_init(arm):
        lookups = _lookups_in(arm, is_constructed=True)
    members = member_hints(arm)
    if members and not is_a(arm, tuple):
        return _record_placer(arm, lookups, is_stored)
    hints = list(members.values()) or [one for one in typing.get_args(arm) if one is not ...] or [Any]
    parts = [_placer(hint, lookups, is_stored) or _unchanged for hint in hints]
    if is_a(arm, Mapping):
        return functools.partial(with_items, _unchanged, parts[-1])
    return functools.partial(with_elements, parts)


def _record_placer(arm: Any, lookups: _Lookups, is_stored: bool) -> Convert:
    cls: Any = typing.get_origin(arm) or arm
    schemas = field_schemas(cls) if is_model(cls) else {}
    serialized = {name for name, schema in schemas.items() if traits_of(schema).has_serializer}
    if may_reshape(cls):
        is_stored = False
    parts = {}
    for name, hint in member_hints(arm).items():
        if part := _placer(hint, lookups, is_stored and name not in serialized):
            parts[name] = part
    if is_root_model(cls):
        return parts.get("root", _unchanged)
    if cls not in lookups or not lookups[cls].aliased:
        return functools.partial(with_members, parts)
    lookup, aliased = lookups[cls], lookups[cls].aliased
    return lambda found: _placed(lookup, aliased, with_members(parts, found), is_stored)


def may_reshape(cls: Any) -> bool:
    """Tell whether a stored model may have other members in place of its fields, which a model validator converts."""
    if not is_model(cls) or is_root_model(cls):
        return False
    own = pydantic_decorators(cls)
    return bool(own.model_serializers and own.model_validators)


def _unchanged(found: Any) -> Any:
    return found


def _placed(lookup: _Lookup, aliased: list[str], found: Any, is_stored: bool) -> Any:
    """Return a record in which the class finds each field's own value. Raises ValueError if there is no such record."""
    if type(found) is not dict:
        return found
    present = [name for name in aliased if name in found]
    if lookup.was_dumped and not present:
        is_stored = False
    owned = aliased if is_stored else present
    # An alias of input may begin like another one, which the input has used.
    needed = {path[0] for name in aliased if name not in owned for path in lookup.paths[name]}
    strays = {path[0] for name in owned for path in lookup.paths[name]} - lookup.paths.keys() - needed
    placed = {name: value for name, value in found.items() if name not in strays and name not in lookup.moves}
    for name in present:
        if name in lookup.moves:
            placed = _with_value(placed, lookup.moves[name], found[name])
    for name in lookup.paths if is_stored else ():
        wanted, got = found.get(name, _MISSING), _first_value(placed, lookup.paths[name])
        if got is not wanted and got != wanted:
            raise ValueError(f"{lookup.title} would read {name!r} from another field: give each field its own alias")
    return placed


def _with_value(held: Any, path: _Path, value: Any) -> Any:
    """Return a copy of nested dicts with a value at a path. pydantic also finds a position as the key of a dict."""
    if not path:
        return value
    members = held if isinstance(held, dict) else {}
    return {**members, path[0]: _with_value(members.get(path[0]), path[1:], value)}


def _first_value(record: dict[str, Any], paths: list[_Path]) -> Any:
    for path in paths:
        value: Any = record
        try:
            for step in path:
                value = value[step]
        except (LookupError, TypeError):
            continue
        return value
    return _MISSING


def _lookups_in(model: Any, *, is_constructed: bool) -> _Lookups:
    """Return the lookups of a model and all records within it. `is_constructed`: its own `__init__` gets the fields."""
    if not is_pydantic_complete(model):
        model.model_rebuild(raise_errors=False)
    found = {}
    for node in nodes_of(pydantic_schema(model)) if is_pydantic_complete(model) else ():
        if node["type"] in ("model", "dataclass", "typed-dict") and "cls" in node:
            found[node["cls"]] = _lookup_of(node, is_entry=node["cls"] is model and not is_constructed)
    return found


def _lookup_of(node: Schema, *, is_entry: bool) -> _Lookup:
    """Return the lookup of a record's core schema. `is_entry`: its `model_validate` gets the fields."""
    cls, config = node["cls"], node.get("config", {})
    takes_names = config.get("validate_by_name") or config.get("populate_by_name")
    parameters: Mapping[str, object] = {}
    if _has_own_init(cls) and not is_entry:
        parameters = inspect.signature(cls.__init__).parameters
    paths, moves = {}, {}
    for name, aliases in _aliases_of(node):
        if not aliases or config.get("validate_by_alias") is False:
            paths[name] = [(name,)]
        elif name in parameters or (takes_names and not is_entry):
            paths[name] = [*aliases, (name,)]
        else:
            paths[name] = aliases
            # A validator of the whole input sees this key, so a plain name is better than a path.
            texts = [path for path in aliases if len(path) == 1 and path != (name,)]
            if aliases != [(name,)]:
                moves[name] = texts[-1] if texts else aliases[0]
    return _Lookup(cls.__name__, paths, moves, bool(config.get("serialize_by_alias")) and not is_entry)


def _aliases_of(node: Schema) -> Iterator[tuple[str, list[_Path]]]:
    """Yield each field of a record's core schema with its aliases."""
    while node["type"] not in _WITH_FIELDS and "schema" in node and not node.get("root_model"):
        node = node["schema"]
    fields = node.get("fields", {})
    if isinstance(fields, list):
        fields = {field["name"]: field for field in fields}
    for name, field in fields.items():
        # The schema has a text, a path or a list of paths.
        alias = field.get("validation_alias") or []
        if isinstance(alias, str):
            alias = [alias]
        if alias and not isinstance(alias[0], list):
            alias = [alias]
        yield name, [tuple(path) for path in alias]
