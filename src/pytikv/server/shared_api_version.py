"""Keeps stores with different API versions out of one cluster. They would read each other's data in different ways.

PD does not know the API version of a store. So each store writes its own to PD's global configuration before it
registers, and compares it with those of the registered stores. The store that creates the cluster is registered in the
same step, so stores that start at the same time all see its version.
"""

from __future__ import annotations

from pytikv.errors import ConfigError
from pytikv.server.pd_client import PdClient
from pytikv.server.storage.api_version import ApiVersion

__all__ = ["check_api_version", "publish_api_version"]


def _name(store_id: int) -> str:
    return f"pytikv/api-version/{store_id}"


async def publish_api_version(pd: PdClient, store_id: int, api: ApiVersion) -> None:
    """Write a store's API version to PD. Call this before the store is registered."""
    await pd.store_global_config(_name(store_id), api.value)


async def check_api_version(pd: PdClient, api: ApiVersion) -> None:
    """Raise ConfigError if a store of the cluster has another API version. The cluster must be bootstrapped."""
    stores = await pd.get_all_stores()
    versions = await pd.load_global_config([_name(store.id) for store in stores])
    for store in stores:
        version = versions.get(_name(store.id), api.value)  # a real TiKV writes none
        if version != api.value:
            raise ConfigError(
                f"this store has api_version {api.value}, but the cluster's store at {store.address} has {version}: "
                "give it the same storage.api-version and storage.enable-ttl, and an empty directory"
            )
