"""Find the entries of decoded values that their record types do not declare, at any depth. No I/O."""

from collections.abc import Iterator
from typing import Any, NamedTuple

from pytikv.model.schema.definition.fields import Field, Record, definitions_in
from pytikv.model.schema.definition.types import Type, arms_of, inner_types, kind_of, record_name
from pytikv.model.schema.definition.values import Scope, fault_of


class UndeclaredKey(NamedTuple):
    """A key, `name`, in the decoded dict `members` that the dict's type does not declare.

    `is_dropped` says that it belongs to a dropped field. Otherwise it is unknown.
    """

    members: dict[str, Any]
    name: str
    is_dropped: bool


def names_in(record: Record) -> set[str]:
    """Return all names under which the fields of a row type or nested class, `record`, are stored."""
    return {name for field in record.fields.values() for name in field.stored_names}


def nested_records(field: Field) -> list[Record]:
    """Return the nested classes in the type of `field`, at any depth."""
    return list(map(Record.of, definitions_in(field.type).values()))


def undeclared_keys_in(type_: Type, value: Any, scope: Scope) -> Iterator[UndeclaredKey]:
    """Yield the keys of dicts in `value` that `type_` does not declare. `scope` resolves recursive types.

    In a union, a key counts only if no matching type declares it.
    """
    if not isinstance(value, (dict, list)):
        return
    arms = [arm for arm in arms_of(type_) if kind_of(arm) in ("record", "any") or inner_types(arm)]
    if len(arms) > 1:
        arms = [arm for arm in arms if fault_of(arm, value, scope) is None]
    found = [{(id(one.members), one.name): one for one in _of_arm(arm, value, scope)} for arm in arms]
    for identity, one in found[0].items() if found else ():
        if all(identity in others for others in found):
            yield one._replace(is_dropped=any(others[identity].is_dropped for others in found))


def _of_arm(arm: Type, value: Any, scope: Scope) -> Iterator[UndeclaredKey]:
    if kind_of(arm) == "record" and isinstance(value, dict):
        yield from _of_record(scope[record_name(arm)] if "$ref" in arm else arm, value, scope)
    elif kind_of(arm) == "dict" and isinstance(value, dict):
        for element in value.values():
            yield from undeclared_keys_in(arm["additionalProperties"], element, scope)
    elif arm.get("type") == "array" and isinstance(value, list):
        types = arm["prefixItems"] if "prefixItems" in arm else [arm["items"]] * len(value)
        for type_, element in zip(types, value, strict=False):
            yield from undeclared_keys_in(type_, element, scope)


def _of_record(arm: Type, members: dict[str, Any], scope: Scope) -> Iterator[UndeclaredKey]:
    record, scope = Record.of(arm), {**scope, record_name(arm): arm}
    dropped = {one.stored_name for one in record.dropped}
    for name in members.keys() - names_in(record):
        yield UndeclaredKey(members, name, name in dropped)
    for field in record.fields.values():
        yield from undeclared_keys_in(field.type, members.get(field.stored_name), scope)
