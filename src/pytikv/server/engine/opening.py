"""Open the engine of a server or an embedded store."""

from pytikv.server.engine.interface import Buffers, Engine
from pytikv.server.engine.memory import MemoryEngine
from pytikv.settings.disk_support import require_disk_support


def open_engine(path: str | None, sync: bool, buffers: Buffers | None = None) -> Engine:
    """Open or create the engine at `path`; None: in memory. Raises ConfigError, StorageError."""
    if path is None:
        return MemoryEngine()
    require_disk_support()
    # The import is local, because only stores on disk need rocksdict.
    from pytikv.server.engine.rocks import RocksEngine

    return RocksEngine(path, sync=sync, buffers=buffers)
