"""Decide whether a type has a value that equals a given one, at any depth. No I/O.

A condition on an impossible value holds for no row, and its negation for all rows. Keywords, expressions and updates
all ask here, through `ValueType`. What cannot be judged counts as possible, and so does None.
"""

from __future__ import annotations

import contextlib
import enum
import itertools
import numbers
import typing
from collections import deque
from collections.abc import Iterable, Mapping
from typing import Any, Final

from pytikv._properties import cached_property
from pytikv.introspection.libraries import has_pydantic_config, has_pydantic_fields
from pytikv.model.errors import shown
from pytikv.model.records.fields import classes_of, kind_of, view_of
from pytikv.model.records.hints import (
    arms_but_none,
    choices_of,
    class_of,
    is_record,
    member_hints,
    reachable,
    stored_value,
)
from pytikv.model.records.scalars import BY_CLASS

_COLLECTIONS: Final = (list, tuple, set, frozenset, deque)
_KNOWN: Final = frozenset((*BY_CLASS, *_COLLECTIONS, dict))
_FAMILIES: Final = (numbers.Number, (set, frozenset), (bytes, bytearray), str, list, tuple, Mapping)
"""Python may find values of different classes equal if they are of one family."""


class ValueCheck:
    """Judges values for one type. `is_lenient`: something converts them, so only those of a `Literal` are judged."""

    def __init__(self, hint: object, *, is_lenient: bool) -> None:
        alternatives = arms_but_none(hint)
        literals = [arm for arm in alternatives if _is_literal(arm)]
        self._is_lenient = is_lenient
        self._choices = [stored_value(choice) for arm in literals for choice in choices_of(arm)]
        self._arms = [_Arm(arm, is_lenient=is_lenient) for arm in alternatives if not _is_literal(arm)]

    def objection(self, value: object) -> str:
        """Return the impossible part of a value and what may stand there, or an empty text."""
        if value is None or stored_value(value) in self._choices:
            return ""
        found = [arm.objection(value) for arm in self._arms if arm.may_equal(value)]
        if "" in found:
            return ""
        if found:
            return found[0]
        if self._is_lenient and self._arms:
            return ""
        allowed = [*map(repr, self._choices), *(f"of type {arm.name}" for arm in self._arms)]
        return f"{shown(value)}; the values are {', '.join(allowed) or None}"


class _Arm:
    """One alternative of a type. The checks of its parts are made on demand, since a type may contain itself."""

    def __init__(self, hint: Any, *, is_lenient: bool) -> None:
        self.name: str = getattr(class_of(hint), "__name__", "")
        self._hint = hint
        self._is_lenient = is_lenient
        self._cls = typing.get_origin(hint) or hint
        self._kind = kind_of(self._cls)
        self._classes = classes_of(hint)
        if self._kind == "typed dict":
            self._classes = (dict,)

    def may_equal(self, value: object) -> bool:
        """Tell whether a value may equal one of this class, whatever it contains."""
        if self._classes is None or isinstance(value, self._classes):
            return True
        # An unknown class may have its own idea of equality.
        if type(value) not in _KNOWN and not is_record(type(value)) and not isinstance(value, enum.Enum):
            return True
        return any(_may_equal_instance(value, cls) for cls in self._classes)

    def objection(self, value: Any) -> str:
        """Like `ValueCheck.objection`, for the parts of a value."""
        if self._has_fixed_keys and isinstance(value, Mapping):
            for key in value:
                if key not in self._members:
                    return f"{shown(value)}; {self._cls.__name__} has no field {shown(key)}"
        for check, part in self._parts(value):
            if found := check.objection(part):
                return found
        return ""

    def _parts(self, value: Any) -> Iterable[tuple[ValueCheck, object]]:
        """Return the values within a value, each with its check."""
        if self._kind is not None:
            return self._fields(value)
        checks = self._arguments
        if isinstance(value, dict) and len(checks) == 2:
            return [pair for item in value.items() for pair in zip(checks, item, strict=True)]
        if isinstance(value, _COLLECTIONS):
            # A tuple may have a type for each position.
            return zip(itertools.cycle(checks), value, strict=False)
        return ()

    def _fields(self, value: Any) -> Iterable[tuple[ValueCheck, object]]:
        if isinstance(value, tuple):
            return zip(self._members.values(), value, strict=False)
        if isinstance(value, Mapping):
            return [(check, value.get(name)) for name, check in self._members.items()]
        return [(check, getattr(value, name, None)) for name, check in self._members.items()]

    @cached_property
    def _has_fixed_keys(self) -> bool:
        # pydantic can be set to keep further keys.
        return self._kind == "typed dict" and not self._is_lenient and not has_pydantic_config(self._cls)

    @cached_property
    def _arguments(self) -> list[ValueCheck]:
        # The arguments of an unknown type need not describe its elements.
        if self._classes is None:
            return []
        return [ValueCheck(one, is_lenient=self._is_lenient) for one in typing.get_args(self._hint) if one is not ...]

    @cached_property
    def _members(self) -> dict[str, ValueCheck]:
        # pydantic has checked such a record when it was made.
        if has_pydantic_fields(self._cls):
            return {}
        is_lenient = self._is_lenient or hasattr(self._cls, "__post_init__")
        checks = {name: ValueCheck(hint, is_lenient=is_lenient) for name, hint in member_hints(self._hint).items()}
        # Nothing checks a default, so a record that was read may hold one that its type does not allow.
        for name, default in _defaults(self._hint):
            if checks[name].objection(default):
                checks[name] = ValueCheck(Any, is_lenient=True)
        return checks


def has_literal(hint: object) -> bool:
    """Tell whether a type has a `Literal` at any depth."""
    return any(map(_is_literal, reachable(hint)))


def _defaults(record: object) -> list[tuple[str, object]]:
    """Return the constant defaults of a record's fields, as far as its hints can be resolved."""
    with contextlib.suppress(NameError, TypeError):
        if view := view_of(record):
            return [(field.name, default) for field in view.fields for default in field.constant]
    return []


def _is_literal(arm: object) -> bool:
    return typing.get_origin(arm) is typing.Literal


def _may_equal_instance(value: object, cls: type) -> bool:
    # The members of a flag can be combined, so they do not list all values.
    if issubclass(cls, enum.Enum) and not issubclass(cls, enum.Flag):
        return value in list(cls)
    return any(isinstance(value, family) and issubclass(cls, family) for family in _FAMILIES)
