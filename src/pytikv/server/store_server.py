"""One store of a cluster in its own process, for `pytikv tikv-server`.

Start: open the engine, open the ports, connect to PD, load or create the store's identity, bootstrap the cluster if
necessary, register the store, start its replicas, serve. Stop: transfer leaderships, finish requests, stop the Raft
groups, close the engine. A kill at any moment loses nothing that was acknowledged.

A store belongs to one cluster and has one id. Both are stored in its directory. The directory of a store from another
cluster is an error, and so are another API version than that of the cluster, and a cluster with real TiKV stores.
"""

import contextlib
import logging
from collections.abc import Callable
from typing import Final

from pytikv.errors import ConfigError, StorageError
from pytikv.introspection.memory import release_free_memory, use_one_heap
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.interface import Runtime
from pytikv.rt.tls import load_client_tls
from pytikv.server.cleanup import Cleaner
from pytikv.server.engine.interface import Buffers, Engine
from pytikv.server.engine.meta import CLUSTER_ID_KEY, STORE_ID_KEY, EngineMeta, check_format, stored_api_version
from pytikv.server.feed.service import feed_routes
from pytikv.server.gc_worker import GcWorker
from pytikv.server.http import HttpProtocol
from pytikv.server.main import run_server, stops_within
from pytikv.server.pd_client import CALL_ERRORS, PdClient
from pytikv.server.raftstore.admin import Admin, Growth
from pytikv.server.raftstore.context import StoreContext, TimestampPool
from pytikv.server.raftstore.deadlocks import Deadlocks, deadlock_routes
from pytikv.server.raftstore.feeds import RaftSource
from pytikv.server.raftstore.leaders import Leaders
from pytikv.server.raftstore.on_loop import ClusterOnLoop
from pytikv.server.raftstore.pd_worker import PdWorker, remove_stale_replicas, report_resolved_ts
from pytikv.server.raftstore.service import ClusterService
from pytikv.server.raftstore.status_endpoints import CatchingUp, store_pages
from pytikv.server.raftstore.store import RaftStore, Sender
from pytikv.server.raftstore.transport import Transport, raft_routes
from pytikv.server.regions import RegionTable, first_region
from pytikv.server.services.kv_service import KvService
from pytikv.server.services.tikv import routes_of
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.store import Store
from pytikv.server.store_config import StoreServerConfig
from pytikv.server.store_families import store_stats
from pytikv.server.store_host import StoreHost

_FIRST_REGION_KEY: Final = b"store/first_region"
_BACKGROUND_S: Final = 1.0
_HEARTBEAT_S: Final = 3.0
_TRANSFER_S: Final = 1.0
_BUFFERS: Final = Buffers(cache_bytes=4 << 20, write_bytes=3 << 20)
"""Small, because several stores share a laptop. The system's page cache serves most reads."""
_log = logging.getLogger("pytikv.server")


class StoreServer(StoreHost[StoreServerConfig]):
    """A store. It serves from `await start()` until `await stop()`, in one event loop."""

    def __init__(
        self,
        rt: Runtime,
        config: StoreServerConfig,
        *,
        engine: Engine | None = None,
        on_failure: Callable[[], object] | None = None,
    ) -> None:
        """Create a server without opening anything. `engine`: use this instead of `config.path` (for simulations).

        `on_failure` is called when the disk has failed or PD does not want the store any more. Its owner should call
        `stop` then. None: the server stops by itself.
        """
        super().__init__(rt, config, engine)
        self.raft: RaftStore | None = None
        self.admin: Admin | None = None
        self.transport: Transport | None = None
        self.store_id = 0
        self._pd: PdClient | None = None
        self._worker: PdWorker | None = None
        self._deadlocks: Deadlocks | None = None
        self._on_failure = on_failure or (lambda: rt.spawn(self.stop(), name="failed store"))

    @property
    def address(self) -> str:
        """The address for clients and other stores."""
        return self._advertised("store")

    @property
    def status_address(self) -> str:
        """The address of the status endpoints."""
        return self._advertised("status")

    def _advertised(self, name: str) -> str:
        given = self.config.advertise_addr if name == "store" else self.config.advertise_status_addr
        return given or self.ports[name].address

    # --- start --------------------------------------------------------------------------------------------------------

    async def _start(self) -> None:
        config, rt = self.config, self.rt
        engine = await self._open({"store": config.addr, "status": config.status_addr}, _BUFFERS)
        api = ApiVersion(config.api_version or stored_api_version(engine) or "1")
        check_format(engine, api.value)
        tls = None if config.tls is None else load_client_tls(config.tls)
        pd = self._pd = PdClient(rt, config.pd, tls)
        pd.patient_until = rt.now() + config.pd_timeout
        await pd.connect()
        self.store_id = await self._identify(engine, pd)
        clock = TimestampPool(rt, pd.get_ts)
        context = StoreContext(rt, engine, self.store_id, pd.cluster_id, api, clock, self.metrics)
        transport = self.transport = Transport(rt, pd.get_address, tls)
        raft = self.raft = self.make_raft(engine, transport)
        transport.receiver = raft
        raft.on_failure = self._on_failure
        await clock.fresh(pd.patient_until)
        await self._join(engine, pd, raft, api)
        pd.patient_until = 0.0
        if raft.is_stopping:
            raise StorageError("the store could not write to its disk while it started")
        self._serve(context, raft, transport, pd)

    def make_raft(self, engine: Engine, sender: Sender) -> RaftStore:
        """Create the store's replicas. Simulations override this to observe them."""
        return RaftStore(self.rt, engine, self.store_id, sender, self.config.log_limits, timing=self.config.timing)

    async def _identify(self, engine: Engine, pd: PdClient) -> int:
        """Return the store's id. A new store gets its id from PD."""
        ident = EngineMeta(engine)
        cluster = ident.get(CLUSTER_ID_KEY)
        if cluster is not None and int(cluster) != pd.cluster_id:
            raise ConfigError(
                f"{engine.path or 'the store'} belongs to cluster {int(cluster)}, and PD to cluster {pd.cluster_id}: "
                "use another directory, or the PD of its cluster"
            )
        known = ident.get(STORE_ID_KEY)
        if known is not None and cluster is None:
            raise ConfigError(f"{engine.path or 'the store'} was created by pytikv serve, and cannot join a cluster")
        if known is not None:
            return int(known)
        store_id = await pd.alloc_id()
        ident.write({STORE_ID_KEY: b"%d" % store_id, CLUSTER_ID_KEY: b"%d" % pd.cluster_id}, sync=True)
        return store_id

    async def _join(self, engine: Engine, pd: PdClient, raft: RaftStore, api: ApiVersion) -> None:
        """Bootstrap the cluster or join it, and start the replicas.

        The first region is written to disk before it is sent to PD. After a crash in between, the region is sent again.
        """
        ident, meta = EngineMeta(engine), self._store_meta(self.store_id)
        meta.labels.extend(metapb.StoreLabel(key=key, value=value) for key, value in self.config.labels)
        await publish_api_version(pd, self.store_id, api)
        mark = ident.get(_FIRST_REGION_KEY)
        if mark is None and not await pd.is_bootstrapped():
            region = first_region(await pd.alloc_id(), await pd.alloc_id(), self.store_id)
            mark = region.SerializeToString()
            ident.write({_FIRST_REGION_KEY: mark}, sync=True)
        if mark is not None:
            region = metapb.Region.FromString(mark)
            if await pd.bootstrap(meta, region):
                raft.create(region)
            ident.write({_FIRST_REGION_KEY: None}, sync=True)
        await pd.check_accepts_stores()
        await check_other_stores(pd, self.store_id, api)
        raft.start()
        await pd.put_store(meta)

    def _serve(self, context: StoreContext, raft: RaftStore, transport: Transport, pd: PdClient) -> None:
        # Requests that belong to no region go to the engine directly, as a store without regions.
        rt, store = self.rt, context.store(RegionTable(context.engine, context.store_id, ()), through=context.engine)
        admin = self.admin = Admin(rt, raft, pd)
        leaders = Leaders(context, raft)
        service = ClusterService(raft, leaders, KvService(store, now=rt.now, metrics=self.metrics), transport.faults)
        deadlocks = self._deadlocks = Deadlocks(rt, raft, transport, lambda: pd.get_leader(b""))
        routes = {
            **routes_of(ClusterOnLoop(context, service, leaders, admin, deadlocks)),
            **raft_routes(raft, transport.faults),
            **deadlock_routes(deadlocks),
            **feed_routes(rt, RaftSource(self.feeds, context, raft, leaders, store.txn.runner)),
        }
        catching_up = CatchingUp(rt, raft, leaders)
        rt.spawn(catching_up.run(), name="catching up")
        pages = store_pages(self._status_handler(store, self.config.pd, _HEARTBEAT_S), catching_up, transport.faults)
        self._serve_store(routes)
        self.ports["status"].serve(lambda: HttpProtocol(rt, pages, writes=True))
        self._worker = PdWorker(rt, pd, admin, lambda: self._stats(store, raft))
        rt.spawn(self._worker.run(), name="pd reports")
        rt.spawn(remove_stale_replicas(rt, pd, raft), name="stale replicas")
        rt.spawn(report_resolved_ts(rt, pd, raft, store.txn), name="resolved ts")
        growth = Growth(rt, admin, context.engine, self._split_limits)
        self._start_background(lambda: self._run_background(context, store, raft, pd, growth), "store")
        _log.info("store %d on %s, status on %s", self.store_id, self.address, self.status_address)

    def _stats(self, store: Store, raft: RaftStore) -> pdpb.StoreStats:
        stats = store_stats(store)
        stats.region_count = len(raft.peers)
        stats.start_time = self._started_s
        return stats

    async def _run_background(
        self, context: StoreContext, store: Store, raft: RaftStore, pd: PdClient, growth: Growth
    ) -> None:
        collector, cleaner = GcWorker(self.rt, store, self.metrics), Cleaner(self.rt, store, self.metrics)
        while not await stops_within(self.rt, self._stopping, _BACKGROUND_S):
            with contextlib.suppress(*CALL_ERRORS):
                await context.clock.fresh(self.rt.now() + _BACKGROUND_S)
                context.gc_safe_point = await pd.get_gc_safe_point()
            await raft.clean(collector.step)
            await raft.clean(cleaner.step)
            await growth.step()

    # --- stop ---------------------------------------------------------------------------------------------------------

    async def stop(self) -> None:
        """Transfer leaderships, let requests finish within `stop_timeout`, then close everything. Idempotent."""
        if self._worker is not None:
            self._worker.stop()
        await self._transfer_leaderships()
        if self.transport is not None:
            self.transport.close()
        if self._deadlocks is not None:
            self._deadlocks.close()
        await self._stop_serving()
        raft, self.raft = self.raft, None
        if raft is not None:
            await raft.stop()
        if self._pd is not None:
            self._pd.close()
        await self._close_engine()

    async def _transfer_leaderships(self) -> None:
        """Transfer leaderships to other stores, so that clients do not wait for elections."""
        if self.raft is None or self.admin is None:
            return
        until = self.rt.now() + _TRANSFER_S
        led = [peer for peer in self.raft.peers.values() if peer.is_leader and len(peer.node.raft.members.voters) > 1]
        for peer in led:
            self.admin.transfer_leader(peer)
        while any(peer.is_leader for peer in led) and self.rt.now() < until:
            await self.rt.sleep(0.01)


def main_store_server(config: StoreServerConfig, *, as_json: bool = False) -> int:
    """Run a store until SIGINT or SIGTERM, or until it fails. See `run_server`."""

    def create(rt: Runtime, fail: Callable[[], None]) -> StoreServer:
        rt.spawn(_stay_small(rt), name="release memory")
        return StoreServer(rt, config, on_failure=fail)

    use_one_heap()
    return run_server("tikv-server", create, lambda server: server.address, as_json=as_json)


async def _stay_small(rt: Runtime) -> None:
    while True:
        await rt.sleep(_BACKGROUND_S)
        release_free_memory()


# --- shared api version -----------------------------------------------------------------------------------------------
# Keeps stores out of a cluster in which they cannot work.
#
# Stores with different API versions would read each other's data in different ways. Real TiKV stores and ours cannot
# read each other's Raft entries and snapshots.
#
# PD does not know the API version of a store. So each store writes its API version to PD's global configuration before
# it registers, and compares that version with the versions of the registered stores. The store that creates the cluster
# is registered in the same step, so stores that start at the same time all see its version. A real TiKV writes none.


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
