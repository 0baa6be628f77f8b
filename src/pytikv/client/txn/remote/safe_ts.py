"""The newest timestamp that every replica can serve in a stale read: the lowest safe timestamp of the stores.

Some stores do not count. TiFlash serves none of our reads. A store that reports 0 has no replica that is ready. A store
that does not respond cannot serve this client, and would otherwise stop the timestamp for as long as it is down. A
store that responds but has lost the others does stop it, up to the GC safe point, below which nobody may read.

The result never goes back, so a store that returns may be behind it for a while. That store then refuses stale reads,
and they go to the leader.

From the first use on, the stores are asked once a second in the background, until nobody has used the timestamp for a
minute. Source: client-go tikv/kv.go; TiKV components/raftstore/src/store/worker/check_leader.rs.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from typing import Final

from google.protobuf.message import DecodeError

from pytikv.calls.current import forget_ambient
from pytikv.client.connections.shared_loads import SharedLoads
from pytikv.client.regions.replica_selector import is_tiflash
from pytikv.client.requests.cluster import Cluster
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.errors import ClientClosed, ConnectionFailed, DeadlineExceeded, Overloaded, TikvError
from pytikv.observe.telemetry import forget_record
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.forks import notice_fork
from pytikv.rt.interface import Task
from pytikv.rt.locks import mutex
from pytikv.types import MAX_TIMESTAMP, Timestamp
from pytikv.wire.errors import RpcError

_PATH: Final = b"/tikvpb.Tikv/GetStoreSafeTS"
_PAUSE_S: Final = 1.0
_RETRY_S: Final = 0.2
_RESPONSE_S: Final = 2.0
_FRESH_S: Final = 6.0
"""A caller that finds an older result asks the stores itself."""
_STORES_S: Final = 10.0
_IDLE_S: Final = 60.0


def lowest(reported: Iterable[int]) -> int:
    """Return the lowest of the stores' safe timestamps, or 0 if no store has one.

    >>> lowest([7, 0, 5]), lowest([0, MAX_TIMESTAMP])
    (5, 0)
    """
    return min((safe_ts for safe_ts in reported if 0 < safe_ts < MAX_TIMESTAMP), default=0)


class SafeTimestamp:
    """The cached timestamp. All views of a connection share one instance, which is safe for threads and tasks."""

    def __init__(self, cluster: Cluster, visibility: Visibility) -> None:
        self._cluster = cluster
        self._rt = cluster.rt
        self._visibility = visibility
        self._loads = SharedLoads(cluster.rt, "asking for the safe timestamp")
        self._lock = mutex()
        self._value = 0
        self._addresses: list[str] = []
        self._listed_at = self._loaded_at = self._used_at = float("-inf")
        self._task: Task[None] | None = None
        self._is_running = False

    async def get(self, deadline: float) -> Timestamp:
        """Return the timestamp, if possible from memory. Raises ConnectionFailed, DeadlineExceeded."""
        notice_fork()
        self._used_at = self._rt.now()
        if self._used_at - self._loaded_at > _FRESH_S:
            await self._loads.run("safe timestamp", lambda: self._load_patiently(deadline), deadline)
        self._start()
        # This keeps the GC safe point fresh too.
        self._visibility.allows(self._value)
        with self._lock:
            self._value = max(self._value, self._visibility.safe_point)
            return Timestamp(self._value)

    def stop(self) -> None:
        """End the work in the background."""
        if self._task is not None:
            self._task.cancel()

    def _start(self) -> None:
        with self._lock:
            was_running, self._is_running = self._is_running, True
        if was_running:
            return
        try:
            self._task = self._rt.spawn(self._keep_fresh(), name="refresh the safe timestamp")
        except BaseException:
            self._is_running = False
            raise

    async def _keep_fresh(self) -> None:
        forget_ambient()
        forget_record()
        try:
            while self._rt.now() - self._used_at < _IDLE_S:
                await self._rt.sleep(_PAUSE_S)
                try:
                    await self._load(self._rt.now() + 2 * _RESPONSE_S)
                except ClientClosed:
                    return
                except TikvError:
                    # When the result has become old, a caller asks the stores itself and gets the error.
                    continue
        finally:
            self._is_running = False

    async def _load_patiently(self, deadline: float) -> None:
        while True:
            try:
                await self._load(deadline)
                break
            except (ConnectionFailed, DeadlineExceeded):
                if self._rt.now() + 2 * _RETRY_S >= deadline:
                    raise
            await self._rt.sleep(_RETRY_S)
        # The first result must respect the GC safe point too. Without PD, the read will report the problem.
        with contextlib.suppress(ConnectionFailed, DeadlineExceeded):
            await self._visibility.refresh(self._limit(deadline))

    def _limit(self, deadline: float) -> float:
        """Return until when to wait for one server. Time must remain to go on without it."""
        now = self._rt.now()
        return now + min(_RESPONSE_S, (deadline - now) / 2)

    async def _load(self, deadline: float) -> None:
        await self._list_stores(deadline)
        until = self._limit(deadline)
        responses = await self._rt.gather(*(self._ask(address, until) for address in self._addresses))
        reported = [response for response in responses if isinstance(response, int)]
        if not reported:
            raise ConnectionFailed(f"no store told its safe timestamp: {'; '.join(map(str, responses))}")
        safe_ts = lowest(reported)
        if not safe_ts:
            raise DeadlineExceeded(
                "no store has a safe timestamp yet: a new TiKV needs up to resolved-ts.advance-ts-interval for its "
                "first, and resolved-ts.enable must be true"
            )
        with self._lock:
            self._value = max(self._value, safe_ts)
            self._loaded_at = self._rt.now()

    async def _list_stores(self, deadline: float) -> None:
        """Refresh the addresses now and then. The last ones serve while PD is down."""
        if self._addresses and self._rt.now() - self._listed_at < _STORES_S:
            return
        self._listed_at = self._rt.now()
        try:
            stores = await self._cluster.stores.refresh_all(self._limit(deadline) if self._addresses else deadline)
        except (ConnectionFailed, DeadlineExceeded, Overloaded):
            if not self._addresses:
                raise
        else:
            self._addresses = [store.address for store in stores if store.address and not is_tiflash(store.labels)]

    async def _ask(self, address: str, until: float) -> int | str:
        """Return a store's safe timestamp, or why it has not told it. TiKV does not forward this request."""
        try:
            channel = await self._cluster.pool.channel(address, until)
            # The empty request asks for all regions of the store.
            data = await channel.unary(_PATH, b"", deadline=until)
            return kvrpcpb.StoreSafeTSResponse.FromString(data).safe_ts
        except (RpcError, ConnectionFailed, DeadlineExceeded, Overloaded, DecodeError) as error:
            return f"{address}: {error}"
