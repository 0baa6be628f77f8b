"""A file beside the log that stores how far the writes of a store are known to be on disk.

Recovery uses this sequence number when the log is damaged. Writes after the mark were never confirmed as durable, so a
power failure may have torn them. Damage before the mark has destroyed durable writes.

The mark is written after each flush but synced only when the store is opened, because a second sync would double the
cost of a write. After a power failure the mark may be older than the last flush, never newer.
"""

from __future__ import annotations

import os
from typing import Final

from pytikv._interrupts import pass_interrupt
from pytikv.rt.locks import mutex

_FILE_NAME: Final = "pytikv.durable"
_MAX_BYTES: Final = 32


class DurableMark:
    """The mark of one store. Thread-safe. The constructor raises OSError."""

    def __init__(self, directory: str) -> None:
        # The lock is needed because the descriptor's number may belong to another file after `close`.
        self._lock = mutex()
        self._fd = os.open(os.path.join(directory, _FILE_NAME), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        text = os.pread(self._fd, _MAX_BYTES, 0).strip()
        self.found = int(text) or None if text.isdigit() else None
        """The mark of the last run, or None if there is none (older versions wrote no mark)."""

    def move(self, sequence: int, *, sync: bool = False) -> None:
        """Record that all writes up to `sequence` are on disk. With `sync`, do so durably."""
        try:
            with self._lock:
                if self._fd >= 0:
                    os.pwrite(self._fd, b"%020d\n" % sequence, 0)
                    if sync:
                        os.fsync(self._fd)
        except OSError:
            # An error is ignored: the write has succeeded, and an old mark only weakens the check.
            pass_interrupt()

    def close(self) -> None:
        """Close the file. Idempotent."""
        with self._lock:
            if self._fd >= 0:
                os.close(self._fd)
                self._fd = -1
