"""The transactional backend for a cluster: sends requests to the stores and to PD.

Messages are kvproto's, except for the hot reads, which take the fast path of `client.requests.remote_view`: KvGet uses
hand-made bytes, and the responses to KvBatchGet and KvScan are read as columns (`codec.columns`).

The encoded form of up to `_CACHED_CONTEXTS` request contexts is cached. Contexts that name locks are not stored with
the routes to the replicas, because each serves one reader for a moment.

Requests to all stores (UnsafeDestroyRange) go to every store except tombstones and TiFlash. Each request is repeated
until a response arrives or the call's time is over, and may take longer than `rpc_timeout`.
"""

from __future__ import annotations

import contextlib
import copy
import functools
from collections.abc import Hashable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final

from google.protobuf.message import DecodeError, Message

from pytikv.calls.current import current_context, end_of_call, forget_ambient
from pytikv.client.connections import backoff, rpcs
from pytikv.client.connections.rpc_errors import fatal_error, is_transient, lost_write
from pytikv.client.connections.rpcs import Rpc
from pytikv.client.connections.shared_loads import SharedLoads
from pytikv.client.pieces import first_piece
from pytikv.client.regions.features import Feature
from pytikv.client.regions.replica_selector import is_tiflash
from pytikv.client.regions.request_forms import fit_to_stores, possible_forms
from pytikv.client.regions.store_errors import check_pairs
from pytikv.client.regions.stores import CachedStore
from pytikv.client.requests.by_region import RegionMap
from pytikv.client.requests.call import Call, FailedAttempt, RegionStale
from pytikv.client.requests.cluster import Cluster, cluster_config, connect_cluster
from pytikv.client.requests.contexts import NO_EXTRA, PRIORITIES, Extra
from pytikv.client.requests.remote_view import RemoteView
from pytikv.client.requests.shared_requests import join_gets
from pytikv.client.resilience.guard import Refused
from pytikv.client.txn.backend.interface import DEFAULT_CONTEXT, STOP_SAFE_TIMESTAMP, GcBarrier, RequestContext
from pytikv.client.txn.backend.shared_state import Shared, new_shared
from pytikv.client.txn.gc.pd_gc import PdGc
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.client.txn.writes.cleanup import Post
from pytikv.client.txn.writes.plan import PREWRITE_BYTES
from pytikv.codec.api import KeyCodec, key_before, raw_v1
from pytikv.codec.columns import decode_batch, decode_columns
from pytikv.codec.hot_raw import UNUSUAL
from pytikv.codec.hot_txn import decode_get, encode_get
from pytikv.errors import (
    ClientClosed,
    ConnectionFailed,
    DeadlineExceeded,
    Overloaded,
    ServerError,
    TikvError,
    UnsupportedByServer,
)
from pytikv.observe.telemetry import forget_record
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.forks import notice_fork
from pytikv.rt.interface import Runtime, Task
from pytikv.rt.locks import mutex
from pytikv.settings.client_config import ClientConfig
from pytikv.settings.url import Target
from pytikv.types import MAX_TIMESTAMP, Consistency, Timestamp
from pytikv.wire.batch_commands import Tell
from pytikv.wire.errors import RpcError, Status

if TYPE_CHECKING:
    from pytikv.client.watch.stores import Stores

_CACHED_CONTEXTS: Final = 256
_FAST_WRITES: Final = frozenset(rpc.slot for rpc in (rpcs.KV_PREWRITE, rpcs.KV_COMMIT, rpcs.KV_PESSIMISTIC_LOCK))


@functools.lru_cache(_CACHED_CONTEXTS)
def _encode_extra(context: RequestContext) -> Extra:
    fields = kvrpcpb.Context(
        isolation_level=context.isolation,  # type: ignore[arg-type]  # the stub knows the enum's members only
        not_fill_cache=context.not_fill_cache,
        task_id=context.task_id,
        txn_source=context.txn_source,
        disk_full_opt=context.disk_full_opt,  # type: ignore[arg-type]  # the stub knows the enum's members only
        resolved_locks=context.resolved_locks,
        committed_locks=context.committed_locks,
    )
    data = fields.SerializeToString()
    if context.priority is not None:
        # Field 6 is written even for "normal", to replace the client's option.
        data += b"\x30" + bytes((PRIORITIES[context.priority],))
    over = kvrpcpb.Context(
        request_source=context.request_source or "", resource_group_tag=context.resource_group_tag or b""
    )
    is_kept = not context.resolved_locks and not context.committed_locks
    return Extra(data + over.SerializeToString(), context.replica_read, context.stale_read, is_kept)


class RemoteTxn(RemoteView):
    """`TxnBackend` for a cluster, with one set of options. Views share all state."""

    prewrite_bytes = PREWRITE_BYTES

    def __init__(self, cluster: Cluster, config: ClientConfig, codec: KeyCodec, shared: Shared) -> None:
        super().__init__(cluster, config, codec)
        self.shared = shared
        self.find = self._map.find
        self.group = self._map.group
        self.pieces = self._map.pieces
        self.first_piece = functools.partial(first_piece, self._map)
        self.timestamp = cluster.pd.tso.get
        self.read_timestamp = cluster.pd.tso.get_shared if self.shares_requests else cluster.pd.tso.get
        self.low_resolution_timestamp = cluster.pd.tso.low_resolution
        self.validate_read_ts = cluster.pd.tso.validate_read_ts
        self._gc = gc = PdGc(cluster.pd, codec.keyspace_id)
        self.gc_state = gc.state
        self.advance_txn_safe_point = gc.advance_txn_safe_point
        self.advance_gc_safe_point = gc.advance_gc_safe_point
        self.set_gc_barrier = gc.set_barrier
        self.delete_gc_barrier = gc.delete_barrier
        self.has_tidb = gc.has_tidb
        self.scatter_region = gc.scatter_region
        self.is_scattered = gc.is_scattered
        self._last_extra = (DEFAULT_CONTEXT, NO_EXTRA)

    def with_config(self, config: ClientConfig) -> RemoteTxn:
        return RemoteTxn(self._cluster, config, self.codec, self.shared)

    async def gc_barriers(self, deadline: float) -> list[GcBarrier]:
        # The import is here because it loads `http.client`, which most programs do not need.
        from pytikv.client.pd_http import ask_pd

        async def read_page(path: str) -> Any:
            status, page = await ask_pd(self._cluster, self.config, path, deadline)
            if status != 200 or not isinstance(page, dict):
                raise ServerError(f"PD does not list the GC barriers: {path} has the HTTP status {status}")
            return page

        return await self._gc.barriers(read_page, deadline)

    def call(self, deadline: float | None = None) -> Call:
        return self._sender.call(end_of_call(self._now(), self.config) if deadline is None else deadline)

    def _extra(self, context: RequestContext) -> Extra:
        last = self._last_extra
        if last[0] is context:
            return last[1]
        extra = NO_EXTRA if context == DEFAULT_CONTEXT else _encode_extra(context)
        self._last_extra = (context, extra)
        return extra

    def _is_at_leader(self, extra: Extra) -> bool:
        if extra.is_stale_read or not extra.is_kept:
            return False
        return self._reads_at_leader if extra.replica_read is None else extra.replica_read == "leader"

    async def get(
        self,
        key: bytes,
        version: int,
        call: Call | None,
        context: RequestContext = DEFAULT_CONTEXT,
        *,
        need_commit_ts: bool = False,
    ) -> Any:
        if context.isolation:
            await self._require_isolation(call)
        body = encode_get(key, version, need_commit_ts)
        extra = NO_EXTRA if context is DEFAULT_CONTEXT else self._extra(context)
        read = rpcs.KV_GET.read if need_commit_ts else _read_get
        if call is None:
            # A batch treats locks differently at the latest timestamp, and returns no commit timestamps.
            may_share = self.shares_requests and version != MAX_TIMESTAMP and not need_commit_ts
            kind = (join_gets, version) if may_share else None
            return await self._send(rpcs.KV_GET, key, body, read, extra, at_leader=self._is_at_leader(extra), kind=kind)
        return read(await self._send_with_care(rpcs.KV_GET, key, body, call, extra))

    def fast_region(self, start_key: bytes, end_key: bytes, context: RequestContext) -> Any:
        is_at_leader = self._reads_at_leader if context is DEFAULT_CONTEXT else self._is_at_leader(self._extra(context))
        return self._fast_region(start_key, end_key) if is_at_leader and not context.isolation else None

    async def batch_get(
        self,
        region: Any,
        keys: Sequence[bytes],
        version: int,
        call: Call | None,
        context: RequestContext = DEFAULT_CONTEXT,
    ) -> Any:
        if context.isolation:
            await self._require_isolation(call)
        body = kvrpcpb.BatchGetRequest(keys=keys, version=version).SerializeToString()
        extra = NO_EXTRA if context is DEFAULT_CONTEXT else self._extra(context)
        data: bytes | Call
        if call is None:
            data = await self._send(rpcs.KV_BATCH_GET, region, body, bytes, extra)
        else:
            data = await self._sender.send(rpcs.KV_BATCH_GET, region, body, call, extra)
        if isinstance(data, Call):
            return data
        return decode_batch(data, keys) or rpcs.KV_BATCH_GET.read(data)

    async def scan(self, region: Any, request: kvrpcpb.ScanRequest, call: Call | None, context: RequestContext) -> Any:
        if context.isolation:
            await self._require_isolation(call)
        # The region of the fast path never ends at a raw border.
        if call is not None and self._map.is_beyond(region, request.start_key if request.reverse else request.end_key):
            request = _before_raw_border(request)
        body = request.SerializeToString()
        extra = NO_EXTRA if context is DEFAULT_CONTEXT else self._extra(context)
        if call is None:
            data = await self._send_scan(rpcs.KV_SCAN, region, body, extra)
        else:
            data = await self._sender.send(rpcs.KV_SCAN, region, body, call, extra)
        if isinstance(data, Call):
            return data
        lowest_key = request.end_key if request.reverse else request.start_key
        return decode_columns(data, lowest_key) or rpcs.KV_SCAN.read(data)

    async def send(
        self, rpc: Rpc, region: Any, request: Message, call: Call, context: RequestContext = DEFAULT_CONTEXT
    ) -> Any:
        for form in possible_forms(rpc, request):
            if form.is_used(request):
                await fit_to_stores(request, (form,), self._cluster.stores, call.backoffer.deadline)
        extra = NO_EXTRA if context is DEFAULT_CONTEXT else self._extra(context)
        body = request.SerializeToString()
        if rpc.slot in _FAST_WRITES and extra.is_kept and call.handed_over is None and self._is_usual(call):
            answer = await self._send(rpc, region, body, rpc.read, extra, end=call.backoffer.deadline)
            if not isinstance(answer, Call):
                return answer
            call.handed_over = answer.handed_over
        return rpc.read(await self._sender.send(rpc, region, body, call, extra))

    @property
    def fast_writes(self) -> RemoteTxn:
        return self

    def write_region(self, start_key: bytes, end_key: bytes) -> Any:
        return self._fast_region(start_key, end_key)

    def write_partners(self, region: Any, context: RequestContext) -> Hashable | None:
        whose = current_context()
        if not self.shares_requests or (whose is not None and whose.user_token is not None):
            return None
        extra = NO_EXTRA if context is DEFAULT_CONTEXT else self._extra(context)
        # A group's attempts have the time limit of its first member.
        return self._common_context(region, extra), self.config.rpc_timeout

    def can_send_at_once(self, region: Any) -> bool:
        store, guards = region.leader.store, self._cluster.guards
        has_room = guards is None or guards.of(store.address).has_room
        return has_room and self._cluster.connections.is_ready(store.way)

    async def prewrite_once(
        self, region: Any, request: kvrpcpb.PrewriteRequest, context: RequestContext, deadline: float
    ) -> Timestamp | FailedAttempt | None:
        extra = NO_EXTRA if context is DEFAULT_CONTEXT else self._extra(context)
        route = region.leader
        data = await self._send(rpcs.KV_PREWRITE, region, request.SerializeToString(), bytes, extra, end=deadline)
        if isinstance(data, Call):
            return data.handed_over
        response = rpcs.KV_PREWRITE.read(data)
        if (commit_ts := response.one_pc_commit_ts) and not response.errors:
            return Timestamp(commit_ts)
        return FailedAttempt(region, (route.peer, data), 0.0, route.store.way)

    async def post(
        self, rpc: Rpc, region: Any, request: Message, call: Call, context: RequestContext, tell: Tell
    ) -> bool:
        extra = NO_EXTRA if context is DEFAULT_CONTEXT else self._extra(context)
        return await self._sender.post(rpc, region, request.SerializeToString(), call, extra, tell)

    def supports(self, feature: Feature) -> bool:
        return feature.missing_at(self._cluster.stores) is None

    async def _require_isolation(self, call: Call | None) -> None:
        """Check that the stores support RCCheckTS, the only isolation level besides SI that is sent in requests."""
        deadline = (call or self.call()).backoffer.deadline
        await Feature.RC_CHECK_TS.require(self._cluster.stores, deadline)

    async def send_to_all_stores(self, rpc: Rpc, request: Message, call: Call) -> list[tuple[str, Any]]:
        stores = await self._cluster.stores.refresh_all(call.backoffer.deadline)
        stores = [store for store in stores if store.address and not is_tiflash(store.labels)]
        body = request.SerializeToString()

        async def one(store: CachedStore) -> tuple[str, Any]:
            try:
                return store.address, await self._send_to_store(rpc, store, body, call.fork())
            except TikvError as error:
                return store.address, error

        return await self.rt.gather(*(one(store) for store in stores))

    async def _send_to_store(self, rpc: Rpc, store: CachedStore, body: bytes, call: Call) -> Any:
        deadline = call.backoffer.deadline
        while True:
            context = self._contexts.make_for_store(
                deadline - self._now(), is_retry=call.is_in_doubt, whose=call.context
            )
            try:
                channel = await self._cluster.pool.channel(store.address, deadline)
                data = await channel.unary(rpc.path, context + body, deadline=deadline, metadata=call.metadata)
                return rpc.read(data)
            except ConnectionFailed as error:
                cause: Exception = error
            except Refused as error:
                # The client's own limits for that store refused the request, so nothing was sent.
                call.settle(error.error)
                raise error.error from None
            except RpcError as error:
                if not is_transient(error):
                    raise fatal_error(error, rpc, store.address) from None
                if rpc.is_write and not error.not_processed:
                    if not rpc.may_repeat(retry_lost_writes=self.config.retry_lost_writes, is_forwarded=False):
                        is_timeout = error.status == Status.DEADLINE_EXCEEDED
                        raise lost_write(f"{rpc.name} at {store.address}: {error}", is_timeout=is_timeout) from None
                    call.lost += 1
                cause = error
            try:
                await call.backoffer.backoff(backoff.TIKV_RPC, f"{rpc.name} at {store.address}: {cause}")
            except TikvError as error:
                call.settle(error)
                raise

    async def safe_timestamp(self, deadline: float) -> Timestamp:
        cached = self.shared.get(SafeTimestamp)
        if cached is None:
            cached = self.shared.setdefault(SafeTimestamp, SafeTimestamp(self._cluster, Visibility.of(self)))
            self.shared[STOP_SAFE_TIMESTAMP] = cached.stop
        return await cached.get(deadline)

    async def first_raw_keys(self, start_key: bytes, end_key: bytes, limit: int) -> Sequence[bytes]:
        regions, call = RegionMap(self.rt, raw_v1(), self._cluster.regions, self._cluster.locator), self.call()
        while True:
            piece = await first_piece(regions, start_key, end_key, call)
            request = kvrpcpb.RawScanRequest(start_key=start_key, end_key=piece.end_key, limit=limit, key_only=True)
            try:
                pairs = (await self.send(rpcs.RAW_SCAN, piece.region, request, call)).kvs
            except RegionStale:
                continue
            check_pairs(pairs)
            if pairs or piece.end_key == end_key:
                return [pair.key for pair in pairs]
            # Each region has its own time limit.
            start_key, call = piece.end_key, self.call()

    def watched_stores(self, *, any_version: bool) -> Stores:
        from pytikv.client.watch.remote import ClusterStores

        return ClusterStores(self._cluster, self.codec, any_version=any_version)

    async def check_consistency(self) -> Consistency:
        raise UnsupportedByServer("only an embedded store can be checked: open it as embedded:///PATH")


def _before_raw_border(request: kvrpcpb.ScanRequest) -> kvrpcpb.ScanRequest:
    """Return an equivalent request that does not name the upper bound, which is a rounded raw border (`by_region`).

    Source: TiKV src/storage/txn/store.rs (verify_range) refuses a bound beyond the region.
    """
    fitted = copy.copy(request)
    if not request.reverse:
        # The store stops at the end of the region.
        fitted.end_key = b""
    elif request.start_key == request.end_key + b"\x00":
        # The piece is a single key (`first_piece`), so the direction does not matter.
        fitted.reverse, fitted.start_key, fitted.end_key = False, request.end_key, b""
    else:
        fitted.start_key = key_before(request.start_key)
    return fitted


def _read_get(data: bytes) -> Any:
    value = decode_get(data)
    return rpcs.KV_GET.read(data) if value is UNUSUAL else value


async def open_txn(rt: Runtime, target: Target, config: ClientConfig) -> RemoteTxn:
    """Connect to the cluster at `target`. Called by `backend.open_txn_backend`."""
    config = cluster_config(config)
    cluster, codec = await connect_cluster(rt, target, config, is_raw=False)
    shared = new_shared()
    shared[Post] = RemoteTxn.post
    return RemoteTxn(cluster, config, codec, shared)


# --- safe ts ----------------------------------------------------------------------------------------------------------
# The newest timestamp that every replica can serve in a stale read: the lowest safe timestamp of the stores.
#
# Some stores do not count. TiFlash serves none of our reads. A store that reports 0 has no replica that is ready. A
# store that does not respond cannot serve this client, and would otherwise stop the timestamp for as long as it is
# down. A store that responds but has lost the others does stop it, up to the GC safe point, below which nobody may
# read.
#
# The result never goes back, so a store that returns may be behind it for a while. That store then refuses stale reads,
# and they go to the leader.
#
# From the first use on, the stores are asked once a second in the background, until nobody has used the timestamp for a
# minute. Source: client-go tikv/kv.go; TiKV components/raftstore/src/store/worker/check_leader.rs.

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
        """Stop the background refresh."""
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
            except ConnectionFailed, DeadlineExceeded:
                if self._rt.now() + 2 * _RETRY_S >= deadline:
                    raise
            await self._rt.sleep(_RETRY_S)
        # The first result must respect the GC safe point too. Without PD, the read will report the problem.
        with contextlib.suppress(ConnectionFailed, DeadlineExceeded):
            await self._visibility.refresh(self._limit(deadline))

    def _limit(self, deadline: float) -> float:
        """Return the deadline for one server's response, which leaves time to continue without that server."""
        now = self._rt.now()
        return now + min(_RESPONSE_S, (deadline - now) / 2)

    async def _load(self, deadline: float) -> None:
        await self._list_stores(deadline)
        until = self._limit(deadline)
        responses = await self._rt.gather(*(self._ask(address, until) for address in self._addresses))
        reported = [response for response in responses if isinstance(response, int)]
        if not reported:
            raise ConnectionFailed(f"no store reported its safe timestamp: {'; '.join(map(str, responses))}")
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
        """Refresh the store addresses every `_STORES_S`. While PD is down, the last addresses stay in use."""
        if self._addresses and self._rt.now() - self._listed_at < _STORES_S:
            return
        self._listed_at = self._rt.now()
        try:
            stores = await self._cluster.stores.refresh_all(self._limit(deadline) if self._addresses else deadline)
        except ConnectionFailed, DeadlineExceeded, Overloaded:
            if not self._addresses:
                raise
        else:
            self._addresses = [store.address for store in stores if store.address and not is_tiflash(store.labels)]

    async def _ask(self, address: str, until: float) -> int | str:
        """Return a store's safe timestamp, or an error message. TiKV does not forward this request."""
        try:
            channel = await self._cluster.pool.channel(address, until)
            # The empty request asks for all regions of the store.
            data = await channel.unary(_PATH, b"", deadline=until)
            return kvrpcpb.StoreSafeTSResponse.FromString(data).safe_ts
        except (RpcError, ConnectionFailed, DeadlineExceeded, Overloaded, DecodeError) as error:
            return f"{address}: {error}"
