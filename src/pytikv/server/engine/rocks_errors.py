"""Convert exceptions of rocksdict. Most have the same class, so the text decides."""

from __future__ import annotations

import contextlib
import os
import re
from typing import Final

from rocksdict import DbClosedError

from pytikv.errors import StorageError
from pytikv.introspection.frames import is_interrupt

_MODULES: Final = ("builtins", "rocksdict")


def is_damage(exception: Exception) -> bool:
    """Return whether RocksDB reported damaged data."""
    text = str(exception)
    return "Corruption" in text or "corrupt" in text


def is_foreign(exception: Exception) -> bool:
    """Return whether a signal handler of the program raised the exception, such as a time limit, and not rocksdict."""
    if isinstance(exception, TimeoutError) or type(exception).__module__ not in _MODULES:
        return True
    return is_interrupt(exception)


def mapped(exception: Exception, path: str) -> StorageError:
    """Convert an exception to a StorageError for the store at `path`. Raises a foreign one again."""
    if isinstance(exception, StorageError):
        return exception
    if is_foreign(exception):
        raise exception
    text = str(exception)
    if isinstance(exception, DbClosedError):
        return StorageError("the engine is closed")
    if "lock hold by current process" in text:
        return StorageError(f"{path} is in use by this process: a cursor of an earlier engine still exists")
    if "No space left" in text:
        return StorageError(f"disk full: {path}: {text}")
    if is_damage(exception):
        return StorageError(f"corrupted data in {path}: {with_file_names(text, path)}")
    return StorageError(f"{path}: {text}")


def with_file_names(text: str, path: str) -> str:
    """Add the names of the write-ahead logs if RocksDB names no file, as it does name other files."""
    if re.search(r"\d{6}\.(sst|log)|MANIFEST-\d+|CURRENT|OPTIONS-\d+", text):
        return text
    with contextlib.suppress(OSError):
        logs = sorted(name for name in os.listdir(path) if name.endswith(".log"))
        return f"{text} (in one of the write-ahead logs: {', '.join(logs)})"
    return text
