"""Which versions of the program's module files a process runs, or would run if it imported them now."""

import ast
import contextlib
import functools
import hashlib
import importlib.machinery
import importlib.util
import sys
import types
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

from pytikv.introspection.import_log import IMPORT_LOG, Imported, is_installed

UNKNOWN: Final = "unknown"
"""The version of a module whose source is lost. It proves nothing if two processes both have it."""
MAX_PARSED_BYTES: Final = 300_000
"""Parsing a megabyte takes about a second. Further modules, and installed ones, are compared byte for byte."""
_UNPARSED: Final = "bytes "


class _Outline(NamedTuple):
    digest: str
    imports: Collection[str] = ()
    parsed_bytes: int = 0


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
    package, _, last = name.rpartition(".")
    if not package:
        return importlib.machinery.PathFinder.find_spec(name)
    folders = getattr(_spec_of(package), "submodule_search_locations", None)
    return importlib.machinery.PathFinder.find_spec(last, list(folders)) if folders else None


def is_of_program(name: str, packages: Collection[str]) -> bool:
    """Tell whether a module is the program's own. Of the installed packages, only `packages` are."""
    package = name.partition(".")[0]
    if package in sys.stdlib_module_names or package == "pytikv":
        return False
    if package in packages:
        return True
    # A namespace package has folders, but no file.
    place = file_of(name) or namespace_of(name).get("__path__")
    return bool(place) and not is_installed(place)


def versions_of(names: Iterable[str], packages: Collection[str]) -> dict[str, str]:
    """Return the versions of some modules, and of the program's modules that their import statements lead to."""
    found: dict[str, str] = {}
    waiting, bytes_left = sorted(names), MAX_PARSED_BYTES
    for name in waiting:
        if name not in found and is_of_program(name, packages) and file_of(name).endswith(".py"):
            parses = bytes_left > 0 and not is_installed(file_of(name))
            found[name], imports, parsed_bytes = _outline_of(name, parses=parses)
            bytes_left -= parsed_bytes
            waiting += imports
    return found


def has_version(name: str, version: str) -> bool | None:
    """Tell whether this process runs no other version of a module. Return None if either source is unknown."""
    if name not in sys.modules and not file_of(name):
        return True
    own = _outline_of(name, parses=not version.startswith(_UNPARSED)).digest
    return None if UNKNOWN in (own, version) else own == version


def _outline_of(name: str, *, parses: bool) -> _Outline:
    imported = _source_of(name)
    if imported is None:
        return _Outline(UNKNOWN)
    if not parses:
        return _Outline(_UNPARSED + hashlib.sha256(imported.source).hexdigest(), _loaded_relatives(name))

    package = name if imported.path.endswith("__init__.py") else name.rpartition(".")[0]
    outline = _parse(imported.source, namespace_of(name).get("__package__") or package)
    if name in sys.modules and any(_was_replaced(other, imported.serial) for other in outline.imports):
        # After `from rates import RATE`, a reload of `rates` leaves the old value here.
        return outline._replace(digest=UNKNOWN)
    return outline


def _source_of(name: str) -> Imported | None:
    path = file_of(name)
    if name in sys.modules:
        return IMPORT_LOG.get(name, path)
    try:
        return Imported(path, Path(path).read_bytes())
    except OSError:
        return None


def _was_replaced(name: str, after: int) -> bool:
    imported = _source_of(name) if name in sys.modules and is_of_program(name, ()) else None
    return imported is not None and imported.replaces and imported.serial > after


def _loaded_relatives(name: str) -> list[str]:
    """The imports of an unparsed module are unknown, so all loaded modules of its package count."""
    if "." in name:
        return [name.partition(".")[0]]
    return [other for other in list(sys.modules) if other.startswith(f"{name}.")]


@functools.lru_cache(maxsize=4096)
def _parse(source: bytes, package: str) -> _Outline:
    """Comments and layout do not change the digest."""
    try:
        tree = ast.parse(importlib.util.decode_source(source))
        digest = hashlib.sha256(ascii(ast.unparse(tree)).encode()).hexdigest()
        return _Outline(digest, sorted(set(_imports(tree, package))), len(source))
    except SyntaxError, ValueError, RecursionError:
        return _Outline(hashlib.sha256(source).hexdigest())


def _imports(tree: ast.AST, package: str) -> Iterator[str]:
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield from imported_by(alias.name, (), package)
        elif isinstance(node, ast.ImportFrom):
            members = [alias.name for alias in node.names]
            yield from imported_by("." * node.level + (node.module or ""), members, package)


def imported_by(module: str, members: Iterable[str], package: str | None) -> Iterator[str]:
    """Yield the modules that `from module import members` may import within a package."""
    with contextlib.suppress(ImportError):
        module = importlib.util.resolve_name(module, package)
        yield from (f"{module}.{member}" for member in members)
        while module:
            yield module
            module = module.rpartition(".")[0]
