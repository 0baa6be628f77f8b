"""Names that a module imports at their first use, so that programs start quickly."""

import importlib
import sys
from collections.abc import Iterable, Mapping
from typing import Any, Final

_OF_TABLES: Final = frozenset(("Index", "Migrations", "Ref", "Sequence", "Table"))
_OF_MIGRATIONS: Final = "use pytikv.model.Migrations, or the commands of pytikv schema"
_SUCCESSORS: Final = {
    **{f"pytikv.{name}": f"write from pytikv.keys import {name}" for name in ("Desc", "Subspace", "pack", "unpack")},
    **{f"pytikv.model.{name}": _OF_MIGRATIONS for name in ("Step", "accept", "apply", "plan")},
    "pytikv.model.Upgrade": "pass the bare function to CreateTable(upgrade=) in the table's first migration",
}


def _advice_for_import(path: str) -> str:
    """Say where a name is that programs look for in `pytikv`, as in `pytikv.Table`, or what has replaced it."""
    if path in _SUCCESSORS:
        return _SUCCESSORS[path]
    package, _, name = path.partition(".")
    return f"write from pytikv.model import {name}" if package == "pytikv" and name in _OF_TABLES else ""


class _ImportAdvice:
    """An import finder that finds nothing. It only explains why `from pytikv import Table` fails."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        if advice := _advice_for_import(name):
            raise ImportError(f"cannot import {name}: {advice}", name="pytikv")


def advise_on_imports() -> None:
    """Add the advice to the error of `from pytikv import Table`, which discards the text of an AttributeError.

    Python asks the last finder only after it has found no file, so other imports cost nothing more. If
    `__getattr__` raised the ImportError instead, `hasattr` would raise it too.
    """
    sys.meta_path.append(_ImportAdvice())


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
            advice = _advice_for_import(f"{owner}.{name}")
            raise AttributeError(f"module {owner!r} has no attribute {name!r}" + (advice and f": {advice}"))
        module, _, attribute = self._homes[name].partition(":")
        value = self._namespace[name] = getattr(importlib.import_module(module), attribute or name)
        return value

    def load(self) -> None:
        """Import all names now, except the submodules."""
        for name in self._homes:
            self.get(name)
