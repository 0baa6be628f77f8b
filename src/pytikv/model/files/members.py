"""Find the members of a JSON value that a type has no place for, and that its decoder would drop. No I/O."""

from __future__ import annotations

import typing
from collections.abc import Iterator, Sequence
from typing import Any

from pytikv.model.records.hints import aliases_of, arms, class_of, is_model, is_pydantic_dataclass, member_hints

__all__ = ["unknown_members"]


def unknown_members(hints: Sequence[Any], value: Any) -> Iterator[str]:
    """Yield the names, at any depth, that none of the types has."""
    options = [arm for hint in hints for arm in arms(hint) if arm not in (type(None), ...)]
    if not options or any(map(_may_take_any, options)):
        return
    if isinstance(value, list):
        inner = [hint for arm in options for hint in (*typing.get_args(arm), *member_hints(arm).values())]
        for item in value:
            yield from unknown_members(inner, item)
    for name, member in value.items() if isinstance(value, dict) else ():
        inner = [hint for arm in options for hint in _hints_of(arm, name)]
        yield from unknown_members(inner, member) if inner else [name]


def _may_take_any(arm: Any) -> bool:
    """Tell whether a type keeps other members than its fields, or has code that may read them."""
    cls: Any = class_of(arm)
    if not is_model(cls):
        return cls is None or is_pydantic_dataclass(cls)
    has_paths = any(not isinstance(info.validation_alias, str | None) for info in cls.model_fields.values())
    own = cls.__pydantic_decorators__
    has_code = own.model_validators or own.field_serializers or cls.__pydantic_root_model__
    return bool(has_paths or has_code or cls.model_config.get("extra") == "allow")


def _hints_of(arm: Any, name: str) -> Sequence[Any]:
    """Return the type that one alternative has for a member, if it has one."""
    cls, members = class_of(arm), member_hints(arm)
    if not members:
        return typing.get_args(arm)[-1:] or [Any]
    aliases, config = aliases_of(cls), getattr(cls, "__struct_config__", None)
    if config is not None and name == config.tag_field:
        return [Any]
    if config is not None and name in aliases.values() and name not in aliases:
        return []  # msgspec reads only the stored name
    field = aliases.get(name, name)
    return [members[field]] if field in members else []
