"""What `pytikv serve` and `pytikv tikv-server` share: the engine, the ports and the background work of a store.

The store's port serves gRPC, its status port HTTP/1.1. Connections that arrive before the store serves are closed at
once. A server is used by one event loop, and only once.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Iterator, Mapping
from typing import Final, TypeVar

from pytikv.proto import metapb_pb2 as metapb
from pytikv.rt.interface import Future, Runtime, wake
from pytikv.rt.tls import load_client_tls
from pytikv.server.config import StoreOptions
from pytikv.server.engine.interface import Buffers, Engine
from pytikv.server.engine.opening import open_engine
from pytikv.server.feed.hub import FeedHub
from pytikv.server.feed.metrics import feed_families
from pytikv.server.health import health_routes
from pytikv.server.http import PageHandler
from pytikv.server.main import BaseServer
from pytikv.server.metrics.model import Family
from pytikv.server.metrics.store import StoreMetrics
from pytikv.server.pd.members import VERSION
from pytikv.server.ports import open_port
from pytikv.server.services.forwarding import Forwarder
from pytikv.server.splits import SplitLimits
from pytikv.server.status import shown_config, status_handler
from pytikv.server.store import Store
from pytikv.server.store_families import store_families
from pytikv.wire.server import Route, ServerConnection

_HOST: Final = "127.0.0.1"
_DEFAULT_PORTS: Final = {"pd": 2379, "store": 20160, "status": 20180}


_C = TypeVar("_C", bound=StoreOptions)


class StoreHost(BaseServer[_C]):
    """A server with a store."""

    def __init__(self, rt: Runtime, config: _C, engine: Engine | None) -> None:
        super().__init__(rt, config, engine)
        self.metrics = StoreMetrics()
        self.feeds = FeedHub(config.feed)
        self._split_limits = SplitLimits(config.region_split_size_bytes, config.region_split_keys)
        self._forwarder: Forwarder | None = None
        self._started_s = int(rt.time())
        self._stopping: Future[None] = rt.create_future()

    @abstractmethod
    def _advertised(self, name: str) -> str:
        """Return the address that others get for the port `name`."""

    async def _open(self, addresses: Mapping[str, str | None], buffers: Buffers | None = None) -> Engine:
        """Open the engine, which locks the directory, and then the ports. None means the default address."""
        config = self.config
        if self.engine is None:
            self.engine = await self.rt.run_blocking(open_engine, config.path, config.sync, buffers)
        for name, address in addresses.items():
            self.ports[name] = await open_port(self.rt, address, (_HOST, _DEFAULT_PORTS[name]), config.tls)
        return self.engine

    def _store_meta(self, store_id: int) -> metapb.Store:
        """Return the description of the store for PD."""
        return metapb.Store(
            id=store_id,
            address=self._advertised("store"),
            peer_address=self._advertised("store"),
            status_address=self._advertised("status"),
            version=VERSION,
            start_timestamp=self._started_s,
        )

    def _serve_store(self, routes: Mapping[bytes, Route]) -> None:
        """Serve `routes`, forwarded calls and gRPC's health service on the store's port."""
        tls = self.config.tls
        forwarder = self._forwarder = Forwarder(self.rt, None if tls is None else load_client_tls(tls))
        served = {**forwarder.around(routes), **health_routes()}
        self.ports["store"].serve(lambda: ServerConnection(self.rt, served))

    def _status_handler(self, store: Store, pd_endpoints: tuple[str, ...], heartbeat_s: float) -> PageHandler:
        """Return the handler of ``/status``, ``/config`` and ``/metrics``."""
        addr, status_addr = self._advertised("store"), self._advertised("status")
        started_at_s = self.rt.time()
        config = shown_config(self.config, store.api_version, addr, status_addr, pd_endpoints, heartbeat_s)

        def families() -> Iterator[Family]:
            yield from store_families(store, self.metrics, VERSION, started_at_s)
            yield from feed_families(self.feeds)

        return status_handler(config, families, self.metrics, self.rt.now)

    async def _stop_serving(self) -> None:
        """Accept no new connections, and give requests and then the background work `stop_timeout` to end."""
        wake(self._stopping)
        await self._close_ports(self.rt.now() + self.config.stop_timeout)
        if self._forwarder is not None:
            self._forwarder.close()
        await self._wait_for_background(self.rt.now() + self.config.stop_timeout)
