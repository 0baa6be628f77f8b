"""Find the interval of region heartbeats. PD reports a region's traffic for each heartbeat, not for each second."""

from collections.abc import Sequence
from typing import Final

from pytikv.client.pd_http import ask_pd
from pytikv.client.regions.replica_selector import is_tiflash
from pytikv.client.requests.cluster import Cluster
from pytikv.errors import TikvError
from pytikv.settings.client_config import ClientConfig
from pytikv.settings.units import parse_duration
from pytikv.settings.url import is_loopback
from pytikv.types import Store

DEFAULT_HEARTBEAT_S: Final = 60.0
"""TiKV's default for `raftstore.pd-heartbeat-tick-interval`."""

_ASKED: Final = 2
_TIMEOUT_S: Final = 1.5


async def heartbeat_s(cluster: Cluster, config: ClientConfig, stores: Sequence[Store]) -> float | None:
    """Return the heartbeat interval from a store's status port, or None if the first `_ASKED` stores do not respond."""
    asked = [store for store in stores if store.state == 0 and store.status_address and not is_tiflash(store.labels)]
    for store in asked[:_ASKED]:
        deadline = cluster.rt.now() + _TIMEOUT_S
        try:
            _, page = await ask_pd(cluster, config, "/config", deadline, address=status_address(store))
            return parse_duration(page["raftstore"]["pd-heartbeat-tick-interval"]) or None
        except TikvError, ValueError, KeyError, TypeError:
            continue
    return None


def status_address(store: Store) -> str:
    """Return the address of a store's status port. By default, TiKV registers one that is valid only on its host."""
    host, _, port = store.status_address.rpartition(":")
    if is_loopback(store.status_address) or host in ("0.0.0.0", "[::]"):
        return f"{store.address.rpartition(':')[0]}:{port}"
    return store.status_address
