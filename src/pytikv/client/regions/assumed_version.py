"""Confirms the API version of a client that found no store while it connected.

The stores do not refuse every request of the wrong version. With API v2, they take keys of API v1 that begin with `m`
or `t` for TiDB's, and they never check a split or a watch. So such a client loads no region, and therefore sends no
request, until a store has named its version.

Source: TiKV src/storage/mod.rs (check_api_version).
"""

from __future__ import annotations

from pytikv.client.connections import backoff
from pytikv.client.connections.backoff import Backoffer
from pytikv.client.connections.shared_loads import SharedLoads
from pytikv.client.regions.store_config import Storage, StoreConfigs, agreed_version
from pytikv.client.regions.stores import StoreCache
from pytikv.errors import ConfigError, ConnectionFailed
from pytikv.rt.interface import Runtime
from pytikv.settings.client_config import ClientConfig

__all__ = ["AssumedVersion"]


class AssumedVersion:
    """The version that `config` names, or else 1. Safe for threads and tasks."""

    def __init__(
        self, rt: Runtime, stores: StoreCache, configs: StoreConfigs, config: ClientConfig, *, is_raw: bool
    ) -> None:
        self._rt = rt
        self._stores = stores
        self._configs = configs
        self._config = config
        self._is_raw = is_raw
        self._loads = SharedLoads(rt)
        self._has_response = False
        self._found: Storage | None = None

    async def confirm(self, backoffer: Backoffer) -> None:
        """Wait until a store responds. Raises ConfigError if it has another version, and the errors of `backoffer`."""
        while not self._has_response:
            try:
                await self._loads.run(None, lambda: self._ask(backoffer.deadline), backoffer.deadline)
            except ConnectionFailed as error:
                await backoffer.backoff(backoff.TIKV_RPC, error)
        if self._found is Storage.V2 and self._config.api_version is None:
            raise ConfigError(
                "no store responded while the client connected, so it assumed API v1, but the stores have API v2: "
                "connect again, and pass api_version=2 (in the URL: ?api_version=2) so that this cannot happen"
            )
        agreed_version(self._found, self._config, is_raw=self._is_raw)

    async def _ask(self, deadline: float) -> None:
        # The stores may have come back at other addresses.
        await self._stores.refresh_all(deadline)
        self._found = await self._configs.ask_stores(deadline)
        self._has_response = True
