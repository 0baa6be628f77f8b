"""The connections to the examined target.

Raw and transactional data have separate connections, because a cluster may refuse one of them (API v1 with TTL has no
transactions). If a connection fails, its reason is kept.
"""

import dataclasses
from collections.abc import Awaitable
from typing import Final

from pytikv.client.connections.redirected import Locate
from pytikv.client.raw.backend import RawBackend, open_backend
from pytikv.client.raw.remote import RemoteRaw
from pytikv.client.requests.cluster import Cluster
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.client import AsyncTransactionClient
from pytikv.client.txn.for_tables.access import backend_of
from pytikv.client.txn.remote.backend import RemoteTxn
from pytikv.errors import TikvError
from pytikv.rt.interface import Runtime
from pytikv.settings.client_config import ClientConfig
from pytikv.settings.url import Target
from pytikv.tools.doctor.scope import Scope

EMBEDDED: Final = "not applicable to an embedded store"


class CannotCheck(Exception):
    """A check is not possible. The message says why."""


@dataclasses.dataclass(slots=True)
class Site:
    """The examined database, with its connections. If one failed, `txn_error` or `raw_error` says why."""

    rt: Runtime
    target: Target
    config: ClientConfig
    locate: Locate
    """Maps a server's address to the one that a plain socket must connect to, such as a forwarded port."""
    scope: Scope
    db: AsyncTransactionClient | None = None
    raw: RawBackend | None = None
    txn_error: str = ""
    raw_error: str = ""

    @property
    def txn(self) -> TxnBackend | None:
        return None if self.db is None else backend_of(self.db)

    @property
    def is_embedded(self) -> bool:
        return self.target.scheme == "embedded"

    @property
    def cluster(self) -> Cluster | None:
        """The client's view of the cluster. None for an embedded store, or if no connection was possible."""
        backend: object = self.txn or self.raw
        return backend._cluster if isinstance(backend, RemoteTxn | RemoteRaw) else None

    def need_cluster(self) -> Cluster:
        if self.is_embedded:
            raise CannotCheck(EMBEDDED)
        if self.cluster is None:
            raise CannotCheck("there is no connection")
        return self.cluster

    def need_db(self) -> AsyncTransactionClient:
        if self.db is None:
            is_reached = self.cluster is not None or self.is_embedded
            raise CannotCheck(self.txn_error if is_reached else "there is no connection")
        return self.db

    def need_txn(self) -> TxnBackend:
        return backend_of(self.need_db())

    async def close(self) -> None:
        for connection in (self.db, self.raw):
            if connection is not None:
                await connection.close()


async def open_db(rt: Runtime, target: Target, config: ClientConfig) -> AsyncTransactionClient:
    """Connect a client that collects no garbage by itself, whatever the URL says."""
    return await AsyncTransactionClient._open_place(rt, target, config.replace(gc_interval=None))


async def open_site(
    rt: Runtime, target: Target, config: ClientConfig, locate: Locate, scope: Scope | None = None
) -> Site:
    """Open the raw and the transactional connection. Their errors are kept in the `Site`, not raised."""
    site = Site(rt, target, config, locate, scope or Scope())
    site.raw, site.raw_error = await _try_connect(open_backend(rt, target, config))
    if site.raw is None and not site.is_embedded:
        # Transactional data cannot be reached either: do not wait for another timeout.
        site.txn_error = site.raw_error
    else:
        site.db, site.txn_error = await _try_connect(open_db(rt, target, config))
    return site


async def _try_connect[T](connecting: Awaitable[T]) -> tuple[T | None, str]:
    """Return the connection and "", or None and the reason why connecting has failed."""
    try:
        return await connecting, ""
    except (TikvError, OSError) as error:
        return None, " ".join(str(error).split())
