"""Refuse a worker that has other tables, code or constants than its caller. A pickle has only their names.

The caller sends a digest of each global name that the job can reach, and the worker compares them with its own:

- If all digests are equal, the job runs. The caller logs a warning if the source files differ.
- If a digest differs but both have imported the same sources, the name is a variable, such as a cache. The job runs,
  and the caller logs a warning.
- If a digest differs and the sources differ too, the worker is refused.
- If a digest differs and a source is unknown, the worker is refused only for other code or another immutable constant,
  or if the package was reinstalled while the worker ran.

The caller also logs the names that cannot be compared.

To know the sources, `pytikv.model` adds an entry to `sys.meta_path` that reads the application's files as they are
imported. Installed packages are compared only if the job's own functions or classes are from them. A module whose name
the job computes is not compared.
"""

import contextlib
import functools
import importlib
import textwrap
import types
from collections.abc import Collection, Hashable, Sequence
from typing import Any, Final, NamedTuple

from pytikv._version import __version__
from pytikv.errors import InvalidArgument
from pytikv.introspection.functions import is_library
from pytikv.introspection.import_log import IMPORT_LOG
from pytikv.introspection.module_versions import file_of, has_version, versions_of
from pytikv.introspection.used_globals import (
    ConstantDigest,
    GlobalName,
    UsedGlobals,
    ValueDigest,
    code_digest,
    module_name,
)
from pytikv.jobs.source_modules import source_of

_ADVICE: Final = (
    "start the workers again with the caller's release, and restart the caller too if its source files have changed "
    "since it started"
)
_OWN_VALUE: Final = (
    "a worker has its own value of {}: if the job needs the caller's value, pass it to the function with "
    "functools.partial"
)
_OWN_RUN: Final = (
    "a worker has its own value of {}, since it runs a migration file only once: if that value comes from the "
    "environment, such as the name of a tenant, restart the workers with the caller's environment"
)
_UNCOMPARED: Final = (
    "a worker uses its own value of {}, which cannot be compared with the caller's: if the worker's value may be out "
    "of date, start the workers again"
)
_EDITED: Final = (
    "a worker may have another version of module {} than the caller. The job runs, because the functions and "
    "constants that it uses are equal: if it depends on anything else in that module, start the workers again"
)

_OTHER_PYTIKV: Final = "a worker has pytikv {}, but the caller has {}: install the same version for both"

IMPORT_LOG.start()


class _Constants(NamedTuple):
    """Digests of what a running process cannot change in a global value: its immutable contents and its code."""

    immutable: bytes
    code: dict[str, set[bytes]]
    """The digests of the value's class and of the functions that it contains, by name, even if the value is mutable."""

    @staticmethod
    def of(value: object, whole: ValueDigest, packages: Collection[str]) -> _Constants:
        code = {type(value).__qualname__: {ConstantDigest(type(value), packages).digest}}
        for function in whole.functions:
            name = f"{module_name(function.__module__)}.{function.__qualname__}"
            code.setdefault(name, set()).add(code_digest(function, packages))
        return _Constants(ConstantDigest(value, packages).digest, code)

    def has_other_code(self, other: _Constants) -> bool:
        # Lambdas share a name, and a cache may have more of them in one process.
        pairs = [(self.code[name], other.code[name]) for name in self.code.keys() & other.code.keys()]
        return any(mine - theirs and theirs - mine for mine, theirs in pairs)


class CallerRelease:
    """A fingerprint of the caller's pytikv version, tables and code, which a worker compares with its own.

    `pickled` lists all objects in the pickle of the work function. `by_value` names the modules whose code the pickle
    contains, and which therefore need no comparison.
    """

    def __init__(self, pickled: Sequence[Any], by_value: Collection[str] = ()) -> None:
        self._pytikv_version = __version__
        tables = [one for one in pickled if hasattr(type(one), "_declaration_for_workers")]
        self._tables = [(table, table._declaration_for_workers()) for table in tables]

        code = list(filter(_is_code_of_program, pickled))
        self._packages = {module_name(one.__module__).partition(".")[0] for one in code}
        used = UsedGlobals(self._packages)
        modules = [one.__name__ for one in pickled if type(one) is types.ModuleType]
        used.add_modules(name for name in modules if not _is_within(name, by_value))
        for one in code:
            _add_root(used, one, by_value)
        used.follow()

        self._digests = {name: found.digest for name, found in used.digests.items()}
        self._constants = {name: _Constants.of(name.value, one, self._packages) for name, one in used.digests.items()}
        self._variables = used.assigned.union(filter(_is_session_state, used.digests))
        self._versions = versions_of({name.module for name in (*used.digests, *used.skipped)}, self._packages)
        self._uncompared = [name for name, found in used.digests.items() if not found.is_complete]
        self._uncompared += sorted(used.skipped)
        self._unimported = versions_of(used.unimported, self._packages)
        self.sources = list(filter(None, map(source_of, self._versions)))
        """The modules that a worker must load before it can unpickle the job."""

    def require_same(self) -> list[str]:
        """In a worker, raise InvalidArgument if its code differs. Return the names of the variables that differ."""
        # Pickles hold the fields of options and queries by position, and each minor version may move them.
        if _minor_version(self._pytikv_version) != _minor_version(__version__):
            raise InvalidArgument(_OTHER_PYTIKV.format(__version__, self._pytikv_version))
        for table, (name, digest) in self._tables:
            if table._declaration_for_workers() != (name, digest):
                raise InvalidArgument(f"a worker has other fields or types for {name} than the caller: {_ADVICE}")
        # The caller has no values of a module that only the body of a function imports.
        _require_versions(self._unimported, "the job may import it")

        own = self._own_digests()
        differing = [name for name, digest in self._digests.items() if own[name].digest != digest]
        if differing:
            _require_versions(self._versions, f"{differing[0]} differs")
            self._require_constants({name: own[name] for name in differing})
        elif self._uncompared:
            _require_versions(self._versions, f"{self._uncompared[0]} cannot be compared")
        return list(map(str, differing))

    def _require_constants(self, differing: dict[GlobalName, ValueDigest]) -> None:
        """Raise InvalidArgument if the `differing` globals have other code or other immutable values.

        If both processes imported the same sources, a global that differs is a variable, and is accepted.
        """
        has_equal_sources = not self.edited_modules()
        for name, whole in differing.items():
            if has_equal_sources and name.module in self._versions:
                continue
            own, wanted = _Constants.of(name.value, whole, self._packages), self._constants[name]
            # If the package was upgraded while the worker ran, a differing dict is probably an outdated constant.
            is_outdated = IMPORT_LOG.is_reinstalled(name.module, file_of(name.module))
            has_other_constant = name not in self._variables and (is_outdated or own.immutable != wanted.immutable)
            if has_other_constant or own.has_other_code(wanted):
                raise _refusal(name.module, f"{name} differs")

    def edited_modules(self) -> list[str]:
        """In a worker, return the job's modules and their imports whose sources may differ from the caller's.

        Equal digests do not rule out a difference, because an import can have side effects such as changing the
        environment.
        """
        versions = self._versions | self._unimported
        return [module for module, version in versions.items() if not has_version(module, version)]

    def warnings(self) -> list[str]:
        """Like `require_same`, but return the warnings that the caller should log."""
        differing = self.require_same()
        texts = [(_OWN_RUN if source_of(name.partition(".")[0]) else _OWN_VALUE).format(name) for name in differing]
        if self._pytikv_version != __version__:
            texts.append(_OTHER_PYTIKV.format(__version__, self._pytikv_version))
        if uncompared := [name for name in map(str, self._uncompared) if name not in differing]:
            texts.append(_UNCOMPARED.format(textwrap.shorten(", ".join(uncompared), 300)))
        return texts + [_EDITED.format(module) for module in self.edited_modules()[:1]]

    def _own_digests(self) -> dict[GlobalName, ValueDigest]:
        for module in sorted({name.module for name in self._digests}):
            # The code may import it only in a branch that never runs here.
            with contextlib.suppress(Exception):
                importlib.import_module(module)
        return {name: ValueDigest(name.value, self._packages) for name in self._digests}


def _minor_version(version: str) -> list[str]:
    return version.split(".")[:2]


def _require_versions(versions: dict[str, str], reason: str) -> None:
    for module, version in versions.items():
        if has_version(module, version) is False:
            raise _refusal(module, reason)


def _refusal(module: str, reason: str) -> InvalidArgument:
    return InvalidArgument(f"a worker has another version of module {module} than the caller, and {reason}: {_ADVICE}")


def _is_code_of_program(value: Any) -> bool:
    if not isinstance(value, (type, types.FunctionType, functools._lru_cache_wrapper)):
        return False
    # The program's function may be inside a library's decorator.
    is_own = not is_library(value) or not is_library(getattr(value, "__wrapped__", value))
    return is_own and not _is_within(str(value.__module__), ["cloudpickle"])


def _is_within(module: str, packages: Collection[str]) -> bool:
    return any(f"{module}.".startswith(f"{package}.") for package in packages)


def _add_root(used: UsedGlobals, code: Any, by_value: Collection[str]) -> None:
    home, (first, *rest) = module_name(code.__module__), code.__qualname__.split(".")
    found = GlobalName(home, first).value
    for name in rest:
        found = getattr(found, name, None)
    if found is code and not _is_within(home, by_value):
        used.add_name(GlobalName(home, first))
    elif isinstance(code, types.FunctionType):
        used.add_function(code, has_own_globals=True)


def _is_session_state(name: GlobalName) -> bool:
    """Return True if a global may be a variable of an interactive session, which has no source file to compare."""
    return not file_of(name.module).endswith(".py") and (name.value is None or not isinstance(name.value, Hashable))
