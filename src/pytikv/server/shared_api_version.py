"""Keeps stores out of a cluster in which they cannot work.

Stores with different API versions would read each other's data in different ways. Real TiKV stores and ours cannot read
each other's Raft entries and snapshots.

PD does not know the API version of a store. So each store writes its API version to PD's global configuration before it
registers, and compares that version with the versions of the registered stores. The store that creates the cluster is
registered in the same step, so stores that start at the same time all see its version. A real TiKV writes none.
"""

from __future__ import annotations

from pytikv.errors import ConfigError
from pytikv.server.pd_client import PdClient
from pytikv.server.storage.api_version import ApiVersion


def _name(store_id: int) -> str:
    return f"pytikv/api-version/{store_id}"


async def publish_api_version(pd: PdClient, store_id: int, api: ApiVersion) -> None:
    """Write a store's API version to PD. Call this before the store is registered."""
    await pd.store_global_config(_name(store_id), api.value)


async def check_other_stores(pd: PdClient, store_id: int, api: ApiVersion) -> None:
    """Raise ConfigError if this store does not fit the stores of the cluster, which must be bootstrapped."""
    stores = await pd.get_all_stores()
    versions = await pd.load_global_config([_name(store.id) for store in stores])
    # A member must be able to restart, also after a real store has joined by mistake.
    is_member = any(store.id == store_id for store in stores)
    for store in stores:
        version = versions.get(_name(store.id))
        if version is None and not is_member:
            raise ConfigError(
                f"the cluster's store at {store.address} is a real TiKV, and pytikv's stores cannot replicate with it, "
                "because their Raft logs and snapshots have another format: start a real tikv-server instead"
            )
        if version not in (None, api.value):
            raise ConfigError(
                f"this store has api_version {api.value}, but the cluster's store at {store.address} has {version}: "
                "give it the same storage.api-version and storage.enable-ttl, and an empty directory"
            )
