"""Cursors, scans and snapshots based on rocksdict's iterators.

rocksdict's snapshots cover one column family, and their iterators show the current state (0.3.24 to 0.3.29). A plain
iterator keeps the state from its creation, so all cursors of a snapshot share one iterator: the `View`.
"""

import contextlib
import os
import re
from collections.abc import Callable, Iterator
from typing import Final

from rocksdict import DbClosedError, RdictIter
from rocksdict import Snapshot as RocksSnapshot

from pytikv.errors import StorageError
from pytikv.introspection.frames import is_interrupt
from pytikv.server.engine.interface import CF_LOCK

_KEY_NOT_FOUND = "key not found"  # the only way to recognise a missing key in rocksdict's snapshots
_STEPS: Final = range(3)
"""How often to advance the iterator before seeking, which costs more than these steps together."""
_SEEKS_AFTER_MISS: Final = 16
"""If the steps did not reach a key, this many further keys are sought without steps."""


class View:
    """A rocksdict iterator that several cursors share."""

    __slots__ = ("it", "user")

    def __init__(self, it: RdictIter) -> None:
        self.it = it
        self.user: object = None


class ViewCursor:
    """A position in a view. If another cursor has moved the iterator, this cursor first returns to its own key.

    This class checks the bounds itself. A snapshot's iterator is created before the bounds are known, and rocksdict's
    own bounds are unsafe: the iterator reads them from freed ReadOptions, and setting the lower bound sets the upper
    bound (0.3.29).
    """

    __slots__ = ("_end_key", "_it", "_key", "_path", "_start_key", "_token", "_valid", "_view")

    def __init__(self, view: View, path: str, start_key: bytes, end_key: bytes) -> None:
        self._view = view
        # A reference to the cursor itself would form a cycle that keeps the database open.
        self._token = object()
        self._it = view.it
        self._path = path
        self._start_key = start_key
        self._end_key = end_key
        self._valid = False
        self._key = b""

    def _arrived(self) -> bool:
        """Update the state after a move. At an end, check that the iterator has not failed."""
        it = self._it
        self._view.user = self._token
        if not it.valid():
            self._valid = False
            try:
                it.status()
            except Exception as error:
                raise mapped(error, self._path) from error
            return False
        key = self._key = it.key()
        self._valid = not self._end_key or key < self._end_key
        return self._valid

    def _restore(self) -> RdictIter:
        if self._view.user is not self._token:
            self._it.seek(self._key)
            self._view.user = self._token
        return self._it

    def seek(self, key: bytes) -> bool:
        self._it.seek(max(key, self._start_key))
        return self._arrived()

    def next(self) -> bool:
        if not self._valid:
            return False
        self._restore().next()
        return self._arrived()

    def key(self) -> bytes:
        return self._key

    def value(self) -> bytes:
        value: bytes = self._restore().value()
        return value


class ViewSnapshot:
    """A snapshot: rocksdict's own for `get`, and an iterator from the same moment for cursors."""

    def __init__(
        self, path: str, snapshots: dict[str, RocksSnapshot], views: dict[str, View], locks: tuple[bytes, ...] | None
    ) -> None:
        """`locks`: all locked keys, if there are few. Other keys may be among them."""
        self._path = path
        self._snapshots = snapshots
        self._views = views
        self._locks = locks

    def _closed(self, cf: str) -> StorageError:
        return StorageError(f"the snapshot has no column family {cf!r}, or is closed")

    def get(self, cf: str, key: bytes) -> bytes | None:
        if cf not in self._snapshots:
            raise self._closed(cf)
        try:
            value: bytes = self._snapshots[cf][key]
        except Exception as error:
            if error.args == (_KEY_NOT_FOUND,):
                return None
            raise mapped(error, self._path) from error
        return value

    def cursor(self, cf: str, start_key: bytes = b"", end_key: bytes = b"") -> ViewCursor:
        if cf not in self._views:
            raise self._closed(cf)
        return ViewCursor(self._views[cf], self._path, start_key, end_key)

    def scan(
        self, cf: str, start_key: bytes = b"", end_key: bytes = b"", *, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        if cf not in self._views:
            raise self._closed(cf)
        if cf == CF_LOCK and self._locks is not None:
            return self._few_locks(self._locks, start_key, end_key, reverse) if self._locks else iter(())
        return walk(self._views[cf], self._path, start_key, end_key, reverse)

    def _few_locks(
        self, keys: tuple[bytes, ...], start_key: bytes, end_key: bytes, reverse: bool
    ) -> Iterator[tuple[bytes, bytes]]:
        within = [key for key in keys if key >= start_key and (not end_key or key < end_key)]
        for key in sorted(within, reverse=reverse):
            value = self.get(CF_LOCK, key)
            if value is not None:
                yield key, value

    def close(self) -> None:
        self._snapshots = {}
        self._views = {}


def walk(view: View, path: str, start_key: bytes, end_key: bytes, reverse: bool) -> Iterator[tuple[bytes, bytes]]:
    """Iterate over a range. Takes half the time of a cursor, which imports, checksums, exports and scans need."""
    it, token = view.it, object()
    key, value, step = it.key, it.value, it.prev if reverse else it.next
    if reverse:
        _seek_below(it, end_key)
    else:
        it.seek(start_key)
    view.user = token
    at = key()
    while at is not None:
        if at < start_key if reverse else end_key and at >= end_key:
            return
        yield at, value()
        # Another cursor may have moved the iterator.
        if view.user is not token:
            it.seek(at)
            view.user = token
        step()
        at = key()
    try:
        it.status()
    except Exception as error:
        raise mapped(error, path) from error


def stepping_seeker(it: RdictIter) -> Callable[[bytes], tuple[bytes, bytes] | None]:
    """Return a function that finds the first pair at or above a key. It steps to near keys instead of seeking.

    After the steps have failed to reach a key, the next keys are sought at once.
    """
    seek, step, key_at, value_at = it.seek, it.next, it.key, it.value
    at: bytes | None = None
    seeks = 0

    def first(key: bytes) -> tuple[bytes, bytes] | None:
        nonlocal at, seeks
        if seeks:
            seeks -= 1
        elif at is not None and at < key:
            for _ in _STEPS:
                step()
                at = key_at()
                if at is None:
                    break
                if at >= key:
                    return at, value_at()
            seeks = _SEEKS_AFTER_MISS
        seek(key)
        at = key_at()
        if at is not None:
            return at, value_at()
        it.status()
        return None

    return first


def _seek_below(it: RdictIter, end_key: bytes) -> None:
    """Move to the last key below `end_key`, or to the last key if `end_key` is empty."""
    if not end_key:
        it.seek_to_last()
        return
    it.seek_for_prev(end_key)
    if it.key() == end_key:
        it.prev()


# --- rocks errors -----------------------------------------------------------------------------------------------------
# Convert exceptions of rocksdict. Most have the same class, so the text decides.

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
