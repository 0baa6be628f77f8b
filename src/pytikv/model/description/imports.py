"""Read what a function imports from the program's own modules, in their source.

A module that a function imports when it runs may not be loaded yet, and loading it could have effects or wait for
another thread. And the value of an imported constant may be a setting. So both count by their source.
"""

from __future__ import annotations

import ast
import types
from collections.abc import Iterator

from pytikv.model.description.functions import definition_text, parsed, syntax_of
from pytikv.model.description.homes import ModuleFile

_Import = ast.Import | ast.ImportFrom


def inner_imports(function: types.FunctionType) -> list[str]:
    """Return the texts of the definitions that a function imports in its body, and of all that those use."""
    node, module = syntax_of(function), ModuleFile.of(function.__globals__)
    if node is None or module is None:
        return []
    search = _Search()
    search.follow_imports(module, node)
    return sorted(search.texts)


def imported_constant(function: types.FunctionType, name: str) -> list[str] | None:
    """Like `inner_imports`, for a global name such as `config.LIMIT`. None: its module does not import it."""
    head, *attributes = name.split(".")
    module = ModuleFile.of(function.__globals__)
    if module is None or head in function.__code__.co_freevars:
        return None
    if not any(isinstance(one, _Import) for one in _bindings(parsed(module.source()).tree, head)):
        return None
    search = _Search()
    search.follow(module, head, frozenset(attributes))
    return sorted(search.texts)


class _Search:
    """Collects definitions. `attributes` has the names that the using code reads from anything."""

    def __init__(self) -> None:
        self.texts: set[str] = set()
        self._seen: set[object] = set()

    def follow(self, module: ModuleFile, name: str, attributes: frozenset[str]) -> None:
        """Add what a global name of a module means."""
        if not self._is_new(module, name, attributes):
            return
        tree = parsed(module.source()).tree
        found = list(_bindings(tree, name))
        for statement in found:
            if isinstance(statement, _Import):
                self._follow_import(module, statement, name, attributes)
            elif isinstance(statement, ast.ClassDef):
                self._add_members(module, statement, attributes)
            else:
                self._add(module, statement)
        if found:
            return
        for statement in _bindings(tree, "*"):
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
        for name in attributes:
            for member in _bindings(cls, name):
                if isinstance(member, ast.FunctionDef) or name.isupper():
                    self._add(module, member)
                    if self._is_new(module, cls.name, member.lineno):
                        self._add_members(module, cls, _attributes_in(member))

    def _add(self, module: ModuleFile, statement: ast.stmt) -> None:
        if not self._is_new(module, statement.lineno, statement.col_offset):
            return
        text, names = definition_text(statement)
        self.texts.add(text)
        self.follow_imports(module, statement)
        attributes = _attributes_in(statement)
        for name in names:
            self.follow(module, name, attributes)

    def _is_new(self, *key: object) -> bool:
        is_new = key not in self._seen
        self._seen.add(key)
        return is_new


def _bindings(scope: ast.AST, name: str) -> Iterator[ast.stmt]:
    """Yield the statements of a module or class that give a name its value, also within `if` and `try`."""
    for node in ast.iter_child_nodes(scope):
        if isinstance(node, (ast.If, ast.Try, ast.ExceptHandler, ast.With)):
            yield from _bindings(node, name)
        elif isinstance(node, ast.stmt) and name in _names_of(node):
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
