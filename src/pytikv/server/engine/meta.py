"""The column family ``meta`` as a small key-value storage, and the versions stored in it.

Under `store/` are the *format version* of the data and the *API version* it was written with. Both are written when a
store is created and checked when it is opened: data of one API version cannot be read as another, and newer formats are
rejected.
"""

from collections.abc import Mapping
from typing import Final

from pytikv._version import __version__
from pytikv.codec.api import prefix_end
from pytikv.errors import ConfigError, StorageError
from pytikv.server.engine.interface import CF_META, Engine, WriteBatch

FORMAT_VERSION: Final = 1
_FORMAT_KEY: Final = b"store/format_version"
_API_KEY: Final = b"store/api_version"
STORE_ID_KEY: Final = b"store/id"
CLUSTER_ID_KEY: Final = b"store/cluster_id"
"""Only stores of a cluster have this entry."""


class EngineMeta:
    """The column family ``meta`` as PD and the store use it (`pd.storage.MetaStorage`). Thread-safe."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    def get(self, key: bytes) -> bytes | None:
        """Return the value of `key`, or None."""
        return self._engine.get(CF_META, key)

    def scan(self, prefix: bytes) -> list[tuple[bytes, bytes]]:
        """Return all pairs whose key starts with `prefix`, in order."""
        return list(self._engine.scan(CF_META, prefix, prefix_end(prefix)))

    def write(self, changes: Mapping[bytes, bytes | None], *, sync: bool) -> None:
        """Apply all changes atomically; None deletes a key. With `sync`, they are durable. Raises StorageError."""
        batch = WriteBatch()
        for key, value in changes.items():
            if value is None:
                batch.delete(CF_META, key)
            else:
                batch.put(CF_META, key, value)
        self._engine.write(batch, sync=sync)


def stored_api_version(engine: Engine) -> str | None:
    """Return the API version of the store's data (``"1"``, ``"1ttl"`` or ``"2"``), or None for a new store."""
    value = engine.get(CF_META, _API_KEY)
    return None if value is None else value.decode()


def check_alone(engine: Engine) -> None:
    """Raise ConfigError for a store of a cluster. Its replicas would differ if others wrote to one of them."""
    if engine.get(CF_META, CLUSTER_ID_KEY) is not None:
        raise ConfigError(
            f"{engine.path or 'the store'} belongs to a cluster: start it with pytikv tikv-server, and connect to PD"
        )


def check_format(engine: Engine, api_version: str) -> None:
    """Check the versions of a store, or write them to a new store.

    Raises StorageError for a newer format and ConfigError for another API version.
    """
    where = engine.path or "the store"
    found = engine.get(CF_META, _FORMAT_KEY)
    if found is not None and found.decode() != str(FORMAT_VERSION):
        raise StorageError(
            f"{where} has format version {found.decode()}, but pytikv {__version__} only reads version "
            f"{FORMAT_VERSION}: use a newer pytikv"
        )
    stored = stored_api_version(engine)
    if stored is None:
        meta = EngineMeta(engine)
        meta.write({_FORMAT_KEY: str(FORMAT_VERSION).encode(), _API_KEY: api_version.encode()}, sync=True)
    elif stored != api_version:
        raise ConfigError(
            f"{where} was created with api_version {stored} and cannot be opened with api_version {api_version}: "
            f"open it with api_version={stored}, or choose another path"
        )
