"""The connections to the examined target.

Raw and transactional data have separate connections, because a cluster may refuse one of them (API v1 with TTL has no
transactions). If a connection fails, its reason is kept.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Awaitable
from typing import Final, cast

from pytikv.client.connections.redirected import Locate
from pytikv.client.raw.backend import RawBackend, open_backend
from pytikv.client.raw.remote import RemoteRaw
from pytikv.client.requests.cluster import Cluster, cluster_config, connect_cluster
from pytikv.client.txn.backend import TxnBackend, open_txn_backend
from pytikv.client.txn.remote import RemoteTxn
from pytikv.client.txn.shared_state import new_shared
from pytikv.errors import ConfigError, TikvError
from pytikv.rt.interface import Runtime
from pytikv.settings.client_config import ClientConfig
from pytikv.settings.url import Target
from pytikv.tools.doctor.sockets import Sockets

EMBEDDED: Final = "not applicable to an embedded store"


class CannotCheck(Exception):
    """A check is not possible. The message says why."""


@dataclasses.dataclass(slots=True)
class Site:
    """The examined target. `cluster` is None for an embedded store, and if no connection was possible."""

    rt: Runtime
    target: Target
    config: ClientConfig
    sockets: Sockets
    cluster: Cluster | None = None
    txn: TxnBackend | None = None
    raw: RawBackend | None = None
    txn_error: str = ""
    raw_error: str = ""

    @property
    def is_embedded(self) -> bool:
        return self.target.scheme == "embedded"

    def need_cluster(self) -> Cluster:
        if self.is_embedded:
            raise CannotCheck(EMBEDDED)
        if self.cluster is None:
            raise CannotCheck("there is no connection")
        return self.cluster

    def need_txn(self) -> TxnBackend:
        if self.txn is None:
            is_reached = self.cluster is not None or self.is_embedded
            raise CannotCheck(self.txn_error if is_reached else "there is no connection")
        return self.txn

    async def close(self) -> None:
        for backend in (self.txn, self.raw):
            if backend is not None:
                await backend.close()


async def open_site(rt: Runtime, target: Target, config: ClientConfig, locate: Locate | None = None) -> Site:
    """Connect as far as possible. Problems of the servers are not raised."""
    site = Site(rt, target, config, Sockets(config, locate))
    site.raw_error = await _reason(_open_raw(site))
    # If a cluster's raw data cannot be reached, transactional data cannot either: do not wait for another timeout.
    is_unreachable = site.raw is None and not site.is_embedded
    site.txn_error = site.raw_error if is_unreachable else await _reason(_open_txn(site))
    return site


async def _open_raw(site: Site) -> None:
    if site.is_embedded:
        site.raw = await open_backend(site.rt, site.target, site.config)
        return
    settled = cluster_config(site.config)
    cluster, codec = await connect_cluster(site.rt, site.target, settled)
    site.cluster, site.raw = cluster, RemoteRaw(cluster, settled, codec)


async def _open_txn(site: Site) -> None:
    if site.is_embedded:
        site.txn = await open_txn_backend(site.rt, site.target, site.config)
        return
    settled = cluster_config(site.config)
    cluster, codec = await connect_cluster(site.rt, site.target, settled, is_raw=False)
    site.cluster, site.txn = cluster, cast("TxnBackend", RemoteTxn(cluster, settled, codec, new_shared()))


async def _reason(connecting: Awaitable[None]) -> str:
    """Return why connecting fails, or an empty text."""
    try:
        await connecting
    except (TikvError, ConfigError, OSError) as error:
        return " ".join(str(error).split())
    return ""
