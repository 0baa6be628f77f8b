"""Find the global names of the program that some functions can reach, and the digests of their values.

A function reaches the names that its bytecode loads. Of a module that it loads or imports, it reaches each attribute
that any reached code names. Code that finds names by text, as `globals()` and `getattr` do, reaches all of them.
"""

from __future__ import annotations

import dis
import sys
import types
from collections.abc import Collection, Iterable, Iterator
from typing import Final, NamedTuple

from pytikv.introspection.module_versions import imported_by, is_of_program, namespace_of
from pytikv.introspection.value_digests import MAX_OBJECTS, ValueDigest, module_name

_LOADS: Final = frozenset({"LOAD_GLOBAL", "LOAD_NAME", "LOAD_FROM_DICT_OR_GLOBALS"})
_FIND_GLOBALS: Final = frozenset({"globals", "eval", "exec", "modules"})
_FIND_ATTRIBUTES: Final = frozenset({"getattr", "vars", "__dict__", "attrgetter", "methodcaller", "getmembers"})
_FIND_MODULES: Final = frozenset({"import_module", "__import__", "modules"})


class GlobalName(NamedTuple):
    """A name at the top level of a module."""

    module: str
    name: str

    def __str__(self) -> str:
        return f"{self.module}.{self.name}"

    @property
    def value(self) -> object:
        """Its value in this process, or NotImplemented if it has none."""
        return namespace_of(self.module).get(self.name, NotImplemented)


class UsedGlobals:
    """What the roots reach that were added so far. For `packages`, see `is_of_program`.

    Attributes:
        digests: The digest of each reached name.
        assigned: The names that the reached functions declare as `global` and assign.
        unimported: The modules that the code may import, and that this process has not imported.
        skipped: The names that were left out because the code reaches too much, as it may in a large library.
    """

    def __init__(self, packages: Collection[str]) -> None:
        self._packages = packages
        self._waiting: list[GlobalName] = []
        self._modules: set[str] = set()
        self._attributes: set[str] = set()
        self.digests: dict[GlobalName, ValueDigest] = {}
        self.assigned: set[GlobalName] = set()
        self.unimported: set[str] = set()
        self.skipped: set[GlobalName] = set()

    def add_name(self, name: GlobalName) -> None:
        """Add a global name as a root."""
        if name.name in namespace_of(name.module) and is_of_program(name.module, self._packages):
            self._waiting.append(name)

    def add_modules(self, names: Iterable[str]) -> None:
        """Add modules whose attributes the code may read."""
        for name in names:
            if is_of_program(name, self._packages):
                (self._modules if name in sys.modules else self.unimported).add(name)

    def add_function(self, function: types.FunctionType, *, has_own_globals: bool = False) -> None:
        """Add a function as a root. One that `has_own_globals` takes them along, and reaches only other modules."""
        home = module_name(function.__globals__.get("__name__"))
        for code in _codes_in(function.__code__):
            self._attributes.update(code.co_names)
            self.add_modules(_imports_in(code, function.__globals__.get("__package__")))
            self.assigned.update(GlobalName(home, name) for name in _assigned_in(code))
            for name in () if has_own_globals else _globals_in(code, home):
                self.add_name(GlobalName(home, name))

    def follow(self) -> None:
        """Follow the roots to all that they reach."""
        size = 0
        while names := sorted({*self._waiting, *self._module_attributes()}.difference(self.digests, self.skipped)):
            self._waiting.clear()
            for name in names:
                if size > MAX_OBJECTS:
                    self.skipped.add(name)
                    continue
                found = self.digests[name] = ValueDigest(name.value, self._packages)
                size += found.size
                self.add_modules(found.modules)
                for function in found.functions:
                    self.add_function(function)

    def _module_attributes(self) -> Iterator[GlobalName]:
        takes_all = not self._attributes.isdisjoint(_FIND_ATTRIBUTES)
        for module in self._modules:
            for name in _names_of(module):
                if takes_all or name in self._attributes or name == "__getattr__":
                    yield GlobalName(module, name)


def _names_of(module: str) -> list[str]:
    """Return a module's names without those that Python sets, such as `__file__`."""
    names = list(namespace_of(module))
    return [name for name in names if name in ("__getattr__", "__version__") or not name[:2] == name[-2:] == "__"]


def _codes_in(code: types.CodeType) -> Iterator[types.CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from _codes_in(constant)


def _globals_in(code: types.CodeType, home: str) -> Iterable[str]:
    if not _FIND_GLOBALS.isdisjoint(code.co_names):
        return _names_of(home)
    return {one.argval for one in dis.get_instructions(code) if one.opname in _LOADS}.intersection(_names_of(home))


def _assigned_in(code: types.CodeType) -> list[str]:
    return [one.argval for one in dis.get_instructions(code) if one.opname == "STORE_GLOBAL"]


def _imports_in(code: types.CodeType, package: str | None) -> Iterator[str]:
    steps = [one for one in dis.get_instructions(code) if one.opname != "EXTENDED_ARG"]
    for level, members, step in zip(steps, steps[1:], steps[2:], strict=False):
        if step.opname == "IMPORT_NAME":
            yield from imported_by("." * level.argval + step.argval, members.argval or (), package)
    if not _FIND_MODULES.isdisjoint(code.co_names):
        for text in code.co_consts:
            if isinstance(text, str) and text.replace(".", "").isidentifier():
                yield from imported_by(text, (), package)
