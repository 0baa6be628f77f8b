"""Which versions of the program's module files a process has imported.

Python does not remember that. So a module's file is read when the module is first seen. That is certainly the imported
version unless the file has changed since the process began. No variable is compared, since it may rightly differ.
"""

from __future__ import annotations

import ast
import contextlib
import hashlib
import importlib.util
import os
import re
import sys
import time
import types
import uuid
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

from pytikv.introspection.functions import parsed
from pytikv.introspection.sources import is_from_file, kept_source


class Version(NamedTuple):
    """One import of a module. A forked process inherits it with its `serial`."""

    digest: str
    """Of the source. Comments and layout count only in an installed package."""
    is_certain: bool
    imports: list[str]
    functions: dict[tuple[bytes, str], object]
    """The loaded code, by Python's version and the function's name. It can settle a doubt about `digest`."""
    serial: str

    def differs_from(self, other: Version) -> bool:
        """Tell whether two processes are known to have different versions."""
        if self.digest != other.digest:
            return True
        if self.is_certain and other.is_certain:
            return False
        return any(code != other.functions.get(name, code) for name, code in self.functions.items())


def _age_of_process_s() -> float:
    """Return 0 if neither Linux nor psutil, which comes with Dask, tells. Source: proc_pid_stat(5), field 22."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError, LookupError, ValueError):
            ticks = int(Path("/proc/self/stat").read_bytes().rpartition(b")")[2].split()[19])
            return time.clock_gettime(time.CLOCK_BOOTTIME) - ticks / os.sysconf("SC_CLK_TCK")
    psutil = sys.modules.get("psutil")
    return 0.0 if psutil is None else time.time() - float(psutil.Process().create_time())


_STARTED_AT: Final = time.time() - _age_of_process_s()
_seen: Final[dict[str, tuple[object, Version]]] = {}
"""Each version with the module's `__spec__`, which a reload replaces."""


def imported_versions(names: Collection[str], just_imported: Collection[str] = ()) -> dict[str, Version]:
    """Return the versions of some modules, and of the program's modules that their import statements lead to."""
    found: dict[str, Version] = {}
    waiting, packages = sorted(names), {name.partition(".")[0] for name in names}
    for name in waiting:
        module = sys.modules.get(name)
        # A module of another class may be lazy, and reading its attributes would load it.
        if name in found or type(module) is not types.ModuleType or not _is_of_program(name, vars(module), packages):
            continue
        with contextlib.suppress(OSError, SyntaxError, ValueError, RecursionError):
            if name not in _seen or _seen[name][0] is not module.__spec__:
                _seen[name] = module.__spec__, _version(vars(module), name in just_imported)
            found[name] = _seen[name][1]
            waiting += found[name].imports
    return found


def is_outdated(name: str, version: Version) -> bool:
    """Tell whether the file of an imported module now has another version."""
    namespace = vars(sys.modules[name])
    try:
        return _digest(_read(Path(namespace["__file__"])), namespace) != version.digest
    except (OSError, SyntaxError, ValueError):
        return False


def _is_of_program(name: str, namespace: Mapping[str, Any], packages: Collection[str]) -> bool:
    package, file = name.partition(".")[0], str(namespace.get("__file__"))
    if package in sys.stdlib_module_names or package == "pytikv" or not file.endswith(".py"):
        return False
    return package in packages or not is_installed(namespace)


def is_installed(namespace: Mapping[str, Any]) -> bool:
    """Tell whether a module belongs to an installed package."""
    return re.search(r"(site|dist)-packages", str(namespace.get("__file__"))) is not None


def _read(path: Path) -> str:
    return importlib.util.decode_source(path.read_bytes())


def _digest(source: str, namespace: Mapping[str, Any]) -> str:
    text = source if is_installed(namespace) else ast.unparse(parsed(source).tree)
    return hashlib.sha256(ascii(text).encode()).hexdigest()


def _version(namespace: Mapping[str, Any], is_new: bool) -> Version:
    path = Path(namespace["__file__"])
    source, status = kept_source(namespace) or _read(path), path.stat()
    is_certain = is_new or max(status.st_mtime, status.st_ctime) < _STARTED_AT
    functions = {(importlib.util.MAGIC_NUMBER, one.co_qualname): _without_positions(one) for one in _codes(namespace)}
    imports = list(_imports(source, namespace))
    return Version(_digest(source, namespace), is_certain, imports, functions, uuid.uuid4().hex)


def _codes(namespace: Mapping[str, Any]) -> list[types.CodeType]:
    """Return the code of a module's own functions and methods."""
    values = list(namespace.values()) if is_from_file(namespace) and not is_installed(namespace) else []
    values += [member for one in values if issubclass(type(one), type) for member in vars(one).values()]
    codes = [one.__code__ for one in values if type(one) is types.FunctionType]
    return [code for code in codes if code.co_filename == namespace["__file__"]]


def _imports(source: str, namespace: Mapping[str, Any]) -> Iterator[str]:
    package = namespace.get("__package__")
    if is_installed(namespace):
        # Parsing a large library would take seconds, so all its loaded modules count.
        top = namespace["__name__"].partition(".")[0]
        is_top = namespace["__name__"] == top
        yield from [name for name in list(sys.modules) if name.startswith(f"{top}.")] if is_top else [top]
        return
    for node in ast.walk(parsed(source).tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            with contextlib.suppress(ImportError):
                module = importlib.util.resolve_name("." * node.level + (node.module or ""), package)
                yield from (module, *(f"{module}.{alias.name}" for alias in node.names))


def _without_positions(code: object) -> object:
    if isinstance(code, types.CodeType):
        return code.co_code, code.co_names, list(map(_without_positions, code.co_consts))
    return code
