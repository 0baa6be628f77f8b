"""Which versions of the program's module files a process runs, or would run if it imported them now."""

import ast
import contextlib
import functools
import hashlib
import importlib.machinery
import importlib.util
import linecache
import os
import re
import sys
import types
from collections.abc import Collection, Iterable, Iterator
from typing import Any, Final

from pytikv.introspection.import_log import IMPORT_LOG, Imported, is_installed, read_file

UNKNOWN: Final = "unknown"
"""The version of a module whose source is lost. It proves nothing if two processes both have it."""
MAX_PARSED_BYTES: Final = 300_000
"""Parsing a megabyte takes about a second. Further modules, and installed ones, are compared byte for byte."""
_PARSED: Final = "syntax "
_STANDARD_LIBRARY: Final = os.path.join(os.path.dirname(ast.__file__), "")
"""This folder also has modules that `sys.stdlib_module_names` omits, such as the one with Python's build flags."""

_IMPORT: Final = re.compile(r"\b(?:from[ \t]+([\w.]+)[ \t]+)?import\b[ \t]*(\((?:#.*|[^)#])*|[^\n;#]*)")
_COMMENT: Final = re.compile(r"#.*")
_NAME: Final = re.compile(r"[\w.]+")
_IMPORT_BY_NAME: Final = re.compile(r"\b(?:import_module|__import__|sys\.modules)\b")
_QUOTED_NAME: Final = re.compile(r"""["']([\w.]+)(?=["'])""")


def namespace_of(name: str) -> dict[str, Any]:
    """Return the global names of a module, or nothing if it is not imported. A lazy module is not loaded."""
    module = sys.modules.get(name)
    return object.__getattribute__(module, "__dict__") if issubclass(type(module), types.ModuleType) else {}


def file_of(name: str) -> str:
    """Return the file of a module without importing it, or "" if it has none."""
    if name in sys.modules:
        return str(namespace_of(name).get("__file__") or "")
    spec = _spec_of(name)
    return (spec.origin or "") if spec else ""


def _spec_of(name: str) -> importlib.machinery.ModuleSpec | None:
    if name in sys.modules:
        return namespace_of(name).get("__spec__")
    package = name.rpartition(".")[0]
    if not package:
        return _find_spec(name, None)
    folders = getattr(_spec_of(package), "submodule_search_locations", None)
    return _find_spec(name, list(folders)) if folders else None


def _find_spec(name: str, folders: list[str] | None) -> importlib.machinery.ModuleSpec | None:
    """Ask the finders as an import would. An editable installation often brings its own."""
    for finder in list(sys.meta_path):
        # The log would take the question for an import.
        if finder is IMPORT_LOG:
            continue
        # Given the full name of a namespace package, this finder would need the parent in `sys.modules`.
        asked = name.rpartition(".")[2] if finder is importlib.machinery.PathFinder else name
        with contextlib.suppress(Exception):
            if spec := finder.find_spec(asked, folders):
                return spec
    return None


def _is_of_program(name: str, packages: Collection[str]) -> bool:
    """Tell whether a module is the program's own. Of the installed packages, only `packages` are."""
    package = name.partition(".")[0]
    if package in sys.stdlib_module_names or package == "pytikv":
        return False
    if package in packages:
        return True
    # A namespace package has folders, but no file.
    place = file_of(name) or namespace_of(name).get("__path__")
    return bool(place) and not is_installed(place) and not str(place).startswith(_STANDARD_LIBRARY)


def loaded_modules(packages: Collection[str]) -> list[str]:
    """Return the program's modules that this process has imported from Python files."""
    return [name for name in list(sys.modules) if _has_python_file(name) and _is_of_program(name, packages)]


def versions_of(names: Iterable[str], packages: Collection[str]) -> dict[str, str]:
    """Return the versions of some modules, and of the program's modules that their imports lead to."""
    found: dict[str, str] = {}
    waiting = sorted(names)
    seen = set(waiting)
    bytes_left = MAX_PARSED_BYTES
    for name in waiting:
        if not _is_of_program(name, packages) or not (_has_python_file(name) or is_session(name)):
            continue
        imported = _source_of(name)
        if imported is None:
            found[name] = UNKNOWN
            continue
        parses = bytes_left > 0 and not is_installed(imported.path)
        if parses:
            bytes_left -= len(imported.source)
        found[name] = _version(name, imported, parses=parses)
        new = _imports_of(name, imported) - seen
        seen |= new
        waiting += sorted(new)
    return found


def version_of(name: str, like: str = "") -> str | None:
    """Return the version of a module, or None if this process lacks it. It can be compared with the version `like`."""
    if name not in sys.modules and not file_of(name):
        return None
    imported = _source_of(name)
    if imported is None:
        return UNKNOWN
    return _version(name, imported, parses=like.startswith(_PARSED))


def imports_beside(function: types.FunctionType) -> frozenset[str]:
    """Return the modules that the file or notebook cell of a function may import."""
    lines = linecache.getlines(function.__code__.co_filename)
    if lines:
        return _imports("".join(lines).encode(), function.__globals__.get("__package__"))
    # Python keeps no file for `python -c` or standard input, so any name in the function may be that of a module.
    names = {name for name in _names_in(function.__code__) if _is_module_name(name)}
    modules = [name for name in names if _spec_of(name)]
    return frozenset(one for module in modules for one in _imported_by(module, names, None))


def _names_in(code: types.CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from _names_in(constant)
        elif isinstance(constant, str):
            yield constant


def _is_module_name(name: str) -> bool:
    # Most scripts quote `__main__`, and it means another module in each program.
    return name not in ("__main__", "__mp_main__") and all(map(str.isidentifier, name.split(".")))


def is_session(name: str) -> bool:
    """Return True for a module that has no file to compare, such as the `__main__` of a notebook."""
    return name in sys.modules and "." not in name and _spec_of(name) is None and not _has_python_file(name)


def _has_python_file(name: str) -> bool:
    path = file_of(name)
    if name == "__main__":
        # A script may have any name. Python puts one that is not a file in angle brackets.
        return bool(path) and not path.startswith("<")
    return path.endswith((".py", ".pyc"))


def _source_of(name: str) -> Imported | None:
    path = file_of(name)
    if name in sys.modules:
        return IMPORT_LOG.get(name, path)
    file = read_file(path)
    return Imported(path, file[0]) if file else None


def _version(name: str, imported: Imported, *, parses: bool) -> str:
    if name in sys.modules and _may_hold_replaced_values(name, imported):
        return UNKNOWN
    return _syntax_digest(imported.source) if parses else _text_digest(imported.source)


def _may_hold_replaced_values(name: str, imported: Imported) -> bool:
    """After `from rates import RATE`, a reload of `rates` leaves the old value in the module that has imported it."""
    replaced = IMPORT_LOG.replaced_after(imported.serial)
    if not replaced or replaced.isdisjoint(_imports_of(name, imported)):
        return False
    # Here a match within a string or a comment would refuse the worker.
    statements = imported._replace(source=_import_statements(imported.source))
    return not replaced.isdisjoint(_imports_of(name, statements))


@functools.lru_cache(maxsize=256)
def _import_statements(source: bytes) -> bytes:
    with contextlib.suppress(SyntaxError, ValueError, RecursionError):
        nodes = [node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Import | ast.ImportFrom)]
        return "\n".join(map(ast.unparse, nodes)).encode()
    return source


def _text_digest(source: bytes) -> str:
    # Git may give a file other line endings on Windows.
    return hashlib.sha256(source.replace(b"\r\n", b"\n")).hexdigest()


@functools.lru_cache(maxsize=4096)
def _syntax_digest(source: bytes) -> str:
    """Comments and layout do not change this digest."""
    with contextlib.suppress(SyntaxError, ValueError, RecursionError):
        source = ascii(ast.unparse(ast.parse(importlib.util.decode_source(source)))).encode()
    return _PARSED + _text_digest(source)


def _imports_of(name: str, imported: Imported) -> frozenset[str]:
    package = name if imported.path.endswith("__init__.py") else name.rpartition(".")[0]
    return _imports(imported.source, namespace_of(name).get("__package__") or package)


@functools.lru_cache(maxsize=4096)
def _imports(source: bytes, package: str | None) -> frozenset[str]:
    """Return the names of the modules that a source may import, among other names.

    A search of the text is quick enough for a large program. A wrong match costs at most one more comparison.
    """
    text = source.decode(errors="replace").replace("\r\n", "\n").replace("\\\n", " ")
    found: set[str] = set()
    for module, listed in _IMPORT.findall(text):
        names = _NAME.findall(_COMMENT.sub("", listed))
        if module:
            found.update(_imported_by(module, names, package))
        else:
            found.update(one for name in names for one in _imported_by(name, (), package))
    if _IMPORT_BY_NAME.search(text):
        found.update(one for name in _QUOTED_NAME.findall(text) for one in _imported_by(name, (), package))
    return frozenset(filter(_is_module_name, found))


def _imported_by(module: str, members: Iterable[str], package: str | None) -> Iterator[str]:
    """Yield the modules that `from module import members` may import within a package."""
    with contextlib.suppress(ImportError):
        module = importlib.util.resolve_name(module, package)
        yield from (f"{module}.{member}" for member in members)
        while module:
            yield module
            module = module.rpartition(".")[0]
