"""Confirms the API version of a client that found no store while it connected.

The stores do not refuse every request of the wrong version. With API v2, they take keys of API v1 that begin with `m`
or `t` for TiDB's, and they check no split or watch. So such a client sends no request until a store has named its
version. Code that acts on the version before its first request, such as garbage collection, calls `confirm_version` of
its backend.

Source: TiKV src/storage/mod.rs (check_api_version).
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable

from pytikv.calls.interceptors import Proceed, RpcInfo
from pytikv.client.regions.store_config import Storage, StoreConfigs, agreed_version
from pytikv.errors import ConfigError
from pytikv.settings.client_config import ClientConfig


@dataclasses.dataclass(frozen=True, slots=True, eq=False)
class AssumedVersion:
    """An interceptor that asks for the store's version first. `on_confirmed` is called once it is no longer needed."""

    configs: StoreConfigs
    config: ClientConfig
    is_raw: bool
    on_confirmed: Callable[[], None]

    async def __call__(self, rpc: RpcInfo, proceed: Proceed) -> bytes:
        """Send an RPC after `confirm`."""
        await self.confirm(rpc.address, rpc.deadline)
        return await proceed(rpc)

    async def confirm(self, address: str, deadline: float) -> None:
        """Ask a store. Raises ConfigError if it has another version, and ConnectionFailed if it does not respond."""
        self._compare(await self.configs.version_at(address, deadline))

    async def confirm_with_any(self, deadline: float) -> None:
        """Like `confirm`, with the first store that responds."""
        self._compare(await self.configs.ask_stores(deadline))

    def _compare(self, found: Storage | None) -> None:
        if found is Storage.V2 and self.config.api_version is None:
            raise ConfigError(
                "no store responded while the client connected, so it assumed API v1, but the stores have API v2: "
                "connect again, and pass api_version=2 (in the URL: ?api_version=2) so that this cannot happen"
            )
        if found is not None:
            agreed_version(found, self.config, is_raw=self.is_raw)
            self.on_confirmed()
