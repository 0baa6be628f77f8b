"""Names that a module imports at their first use, so that programs start quickly."""

from __future__ import annotations

import importlib
from collections.abc import Iterable, Mapping
from typing import Any


class LazyNames:
    """The late names of one module. Import them if `TYPE_CHECKING`, and otherwise assign `get` to `__getattr__`.

    Args:
        namespace: The module's `globals()`.
        homes: The module that defines each name, or `module:attribute` if the name differs there.
        submodules: Modules of this package that need no import statement.
    """

    def __init__(self, namespace: dict[str, Any], homes: Mapping[str, str], submodules: Iterable[str] = ()) -> None:
        self._namespace = namespace
        self._submodules = frozenset(submodules)
        self._homes = homes

    def get(self, name: str) -> Any:
        """Import a name, and keep it in the module. Raises AttributeError for an unknown name."""
        owner = self._namespace["__name__"]
        if name in self._submodules:
            return importlib.import_module(f"{owner}.{name}")
        if name not in self._homes:
            raise AttributeError(f"module {owner!r} has no attribute {name!r}")
        module, _, attribute = self._homes[name].partition(":")
        value = self._namespace[name] = getattr(importlib.import_module(module), attribute or name)
        return value

    def load(self) -> None:
        """Import all names now, except the submodules."""
        for name in self._homes:
            self.get(name)
