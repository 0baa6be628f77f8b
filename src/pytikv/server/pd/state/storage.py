"""PD's persistent data: a few keys in the engine's column family "meta" (`engine.meta.EngineMeta`).

Keys start with ``pd/``, so that PD and a store can share an engine. `write` is atomic, and durable with `sync`. A crash
may lose the last writes without `sync` (regions, which the stores report again).
"""

from collections.abc import Mapping
from typing import Final, Protocol

CLUSTER_KEY: Final = b"pd/cluster"
TSO_KEY: Final = b"pd/tso"
ID_KEY: Final = b"pd/alloc_id"
GC_KEY: Final = b"pd/gc"
SETTINGS_KEY: Final = b"pd/settings"
STORE_PREFIX: Final = b"pd/store/"
REGION_PREFIX: Final = b"pd/region/"
KEYSPACE_PREFIX: Final = b"pd/keyspace/"
KEYSPACE_GC_PREFIX: Final = b"pd/keyspace_gc/"
RESOURCE_GROUP_PREFIX: Final = b"pd/resource_group/"


class MetaStorage(Protocol):
    """The storage that PD needs. Thread-safe."""

    def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`, or None."""

    def scan(self, prefix: bytes) -> list[tuple[bytes, bytes]]:
        """Return all pairs whose key starts with `prefix`, in order."""
        ...

    def write(self, changes: Mapping[bytes, bytes | None], *, sync: bool) -> None:
        """Apply all changes atomically; None deletes a key. After an exception, nothing has changed."""


def u64_key(prefix: bytes, number: int) -> bytes:
    """Return the key for a number. The keys have the order of the numbers."""
    return prefix + number.to_bytes(8, "big")


def load_number(data: bytes | None) -> int:
    """Decode a number of 8 bytes. Return 0 if there is none."""
    return int.from_bytes(data, "big") if data else 0
