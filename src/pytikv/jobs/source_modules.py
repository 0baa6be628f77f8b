"""Modules that are loaded by path, such as migrations. Workers cannot import them, so a job sends their source."""

import hashlib
import os
import sys
import types
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import module_from_spec
from pathlib import Path
from typing import Final, NamedTuple

from pytikv.introspection.import_log import IMPORT_LOG
from pytikv.rt.locks import OuterMutex

_ATTRIBUTE: Final = "__pytikv_source__"


class ModuleSource(NamedTuple):
    """The source code of a module, and the path from which the caller has read it."""

    path: str
    source: bytes

    @property
    def name(self) -> str:
        """The name in `sys.modules`. It has a hash of the source, so one worker can hold several versions."""
        digest = hashlib.sha256(ascii(tuple(self)).encode()).hexdigest()
        return f"{Path(self.path).stem.replace('.', '_')}_{digest[:16]}"

    def load(self, *, again: bool = False) -> types.ModuleType:
        """Return the module, executing it on first use or if `again` is true. Errors of its code propagate."""
        with loading_lock():
            known = None if again else sys.modules.get(self.name)
            return known or self._run()

    def _run(self) -> types.ModuleType:
        # Python 3.15 warns at each traceback through a module that has no loader.
        module = module_from_spec(ModuleSpec(self.name, SourceFileLoader(self.name, self.path)))
        vars(module).update({"__file__": self.path, _ATTRIBUTE: self})
        IMPORT_LOG.add(self.name, self.path, self.source)
        sys.modules[self.name] = module
        try:
            exec(compile(self.source, self.path, "exec", dont_inherit=True), vars(module))
        except BaseException:
            del sys.modules[self.name]
            raise
        return module


_locks: Final[dict[int, OuterMutex]] = {}
"""One lock for each process id, because a forked child must not wait for a thread of its parent."""


def loading_lock() -> OuterMutex:
    """Return the lock that is held while one of these modules is executed or replaced."""
    return _locks.setdefault(os.getpid(), OuterMutex())


def load_module(path: str | Path) -> types.ModuleType:
    """Return a Python file as a module whose top-level functions and classes can be sent to any worker."""
    return ModuleSource(str(path), Path(path).read_bytes()).load()


def source_of(name: str) -> ModuleSource | None:
    """Return the source of the module with this name, or None unless it was loaded through `ModuleSource`."""
    source: ModuleSource | None = getattr(sys.modules.get(name), "__dict__", {}).get(_ATTRIBUTE)
    return source
