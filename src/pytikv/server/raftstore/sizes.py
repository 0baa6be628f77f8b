"""The approximate size of a region's data, which PD uses to distribute replicas.

Each replica adds up what it applies. An overwritten key counts again, and the size of a deleted key is a guess, so
leaders sometimes measure their regions (`admin`).
"""

import dataclasses
from collections.abc import Iterable

from pytikv.server.engine.interface import CF_LOCK, DELETE, PUT, Modify


@dataclasses.dataclass(slots=True)
class DataSize:
    """Size and number of the keys in `default` and `write`."""

    size_bytes: int = 0
    keys: int = 0
    is_unsure: bool = False
    """Whether a range was deleted since the last measurement, or the split after the measurement has failed."""
    measured_bytes: int = 0
    measured_keys: int = 0
    """The result of this replica's last measurement."""

    def add(self, modifies: Iterable[Modify]) -> None:
        """Count changes."""
        for operation, cf, key, value in modifies:
            if cf == CF_LOCK:
                continue
            if operation == PUT:
                self.size_bytes += len(key) + len(value)
                self.keys += 1
            elif operation == DELETE:
                if self.keys:
                    self.size_bytes -= self.size_bytes // self.keys
                    self.keys -= 1
            else:
                self.is_unsure = True

    def share(self, parts: int) -> DataSize:
        """Return the size of one of `parts` equal parts."""
        return DataSize(self.size_bytes // parts, self.keys // parts, self.is_unsure)
