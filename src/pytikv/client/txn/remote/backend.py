"""The transactional backend for a cluster: sends requests to the stores and to PD.

Messages are kvproto's, except for the hot reads, which take the fast path of `client.requests.remote_view`: KvGet uses
hand-made bytes, and the responses to KvBatchGet and KvScan are read as columns (`codec.columns`).

The encoded form of up to `_CACHED_CONTEXTS` request contexts is cached. Contexts that name locks are not stored with
the routes to the replicas, because each serves one reader for a moment.

Requests to all stores (UnsafeDestroyRange) go to every store except tombstones and TiFlash. Each request is repeated
until a response arrives or the call's time is over, and may take longer than `rpc_timeout`.
"""

# ruff: noqa: D102 (see `TxnBackend`)

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from google.protobuf.message import Message

from pytikv.calls.current import end_of_call
from pytikv.client.connections import backoff, rpcs
from pytikv.client.connections.rpc_errors import fatal_error, is_transient, lost_write
from pytikv.client.connections.rpcs import Rpc
from pytikv.client.pieces import first_piece
from pytikv.client.regions.features import Feature
from pytikv.client.regions.replica_selector import is_tiflash
from pytikv.client.regions.request_forms import FORMS, fit_to_stores
from pytikv.client.regions.stores import CachedStore
from pytikv.client.requests.call import Call
from pytikv.client.requests.cluster import Cluster, cluster_config, connect_cluster
from pytikv.client.requests.contexts import NO_EXTRA, PRIORITIES, Extra
from pytikv.client.requests.remote_view import RemoteView
from pytikv.client.resilience.guard import Refused
from pytikv.client.txn.backend.interface import DEFAULT_CONTEXT, STOP_SAFE_TIMESTAMP, GcBarrier, RequestContext
from pytikv.client.txn.backend.shared_state import Shared, new_shared
from pytikv.client.txn.gc.pd_gc import PdGc
from pytikv.client.txn.gc.visibility import Visibility
from pytikv.client.txn.remote.safe_ts import SafeTimestamp
from pytikv.client.txn.writes.plan import PREWRITE_BYTES
from pytikv.client.txn.writes.secondaries import Post
from pytikv.codec.api import KeyCodec
from pytikv.codec.columns import decode_batch, decode_columns
from pytikv.codec.hot_raw import UNUSUAL
from pytikv.codec.hot_txn import decode_get, encode_get
from pytikv.errors import ConnectionFailed, ServerError, TikvError, UnsupportedByServer
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.interface import Runtime
from pytikv.settings.client_config import ClientConfig
from pytikv.settings.url import Target
from pytikv.types import Consistency, Timestamp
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
        self.low_resolution_timestamp = cluster.pd.tso.low_resolution
        self.validate_read_ts = cluster.pd.tso.validate_read_ts
        self._gc = gc = PdGc(cluster.pd, codec.keyspace_id)
        self.gc_state = gc.state
        self.advance_txn_safe_point = gc.advance_txn_safe_point
        self.advance_gc_safe_point = gc.advance_gc_safe_point
        self.set_gc_barrier = gc.set_barrier
        self.delete_gc_barrier = gc.delete_barrier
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
            return await self._send(rpcs.KV_GET, key, body, read, extra, at_leader=self._is_at_leader(extra))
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
        for form in FORMS.get(rpc.name, ()):
            if form.is_used(request):
                await fit_to_stores(request, (form,), self._cluster.stores, call.backoffer.deadline)
        extra = NO_EXTRA if context is DEFAULT_CONTEXT else self._extra(context)
        body = request.SerializeToString()
        if rpc.slot in _FAST_WRITES and extra.is_kept and self._is_usual(call):
            answer = await self._send(rpc, region, body, rpc.read, extra)
            if not isinstance(answer, Call):
                return answer
            call.handed_over = answer.handed_over
        return rpc.read(await self._sender.send(rpc, region, body, call, extra))

    async def post(
        self, rpc: Rpc, region: Any, request: Message, call: Call, context: RequestContext, tell: Tell
    ) -> bool:
        """See `writes.secondaries.Post`."""
        extra = NO_EXTRA if context is DEFAULT_CONTEXT else self._extra(context)
        return await self._sender.post(rpc, region, request.SerializeToString(), call, extra, tell)

    def supports(self, feature: Feature) -> bool:
        return feature.missing_at(self._cluster.stores) is None

    async def _require_isolation(self, call: Call | None) -> None:
        """Check that the stores know RCCheckTS, the only isolation level besides SI that requests name."""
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

    def watched_stores(self, *, any_version: bool) -> Stores:
        # The import is here because most programs never watch.
        from pytikv.client.watch.remote import ClusterStores

        return ClusterStores(self._cluster, self.codec, any_version=any_version)

    async def check_consistency(self) -> Consistency:
        raise UnsupportedByServer("only an embedded store can be checked: open it as embedded:///PATH")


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
