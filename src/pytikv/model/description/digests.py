"""The digest by which a worker finds out that it has imported another class than its caller. No I/O."""

from __future__ import annotations

import enum
import typing
from typing import Any

from pytikv.model.description.stored_form import checksum
from pytikv.model.records.fields import view_of
from pytikv.model.records.hints import arms, class_of, wire_names_of


def fields_digest(cls: type) -> str:
    """Return a digest of the fields and types at any depth. Defaults and code are left out, as processes may differ."""
    return checksum(ascii(_shape(cls, [])).encode())


def _shape(hint: Any, seen: list[Any]) -> list[object]:
    # Python caches unions that differ only in their order, so that order may differ between processes.
    return [_shape_of_arm(arm, seen) for arm in sorted(arms(hint), key=_name)]


def _name(arm: Any) -> str:
    # The module is left out, because a worker knows the main module under another name.
    return getattr(class_of(arm), "__name__", "")


def _shape_of_arm(arm: Any, seen: list[Any]) -> object:
    if arm in seen:
        return seen.index(arm)
    seen.append(arm)
    if typing.get_origin(arm) is typing.Literal:
        return sorted(map(repr, typing.get_args(arm)))
    if isinstance(arm, enum.EnumType):
        members: Any = arm.__members__
        return [(name, one.value if isinstance(one.value, (str, int)) else None) for name, one in members.items()]
    if (view := view_of(arm)) is not None:
        stored = wire_names_of(view.cls)
        return [(stored.get(field.name, field.name), _shape(field.hint, seen)) for field in view.fields]
    return _name(arm), [_shape(one, seen) for one in typing.get_args(arm)]
