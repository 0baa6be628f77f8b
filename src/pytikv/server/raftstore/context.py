"""Objects that all replicas of a store share, and the timestamps that the store gets from PD."""

import contextlib
import dataclasses
from collections.abc import Awaitable, Callable

from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.rt.interface import Runtime
from pytikv.rt.shared import SharedFuture
from pytikv.server.engine.interface import CommandEngine, Engine
from pytikv.server.metrics.counters import StoreMetrics
from pytikv.server.regions import RegionEntry, RegionError, RegionTable
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.storage.raw import open_raw
from pytikv.server.storage.txn_runner import CallLater
from pytikv.server.storage.txn_storage import TxnStorage
from pytikv.server.store import Store
from pytikv.types import LOGICAL_BITS

_BLOCK = 4096
_MARGIN_S = 10.0
"""After a restart, PD's timestamps are some seconds ahead of the clock, because they must exceed all older values."""


class TimestampPool:
    """A supply of timestamps from PD, so that commands need not wait for them.

    `fresh` requests new timestamps, which are larger than all that existed at the time of the call. `take` is for raw
    writes with API v2, whose timestamps only have to increase. Runs on the store's event loop.
    """

    def __init__(self, rt: Runtime, fetch: Callable[[int], Awaitable[int]]) -> None:
        """`fetch(count)` requests timestamps from PD and returns the last of them."""
        self._rt = rt
        self._fetch = fetch
        self._next = self._last = 0
        self._fetched_s = self._fetched_time = 0.0
        self._flight: SharedFuture[int] | None = None

    async def fresh(self, deadline: float) -> int:
        """Return a new timestamp. Raises RpcError, TikvError or TimeoutError if PD does not respond."""
        flight = self._flight
        # A running request may have started before this call, so the next request is used.
        if flight is not None:
            try:
                await self._rt.wait(flight, deadline)
            except TimeoutError:
                raise
            except Exception:
                pass
            if self._flight is not None:
                return await self._rt.wait(self._flight, deadline)
        return await self._get()

    async def _get(self) -> int:
        flight = self._flight = SharedFuture()
        try:
            last = await self._fetch(_BLOCK)
        except BaseException as error:
            self._flight = None
            flight.set_exception(error if isinstance(error, Exception) else TimeoutError())
            raise
        self._flight = None
        self._next, self._last = last - _BLOCK + 1, last
        self._fetched_s, self._fetched_time = self._rt.now(), self._rt.time()
        flight.set_result(last)
        return last

    def current(self) -> int:
        """Return the last known timestamp. PD's current timestamp is at least as large."""
        return self._last

    def latest(self) -> int:
        """Return an upper limit for PD's current timestamp, if the clocks are roughly correct.

        This needs the wall clock too, because the monotonic clock stops while a machine sleeps.
        """
        elapsed_s = max(self._rt.now() - self._fetched_s, self._rt.time() - self._fetched_time)
        return self._last + (int((elapsed_s + _MARGIN_S) * 1000) << LOGICAL_BITS)

    def take(self) -> int:
        """Return an unused timestamp. Raises RegionError if there is none left; clients retry then."""
        if self._last - self._next < _BLOCK // 2 and self._flight is None:
            self._rt.spawn(self._refill(), name="timestamps")
        if self._next > self._last:
            raise RegionError(server_is_busy("PD has not sent timestamps for a while"))
        self._next += 1
        return self._next - 1

    async def _refill(self) -> None:
        if self._flight is None:
            with contextlib.suppress(Exception):
                await self._get()


@dataclasses.dataclass(slots=True)
class StoreContext:
    """The parts of a store that are needed to serve its regions."""

    rt: Runtime
    engine: Engine
    store_id: int
    cluster_id: int
    api_version: ApiVersion
    clock: TimestampPool
    metrics: StoreMetrics
    call_later: CallLater = lambda seconds, callback: callback()
    """For lock waits; see `TxnRunner.use_timers`. The store's service sets the timer of its event loop."""
    gc_safe_point: int = 0
    """The last value from PD."""

    def store(self, regions: RegionTable, through: CommandEngine) -> Store:
        """Build the commands for some regions of this store. They read and write `through` that engine."""
        api, clock = self.api_version, self.clock
        raw = open_raw(through, api, now_s=self.rt.time, causal_ts=clock.take)
        txn = TxnStorage(through, api, now_s=self.rt.time, current_ts=clock.current, latest_ts=clock.latest)
        return Store(self.store_id, self.cluster_id, self.engine, api, raw, txn, regions, pd=self, split=_refuse_split)


def _refuse_split(region: RegionEntry, keys: list[bytes]) -> list[metapb.Region]:
    raise RegionError(errorpb.Error(message=f"region {region.id} has replicas, so it is split through its Raft log"))


# --- refusals ---------------------------------------------------------------------------------------------------------
# The region errors that only a store in a cluster returns.
#
# The functions have the names of the errors in kvproto's errorpb.


def server_is_busy(text: str) -> errorpb.Error:
    """The client should wait and try again."""
    return errorpb.Error(message=text, server_is_busy=errorpb.ServerIsBusy(reason=text))


def max_timestamp_not_synced(region_id: int) -> errorpb.Error:
    """A new leader cannot choose timestamps yet."""
    text = f"the leader of region {region_id} has no timestamp from PD yet"
    return errorpb.Error(message=text, max_timestamp_not_synced=errorpb.MaxTimestampNotSynced())


def disk_full(store_id: int) -> errorpb.Error:
    """The store has no space for the write."""
    text = f"the disk of store {store_id} is full"
    return errorpb.Error(message=text, disk_full=errorpb.DiskFull(store_id=[store_id], reason=text))


def not_leader(region_id: int, leader: metapb.Peer | None) -> errorpb.Error:
    """This replica does not lead. The error names the leader if it is known."""
    text = f"peer is not leader for region {region_id}"
    return errorpb.Error(message=text, not_leader=errorpb.NotLeader(region_id=region_id, leader=leader))
