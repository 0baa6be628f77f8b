"""Which versions of the program's module files a process runs, or would run if it imported them now."""

from __future__ import annotations

import ast
import contextlib
import functools
import hashlib
import importlib.machinery
import importlib.util
import itertools
import os
import sys
import time
import types
from collections.abc import Collection, Iterable, Iterator, Sequence
from io import FileIO
from pathlib import Path
from typing import Any, Final, NamedTuple

from pytikv.introspection.functions import parsed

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
        tree = parsed(importlib.util.decode_source(source)).tree
        digest = hashlib.sha256(ascii(ast.unparse(tree)).encode()).hexdigest()
        return _Outline(digest, sorted(set(_imports(tree, package))), len(source))
    except (SyntaxError, ValueError, RecursionError):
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


# --- import log -------------------------------------------------------------------------------------------------------
# Remember what the files of the program's modules contained when they were imported. Python itself does not.
#
# A deployment may replace the files of a running process. The log is an entry of `sys.meta_path` that finds no module,
# so it changes no import. It leaves out Python's own modules, and notes only the time for an installed package.

# The program's tests may mock `time.time` and `open`, and must not see calls from an import.
_wall_time: Final = time.time
_FILE_CLOCK_LAG_S: Final = 0.02
"""The times of files come from a coarse clock."""


class Imported(NamedTuple):
    """The file of a module at its import. `replaces`: the process had imported another version before."""

    path: str
    source: bytes
    serial: int = 0
    replaces: bool = False


def is_installed(path: object) -> bool:
    """Tell whether a file or folder belongs to an installed package."""
    return "site-packages" in str(path) or "dist-packages" in str(path)


def _age_of_process_s() -> float | None:
    """Return None if neither Linux nor psutil, which comes with Dask, tells. Source: proc_pid_stat(5), field 22."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError, LookupError, ValueError), open("/proc/self/stat", "rb") as file:
            # The kernel rounds down, and no Python imports a module within its first tick.
            ticks = int(file.read().rpartition(b")")[2].split()[19]) + 1
            return time.clock_gettime(time.CLOCK_BOOTTIME) - ticks / os.sysconf("SC_CLK_TCK")
    psutil = sys.modules.get("psutil")
    return None if psutil is None else time.time() - float(psutil.Process().create_time())


class ImportLog:
    """The sources of the modules that this process has imported."""

    def __init__(self) -> None:
        self._imported: dict[str, Imported] = {}
        self._package_imported_at: dict[str, float] = {}
        self._serials = itertools.count(1)
        self._began_at = time.time()
        self._process_began_at = self._began_at - (_age_of_process_s() or 0)

    def start(self) -> None:
        """Log all later imports."""
        if self not in sys.meta_path:
            sys.meta_path.insert(0, self)

    def find_spec(self, fullname: str, path: Sequence[str] | None = None, target: object = None) -> None:
        """Read the file that is about to be imported, and leave the import to the other finders."""
        package = fullname.partition(".")[0]
        if package in sys.stdlib_module_names or package == "pytikv" or is_installed(path):
            return
        if package not in sys.modules and package not in self._package_imported_at:
            self._package_imported_at[package] = _wall_time() - _FILE_CLOCK_LAG_S
        # No failure of the log may break the import.
        with contextlib.suppress(Exception):
            spec = importlib.machinery.PathFinder.find_spec(fullname, path)
            if spec and spec.origin and spec.origin.endswith(".py") and not is_installed(spec.origin):
                with FileIO(spec.origin) as file:
                    self.add(fullname, spec.origin, file.read())

    def add(self, name: str, path: str, source: bytes) -> None:
        """Note that a module is about to run."""
        earlier = self._imported.get(name)
        replaces = name in sys.modules if earlier is None else (earlier.replaces or earlier.source != source)
        self._imported[name] = Imported(path, source, next(self._serials), replaces)

    def get(self, name: str, path: str) -> Imported | None:
        """Return what a module was imported from, or None if that is unknown."""
        known = self._imported.get(name)
        if known is not None and known.path == path:
            return known
        with contextlib.suppress(OSError), open(path, "rb") as file:
            source, status = file.read(), os.fstat(file.fileno())
            earliest = self._package_imported_at.get(name.partition(".")[0], self._process_began_at)
            # The file has not changed since the earliest moment at which it can have been imported.
            if self._changed_at(status) < earliest:
                known = self._imported[name] = Imported(path, source)
                return known
        return None

    def _changed_at(self, status: os.stat_result) -> float:
        """Return when the contents of a file have last changed."""
        if os.name != "posix":
            # On Windows, the ctime is that of the file's creation.
            return max(status.st_mtime, status.st_ctime)
        # An entrypoint that runs `chown` and then `exec` changes the ctime within the life of this process.
        if status.st_ctime < self._began_at:
            return min(status.st_mtime, status.st_ctime)
        # An archive can give a file any mtime.
        return status.st_ctime


IMPORT_LOG: Final = ImportLog()
