"""PD as an object, used by a store in the same process and by the gRPC and HTTP services.

Its parts have their own state: `oracle` (timestamps), `regions`, `stores`, `keyspaces`, `resource_groups`, `values`
(other settings), `ids` and the GC states. Every change holds the mutex `_writer` while it writes to storage, so
changes reach disk and memory in the same order, and memory never shows a failed write (except for regions, which stores
report again). Reads never wait for the disk.

Durable at return: cluster id, bootstrap, stores, ids, the bound of timestamps, keyspaces, GC states, settings.

Thread-safe. Methods that write to disk say so; an event loop must call them through `run_blocking`.
Sources: PD server/cluster, pkg/tso, pkg/id; kvproto pdpb for the messages.
"""

import dataclasses
import json
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from pytikv.codec.api import NULL_KEYSPACE_ID
from pytikv.errors import ConfigError, StorageError
from pytikv.proto import keyspacepb_pb2 as keyspacepb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import pdpb_pb2 as pdpb
from pytikv.rt.locks import mutex
from pytikv.server.pd.errors import PdError
from pytikv.server.pd.scheduling.cluster_view import ONE_STORE, ClusterView, Schedule, StoreView, view_stores
from pytikv.server.pd.state import storage as keys
from pytikv.server.pd.state.gc import Advance, Barrier, GcStates, ServiceSafePoint
from pytikv.server.pd.state.ids import IdAllocator
from pytikv.server.pd.state.keyspaces import DEFAULT_KEYSPACE, Keyspaces
from pytikv.server.pd.state.meta_values import MetaValues
from pytikv.server.pd.state.oracle import TimestampOracle
from pytikv.server.pd.state.region_map import RegionMap
from pytikv.server.pd.state.regions import RegionInfo
from pytikv.server.pd.state.resolved import ResolvedTimestamps
from pytikv.server.pd.state.resource_groups import ResourceGroups
from pytikv.server.pd.state.storage import MetaStorage, u64_key
from pytikv.server.pd.state.stores import StoreInfo, StoreTable
from pytikv.server.pd.state.tso import STEP_MS
from pytikv.server.traffic import Traffic
from pytikv.types import Timestamp

_FORMAT: Final = 1


@dataclasses.dataclass(frozen=True, slots=True)
class PdConfig:
    """What PD reports about itself. URLs have a scheme. `keyspaces` are created at the start if necessary."""

    name: str = "pd"
    client_urls: tuple[str, ...] = ("http://127.0.0.1:2379",)
    peer_urls: tuple[str, ...] = ("http://127.0.0.1:2380",)
    data_dir: str = ""
    schedule: Schedule = ONE_STORE
    keyspaces: tuple[str, ...] = ()
    tso_step_ms: int = STEP_MS


class PdServer:
    """One PD. `time` is the wall clock (Unix seconds), `getrandbits` a source for ids. Loads the data in `storage`.

    Raises StorageError if a newer version has written the storage, ConfigError for an invalid name in
    `config.keyspaces`, and the errors of `storage`.
    """

    def __init__(
        self,
        storage: MetaStorage,
        config: PdConfig | None = None,
        *,
        time: Callable[[], float],
        getrandbits: Callable[[int], int],
    ) -> None:
        self.config = config or PdConfig()
        self.storage = storage
        self.now_s = time
        """Returns the wall clock's Unix time in seconds."""
        self._writer = mutex()
        self.started_at_s = time()
        self._cluster = self._load_cluster(getrandbits)
        self.cluster_id: int = self._cluster["cluster_id"]
        """The cluster's id, never 0."""
        self.member_id: int = self._cluster["member_id"]
        """This PD's id, never 0."""
        self.oracle = TimestampOracle(storage, self._writer, time, self.config.tso_step_ms)
        self.stores = StoreTable(storage, self._writer, time)
        self.regions = RegionMap(storage, self._writer)
        self.resolved = ResolvedTimestamps(self.stores, self.regions)
        self.ids = IdAllocator(storage, self._writer)
        self.gc_states = GcStates.load(storage.get(keys.GC_KEY))
        """The cluster's GC states. Do not change them."""
        self._keyspace_gc = {key: GcStates.load(data) for key, data in storage.scan(keys.KEYSPACE_GC_PREFIX)}
        self.region_heartbeats: Counter[int] = Counter()
        """The number of region reports by store."""
        self.values = MetaValues(storage, self._writer)
        self.resource_groups = ResourceGroups(storage, self._writer, time, self.values)
        self.keyspaces = Keyspaces()
        self.on_new_keyspace: Callable[[], None] = lambda: None
        """Called in the thread that has created a keyspace, so that regions are split at its borders."""
        self._load_keyspaces()

    def _load_cluster(self, getrandbits: Callable[[int], int]) -> dict[str, Any]:
        data = self.storage.get(keys.CLUSTER_KEY)
        if data is None:
            # Like PD: seconds in the upper half, so that clusters created at different times differ. Only 63 bits,
            # because Java clients read a signed number.
            cluster_id = (int(self.now_s()) & 0x7FFFFFFF) << 32 | getrandbits(32)
            member_id = getrandbits(62) | 1
            cluster = {"format": _FORMAT, "cluster_id": cluster_id, "member_id": member_id, "bootstrap_s": 0.0}
            self.storage.write({keys.CLUSTER_KEY: json.dumps(cluster).encode()}, sync=True)
            return cluster
        found: dict[str, Any] = json.loads(data)
        if found["format"] != _FORMAT:
            raise StorageError(f"PD's data has format {found['format']}, but this version only reads format {_FORMAT}")
        return found

    def _load_keyspaces(self) -> None:
        for _, data in self.storage.scan(keys.KEYSPACE_PREFIX):
            self.keyspaces.add(keyspacepb.KeyspaceMeta.FromString(data))
        known = {meta.name for meta in self.keyspaces.all()}
        for name in (DEFAULT_KEYSPACE, *self.config.keyspaces):
            if name not in known:
                try:
                    self.create_keyspace(name)
                except PdError as error:
                    raise ConfigError(f"cannot create keyspace {name!r}: {error.message}") from None
                known.add(name)

    # --- identity -----------------------------------------------------------------------------------------------------

    @property
    def bootstrap_s(self) -> float:
        """When the cluster was bootstrapped (Unix seconds), or 0."""
        return float(self._cluster["bootstrap_s"])

    @property
    def is_bootstrapped(self) -> bool:
        """Whether the cluster has its first store and region."""
        return self.bootstrap_s > 0

    # --- for stores ---------------------------------------------------------------------------------------------------

    def get_ts(self, count: int = 1) -> Timestamp:
        """Allocate `count` timestamps (1 to 2^18 - 1) and return the last. Writes to disk about every 1.5 s."""
        return self.oracle.get(count)

    def alloc_id(self, count: int = 1) -> int:
        """Allocate `count` consecutive ids and return the last. Writes to disk once for 1000 ids."""
        return self.ids.allocate(count)

    def bootstrap(self, store: metapb.Store, region: metapb.Region) -> None:
        """Create the cluster with its first store and region. Writes to disk. Raises PdError ALREADY_BOOTSTRAPPED.

        The caller must not change the messages afterwards.
        """
        with self._writer:
            if self.is_bootstrapped:
                raise PdError("cluster is already bootstrapped", type=pdpb.ALREADY_BOOTSTRAPPED)
            store.node_state = metapb.Serving
            cluster = {**self._cluster, "bootstrap_s": self.now_s()}
            self.storage.write(
                {
                    keys.CLUSTER_KEY: json.dumps(cluster).encode(),
                    u64_key(keys.STORE_PREFIX, store.id): store.SerializeToString(),
                    u64_key(keys.REGION_PREFIX, region.id): region.SerializeToString(),
                },
                sync=True,
            )
            self._cluster = cluster
            self.stores.add_first(store)
            self.regions.put(RegionInfo(region))

    def put_store(self, store: metapb.Store) -> None:
        """Register a store, or update its addresses, labels and version. Writes to disk. Raises PdError."""
        self.stores.put(store)

    def take_report(self, request: pdpb.RegionHeartbeatRequest) -> None:
        """Apply a leader's report from the network. Writes to disk, unsynced, if the region has changed."""
        self.region_heartbeats[request.leader.store_id] += 1
        info = RegionInfo(
            request.region,
            request.leader,
            tuple(request.down_peers),
            tuple(request.pending_peers),
            # PD counts an empty region as 1 MiB.
            max(1, request.approximate_size >> 20),
            request.approximate_keys,
            request.term,
            Traffic(request.bytes_written, request.bytes_read, request.keys_written, request.keys_read),
            max(0, request.interval.end_timestamp - request.interval.start_timestamp),
        )
        self.regions.report(info)

    def region_heartbeat(self, region: metapb.Region, leader: metapb.Peer | None) -> None:
        """Apply a leader's report. Like PD, ignore a report that is older than the last report.

        The caller must not change the messages afterwards. Writes to disk, unsynced, if the region has changed.
        """
        if leader is not None:
            self.region_heartbeats[leader.store_id] += 1
        self.regions.report(RegionInfo(region, leader))

    def ask_batch_split(self, region: metapb.Region, count: int) -> list[tuple[int, list[int]]]:
        """Return ids for `count` new regions split from `region`: a region id, and a peer id for each of its peers."""
        each = 1 + len(region.peers)
        first = self.alloc_id(count * each) - count * each + 1
        return [(i, list(range(i + 1, i + each))) for i in range(first, first + count * each, each)]

    # --- for scheduling -----------------------------------------------------------------------------------------------

    def store_state(self, store: StoreInfo) -> str:
        """Return a store's state with PD's name: Up, Disconnected, Down, Offline or Tombstone."""
        max_down_s = self.config.schedule.max_store_down_s
        return store.state(self.now_s(), since_s=self.started_at_s, max_down_s=max_down_s)

    def is_up(self, store_id: int) -> bool:
        """Return whether a store is up."""
        return self.store_state(self.stores.get(store_id)) == "Up"

    def view_cluster(self, regions: Iterable[RegionInfo]) -> ClusterView:
        """Return the scheduler's view of the stores and `regions`."""
        schedule, views = self.config.schedule, []
        for store in self.stores.all(exclude_tombstones=True):
            labels = {label.key: label.value for label in store.meta.labels}
            location = tuple(labels.get(name, "") for name in schedule.location_labels)
            views.append(StoreView(store.meta.id, self.store_state(store), location))
        return view_stores(views, regions, schedule)

    def remove_store(self, store_id: int) -> None:
        """Start moving a store's replicas away. The store then becomes a tombstone. Writes to disk.

        Raises PdError if the store is already a tombstone, or if too few stores would be left.
        """
        store = self.stores.get(store_id)
        if store.meta.state == metapb.Tombstone:
            raise PdError(f"store {store_id} has been removed", type=pdpb.STORE_TOMBSTONE)
        left = [other for other in self.stores.all() if other is not store and self.store_state(other) == "Up"]
        wanted = self.config.schedule.max_replicas
        if len(left) < wanted:
            text = f"the number of up stores would be {len(left)} while need {wanted}"
            raise PdError(f"can not remove store {store_id} since {text}")
        self.stores.set_states([store_id], metapb.Offline, metapb.Removing)

    def bury_stores(self, store_ids: Iterable[int]) -> None:
        """Make removed, empty stores tombstones. Writes to disk."""
        self.stores.set_states(store_ids, metapb.Tombstone, metapb.Removed)

    # --- keyspaces and GC ---------------------------------------------------------------------------------------------

    def create_keyspace(self, name: str, config: Mapping[str, str] | None = None) -> keyspacepb.KeyspaceMeta:
        """Create a keyspace. Writes to disk. Raises PdError for an invalid or used name."""
        with self._writer:
            meta = self._save_keyspace(self.keyspaces.make(name, int(self.now_s()), config))
        self.on_new_keyspace()
        return meta

    def change_keyspace(
        self, name: str, change: Callable[[keyspacepb.KeyspaceMeta], keyspacepb.KeyspaceMeta]
    ) -> keyspacepb.KeyspaceMeta:
        """Replace a keyspace by the result of `change`. Writes to disk. Raises PdError for an unknown name."""
        with self._writer:
            return self._save_keyspace(change(self.keyspaces.by_name(name)))

    def _save_keyspace(self, meta: keyspacepb.KeyspaceMeta) -> keyspacepb.KeyspaceMeta:
        self.storage.write({u64_key(keys.KEYSPACE_PREFIX, meta.id): meta.SerializeToString()}, sync=True)
        self.keyspaces.add(meta)
        return meta

    def gc_states_of(self, scope: int) -> GcStates:
        """Return the GC states of a scope: a keyspace that has its own, or NULL_KEYSPACE_ID for the cluster."""
        if scope == NULL_KEYSPACE_ID:
            return self.gc_states
        return self._keyspace_gc.get(u64_key(keys.KEYSPACE_GC_PREFIX, scope)) or GcStates()

    @property
    def gc_safe_point(self) -> int:
        """The cluster's GC safe point, which is the only safe point that stores obey."""
        return self.gc_states.gc_safe_point

    def update_gc_safe_point(self, safe_point: int) -> int:
        """Raise, store and return the GC safe point. Raises PdError above the txn safe point."""
        return self._change_gc(lambda states: states.update_gc_safe_point(safe_point))

    def update_service_gc_safe_point(self, service_id: str, ttl_s: int, safe_point: int) -> ServiceSafePoint:
        """Set or remove a service's safe point. Writes to disk. Raises PdError."""
        now_s = int(self.now_s())
        return self._change_gc(lambda states: states.update_service(service_id, ttl_s, safe_point, now_s))

    def advance_txn_safe_point(self, target: int, scope: int = NULL_KEYSPACE_ID) -> Advance:
        """Raise the txn safe point as far as barriers allow. Writes to disk. Raises PdError for a lower target."""
        now_s = int(self.now_s())
        return self._change_gc(lambda states: states.advance_txn_safe_point(target, now_s), scope)

    def overwrite_txn_safe_point(self, safe_point: int) -> None:
        """Set the txn safe point without any check, as a write to its key in a real PD's etcd does. Writes to disk."""

        def overwrite(states: GcStates) -> None:
            states.txn_safe_point = safe_point

        self._change_gc(overwrite)

    def advance_gc_safe_point(self, target: int, scope: int = NULL_KEYSPACE_ID) -> Advance:
        """Raise the GC safe point.

        Writes to disk. Raises PdError if the new value is lower than the old value, or above the txn safe point.
        """
        return self._change_gc(lambda states: states.advance_gc_safe_point(target), scope)

    def set_gc_barrier(self, barrier_id: str, ts: int, ttl_s: int, scope: int = NULL_KEYSPACE_ID) -> Barrier:
        """Set or move a barrier. Writes to disk. Raises PdError."""
        now_s = int(self.now_s())
        return self._change_gc(lambda states: states.set_barrier(barrier_id, ts, ttl_s, now_s), scope)

    def delete_gc_barrier(self, barrier_id: str, scope: int = NULL_KEYSPACE_ID) -> Barrier | None:
        """Remove a barrier and return it, or None if there is none. Writes to disk. Raises PdError."""
        now_s = int(self.now_s())
        return self._change_gc(lambda states: states.delete_barrier(barrier_id, now_s), scope)

    def _change_gc[T](self, change: Callable[[GcStates], T], scope: int = NULL_KEYSPACE_ID) -> T:
        key = keys.GC_KEY if scope == NULL_KEYSPACE_ID else u64_key(keys.KEYSPACE_GC_PREFIX, scope)
        with self._writer:
            before = self.gc_states_of(scope).dump()
            # This is a copy, because the change must reach the disk before it is visible.
            states = GcStates.load(before)
            result = change(states)
            after = states.dump()
            if after != before:
                self.storage.write({key: after}, sync=True)
                if scope == NULL_KEYSPACE_ID:
                    self.gc_states = states
                else:
                    self._keyspace_gc[key] = states
            return result
