"""Keep the source of the program's modules as it was when they were loaded.

A table is described at its first use. By then a deployment may have replaced the files of a running process.
"""

from __future__ import annotations

import contextlib
import importlib.machinery
import importlib.util
import os
import sys
import types
from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

_INSTALLATIONS: Final = ("site-packages", "dist-packages")


class _Kept(NamedTuple):
    namespace: Mapping[str, Any]
    """The module's global names. Holding them keeps their id in use."""
    spec: object
    """The module's `__spec__`. A reload replaces it, which shows that `data` is out of date."""
    data: bytes


_kept: Final[dict[int, _Kept]] = {}


def is_from_file(namespace: Mapping[str, Any]) -> bool:
    """Tell whether Python has compiled a module from its file as it is, with no import hook that rewrites it."""
    return type(namespace.get("__loader__")) is importlib.machinery.SourceFileLoader


def keep_sources(namespaces: Iterable[Mapping[str, Any]]) -> None:
    """Keep the source of some modules, and of the loaded ones in their packages and beside them. Nothing is parsed."""
    places = set()
    for namespace in filter(is_from_file, namespaces):
        _keep(namespace)
        places.add(_place(namespace))
    for module in list(sys.modules.values()) if places else ():
        # A module of another class may be lazy, and reading its attributes would load it.
        if type(module) is types.ModuleType and is_from_file(namespace := vars(module)):
            file, top = namespace["__loader__"].path, str(namespace.get("__name__")).partition(".")[0]
            if any(file.startswith(top, len(folder) + 1) and file.startswith(start) for folder, start in places):
                _keep(namespace)


def _place(namespace: Mapping[str, Any]) -> tuple[str, str]:
    """Return the folder that a module is imported from, and how the paths of the program's files begin."""
    folder, base = os.path.split(namespace["__loader__"].path)
    name = getattr(namespace.get("__spec__"), "name", "")
    for _ in range(name.count(".") + (base == "__init__.py")):
        folder = os.path.dirname(folder)
    if os.path.basename(folder) in _INSTALLATIONS:
        return folder, os.path.join(folder, name.partition(".")[0])
    return folder, folder


def _keep(namespace: Mapping[str, Any]) -> None:
    known, spec, loader = _kept.get(id(namespace)), namespace.get("__spec__"), namespace["__loader__"]
    if known is None or known.spec is not spec:
        with contextlib.suppress(OSError):
            _kept[id(namespace)] = _Kept(namespace, spec, loader.get_data(loader.path))


def kept_source(namespace: Mapping[str, Any]) -> str | None:
    """Return the source that was kept for the module with these global names, or None."""
    known = _kept.get(id(namespace))
    if known is None or known.spec is not namespace.get("__spec__"):
        return None
    try:
        return importlib.util.decode_source(known.data)
    except (SyntaxError, ValueError):
        return ""
