"""The storage of an informer: objects as JSON, indexes, and the changes that each handler has not received yet.

Objects are decoded on every read, so that thousands of them need little memory. Thread-safe.
"""

import logging
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from pytikv.k8s.resource import Resource
from pytikv.rt.locks import OuterMutex

logger: Final = logging.getLogger("pytikv")

Key = tuple[str, str]
"""Namespace and name."""
type Index[R: Resource] = Callable[[R], Iterable[str]]
"""A function that returns the values under which `by_index` finds an object."""


class Change[R: Resource](NamedTuple):
    """A change of one object. `old` is None if the object is new, `new` is None if the object was deleted.

    If an object changes several times before the handler is called, the handler gets one change.
    """

    old: R | None
    new: R | None


class Head(msgspec.Struct, rename="camel"):
    """The part of an object's metadata that the cache needs."""

    name: str = ""
    namespace: str = ""
    resource_version: str = ""

    @property
    def key(self) -> Key:
        """Namespace and name."""
        return self.namespace, self.name


class _Object(msgspec.Struct):
    metadata: Head


class _Entry(NamedTuple):
    version: str
    data: bytes


_OBJECTS: Final = msgspec.json.Decoder(_Object)


def read_head(data: msgspec.Raw) -> Head:
    """Return name, namespace and version of an object."""
    return _OBJECTS.decode(data).metadata


class Cache[R: Resource]:
    """The objects of one kind."""

    def __init__(self, kind: type[R], indexes: Mapping[str, Index[R]]) -> None:
        self.kind = kind
        self._lock = OuterMutex()
        self._entries: dict[Key, _Entry] = {}
        self._indexes = dict(indexes)
        self._found: dict[str, dict[str, set[Key]]] = {name: {} for name in indexes}
        self._followers: list[tuple[dict[Key, _Entry | None], Callable[[], Any]]] = []
        """For each handler: the entries that it received last of the objects that have changed, and its `wake`."""

    # --- reading ------------------------------------------------------------------------------------------------------

    def get(self, key: Key) -> R | None:
        """Return an object, or None if it does not exist."""
        with self._lock:
            entry = self._entries.get(key)
        return self._decode(entry)

    def all(self, namespace: str | None) -> list[R]:
        """Return the objects of a namespace, or of all namespaces if `namespace` is None."""
        with self._lock:
            entries = [entry for key, entry in self._entries.items() if namespace in (None, key[0])]
        return self._decode_all(entries)

    def by_index(self, index: str, value: str) -> list[R]:
        """Return the objects that an index lists under `value`."""
        with self._lock:
            entries = [self._entries[key] for key in sorted(self._found[index].get(value, ()))]
        return self._decode_all(entries)

    def _decode(self, entry: _Entry | None) -> R | None:
        return None if entry is None else self.kind(msgspec.json.decode(entry.data))

    def _decode_all(self, entries: Iterable[_Entry]) -> list[R]:
        return [self.kind(msgspec.json.decode(entry.data)) for entry in entries]

    def __len__(self) -> int:
        return len(self._entries)

    # --- writing ------------------------------------------------------------------------------------------------------

    def put(self, data: msgspec.Raw) -> Head:
        """Store an object and return its head."""
        head = read_head(data)
        self._replace(head.key, _Entry(head.resource_version, bytes(data)))
        return head

    def remove(self, data: msgspec.Raw) -> Head:
        """Remove an object and return its head."""
        head = read_head(data)
        self._replace(head.key, None)
        return head

    def keep_only(self, keys: set[Key]) -> None:
        """Remove all other objects, because the server no longer lists them."""
        for key in self._entries.keys() - keys:
            self._replace(key, None)

    def _replace(self, key: Key, after: _Entry | None) -> None:
        before = self._entries.get(key)
        if (before and before.version) == (after and after.version):
            return
        moves = [(name, self._values(name, before), self._values(name, after)) for name in self._indexes]
        with self._lock:
            if after is None:
                del self._entries[key]
            else:
                self._entries[key] = after
            for name, old, new in moves:
                for value in old - new:
                    self._found[name][value].discard(key)
                    if not self._found[name][value]:
                        del self._found[name][value]
                for value in new - old:
                    self._found[name].setdefault(value, set()).add(key)
            for seen, wake in self._followers:
                seen.setdefault(key, before)
                wake()

    def _values(self, index: str, entry: _Entry | None) -> set[str]:
        found = self._decode(entry)
        try:
            return set() if found is None else set(self._indexes[index](found))
        except Exception:
            logger.exception(
                "the index function %r failed, so the index does not contain %s", index, found and found.name
            )
            return set()

    # --- following ----------------------------------------------------------------------------------------------------

    def follow(self, wake: Callable[[], Any]) -> Callable[[], list[Change[R]]]:
        """Return a function that takes the changes since its last call, beginning with the existing objects.

        `wake` is called when there are some. At most one change is kept for each object, which limits the memory.
        """
        with self._lock:
            seen: dict[Key, _Entry | None] = dict.fromkeys(self._entries)
            self._followers.append((seen, wake))

        def take() -> list[Change[R]]:
            with self._lock:
                pairs = [(old, self._entries.get(key)) for key, old in seen.items()]
                seen.clear()
            return [Change(self._decode(old), self._decode(new)) for old, new in pairs if old != new]

        wake()
        return take
