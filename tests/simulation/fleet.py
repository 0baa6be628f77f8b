"""A simulated cluster of one PD and several stores, each in its own process with its own faults.

PD, the store services, the wire protocol and the clients are the real code. Simulated are the machines (`sim`), the
duration of commands (`capacity`) and the effects of Raft:

* All stores share one engine, which stands for the replicated state. No write is lost with a store, and a read from any
  replica sees every acknowledged write. (A real follower asks its leader for the read index first, so it is as slow as
  the leader's Raft, but not as its read pool.)
* Each region has a leader, the only store that serves writes and plain reads. The others respond with NotLeader, except
  to replica reads. There are no elections: the leader stays until `Fleet.lead` changes it, even if its process is dead.
* Stores call PD directly, without a network. Their writes need no flush (`sync` is off).

`Fleet.trouble(number)` makes a store slow or silent, `crash` and `revive` stop and start it, and `move` starts it on
another host. The world's network can partition the store. `Fleet.pd_trouble` and `Fleet.pd_refuses` (PD denies being
the leader) affect PD.

Clients connect to `URL`. `Fleet.tallies` contains the commands that each store has received.
"""

import copy
import itertools
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Final

from pytikv.codec import memcomparable
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.server.engine.memory import MemoryEngine
from pytikv.server.engine.meta import EngineMeta
from pytikv.server.health import health_routes
from pytikv.server.pd.scheduling.cluster_view import Schedule
from pytikv.server.pd.server import PdConfig, PdServer
from pytikv.server.pd.services import pd_routes
from pytikv.server.pd.store_service import VERSION
from pytikv.server.raftstore import context
from pytikv.server.regions import Claim, RegionEntry, RegionError, RegionTable, split_parts
from pytikv.server.services.errors import Blocking, Durable, Unfinished
from pytikv.server.services.forwarding import Forwarder
from pytikv.server.services.kv_service import Handler, KvService
from pytikv.server.services.tikv import AsyncKvService, routes_of
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.storage.causal_ts import CausalTs
from pytikv.server.storage.raw import open_raw
from pytikv.server.storage.txn_storage import TxnStorage
from pytikv.server.store import Store
from pytikv.testing.sim import SimRuntime, World
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.server import CallInfo, Route, ServerConnection, Unary
from tests.simulation.capacity import Capacity, Station, Tally, Trouble

PD: Final = "pd"
URL: Final = "tikv://pd:2379"
_PD_PORT: Final = 2379
_STORE_PORT: Final = 20160
_CAUSAL_BLOCK: Final = 256
_FIRST_STORE_ID: Final = 1
_RAW_DEFAULT_KEYSPACE: Final = b"r\x00\x00\x00"


def store_name(number: int) -> str:
    """Return the name of a store's process and host. Stores are numbered from 1, which is also their id."""
    return f"store-{number}"


class Leaders:
    """The leader of each region, as store ids by region id. Shared by all stores."""

    def __init__(self) -> None:
        self.by_region: dict[int, int] = {}

    def not_leader(self, region: RegionEntry) -> RegionError:
        """Return the response of a store that is not the leader of `region`."""
        return RegionError(context.not_leader(region.id, self.peer(region.meta)))

    def peer(self, region: metapb.Region) -> metapb.Peer:
        store_id = self.by_region[region.id]
        return next(peer for peer in region.peers if peer.store_id == store_id)


class _ReplicaTable(RegionTable):
    """The regions as one store sees them. The store has a replica of each region, and leads some regions."""

    def __init__(self, engine: MemoryEngine, store_id: int, regions: Sequence[metapb.Region], leaders: Leaders) -> None:
        super().__init__(engine, store_id, regions)
        self._leaders = leaders

    def check(self, context: kvrpcpb.Context) -> Claim:
        claim = super().check(context)
        leads = self._leaders.by_region[claim.region.id] == self._store_id
        if not leads and not context.replica_read and not context.stale_read:
            raise self._leaders.not_leader(claim.region)
        return claim

    def replace(self, regions: Sequence[metapb.Region]) -> None:
        """Replace the regions and forget cached contexts."""
        self._install(RegionEntry(region, self._store_id) for region in regions)


class _Queued(Blocking):
    """A command that waits for a worker before it is parsed."""

    __slots__ = ()


class _QueuedKv(AsyncKvService):
    """A store's service behind a `Station`."""

    def __init__(self, rt: SimRuntime, service: KvService, station: Station) -> None:
        super().__init__(rt, service)
        self._station = station
        self.handlers = {name: _queued(handler) for name, handler in service.handlers.items()}

    async def complete(self, outcome: Unfinished) -> bytes | Durable:
        if not isinstance(outcome, _Queued):
            return await super().complete(outcome)
        refusal = await self._station.pass_through()
        if refusal is not None:
            return refusal
        result = outcome.run()
        return result if isinstance(result, (bytes, Durable)) else await super().complete(result)


def _queued(handler: Handler) -> Handler:
    return lambda data: _Queued(partial(handler, data))


class Fleet:
    """PD and `stores` stores in a world. Call `start`, then connect clients to `URL`."""

    def __init__(
        self,
        world: World,
        *,
        stores: int = 3,
        borders: Sequence[bytes] = (),
        capacity: Capacity | None = None,
        api_version: str = "1",
    ) -> None:
        """Create a fleet without starting it.

        Args:
            world: The simulated world.
            stores: Number of stores.
            borders: Raw keys at which further regions begin. Region i is led by store 1 + i modulo `stores`.
            capacity: Capacity of each store. None: commands take no time.
            api_version: "1", "1ttl" or "2" (raw data of the default keyspace).
        """
        self.world = world
        self.numbers = range(_FIRST_STORE_ID, _FIRST_STORE_ID + stores)
        self.engine = MemoryEngine()
        self.pd_trouble = Trouble()
        self.pd_refuses = False
        self.tallies = {number: Tally() for number in self.numbers}
        self._troubles = {number: Trouble() for number in self.numbers}
        self._hosts = {number: store_name(number) for number in self.numbers}
        self._capacity = capacity
        self._api = ApiVersion(api_version)
        self._borders = [self._border(key) for key in sorted(borders)]
        self._leaders = Leaders()
        self._tables: dict[int, _ReplicaTable] = {}
        self._stations: dict[int, Station] = {}
        self.pd: PdServer
        self._causal_ts: CausalTs
        self._regions: list[metapb.Region] = []

    def _border(self, key: bytes) -> bytes:
        return memcomparable.encode(_RAW_DEFAULT_KEYSPACE + key) if self._api is ApiVersion.V2 else key

    # --- start --------------------------------------------------------------------------------------------------------

    def start(self) -> None:
        rt = self.world.process(PD)
        url = (f"http://{PD}:{_PD_PORT}",)
        config = PdConfig(client_urls=url, peer_urls=url, schedule=Schedule(max_replicas=len(self.numbers)))
        self.pd = PdServer(EngineMeta(self.engine), config, time=rt.time, getrandbits=rt.rng.getrandbits)
        # Shared, so that a new leader does not return older timestamps (TiKV then fetches new ones).
        self._causal_ts = CausalTs(self.pd.get_ts, _CAUSAL_BLOCK)
        self._bootstrap()
        self._listen(rt, _PD_PORT, _guarded(pd_routes(rt, self.pd), partial(self._brown_out, rt)))
        for number in self.numbers:
            self._start_store(self.world.process(self._hosts[number]), number)

    def _bootstrap(self) -> None:
        borders = [b"", *self._borders, b""]
        self._regions = [
            metapb.Region(
                # The ids of regions lie above the ids of the stores.
                id=self.pd.alloc_id() + 100,
                start_key=start,
                end_key=end,
                region_epoch=metapb.RegionEpoch(conf_ver=1, version=1),
                peers=[metapb.Peer(id=self.pd.alloc_id() + 100, store_id=number) for number in self.numbers],
            )
            for start, end in itertools.pairwise(borders)
        ]
        for index, region in enumerate(self._regions):
            self._leaders.by_region[region.id] = self.numbers[index % len(self.numbers)]
        self.pd.bootstrap(self._meta(self.numbers[0]), copy.deepcopy(self._regions[0]))
        for number in self.numbers:
            self.pd.put_store(self._meta(number))
        self._report()

    def _meta(self, number: int) -> metapb.Store:
        address = f"{self._hosts[number]}:{_STORE_PORT}"
        return metapb.Store(id=number, address=address, peer_address=address, version=VERSION)

    def _report(self) -> None:
        for region in self._regions:
            self.pd.region_heartbeat(copy.deepcopy(region), self._leaders.peer(region))

    def _start_store(self, rt: SimRuntime, number: int) -> None:
        engine, pd = self.engine, self.pd
        table = self._tables[number] = _ReplicaTable(engine, number, self._regions, self._leaders)
        raw = open_raw(engine, self._api, now_s=rt.time, causal_ts=self._causal_ts)
        txn = TxnStorage(engine, self._api, now_s=rt.time, current_ts=pd.get_ts)
        split = partial(table.split, pd=pd)
        store = Store(number, pd.cluster_id, engine, self._api, raw, txn, table, pd, split)
        rng = self.world.rng.child(f"station {number}")
        station = Station(rt, rng, self._capacity, self._troubles[number], self.tallies[number])
        self._stations[number] = station
        health = _guarded(health_routes(), partial(station.trouble.suffer, rt))
        on_loop = _QueuedKv(rt, KvService(store, sync=False, now=rt.now), station)
        self._listen(rt, _STORE_PORT, {**Forwarder(rt, None).around(routes_of(on_loop)), **health})

    @staticmethod
    def _listen(rt: SimRuntime, port: int, routes: dict[bytes, Route]) -> None:
        rt.world.network.bind(rt, rt.name, port, lambda: ServerConnection(rt, routes))

    async def _brown_out(self, rt: SimRuntime) -> None:
        """Let a call suffer PD's current faults."""
        await self.pd_trouble.suffer(rt)
        if self.pd_refuses:
            raise RpcError(Status.UNAVAILABLE, "not leader")

    # --- faults -------------------------------------------------------------------------------------------------------

    def trouble(self, number: int) -> Trouble:
        return self._troubles[number]

    @property
    def queued(self) -> int:
        return sum(station.queued for station in self._stations.values())

    def is_up(self, number: int) -> bool:
        return not self.world.process(self._hosts[number]).dead

    def crash(self, number: int, *, silent: bool = False) -> None:
        """Kill a store's process. `silent`: its machine is lost too, so connections are not reset."""
        self.world.crash(self._hosts[number], silent=silent)

    def revive(self, number: int) -> None:
        if not self.is_up(number):
            self._start_store(self.world.restart(self._hosts[number]), number)

    def move(self, number: int, host: str) -> None:
        """Start a dead store on another host. It registers its new address in PD, like TiKV."""
        self._hosts[number] = host
        self._start_store(self.world.process(host), number)
        self.pd.put_store(self._meta(number))

    def heal(self) -> None:
        """End all faults, start dead stores and resume paused stores."""
        self.heal_pd()
        for number in self.numbers:
            self._troubles[number].heal()
            self.world.resume(self._hosts[number])
            self.revive(number)

    def heal_pd(self) -> None:
        self.pd_trouble.heal()
        self.pd_refuses = False

    def lead(self, key: bytes, number: int) -> None:
        """Make a store the leader of the region with a raw key, and inform PD."""
        region = self._region_at(self._border(key))
        self._leaders.by_region[region.id] = number
        self._publish()

    def split(self, key: bytes) -> bool:
        """Split a region at a raw key. Return False if a region already begins there."""
        border = self._border(key)
        region = self._region_at(border)
        if region.start_key == border:
            return False
        [(region_id, peer_ids)] = self.pd.ask_batch_split(region, 1)
        ids = region_id + 100, [peer_id + 100 for peer_id in peer_ids]
        left, right = split_parts(region, [border], [ids])
        self._leaders.by_region[left.id] = self._leaders.by_region[region.id]
        self._regions = [left, right, *(r for r in self._regions if r is not region)]
        self._publish()
        return True

    def _publish(self) -> None:
        for table in self._tables.values():
            table.replace(self._regions)
        self._report()

    def _region_at(self, border: bytes) -> metapb.Region:
        return next(r for r in self._regions if r.start_key <= border and (not r.end_key or border < r.end_key))


def _guarded(routes: Mapping[bytes, Route], before: Callable[[], Awaitable[None]]) -> dict[bytes, Route]:
    """Return routes whose unary calls first wait for `before`."""

    async def handle(inner: Unary, request: bytes, info: CallInfo) -> bytes:
        await before()
        answer = inner.handler(request, info)
        return answer if isinstance(answer, bytes) else await answer

    unary = {path: Unary(partial(handle, route)) for path, route in routes.items() if isinstance(route, Unary)}
    return {**routes, **unary}
