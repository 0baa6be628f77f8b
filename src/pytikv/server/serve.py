"""A server: PD and one store in one process, on three ports.

* PD's port serves gRPC and HTTP/1.1. The first bytes of a connection, or ALPN with TLS, tell them apart.
* The store's port serves gRPC.
* The status port serves HTTP/1.1.

Start: check the configuration, open the engine (which locks the directory), open the three ports, register the store
with PD, then serve. Stop: accept no new connections, let running requests finish within `stop_timeout`, end the
background work, flush and close the engine. With `sync`, a kill at any moment loses no acknowledged write.
"""

import logging
from typing import Final

from pytikv.codec.address import join_address
from pytikv.errors import TikvError
from pytikv.rt.interface import Runtime
from pytikv.server.cleanup import Cleaner
from pytikv.server.config import ServeConfig
from pytikv.server.engine.interface import Engine
from pytikv.server.engine.meta import EngineMeta, stored_api_version
from pytikv.server.feed.local import LocalSource
from pytikv.server.feed.service import feed_routes
from pytikv.server.gc_worker import GcWorker
from pytikv.server.http import HttpProtocol, shared_port
from pytikv.server.main import run_server, stops_within
from pytikv.server.metrics.counters import PdMetrics, StoreMetrics
from pytikv.server.pd.http.api import PdApi
from pytikv.server.pd.server import PdConfig, PdServer
from pytikv.server.pd.services import pd_routes
from pytikv.server.pd.settings import Settings
from pytikv.server.regions import RegionError
from pytikv.server.services.kv_service import KvService
from pytikv.server.services.tikv import tikv_routes
from pytikv.server.splits import SplitChecker, split_at
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.store import Store, open_store
from pytikv.server.store_families import store_stats
from pytikv.server.store_host import StoreHost
from pytikv.server.traffic import REPORT_S
from pytikv.types import EVERYTHING

_HEARTBEAT_S: Final = 10.0  # like TiKV's pd-store-heartbeat-tick-interval
_BACKGROUND_S: Final = 1.0  # the interval of background work
_log = logging.getLogger("pytikv.server")


class Server(StoreHost[ServeConfig]):
    """PD and a store. After `await start()`, clients connect to `url`, until `await stop()`."""

    def __init__(
        self,
        rt: Runtime,
        config: ServeConfig | None = None,
        *,
        engine: Engine | None = None,
        splits_keyspaces: bool = True,
    ) -> None:
        """Create a server without opening anything. `engine`: use this instead of `config.path` (for simulations).

        Without `splits_keyspaces`, a new server has one region, which suits tests of regions.
        """
        super().__init__(rt, config or ServeConfig(), engine)
        self._splits_keyspaces = splits_keyspaces
        self.pd: PdServer | None = None
        self.store: Store | None = None

    # --- addresses ----------------------------------------------------------------------------------------------------

    @property
    def port(self) -> int:
        """The store's port."""
        return self.ports["store"].port

    @property
    def url(self) -> str:
        """The URL for clients."""
        return f"tikv://{self._advertised('pd')}"

    def _advertised(self, name: str) -> str:
        port = self.ports[name]
        return join_address(self.config.advertise_host or port.host, port.port)

    # --- start --------------------------------------------------------------------------------------------------------

    async def _start(self) -> None:
        config, rt = self.config, self.rt
        engine = await self._open({"pd": config.pd_addr, "store": config.addr, "status": config.status_addr})
        pd = self.pd = await rt.run_blocking(self._open_pd, engine)
        store = self.store = await rt.run_blocking(self._open_store, engine, pd)
        await self._send_heartbeat(pd, store)
        self._serve(pd, store)
        self._start_background(lambda: self._run_background(pd, store), "store")
        where = self._advertised("pd"), self._advertised("store"), self._advertised("status")
        _log.info("PD on %s, store on %s, status on %s, data in %s", *where, config.path or "memory")

    def _open_pd(self, engine: Engine) -> PdServer:
        scheme = "http" if self.config.tls is None else "https"
        url = f"{scheme}://{self._advertised('pd')}"
        config = PdConfig(
            client_urls=(url,), peer_urls=(url,), data_dir=self.config.path or "", keyspaces=self.config.keyspaces
        )
        return PdServer(EngineMeta(engine), config, time=self.rt.time, getrandbits=self.rt.rng.getrandbits)

    def _open_store(self, engine: Engine, pd: PdServer) -> Store:
        api = self.config.api_version or stored_api_version(engine) or ("2" if self.config.keyspaces else None)
        if api is None:
            _log.warning(
                "add --api-version 2 for TTLs, watches and keyspaces: this new store has API v1, which lacks them%s",
                "" if self.config.path is None else ". A directory keeps its version, so use an empty one",
            )
        store = open_store(engine, pd, ApiVersion(api or "1"), meta=self._store_meta, now_s=self.rt.time)
        if self._splits_keyspaces:
            pd.on_new_keyspace = lambda: split_at(store, pd.keyspaces.borders())
            pd.on_new_keyspace()
        return store

    def _serve(self, pd: PdServer, store: Store) -> None:
        rt, counts = self.rt, PdMetrics(self.rt.now)
        pd.resolved.ask_store = lambda: pd.resolved.report(store.id, store.txn.ranges.safe_ts(EVERYTHING))
        for_pd = pd_routes(rt, pd, counts)
        api = PdApi(rt, pd, Settings(pd), counts)
        service = KvService(store, sync=self.config.sync, now=rt.now, metrics=self.metrics)
        status = self._status_handler(store, (self._advertised("pd"),), _HEARTBEAT_S)
        self.ports["pd"].serve(shared_port(rt, for_pd, api.read, api.handle))
        source = LocalSource(self.feeds, store.engine, store.txn, store.regions, pd, sync=self.config.sync)
        self._serve_store({**tikv_routes(rt, service), **feed_routes(rt, source)})
        self.ports["status"].serve(lambda: HttpProtocol(rt, status))

    # --- background work ----------------------------------------------------------------------------------------------

    async def _run_background(self, pd: PdServer, store: Store) -> None:
        """Report to PD, split large regions and remove garbage, until the server stops."""
        checker, metrics = SplitChecker(store, self._split_limits), self.metrics
        cleaner, collector = Cleaner(self.rt, store, metrics), GcWorker(self.rt, store, metrics)
        mixed_data = MixedDataWarning(store.api_version, metrics)
        reported_at = self.rt.now()
        next_heartbeat = reported_at + _HEARTBEAT_S
        while not await stops_within(self.rt, self._stopping, _BACKGROUND_S):
            if self.rt.now() >= next_heartbeat:
                await self._send_heartbeat(pd, store)
                next_heartbeat = self.rt.now() + _HEARTBEAT_S
            if (elapsed_s := self.rt.now() - reported_at) >= REPORT_S:
                reported_at += elapsed_s
                self.report_traffic(elapsed_s)
            mixed_data.step()
            await self._split(checker)
            await cleaner.step()
            await collector.step()

    def report_traffic(self, elapsed_s: float) -> None:
        """Tell PD what was written and read since the last report, which was `elapsed_s` ago."""
        assert self.pd is not None
        assert self.store is not None
        for region in self.store.regions.entries:
            self.pd.regions.report_traffic(region.id, region.take_traffic(elapsed_s))

    async def _split(self, checker: SplitChecker) -> None:
        """Split large regions, in steps, so that requests can run between them. Failed steps are repeated later."""
        try:
            while checker.due() and not self._stopping.done():
                self.metrics.worker_tasks["split-check"] += 1
                parts = await self.rt.run_blocking(checker.step)
                if parts:
                    _log.info("split a region into %d", len(parts))
        except (TikvError, RegionError) as error:
            _log.warning("failed to split a large region: %s", error)

    async def _send_heartbeat(self, pd: PdServer, store: Store) -> None:
        try:
            pd.stores.heartbeat(await self.rt.run_blocking(store_stats, store))
            self.metrics.heartbeats += 1
        except (TikvError, OSError) as error:
            # The disk may be full, for example. The next report may succeed.
            _log.warning("failed to read the store's statistics: %s", error)

    # --- stop ---------------------------------------------------------------------------------------------------------

    async def stop(self) -> None:
        """Let running requests finish within `stop_timeout`, then close everything. Idempotent."""
        await self._stop_serving()
        await self._close_engine()


def main_serve(config: ServeConfig) -> int:
    """Run a server until SIGINT or SIGTERM. See `run_server`."""
    return run_server("serve", lambda rt, fail: Server(rt, config), lambda server: server.url)


# --- mixed data -------------------------------------------------------------------------------------------------------
# A warning if both raw and transactional data are written to a store of API v1.
#
# They share one key space there, as in TiKV: a raw write can replace a transaction's value, and a raw scan returns
# records of transactions. API v2 separates them.

_RAW_WRITES: Final = ("raw_put", "raw_batch_put", "raw_compare_and_swap")
_TXN_WRITES: Final = ("kv_prewrite", "kv_flush")


class MixedDataWarning:
    """Logs the warning once, when the metrics contain both kinds of writes."""

    def __init__(self, api_version: ApiVersion, metrics: StoreMetrics) -> None:
        self._metrics = metrics
        # A store in v1ttl mode refuses transactions, so it cannot have mixed data.
        self._is_due = api_version is ApiVersion.V1

    def step(self) -> None:
        """Check the metrics. Call this from time to time."""
        if self._is_due and self._has_any(_RAW_WRITES) and self._has_any(_TXN_WRITES):
            self._is_due = False
            _log.warning(
                "use a store with --api-version 2, or only one kind of data: both raw and transactional data are "
                "written to this store of API v1, where they damage each other"
            )

    def _has_any(self, commands: tuple[str, ...]) -> bool:
        return any(self._metrics.messages[command].count for command in commands)
