"""The disk of a simulated process."""

import math
from collections.abc import Sequence

from pytikv.errors import Outcome, StorageError
from pytikv.server.engine.interface import DELETE, PUT, Modify, WriteBatch
from pytikv.server.engine.memory import MemoryEngine


class DiskFull(StorageError):
    """A simulated disk has no space for a write."""


class Disk(MemoryEngine):
    """A memory engine that can keep some of its unflushed writes in a crash, in their order.

    A killed process loses none of them, and a power cut any number of the last writes. Each batch is kept or lost as a
    whole, because RocksDB discards a torn record at the end of its log.
    """

    def __init__(self, *, keep_durable: bool = True) -> None:
        super().__init__(keep_durable=keep_durable)
        self._unflushed: list[Sequence[Modify]] = []
        self.writes_left = math.inf
        """After this many writes, all others raise DiskFull."""

    def _append(self, modifies: Sequence[Modify]) -> None:
        self.writes_left -= 1
        if self.writes_left < 0:
            raise DiskFull("disk full", outcome=Outcome.NOT_APPLIED)
        self._unflushed.append(modifies)

    def put(self, cf: str, key: bytes, value: bytes) -> int:
        self._append([(PUT, cf, key, value)])
        return super().put(cf, key, value)

    def delete(self, cf: str, key: bytes) -> int:
        self._append([(DELETE, cf, key, b"")])
        return super().delete(cf, key)

    def write(self, batch: WriteBatch, *, sync: bool = False) -> int:
        self._append(batch.modifies)
        return super().write(batch, sync=sync)

    def flush(self, ticket: int | None = None) -> None:
        super().flush(ticket)
        self._unflushed = []

    @property
    def unflushed(self) -> int:
        """The number of writes since the last flush."""
        return len(self._unflushed)

    def after_crash(self, kept: int = 0) -> Disk:
        """Close this engine and return a new engine with all flushed writes and the first `kept` unflushed writes."""
        writes = self._unflushed[:kept]
        survivor = super().after_crash()
        assert isinstance(survivor, Disk)
        for modifies in writes:
            batch = WriteBatch()
            batch.modifies += modifies
            survivor.write(batch)
        survivor.flush()
        return survivor
