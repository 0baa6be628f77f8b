"""Ids for stores, regions and peers: unique in a cluster and never reused.

Ids are reserved in steps of 1000, and the end of a reservation is persisted before its ids are used. Unused ids are
lost at a restart. Source: PD pkg/id/id.go (step, first id 1, the result is the last of a block).
"""

from contextlib import AbstractContextManager
from typing import Final

from pytikv.server.pd.state.storage import ID_KEY, MetaStorage, load_number

STEP: Final = 1000


class IdAllocator:
    """Allocates consecutive ids. Continues after the last reservation in `storage`. Thread-safe."""

    def __init__(self, storage: MetaStorage, writer: AbstractContextManager[object]) -> None:
        self._storage = storage
        self._writer = writer
        self.last = self._end = load_number(storage.get(ID_KEY))
        """The last allocated id; after a restart, the end of the last reservation."""

    def allocate(self, count: int = 1) -> int:
        """Allocate `count` ids and return the last. Writes to disk if too few are reserved."""
        if count < 1:
            raise ValueError(f"cannot allocate {count} ids")
        with self._writer:
            missing = self.last + count - self._end
            if missing > 0:
                end = self._end + -(-missing // STEP) * STEP
                self._storage.write({ID_KEY: end.to_bytes(8, "big")}, sync=True)
                self._end = end
            self.last += count
            return self.last
