"""Manages a store's memory below Python: the reference counts of CPython, and the heaps of glibc.

glibc keeps freed memory, in a separate heap for each thread, so a process stays large after a burst of writes. With
another C library, the functions for heaps have no effect. Source: mallopt(3), malloc_trim(3).
"""

import ctypes
import sys
from typing import Final

_M_ARENA_MAX: Final = -8
_LIBC: Final = ctypes.CDLL(None) if sys.platform == "linux" else None


def keep_for_ever(value: object) -> None:
    """Keep an object alive, so that its destructor does not run even when the process exits."""
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(value))


def use_one_heap() -> None:
    """Let all threads reuse what others have freed. Call this before any thread starts."""
    _call("mallopt", _M_ARENA_MAX, 1)


def release_free_memory() -> None:
    """Return freed memory to the operating system."""
    _call("malloc_trim", ctypes.c_size_t(0))


def _call(name: str, *args: object) -> None:
    function = getattr(_LIBC, name, None)
    if function is not None:
        function(*args)
