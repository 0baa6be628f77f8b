"""Tell which modules belong to one program, with the same answer in a checkout and in an installation.

Two modules do if they are in the same package, or if they are imported from the same folder and no installer has put
them there separately. That a file is in site-packages says nothing, because the program itself may be installed.
Only the program's own files and the installer's records are read.
"""

from __future__ import annotations

import functools
import importlib.machinery
import os
import sys
from collections.abc import Mapping
from typing import Any, NamedTuple

from pytikv.introspection.sources import kept_source


class Home(NamedTuple):
    """Where a module is imported from."""

    folder: str
    """The folder that has its top-level package."""
    top: str
    """The name of that package, or of the module if it is in none."""

    def has(self, other: Home | None) -> bool:
        """Tell whether another module belongs to the same program."""
        if other is None:
            return False
        if other.top == self.top:
            return True
        if other.folder != self.folder:
            return False
        installed = _distributions(self.folder)
        return installed.get(self.top) == installed.get(other.top)


class ModuleFile(NamedTuple):
    """A module that need not be imported."""

    folder: str
    """The entry of `sys.path` in which its name is found."""
    name: str
    is_package: bool = False

    @staticmethod
    def of(namespace: Mapping[str, Any]) -> ModuleFile | None:
        """Return the module that has these global names, or None if it has no file."""
        file = namespace.get("__file__")
        if not isinstance(file, str):
            return None
        folder, base = os.path.split(os.path.abspath(file))
        stem = base.partition(".")[0]
        # A module that is run with `python -m` has its real name only in its spec, and a script has none.
        name = getattr(namespace.get("__spec__"), "name", "__main__")
        is_package = stem == "__init__"
        if name == "__main__":
            name = stem
        for _ in range(name.count(".") + is_package):
            folder = os.path.dirname(folder)
        return ModuleFile(os.path.realpath(folder), name, is_package)

    @property
    def home(self) -> Home:
        """Its home. A script within a package has that of the package."""
        folder, top = self.folder, self.name.partition(".")[0]
        while os.path.basename(folder) and os.path.isfile(os.path.join(folder, "__init__.py")):
            folder, top = os.path.split(folder)
        return Home(folder, top)

    def imported(self, name: str, level: int = 0) -> ModuleFile | None:
        """Return the module that an import in this one means, or None if it is not the program's own."""
        parts = name.split(".") if name else []
        if level:
            own = self.name.split(".")
            parts = [*own[: len(own) + self.is_package - level], *parts]
        if not parts:
            return None
        home = self.home
        for folder in dict.fromkeys([self.folder, home.folder]):
            found = ModuleFile(folder, ".".join(parts))
            if (spec := found._spec()) is not None and home.has(found.home):
                return found._replace(is_package=spec.submodule_search_locations is not None)
        return None

    def source(self) -> str:
        """Return its source, as it was loaded if it is loaded. It is empty if there is none."""
        loaded = getattr(sys.modules.get(self.name), "__dict__", {})
        if ModuleFile.of(loaded) == self and (kept := kept_source(loaded)) is not None:
            return kept
        spec = self._spec()
        loader: Any = spec and spec.loader
        try:
            return loader.get_source(self.name.rpartition(".")[2]) or ""
        except (AttributeError, ImportError, SyntaxError, ValueError):
            return ""

    def _spec(self) -> importlib.machinery.ModuleSpec | None:
        *packages, last = self.name.split(".")
        return importlib.machinery.PathFinder.find_spec(last, [os.path.join(self.folder, *packages)])


@functools.lru_cache(maxsize=16)
def _distributions(folder: str) -> dict[str, int]:
    """Number the distributions that are installed in a folder, by the names of their top-level modules."""
    # Few programs get here, and the import is slow.
    import importlib.metadata

    found: dict[str, int] = {}
    for number, one in enumerate(importlib.metadata.distributions(path=[folder])):
        # Only an installer writes RECORD. The egg-info that a build leaves in a checkout has none.
        tops = {line.partition("/")[0] for line in (one.read_text("RECORD") or "").splitlines()}
        found |= dict.fromkeys((top.partition(".")[0] for top in tops), number)
    return found
