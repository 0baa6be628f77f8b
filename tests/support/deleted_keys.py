"""Counts the deleted keys that the scans of a store in memory pass over. On TiKV, they make a scan slow."""

import pytest

from pytikv.server.engine.interface import CF_WRITE
from pytikv.server.engine.memory import _MemorySnapshot


class Skipped:
    def __init__(self) -> None:
        self.count = 0

    def take(self) -> int:
        """Return the number since the last call."""
        count, self.count = self.count, 0
        return count


@pytest.fixture
def skipped(monkeypatch: pytest.MonkeyPatch) -> Skipped:
    counter, scan = Skipped(), _MemorySnapshot.scan

    def counting(snapshot, cf, *bounds, **options):
        for key, record in scan(snapshot, cf, *bounds, **options):
            if cf == CF_WRITE and record.startswith(b"D"):
                counter.count += 1
            yield key, record

    monkeypatch.setattr(_MemorySnapshot, "scan", counting)
    return counter
