"""Refuse a worker that has imported other tables or modules than its caller. A pickle has only their names."""

from __future__ import annotations

import functools
import sys
import types
from collections.abc import Collection
from typing import Any, Final

from pytikv.errors import InvalidArgument
from pytikv.introspection.code_texts import is_library
from pytikv.introspection.module_versions import Version, imported_versions, is_installed, is_outdated

ADVICE: Final = "start the workers again with the caller's release"


class Release:
    """The caller's tables and modules. `by_value`: the modules whose code the pickle contains."""

    def __init__(self, by_value: Collection[str]) -> None:
        self._skipped = tuple(f"{name}." for name in (*by_value, "cloudpickle"))
        self._tables: dict[int, tuple[Any, tuple[str, str]]] = {}
        self._modules: set[str] = set()
        self._versions: dict[str, Version] = {}

    def note(self, value: Any) -> None:
        """In the caller, take note of an object in the pickle of the work function."""
        if hasattr(type(value), "_declaration_for_workers"):
            self._tables[id(value)] = value, value._declaration_for_workers()
        elif (name := _home_of(value)) and name not in self._modules and not f"{name}.".startswith(self._skipped):
            self._modules.add(name)
            self._versions |= imported_versions([name])

    def require_same(self, earlier: Collection[str]) -> list[str]:
        """In a worker, raise InvalidArgument for a difference. Return the modules that are in doubt."""
        for table, (name, digest) in self._tables.values():
            if table._declaration_for_workers() != (name, digest):
                raise InvalidArgument(f"a worker has other fields or types for {name} than the caller: {ADVICE}")
        doubts = []
        for name, own in self.own_versions(earlier).items():
            # The caller lacks a module that only the body of a function imports.
            wanted = self._versions.get(name)
            differs = is_outdated(name, own) if wanted is None else own.differs_from(wanted)
            # The rest of an installed package may be a library, whose version need not matter.
            if differs and (name in self._modules or not is_installed(vars(sys.modules[name]))):
                raise InvalidArgument(f"a worker has another version of module {name} than the caller: {ADVICE}")
            if differs or (not own.is_certain and (wanted is None or own.serial != wanted.serial)):
                doubts.append(name)
        return doubts

    def own_versions(self, earlier: Collection[str]) -> dict[str, Version]:
        """Return and remember this process's versions. `earlier`: the modules that it had before the present task."""
        return imported_versions(self._modules, set(sys.modules).difference(earlier))


def _home_of(value: Any) -> str:
    """Return the module in which a worker looks up a function, class or module of the program, or ""."""
    if type(value) is types.ModuleType:
        return "" if is_installed(vars(value)) else value.__name__
    if not isinstance(value, (type, types.FunctionType, functools._lru_cache_wrapper)) or is_library(value):
        return ""
    # A lambda or a local function can only be sent by value.
    return "" if "<" in getattr(value, "__qualname__", "") else str(value.__module__)
