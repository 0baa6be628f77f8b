"""The global names of a generated module, and the imports that they need.

In the body of a class, a field `date` hides the type `date`. So no global gets the name of any field or table.
"""

from __future__ import annotations

import collections
import functools
import sys
from collections.abc import Iterable, Iterator
from typing import Any

from pytikv.model.schemas.source import is_plain_name


class Namespace:
    """Gives out names that are not `reserved`. The modules of `package` are imported by their relative names."""

    def __init__(self, package: str, reserved: Iterable[str]) -> None:
        self._package = package
        self._taken = set(reserved)
        self._imported: dict[tuple[str, str], str] = {}

    def new(self, wanted: str) -> str:
        """Return a name that is still free, and take it."""
        name, number = wanted, 1
        while name in self._taken:
            number += 1
            name = f"{wanted}{number}"
        self._taken.add(name)
        return name

    def imported(self, module: str, name: str) -> str:
        """Return what the generated module calls a member of another module."""
        if (module, name) not in self._imported:
            self._imported[module, name] = self.new(name)
        return self._imported[module, name]

    def of_class(self, cls: Any) -> str | None:
        """Return the name of a class or a NewType. None if no import reaches it, as for one that a function defines."""
        outer, *inner = path = cls.__qualname__.split(".")
        for module in self._possible_homes(cls):
            is_spelled = all(map(is_plain_name, [*self._relative(module).lstrip(".").split("."), *path]))
            if is_spelled and functools.reduce(_member, path, sys.modules.get(module)) is cls:
                return ".".join([self.imported(module, outer), *inner])
        return None

    def _possible_homes(self, cls: Any) -> Iterator[str]:
        # Private modules such as `pathlib._local` come and go, and all versions of Python must write the same text.
        public = cls.__module__.partition("._")[0]
        if public in sys.stdlib_module_names:
            yield public
        yield cls.__module__
        # A protobuf class names the path of its .proto file, which may lack the packages above it.
        yield from sorted(name for name in list(sys.modules) if name.endswith(f".{cls.__module__}"))

    def imports(self) -> list[str]:
        """Return the statements that import all names that were used."""
        by_module = collections.defaultdict(list)
        for (module, name), alias in sorted(self._imported.items()):
            if alias != name:
                by_module[self._relative(module)].append(f"{name} as {alias}")
            elif module != "builtins":
                by_module[self._relative(module)].append(name)
        modules = sorted(by_module, key=lambda name: (name.startswith("."), name not in sys.stdlib_module_names, name))
        return [f"from {module} import {', '.join(by_module[module])}" for module in modules]

    def import_of_module(self, name: str, alias: str) -> str:
        """Return the statement that imports a module with tables."""
        module = self._relative(name)
        if module.startswith("."):
            parent, _, last = module.rpartition(".")
            return f"from {parent or '.'} import {last} as {alias}"
        return f"import {module} as {alias}"

    def _relative(self, module: str) -> str:
        if module.startswith(f"{self._package}."):
            return module.removeprefix(self._package)
        return module


def _member(owner: Any, name: str) -> Any:
    return getattr(owner, name, None)
