"""Compare the code that a worker has imported with that of its caller.

A pickle has only the name of a module's function or class. So both sides start from the functions and classes in the
pickle, follow the names that their loaded code uses, and take a digest of each function and constant. Installed
packages count only if the pickle itself names them.

A variable may rightly differ between processes, as a cache or a start time does. So a value counts only if the caller's
source spells it out, and no function of its module changes it.
"""

from __future__ import annotations

import ast
import datetime
import decimal
import enum
import fractions
import functools
import hashlib
import linecache
import re
import sys
import types
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from pytikv.introspection.code_texts import is_library
from pytikv.introspection.functions import codes_of, parsed

Digests = dict[str, set[str]]
"""By qualified name. Several lambdas can have one name."""

_VALUES: Final = (decimal.Decimal, fractions.Fraction, datetime.date, datetime.timedelta, re.Pattern, range)
_SCALARS: Final = (type(None), int, float, complex, str, bytes, *_VALUES)
_CONSTRUCTORS: Final = {"compile", "datetime", "dict", "frozenset", "set", *(cls.__name__ for cls in _VALUES)}
_MAX_DEPTH: Final = 8


def is_program_code(value: object) -> bool:
    """Tell whether a pickled object is a function or class that belongs neither to Python nor to pytikv."""
    is_code = isinstance(value, (type, types.FunctionType, functools._lru_cache_wrapper))
    return is_code and not is_library(value) and not str(value.__module__).startswith("cloudpickle")


def digests_of_caller(roots: Sequence[Any]) -> Digests:
    """Return the digests that workers must have for some functions and classes."""
    return _Search(roots, takes_variables=False).digests


def first_difference(roots: Sequence[Any], of_caller: Digests) -> str:
    """In a worker, return the name of a function or constant that differs from the caller's, or ""."""
    own = _Search(roots, takes_variables=True).digests
    return next((name for name, digests in of_caller.items() if not digests <= own.get(name, digests)), "")


class _Search:
    """Collects the digests of all that some functions and classes reach."""

    def __init__(self, roots: Sequence[Any], *, takes_variables: bool) -> None:
        self.digests: Digests = defaultdict(set)
        self._takes_variables = takes_variables
        self._packages = {str(root.__module__).partition(".")[0] for root in roots}
        self._waiting = list(roots)
        seen: dict[int, Any] = {}
        while self._waiting:
            value = self._waiting.pop()
            if id(value) not in seen and not _is_scalar(value):
                seen[id(value)] = value
                self._visit(value)

    def _visit(self, value: Any) -> None:
        # `isinstance` would make a lazy proxy load its object.
        kind = type(value)
        if kind is types.FunctionType and self._is_own(value.__globals__):
            self._visit_function(value)
        elif issubclass(kind, type):
            self._visit_class(value)
        elif kind is functools.partial:
            self._waiting += [value.func, value.args, value.keywords]
        elif kind is functools.cached_property:
            self._waiting.append(value.func)
        elif kind is property:
            self._waiting += [value.fget, value.fset]
        elif kind is types.MethodType:
            self._waiting += [value.__func__, value.__self__]
        elif kind in (types.FunctionType, classmethod, staticmethod, functools._lru_cache_wrapper):
            self._waiting.append(getattr(value, "__wrapped__", None))
        elif kind in (list, tuple, dict):
            self._waiting += filter(callable, list(value.values() if kind is dict else value))
        else:
            self._waiting.append(kind)

    def _is_own(self, namespace: Mapping[str, Any]) -> bool:
        package = str(namespace.get("__name__")).partition(".")[0]
        if package in sys.stdlib_module_names or package == "pytikv":
            return False
        return package in self._packages or not re.search(r"(site|dist)-packages", str(namespace.get("__file__")))

    def _visit_class(self, cls: type) -> None:
        namespace = getattr(sys.modules.get(cls.__module__), "__dict__", {})
        if is_library(cls) or not self._is_own(namespace):
            return
        self._waiting += cls.__bases__
        for name, member in list(vars(cls).items()):
            self._waiting.append(member)
            if self._takes_variables or name in _constants(namespace, cls.__name__):
                self._add(cls.__module__, f"{cls.__qualname__}.{name}", member)

    def _visit_function(self, function: types.FunctionType) -> None:
        code, namespace = function.__code__, function.__globals__
        names = {name for one in codes_of(code) for name in one.co_names}
        defaults = [function.__defaults__, function.__kwdefaults__]
        # pytest rewrites the assertions of a test module, but only in its own process.
        if "@pytest_ar" not in names:
            self._add(namespace.get("__name__"), f"{code.co_qualname}()", code)
        if any(defaults) and (self._takes_variables or code.co_name in _with_constant_defaults(namespace)):
            self._add(namespace.get("__name__"), f"{code.co_qualname}(defaults)", defaults)
        self._waiting += defaults
        self._waiting += [cell.cell_contents for cell in function.__closure__ or () if cell != types.CellType()]
        for used in self._namespaces(namespace, names):
            for name in names & used.keys():
                self._waiting.append(used[name])
                if self._takes_variables or self._is_constant(name, used[name]):
                    self._add(used.get("__name__"), name, used[name])

    def _namespaces(self, first: dict[str, Any], names: set[str]) -> list[dict[str, Any]]:
        """Return the globals of a function, and those of the program's modules that it uses or imports."""
        found = [first]
        for namespace in found:
            for name in names:
                relative = f"{first.get('__package__')}.{name}"
                module = namespace.get(name, sys.modules.get(name, sys.modules.get(relative)))
                is_new = type(module) is types.ModuleType and all(vars(module) is not one for one in found)
                if is_new and self._is_own(vars(module)):
                    found.append(vars(module))
        return found

    @functools.cached_property
    def _modules(self) -> list[dict[str, Any]]:
        loaded = [vars(module) for module in list(sys.modules.values()) if type(module) is types.ModuleType]
        return list(filter(self._is_own, loaded))

    def _is_constant(self, name: str, value: object) -> bool:
        if type(value) is types.FunctionType:
            return True
        # The name may have been imported from another module.
        return not callable(value) and any(one.get(name) is value and name in _constants(one) for one in self._modules)

    def _add(self, module: object, name: str, value: object) -> None:
        # A process of `multiprocessing` has another name for the script.
        qualified = f"{module}.{name}".replace("__mp_main__", "__main__")
        self.digests[qualified].add(hashlib.sha256(ascii(_plain(value, 0)).encode()).hexdigest()[:16])


def _is_scalar(value: object) -> bool:
    return issubclass(type(value), _SCALARS) and not issubclass(type(value), enum.Enum)


def _plain(value: Any, depth: int) -> object:
    """Return a value whose repr is the same in each process. Of an unknown object, only the class counts."""
    kind = type(value)
    if _is_scalar(value):
        return value
    if kind is types.CodeType:
        return value.co_code, value.co_names, _plain(value.co_consts, 0)
    if kind is types.FunctionType:
        return value.__qualname__
    if issubclass(kind, enum.Enum):
        return _plain(value.value, depth)
    if kind not in (list, tuple, set, frozenset, dict) or depth > _MAX_DEPTH:
        return kind.__name__
    items = [_plain(one, depth + 1) for one in list(value.items() if kind is dict else value)]
    return items if kind in (list, tuple) else sorted(items, key=ascii)


def _source(namespace: Mapping[str, Any]) -> str:
    path = str(namespace.get("__file__"))
    linecache.checkcache(path)
    return "".join(linecache.getlines(path))


def _constants(namespace: Mapping[str, Any], cls: str = "") -> set[str]:
    """Return the names of the constants of a module, or of one of its classes."""
    return _constants_in(_source(namespace), cls)


@functools.lru_cache(64)
def _constants_in(source: str, cls: str) -> set[str]:
    module = parsed(source)
    bodies = {one.name: one.body for one in module.tree.body if isinstance(one, ast.ClassDef)}
    found = set[str]()
    outer = {one.name for one in module.tree.body if isinstance(one, ast.FunctionDef)}
    if cls:
        outer |= _constants_in(source, "")
    for name, value in _assignments(bodies.get(cls, []) if cls else module.tree.body):
        # These stand for what the program fills in later.
        is_placeholder = ast.unparse(value) in ("None", "[]", "{}", "set()", "dict()")
        if not is_placeholder and name not in module.changed and _is_spelled_out(value, found | outer):
            found.add(name)
        else:
            found.discard(name)
    return found


def _with_constant_defaults(namespace: Mapping[str, Any]) -> set[str]:
    """Return the names of the functions of a module whose defaults are all constants."""
    found, constants = set[str](), _constants(namespace)
    for node in (node for nodes in parsed(_source(namespace)).functions.values() for node in nodes):
        defaults = list(filter(None, [*node.args.defaults, *node.args.kw_defaults]))
        has_cache = any(isinstance(one, (ast.List, ast.Dict)) for one in defaults)
        if defaults and not has_cache and all(_is_spelled_out(one, constants) for one in defaults):
            found.add(getattr(node, "name", ""))
    return found


def _assignments(body: Sequence[ast.stmt]) -> Iterator[tuple[str, ast.expr]]:
    for statement in body:
        match statement:
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), value=ast.expr() as value):
                yield name, value
            case _:
                pass


def _is_spelled_out(node: ast.AST, constants: set[str]) -> bool:
    if isinstance(node, ast.Name):
        return node.id in constants
    if isinstance(node, ast.Call):
        is_known = ast.unparse(node.func).rpartition(".")[2] in _CONSTRUCTORS
        return is_known and all(_is_spelled_out(one, constants) for one in [*node.args, *node.keywords])
    return all(_is_spelled_out(one, constants) for one in ast.iter_child_nodes(node))
