"""Check decoded JSON values against the types of a schema, and convert them to Python values. No I/O.

These functions walk the type for each value, so they are too slow to run on every row of a table.
"""

import functools
import itertools
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

import msgspec

from pytikv.model.records.plain import to_plain
from pytikv.model.schema.definition.field_types import scalar_in
from pytikv.model.schema.definition.fields import Record
from pytikv.model.schema.definition.limits import broken_limit, typed_limits
from pytikv.model.schema.definition.types import Type, arms_of, inner_types, is_record, kind_of, record_name

Scope = Mapping[str, Type]
"""The records that enclose a type, by their names."""
_OUTERMOST: Final[Scope] = {}
REQUIRED: Final = "is required"
"""The `Fault.reason` for a record that lacks a required field."""


class Fault(NamedTuple):
    """Why a value does not match its type. `path` names the nested field that is wrong."""

    path: tuple[str, ...]
    reason: str


class _MismatchError(Exception):
    def __init__(self, reason: str = "", path: tuple[str, ...] = ()) -> None:
        self.fault = Fault(path, reason)


def as_json(value: Any) -> Any:
    """Return a value as the codec JSON stores it. Raises TypeError."""
    return _with_lists(msgspec.to_builtins(value, enc_hook=to_plain, str_keys=True, order="deterministic"))


def _with_lists(value: Any) -> Any:
    if isinstance(value, (list, tuple)):
        return list(map(_with_lists, value))
    if isinstance(value, dict):
        return {key: _with_lists(one) for key, one in value.items()}
    return value


def fault_of(type_: Type, value: Any, scope: Scope = _OUTERMOST) -> Fault | None:
    """Return why the decoded `value` does not have the type `type_`, or None if it does."""
    try:
        _typed(type_, value, scope)
    except _MismatchError as error:
        return Fault(error.fault.path, error.fault.reason or "has another type")
    return None


def typed(type_: Type, value: Any, scope: Scope = _OUTERMOST) -> Any:
    """Convert the decoded `value` to the dates, Decimals and other scalars of `type_`. A mismatch stays unchanged."""
    try:
        return _typed(type_, value, scope)
    except _MismatchError:
        return value


def with_field_names(type_: Type, value: Any, *, reverse: bool = False, scope: Scope = _OUTERMOST) -> Any:
    """Return `value` with the stored names of its nested records replaced by field names, or the `reverse`.

    Migrations use field names, because stored names depend on the history of each database.
    """
    for arm in arms_of(type_):
        found = _renamed(arm, value, reverse, scope)
        if fault_of(arm, found if reverse else value, scope) is None:
            return found
    return value


def _renamed(arm: Type, value: Any, reverse: bool, scope: Scope) -> Any:
    if is_record(arm):
        scope = {**scope, record_name(arm): arm}
    rename = functools.partial(with_field_names, reverse=reverse, scope=scope)
    inner = inner_types(arm)
    if inner and isinstance(value, list):
        return list(map(rename, itertools.cycle(inner), value))
    if inner and isinstance(value, dict):
        return {key: rename(inner[-1], one) for key, one in value.items()}
    if record_name(arm) not in scope or not isinstance(value, dict):
        return value
    others, found = dict(value), {}
    for field in Record.of(scope[record_name(arm)]).fields.values():
        old, new = (field.name, field.stored_name) if reverse else (field.stored_name, field.name)
        if old in others:
            found[new] = rename(field.type, others.pop(old))
    return others | found


def _typed(type_: Type, value: Any, scope: Scope, *, is_key: bool = False) -> Any:
    faults = []
    for arm in _likeliest_first(arms_of(type_), value, scope):
        try:
            found = _of_arm(arm, value, scope, is_key=is_key)
        except _MismatchError as error:
            faults.append(error.fault)
            continue
        if not (limit := broken_limit(typed_limits(arm), found)):
            return found
        faults.append(Fault((), f"breaks the limit {limit}"))
    closest = max(faults, key=lambda fault: (len(fault.path), bool(fault.reason)))
    raise _MismatchError(closest.reason, closest.path)


def _likeliest_first(arms: list[Type], value: Any, scope: Scope) -> list[Type]:
    """Order the alternatives of a union as classes choose among them, since a value may fit several."""
    if len(arms) > 1 and isinstance(value, str):
        return sorted(arms, key=lambda arm: kind_of(arm) != "str")
    if len(arms) > 1 and isinstance(value, dict):
        return sorted(arms, key=lambda arm: _distance(scope.get(arm.get("$ref", ""), arm), value))
    return arms


def _distance(arm: Type, members: dict[str, Any]) -> tuple[int, int]:
    """Return how many of `members` are not fields of the record `arm`, and its number of fields. Less is closer."""
    if not is_record(arm):
        return 0, 0
    return len(members.keys() - arm["properties"].keys()), len(arm["properties"])


def _of_arm(arm: Type, value: Any, scope: Scope, *, is_key: bool) -> Any:
    if "enum" in arm:
        found = _scalar(type(arm["enum"][0]), value, is_key=is_key)
        if found not in arm["enum"]:
            raise _MismatchError(f"must be one of {', '.join(map(repr, arm['enum']))}")
        return found
    if scalar := scalar_in(arm):
        return _scalar(scalar.cls, value, is_key=is_key)
    kind = kind_of(arm)
    if kind == "any" or (kind == "None" and value is None):
        return value
    if kind == "record" and isinstance(value, dict):
        return _record(arm, value, scope)
    if kind == "dict" and isinstance(value, dict):
        keys, values = inner_types(arm)
        return {_typed(keys, key, scope, is_key=True): _typed(values, one, scope) for key, one in value.items()}
    if arm.get("type") == "array" and isinstance(value, (list, tuple)):
        elements = _elements(arm, value, scope)
        return elements if isinstance(value, list) else tuple(elements)
    raise _MismatchError


def _scalar(cls: type, value: Any, *, is_key: bool) -> Any:
    try:
        # JSON stores all keys as strings.
        return msgspec.convert(value, cls, strict=not is_key)
    except msgspec.ValidationError:
        raise _MismatchError from None


def _elements(arm: Type, values: Any, scope: Scope) -> list[Any]:
    types = arm["prefixItems"] if "prefixItems" in arm else [arm["items"]] * len(values)
    if len(types) != len(values):
        raise _MismatchError(f"must have {len(types)} elements")
    if arm.get("uniqueItems") and len(set(map(repr, values))) < len(values):
        raise _MismatchError("has an element twice")
    return [_typed(one, value, scope) for one, value in zip(types, values, strict=True)]


def _record(arm: Type, members: dict[str, Any], scope: Scope) -> dict[str, Any]:
    if "$ref" not in arm:
        scope = {**scope, record_name(arm): arm}
    found = dict(members)
    if record_name(arm) not in scope:
        return found
    for field in Record.of(scope[record_name(arm)]).fields.values():
        try:
            if field.stored_name in members:
                found[field.stored_name] = _typed(field.type, members[field.stored_name], scope)
            elif field.is_required:
                raise _MismatchError(REQUIRED)
        except _MismatchError as error:
            raise _MismatchError(error.fault.reason, (field.name, *error.fault.path)) from None
    return found
