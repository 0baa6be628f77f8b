"""Size limits of keys and writes, the same for raw and transactional data, embedded and served.

A key has up to 8 KiB: the plain key of raw data, the encoded one of transactional data. A write has up to 8 MiB, TiKV's
largest Raft entry, including the overhead of a Raft command.

Source: TiKV src/storage/config.rs (max-key-size), components/raftstore config.rs (raft-entry-max-size).
"""

from collections.abc import Iterable
from typing import Final

from pytikv.server.engine.interface import WriteBatch
from pytikv.server.storage.errors import KeyTooLarge, RaftEntryTooLarge

MAX_KEY_BYTES: Final = 8 * 1024
MAX_ENTRY_BYTES: Final = 8 * 1024 * 1024
ENTRY_OVERHEAD_BYTES: Final = 64  # for a Raft command
CHANGE_OVERHEAD_BYTES: Final = 16  # for each change in it


def check_keys(keys: Iterable[bytes]) -> None:
    """Raise KeyTooLarge if a key exceeds the limit."""
    for key in keys:
        if len(key) > MAX_KEY_BYTES:
            raise KeyTooLarge(len(key), MAX_KEY_BYTES)


def check_entry(batch: WriteBatch) -> None:
    """Raise RaftEntryTooLarge if the batch exceeds the limit."""
    size_bytes = batch.size_bytes + len(batch.modifies) * CHANGE_OVERHEAD_BYTES + ENTRY_OVERHEAD_BYTES
    if size_bytes > MAX_ENTRY_BYTES:
        raise RaftEntryTooLarge(size_bytes, MAX_ENTRY_BYTES)
