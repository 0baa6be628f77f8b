"""Lets a result that an earlier version pickled load in this one, and the other way round."""

from __future__ import annotations

import dataclasses
import importlib
from typing import Any, TypeVar

T = TypeVar("T")


def loads_older_pickles(cls: type[T]) -> type[T]:
    """Decorate a dataclass with slots that has gained fields since a release. Older pickles get their defaults.

    New fields must come last, because a frozen dataclass is pickled as a list of its values.
    """
    type.__setattr__(cls, "__setstate__", _set_state)
    return cls


def _set_state(self: Any, state: Any) -> None:
    names = [field.name for field in dataclasses.fields(self)]
    values: dict[str, Any] = {}
    if type(state) is list:
        values.update(zip(names, state, strict=False))
    else:
        for part in state[1:]:
            values.update(part)
    self.__init__(**values)


def state_with_new_fields(result: Any, *new: str) -> tuple[object, ...]:
    """Return the state of a mutable class with `loads_older_pickles`. The `new` fields are where 0.2.0 skips them."""
    known = {field.name: getattr(result, field.name) for field in dataclasses.fields(result)}
    added = {name: known.pop(name) for name in new}
    return None, known, added


class ClassOrBase:
    """Stands for a new subclass in `__reduce__`. A release whose module lacks the subclass loads its base."""

    def __init__(self, cls: type) -> None:
        self._cls = cls

    def __call__(self, *values: object) -> object:
        return self._cls(*values)

    def __reduce__(self) -> tuple[Any, ...]:
        return getattr, (_Module(self._cls.__module__), self._cls.__name__, self._cls.__base__)


class _Module(str):
    """A name that is unpickled as its module."""

    __slots__ = ()

    def __reduce__(self) -> tuple[Any, ...]:
        return importlib.import_module, (str(self),)
