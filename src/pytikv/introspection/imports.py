"""Read what a function imports from the program's own modules, in their source.

A module that a function imports when it runs may not be loaded yet, and loading it could have effects or wait for
another thread. And the value of an imported constant may be a setting. So both count by their source.
"""

from __future__ import annotations

import ast
import types
from collections.abc import Iterator

from pytikv.introspection.functions import definition_text, parsed, syntax_of
from pytikv.introspection.homes import ModuleFile

_Import = ast.Import | ast.ImportFrom


def inner_imports(function: types.FunctionType) -> list[str]:
    """Return the texts of the definitions that a function imports in its body, and of all that those use."""
    node, module = syntax_of(function), ModuleFile.of(function.__globals__)
    if node is None or module is None:
        return []
    search = _Search()
    search.follow_imports(module, node)
    return search.texts()


def imported_constant(function: types.FunctionType, name: str) -> tuple[str, list[str]]:
    """Return the package from which a function's module imports a name such as `config.LIMIT`, and its texts.

    The package is empty for a relative import and for none. There are texts only for the program's own modules.
    """
    head, *attributes = name.split(".")
    module = ModuleFile.of(function.__globals__)
    if module is None or head in function.__code__.co_freevars:
        return "", []
    search = _Search()
    for statement in search.bindings(module, head):
        if isinstance(statement, _Import):
            search.follow(module, head, frozenset(attributes))
            return _origin(statement, head).partition(".")[0], search.texts()
    return "", []


def _origin(statement: _Import, name: str) -> str:
    if isinstance(statement, ast.ImportFrom):
        return "" if statement.level else statement.module or ""
    return statement.names[_names_of(statement).index(name)].name


class _Search:
    """Collects definitions. `attributes` has the names that the using code reads from anything."""

    def __init__(self) -> None:
        self._waiting: list[tuple[ModuleFile, ast.stmt]] = []
        self._seen: set[object] = set()
        self._scopes: dict[ModuleFile, dict[str, list[ast.stmt]]] = {}

    def texts(self) -> list[str]:
        """Return the texts of what was added, and of all that it uses."""
        texts = set()
        while self._waiting:
            module, statement = self._waiting.pop()
            text, names = definition_text(statement)
            texts.add(text)
            self.follow_imports(module, statement)
            attributes = _attributes_in(statement)
            for name in names:
                self.follow(module, name, attributes)
        return sorted(texts)

    def bindings(self, module: ModuleFile, name: str) -> list[ast.stmt]:
        """Return the statements that give a global name its value."""
        if module not in self._scopes:
            self._scopes[module] = _scope_of(parsed(module.source()).tree)
        return self._scopes[module].get(name, [])

    def follow(self, module: ModuleFile, name: str, attributes: frozenset[str]) -> None:
        """Add what a global name of a module means."""
        if not self._is_new(module, name, attributes):
            return
        found = self.bindings(module, name)
        for statement in found:
            if isinstance(statement, _Import):
                self._follow_import(module, statement, name, attributes)
            elif isinstance(statement, ast.ClassDef):
                self._add_members(module, statement, attributes)
            else:
                self._add(module, statement)
        if found:
            return
        for statement in self.bindings(module, "*"):
            if isinstance(statement, ast.ImportFrom):
                self._enter(module.imported(statement.module or "", statement.level), frozenset({name}), attributes)

    def follow_imports(self, module: ModuleFile, node: ast.AST) -> None:
        """Add what a definition imports within itself."""
        for statement in ast.walk(node):
            if isinstance(statement, _Import):
                for name in _names_of(statement):
                    self._follow_import(module, statement, name, _attributes_in(node))

    def _follow_import(self, module: ModuleFile, statement: _Import, name: str, attributes: frozenset[str]) -> None:
        for alias, bound in zip(statement.names, _names_of(statement), strict=True):
            if bound != name:
                continue
            if isinstance(statement, ast.Import):
                self._enter(module.imported(alias.name if alias.asname else bound), attributes, attributes)
            else:
                origin = module.imported(statement.module or "", statement.level)
                self._enter(origin, frozenset({alias.name}), attributes)

    def _enter(self, module: ModuleFile | None, names: frozenset[str], attributes: frozenset[str]) -> None:
        """Add some names of a module, each of which may be a submodule."""
        if module is None or not self._is_new(module, names, attributes):
            return
        for name in names:
            self.follow(module, name, attributes)
            if module.is_package:
                self._enter(module.imported(name, 1), attributes, attributes)

    def _add_members(self, module: ModuleFile, cls: ast.ClassDef, attributes: frozenset[str]) -> None:
        """Add only the methods and constants in use, so that a class may gain fields."""
        members = _scope_of(cls)
        for name in attributes:
            for member in members.get(name, ()):
                if isinstance(member, ast.FunctionDef) or name.isupper():
                    self._add(module, member)
                    if self._is_new(module, cls.name, member.lineno):
                        self._add_members(module, cls, _attributes_in(member))

    def _add(self, module: ModuleFile, statement: ast.stmt) -> None:
        if self._is_new(module, statement.lineno, statement.col_offset):
            self._waiting.append((module, statement))

    def _is_new(self, *key: object) -> bool:
        is_new = key not in self._seen
        self._seen.add(key)
        return is_new


def _scope_of(scope: ast.AST) -> dict[str, list[ast.stmt]]:
    """Return the statements of a module or class by the names to which they give a value."""
    found: dict[str, list[ast.stmt]] = {}
    for statement in _statements(scope):
        for name in _names_of(statement):
            found.setdefault(name, []).append(statement)
    return found


def _statements(scope: ast.AST) -> Iterator[ast.stmt]:
    for node in ast.iter_child_nodes(scope):
        if isinstance(node, (ast.If, ast.Try, ast.ExceptHandler, ast.With)):
            yield from _statements(node)
        elif isinstance(node, ast.stmt):
            yield node


def _names_of(statement: ast.stmt) -> list[str]:
    match statement:
        case ast.FunctionDef(name) | ast.ClassDef(name):
            return [name]
        case ast.Import(aliases) | ast.ImportFrom(names=aliases):
            return [one.asname or one.name.partition(".")[0] for one in aliases]
        case ast.Assign() | ast.AnnAssign() | ast.AugAssign():
            names = (one for one in ast.walk(statement) if isinstance(one, ast.Name))
            return [one.id for one in names if isinstance(one.ctx, ast.Store)]
        case _:
            return []


def _attributes_in(node: ast.AST) -> frozenset[str]:
    return frozenset(one.attr for one in ast.walk(node) if isinstance(one, ast.Attribute))
