"""Force RocksDB to do what it otherwise does in the background."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pytikv.server.engine.rocks import RocksEngine


def compact_files(engine: RocksEngine, cf: str) -> None:
    """Move all data of a column family from the log and the buffers to compacted files."""
    engine._cfs[cf].compact_range(None, None)
