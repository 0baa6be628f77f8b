"""Keeps a forked child from hanging in an import that another thread of its parent had begun.

Python locks a module while a thread imports it, and the child inherits that lock without the thread. pytikv imports
many of its parts at their first use, also in its own threads, so a program cannot know when a fork is safe. Therefore a
fork waits for such imports, in `rt.forks`. If one is still running after all, the child removes the module and can
import it again.

This covers only modules that pytikv may need. A module of the program can do anything while it is imported, so it may
never finish, and must not run twice.

Python has no public way to tell which thread imports a module, or to free its lock. The locks are a private part of
`importlib`, with the same form in CPython 3.14 and 3.15. If they are missing or have another form, this module does
nothing, the rest of the handling of forks still works, and the tests of this module fail.
"""

import _thread
import sys
from types import BuiltinFunctionType
from typing import Any, Final

_LIBRARIES: Final = frozenset(
    {
        "pytikv",
        "google",
        "hpack",
        "msgspec",
        "pydantic",
        "pydantic_core",
        "pyarrow",
        "opentelemetry",
        "prometheus_client",
    }
)

_locks: Final[Any] = getattr(sys.modules.get("_frozen_importlib"), "_module_locks", None)
"""Maps the name of a module to a weak reference to its lock, whose `owner` is the id of a thread or None."""


def remove() -> None:
    """Forget the modules that other threads were importing. Call this in the child."""
    # With gevent, threads are greenlets, which go on in the child.
    if not isinstance(_thread.get_ident, BuiltinFunctionType):
        return
    for name in of_other_threads():
        del _locks[name]
        spec = getattr(sys.modules.get(name), "__spec__", None)
        if getattr(spec, "_initializing", False):
            del sys.modules[name]


def is_imported(name: str) -> bool:
    """Tell whether an import of a module would return at once. `sys.modules` also has those that are half imported."""
    return name in sys.modules and name not in of_other_threads()


def of_other_threads() -> list[str]:
    """Return the names of the modules whose locks other threads hold."""
    try:
        return [name for name, reference in _locks.copy().items() if _may_be_needed(name) and _is_foreign(reference())]
    except AttributeError, TypeError:
        # The locks have another form. An error would keep the child from closing what it has inherited.
        return []


def _may_be_needed(name: str) -> bool:
    package = name.partition(".")[0]
    return package in _LIBRARIES or package in sys.stdlib_module_names


def _is_foreign(lock: Any) -> bool:
    return lock is not None and lock.owner not in (None, _thread.get_ident())
