"""The raw backend for a cluster.

Single keys and reads in one region use the *fast path* of `client.requests.remote_view` if possible. Other batches use
`client.requests.by_region`.

Ranges are processed region by region. In API v1 a range may be open, but requests need an end. Reads use `ABOVE_ALL`, a
key above all that TiKV accepts. Deletions, where the length is checked, follow `long_keys`.

The column families of transactions are read-only: see `arguments.refused_family`.
"""

from __future__ import annotations

import contextlib
import operator
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Final

from pytikv.calls.outcome import WriteCount, count_writes
from pytikv.client.arguments import refused_family
from pytikv.client.connections import rpcs
from pytikv.client.connections.rpc_errors import AnswerTooLarge
from pytikv.client.pages import Page, PageSize, Span, after_key, fewer
from pytikv.client.pieces import after_piece, first_piece
from pytikv.client.raw.backend import Ttl, Write, cut_writes
from pytikv.client.raw.long_keys import checked_size, delete_by_name, plan_range_deletion
from pytikv.client.regions.cache import CachedRegion
from pytikv.client.regions.features import Feature
from pytikv.client.regions.store_errors import check_pairs, check_text, check_written, key_refusal, raw_error
from pytikv.client.requests.by_region import KeyOf, Piece, Send, halves, run_bounded, run_by_region
from pytikv.client.requests.cluster import Cluster, cluster_config, connect_cluster
from pytikv.client.requests.remote_view import RemoteView
from pytikv.client.requests.sender import Call, RegionStale
from pytikv.client.requests.shared_requests import MAX_SHARED_BYTES, join_raw_gets, join_raw_puts
from pytikv.codec.api import ABOVE_ALL, KeyCodec
from pytikv.codec.columns import Columns, decode_batch, decode_columns
from pytikv.codec.hot_raw import UNUSUAL, decode_get, encode_delete, encode_get, encode_pairs, encode_put
from pytikv.errors import ConfigError, TikvError, UnsupportedByServer
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.rt.interface import Runtime
from pytikv.rt.tracebacks import to_raise
from pytikv.settings.client_config import ClientConfig
from pytikv.settings.url import Target
from pytikv.types import Checksum, CompareAndSwap, KeyRange

if TYPE_CHECKING:
    from pytikv.client.txn.backend.interface import TxnBackend

_TTL_REQUESTS: Final = 64


class RemoteRaw(RemoteView):
    """`RawBackend` for a cluster, with one set of options. Views share all state."""

    is_remote = True

    def __init__(self, cluster: Cluster, config: ClientConfig, codec: KeyCodec) -> None:
        super().__init__(cluster, config, codec)
        self._prefix = codec.prefix
        self.prefix_size = len(codec.prefix)
        self.longest_key = config.max_key_size - self.prefix_size
        self._checked_size = checked_size(config)
        self._cf = config.cf.encode()
        self._get_size = PageSize(config.batch_keys, config.batch_keys)
        self._get_kind = (join_raw_gets, self._cf) if self.shares_requests else None

    @property
    def txn_backend(self) -> TxnBackend:
        # For type checkers, a cached property does not satisfy the property of `RawBackend`.
        return self._txn_backend

    @cached_property
    def _txn_backend(self) -> TxnBackend:
        from pytikv.client.txn.backend.shared_state import new_shared
        from pytikv.client.txn.remote.backend import RemoteTxn

        return RemoteTxn(self._cluster, self.config, self.codec.for_transactions(), new_shared())

    def with_config(self, config: ClientConfig) -> RemoteRaw:
        return RemoteRaw(self._cluster, config, self.codec)

    def _check_writable(self) -> None:
        refusal = refused_family(self.config.cf)
        if refusal is not None:
            raise refusal

    # --- single keys --------------------------------------------------------------------------------------------------

    # These return the coroutine of `_send`, which is quicker than awaiting it.

    def get(self, key: bytes) -> Coroutine[Any, Any, bytes | None]:
        key = self._prefix + key
        body = encode_get(key, self._cf)
        return self._send(rpcs.RAW_GET, key, body, _read_get, at_leader=self._reads_at_leader, kind=self._get_kind)

    def put(self, key: bytes, value: bytes, ttl: int) -> Coroutine[Any, Any, None]:
        if self._cf:
            self._check_writable()
        key = self._prefix + key
        is_atomic = self.config.atomic
        body = encode_put(key, value, ttl, is_atomic, self._cf)
        may_share = self.shares_requests and len(body) <= MAX_SHARED_BYTES
        kind = (join_raw_puts, (self._cf, is_atomic, ttl)) if may_share else None
        return self._send(rpcs.RAW_PUT, key, body, _read_put, kind=kind, value=value)

    def delete(self, key: bytes) -> Coroutine[Any, Any, None]:
        if self._cf:
            self._check_writable()
        key = self._prefix + key
        is_atomic = self.config.atomic or len(key) > self._checked_size
        return self._send(rpcs.RAW_DELETE, key, encode_delete(key, is_atomic, self._cf), _read_delete)

    async def get_ttl(self, key: bytes) -> int | None:
        return await self._ttl(key, self._call()) or None

    async def batch_get_ttl(self, keys: Sequence[bytes]) -> dict[bytes, int]:
        """See `RawBackend`. TiKV has no such command, so each key takes a request."""
        found: dict[bytes, int] = {}
        call = self._call()

        async def ask(key: bytes) -> None:
            if (ttl := await self._ttl(key, call.fork())) is not None:
                found[key] = ttl

        await run_bounded(self.rt, [partial(ask, key) for key in keys], _TTL_REQUESTS)
        return found

    async def _ttl(self, key: bytes, call: Call) -> int | None:
        """Return a key's TTL, 0 if it has none, or None if the key does not exist.

        Each store is first asked whether it has TTL (`client.regions.store_config`).
        """
        key = self._prefix + key
        body = kvrpcpb.RawGetKeyTTLRequest(key=key, cf=self.config.cf).SerializeToString()
        if self.config.api_version != 2:
            call.prepare = self._require_ttl
        data = await self._send_with_care(rpcs.RAW_GET_KEY_TTL, key, body, call)
        answer = rpcs.RAW_GET_KEY_TTL.read(data)
        if answer.error:
            raise raw_error(answer.error)
        return None if answer.not_found else int(answer.ttl)

    async def _require_ttl(self, store_id: int, deadline: float) -> bytes:
        await self._cluster.store_configs.require_ttl(store_id, self.config.ttl, deadline)
        return b""

    async def compare_and_swap(
        self, key: bytes, expected: bytes | None, value: bytes | None, ttl: Ttl
    ) -> CompareAndSwap:
        self._check_writable()
        request = kvrpcpb.RawCASRequest(
            key=self._prefix + key,
            value=value or b"",
            previous_not_exist=expected is None,
            previous_value=expected or b"",
            cf=self.config.cf,
            ttl=0 if callable(ttl) else ttl,
            delete=value is None,
        )
        call = self._call()
        if value is None:
            await Feature.CAS_DELETE.require(self._cluster.stores, call.backoffer.deadline)
            if not self.config.cas_delete:
                return await self._delete_carefully(key, request, call)
        if callable(ttl):
            call.prepare = partial(_ttl_field, ttl)
        return await self._swap(request, call)

    async def _swap(self, request: kvrpcpb.RawCASRequest, call: Call) -> CompareAndSwap:
        data = await self._send_with_care(rpcs.RAW_COMPARE_AND_SWAP, request.key, request.SerializeToString(), call)
        answer = rpcs.RAW_COMPARE_AND_SWAP.read(data)
        check_text(answer.error)
        return CompareAndSwap(answer.succeed, None if answer.previous_not_exist else answer.previous_value)

    async def _delete_carefully(self, key: bytes, request: kvrpcpb.RawCASRequest, call: Call) -> CompareAndSwap:
        """Delete by compare-and-swap at a store that may not support this, and would execute a normal swap.

        The request contains the present value and TTL, so that such a swap changes nothing. Reading the key shows it.
        """
        request.value = request.previous_value
        # The store may have no TTL, or its configuration may be unknown.
        with contextlib.suppress(UnsupportedByServer, ConfigError):
            request.ttl = await self.get_ttl(key) or 0
        done = await self._swap(request, call)
        if done.swapped:
            with WriteCount():
                count_writes()
                if await self.get(key) == request.previous_value:
                    raise UnsupportedByServer(
                        "the store cannot delete by compare_and_swap: the key still has its value"
                    )
        return done

    # --- batches ------------------------------------------------------------------------------------------------------

    async def batch_get(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        wire = self._wire(keys)
        batch = GetBatch(self.config, keys, wire, self.prefix_size, self._get_size)
        call = None
        if self._reads_at_leader and 0 < len(wire) <= self._get_size.pairs:
            region = self._fast_region(min(wire), max(wire) + b"\x00")
            if region is not None:
                call = await self._send(batch.rpc, region, batch.encode(wire), batch.take)
                if call is None:
                    return batch.found
        failed = await self._run(batch, wire, call)
        if failed:
            raise to_raise(next(iter(failed.values())))
        return batch.found

    async def batch_put(self, writes: Sequence[Write]) -> dict[bytes, TikvError]:
        prefix = self._prefix
        if prefix:
            writes = [(prefix + key, value, ttl) for key, value, ttl in writes]
        return await self._run(PutBatch(self.config), writes)

    async def batch_delete(self, keys: Sequence[bytes]) -> dict[bytes, TikvError]:
        return await self._run(DeleteBatch(self.config), self._wire(keys))

    async def _run[ItemT](
        self, batch: Batch[ItemT], items: Sequence[ItemT], call: Call | None = None
    ) -> dict[bytes, TikvError]:
        """Send a batch in parts, divided by region and size. Return the errors by user key."""

        async def divide(some: Sequence[ItemT], own: Call) -> list[tuple[CachedRegion, Sequence[ItemT]]]:
            if self._cf and batch.rpc.is_write:
                self._check_writable()
            groups = await self._map.group(some, batch.key_of, own)
            return [(region, part) for region, group in groups for part in batch.cut(group)]

        async def send(region: CachedRegion, some: Sequence[ItemT], own: Call) -> None:
            own.can_ask_less = len(some) > 1
            batch.take(await self._sender.send(batch.rpc, region, batch.encode(some), own))

        rt, limit = self.rt, self.config.batch_concurrency
        call = call or self._call()
        failed: dict[bytes, TikvError] = {}
        for part, error in await run_by_region(rt, items, call, divide, send, limit=limit, stops=False, smaller=halves):
            call.settle(error)
            for item in part:
                key: Any = item if batch.key_of is None else batch.key_of(item)
                failed[key[self.prefix_size :]] = error
        return failed

    def _wire(self, keys: Sequence[bytes]) -> Sequence[bytes]:
        prefix = self._prefix
        return [prefix + key for key in keys] if prefix else keys

    # --- ranges -------------------------------------------------------------------------------------------------------

    async def scan_page(
        self, span: Span, limit: int, *, reverse: bool, keys_only: bool, max_bytes: int | None = None
    ) -> Page:
        """See `RawBackend`. A page ends at the border of a region."""
        # A limit on the response needs a stream of its own, which the fast path does not have.
        if max_bytes is None and self._reads_at_leader and (region := self._fast_region(*span)) is not None:
            answer = await self._send_scan(rpcs.RAW_SCAN, region, self._encode_scan(*span, limit, reverse, keys_only))
            if not isinstance(answer, Call):
                return _read_page(answer, span, None, limit, reverse)
            call = answer
        else:
            call = self._call()
            call.limit_response(max_bytes)
        while True:
            call.can_ask_less = limit > 1
            try:
                return await self._scan_region(span, limit, reverse, keys_only, call)
            except RegionStale:
                continue
            except AnswerTooLarge:
                if limit == 1 or max_bytes is not None:
                    raise
                limit = fewer(limit)

    async def _scan_region(self, span: Span, limit: int, reverse: bool, keys_only: bool, call: Call) -> Page:
        piece = await first_piece(self._map, *span, call, reverse=reverse)
        body = self._encode_scan(piece.start_key, piece.end_key, limit, reverse, keys_only)
        data = await self._sender.send(rpcs.RAW_SCAN, piece.region, body, call)
        return _read_page(data, span, after_piece(span, piece, reverse), limit, reverse)

    def _encode_scan(self, start: bytes, end: bytes, limit: int, reverse: bool, keys_only: bool) -> bytes:
        if reverse:
            # A reverse request starts at its upper end.
            start, end = end or ABOVE_ALL, start
        request = kvrpcpb.RawScanRequest(
            start_key=start, end_key=end, limit=limit, key_only=keys_only, cf=self.config.cf, reverse=reverse
        )
        return request.SerializeToString()

    async def delete_range(self, start: bytes, end: bytes) -> None:
        self._check_writable()

        async def send(region: CachedRegion, piece: Piece, call: Call) -> None:
            plan = plan_range_deletion(piece.start_key, piece.end_key, self._checked_size)
            if plan.whole is not None:
                low, high = plan.whole
                request = kvrpcpb.RawDeleteRangeRequest(start_key=low, end_key=high, cf=self.config.cf)
                await self._write(rpcs.RAW_DELETE_RANGE, region, request.SerializeToString(), call)
            edges.extend(plan.edges)

        edges: list[Span] = []
        with WriteCount():
            await self._over_range(start, end, send)
            for edge in edges:
                await delete_by_name(self, edge)

    async def _write(self, rpc: rpcs.Rpc, region: CachedRegion, body: bytes, call: Call) -> bytes:
        """Send one of several writes of a call, and return the response. Raises the error in the response."""
        with call.writing():
            data = await self._sender.send(rpc, region, body, call)
            check_written(rpc, data)
        return data

    async def split(self, keys: Sequence[bytes]) -> list[int]:
        """See `RawBackend`. Each key takes a request and has its own `timeout`."""
        with WriteCount():
            return sorted([made for key in self._wire(keys) for made in await self._split_at(key, self._call())])

    async def _split_at(self, key: bytes, call: Call) -> list[int]:
        body = kvrpcpb.SplitRegionRequest(split_keys=[key], is_raw_kv=True).SerializeToString()
        while self._map.border((region := await self._map.find(key, call)).start_key) != key:
            with contextlib.suppress(RegionStale), call.writing():
                response = rpcs.SPLIT_REGION.read(await self._sender.send(rpcs.SPLIT_REGION, region, body, call))
                if response.errors:
                    raise key_refusal(response.errors[0])
                # The last part keeps the id of the old region.
                return [part.id for part in response.regions[:-1]]
        return []

    async def checksum(self, start: bytes, end: bytes) -> Checksum:
        xor = kvs = size = 0

        async def send(region: CachedRegion, piece: Piece, call: Call) -> None:
            nonlocal xor, kvs, size
            span = kvrpcpb.KeyRange(start_key=piece.start_key, end_key=piece.end_key or ABOVE_ALL)
            request = kvrpcpb.RawChecksumRequest(algorithm=kvrpcpb.Crc64_Xor, ranges=[span])
            data = await self._sender.send(rpcs.RAW_CHECKSUM, region, request.SerializeToString(), call)
            answer = rpcs.RAW_CHECKSUM.read(data)
            if answer.error:
                raise raw_error(answer.error)
            xor ^= answer.checksum
            kvs += answer.total_kvs
            size += answer.total_bytes

        await self._over_range(start, end, send)
        return Checksum(xor, kvs, size)

    async def coprocessor(
        self, name: str, version: str, ranges: Sequence[KeyRange], data: bytes
    ) -> list[tuple[list[KeyRange], bytes]]:
        """See `RawBackend`. Sends a request for each range and region."""
        found: list[tuple[bytes, list[KeyRange], bytes]] = []

        async def send(region: CachedRegion, piece: Piece, call: Call) -> None:
            request = kvrpcpb.RawCoprocessorRequest(copr_name=name, copr_version_req=version, data=data)
            request.ranges.add(start_key=piece.start_key, end_key=piece.end_key)
            response = await self._write(rpcs.RAW_COPROCESSOR, region, request.SerializeToString(), call)
            found.append((piece.start_key, [self._user_range(piece)], rpcs.RAW_COPROCESSOR.read(response).data))

        with WriteCount():
            for span in ranges:
                await self._over_range(span.start_key, span.end_key, send)
        return [(served, answer) for _, served, answer in sorted(found, key=lambda one: one[0])]

    def _user_range(self, piece: Piece) -> KeyRange:
        prefix, end = self._prefix, self.codec.end
        stop = piece.end_key
        return KeyRange(
            piece.start_key.removeprefix(prefix), b"" if prefix and stop == end else stop.removeprefix(prefix)
        )

    async def _over_range(self, start: bytes, end: bytes, send: Send[Piece]) -> None:
        """Run `send` for all regions of a range, several at once. Raises the first failure at the end."""

        async def divide(piece: Piece, call: Call) -> list[tuple[CachedRegion, Piece]]:
            return [(part.region, part) for part in await self._map.pieces(piece.start_key, piece.end_key, call)]

        rt, limit = self.rt, self.config.batch_concurrency
        whole = Piece(None, *self.codec.encode_range(start, end))
        for _, error in await run_by_region(rt, whole, self._call(), divide, send, limit=limit, stops=False):
            raise to_raise(error)


async def _ttl_field(ttl: Callable[[], int], store_id: int, deadline: float) -> bytes:
    """See `Call.prepare`."""
    return kvrpcpb.RawCASRequest(ttl=ttl()).SerializeToString()


def _read_get(data: bytes) -> bytes | None:
    value = decode_get(data)
    if value is not UNUSUAL:
        return value
    answer = rpcs.RAW_GET.read(data)
    if answer.error:
        raise raw_error(answer.error)
    return None if answer.not_found else answer.value


def _read_page(data: bytes, span: Span, rest: Span | None, limit: int, reverse: bool) -> Page:
    """Return the page in the response to a scan of `span`. `rest` is its part after the region that responded."""
    # A reverse scan that leaves a rest has ended at the border of a region.
    found = decode_columns(data, rest[1] if reverse and rest is not None else span[0])
    if found is None:
        kvs = rpcs.RAW_SCAN.read(data).kvs
        check_pairs(kvs)
        found = Columns([kv.key for kv in kvs], [kv.value for kv in kvs], len(data))
    if len(found.keys) >= limit:
        rest = after_key(span, found.keys[-1], reverse)
    return Page(found, rest, limit)


def _read_put(data: bytes) -> None:
    if data:
        check_written(rpcs.RAW_PUT, data)


def _read_delete(data: bytes) -> None:
    if data:
        check_written(rpcs.RAW_DELETE, data)


async def open_raw(rt: Runtime, target: Target, config: ClientConfig) -> RemoteRaw:
    """Connect to the cluster at `target`. Called by `client.raw.backend.open_backend`."""
    config = cluster_config(config)
    cluster, codec = await connect_cluster(rt, target, config)
    return RemoteRaw(cluster, config, codec)


# --- batches ----------------------------------------------------------------------------------------------------------
# The three raw batches: how each is divided and encoded, and what its responses mean. Keys are in wire form.
#
# A request has at most `batch_keys` keys and ends when its bytes exceed `batch_put_bytes`, as in client-go (rawkv.go:
# 512 keys, 16 KiB). Larger requests would block a connection, a Raft entry and the store's scheduler for others.
#
# A failure is noted for the keys of its part, and the others continue. If a store refuses a part because of one of its
# keys, or the response is too large, the part is halved until the key is alone, so that only invalid keys are reported.


class Batch[ItemT]:
    """One kind of batch: how its items are divided and encoded, and what its responses mean."""

    rpc: rpcs.Rpc
    key_of: KeyOf = None

    def __init__(self, config: ClientConfig) -> None:
        self._config = config

    def cut(self, items: Sequence[ItemT], /) -> Iterable[Sequence[ItemT]]:
        """Divide items of one region into requests."""
        raise NotImplementedError

    def encode(self, items: Sequence[ItemT], /) -> bytes:
        """Return the serialized request without its context."""
        raise NotImplementedError

    def take(self, data: bytes) -> None:
        """Read a response, and raise its error. The response to a successful write is usually empty."""
        if data:
            check_written(self.rpc, data)


def _cut_keys(keys: Sequence[bytes], size: int) -> list[Sequence[bytes]]:
    return [keys] if len(keys) <= size else [keys[start : start + size] for start in range(0, len(keys), size)]


class GetBatch(Batch[bytes]):
    """RawBatchGet of `keys`, whose wire form is `wire`. `found` collects the pairs of all responses.

    `size` is the number of keys per request. This size adapts to the responses, and is shared by all batches of a
    client.
    """

    rpc = rpcs.RAW_BATCH_GET

    def __init__(
        self, config: ClientConfig, keys: Sequence[bytes], wire: Sequence[bytes], prefix_size: int, size: PageSize
    ) -> None:
        super().__init__(config)
        self.found: dict[bytes, bytes] = {}
        self._keys = keys
        self._wire = wire
        self._prefix_size = prefix_size
        self._size = size

    def cut(self, keys: Sequence[bytes]) -> list[Sequence[bytes]]:
        return _cut_keys(keys, self._size.pairs)

    def encode(self, keys: Sequence[bytes]) -> bytes:
        request = kvrpcpb.RawBatchGetRequest()
        request.keys.extend(keys)
        request.cf = self._config.cf
        return request.SerializeToString()

    def take(self, data: bytes) -> None:
        """See `Batch`. An error comes as a pair."""
        read = decode_batch(data, self._wire)
        if read is None:
            found = self._parse(data)
        else:
            keys, values = read
            # The caller's key objects are reused because their hashes are cached.
            if keys is self._wire:
                keys = self._keys
            elif size := self._prefix_size:
                keys = [key[size:] for key in keys]
            found = dict(zip(keys, values, strict=True))
        self._size.learn(len(found), len(data))
        if self.found:
            self.found.update(found)
        else:
            self.found = found

    def _parse(self, data: bytes) -> dict[bytes, bytes]:
        pairs = self.rpc.read(data).pairs
        size = self._prefix_size
        found = {pair.key[size:]: pair.value for pair in pairs} if size else {pair.key: pair.value for pair in pairs}
        # A pair with an error has no key.
        if b"" in found:
            check_pairs(pairs)
        return found


class DeleteBatch(Batch[bytes]):
    """RawBatchDelete."""

    rpc = rpcs.RAW_BATCH_DELETE

    def cut(self, keys: Sequence[bytes]) -> list[Sequence[bytes]]:
        return _cut_keys(keys, self._config.batch_keys)

    def encode(self, keys: Sequence[bytes]) -> bytes:
        is_atomic = self._config.atomic or max(map(len, keys)) > checked_size(self._config)
        request = kvrpcpb.RawBatchDeleteRequest(keys=keys, cf=self._config.cf, for_cas=is_atomic)
        return request.SerializeToString()


class PutBatch(Batch[Write]):
    """RawBatchPut, with a TTL for each pair."""

    rpc = rpcs.RAW_BATCH_PUT
    key_of: KeyOf = operator.itemgetter(0)

    def cut(self, writes: Sequence[Write]) -> Iterator[Sequence[Write]]:
        return cut_writes(writes, self._config.batch_put_bytes, self._config.batch_keys)

    def encode(self, writes: Sequence[Write]) -> bytes:
        keys, values, ttls = zip(*writes, strict=True)
        rest = kvrpcpb.RawBatchPutRequest(cf=self._config.cf, for_cas=self._config.atomic)
        if any(ttls):
            rest.ttls.extend(ttls)
        return encode_pairs(keys, values) + rest.SerializeToString()
