"""The RPCs of a store by name: serialized request in, serialized response out.

A handler runs in the calling thread and returns what is left to do (see `errors`); it uses neither network nor event
loop. The hottest commands bypass protobuf. `_serve` handles all other raw commands, `services.txn` the
transactional commands. Reads wait until the writes that they may have seen are durable (`pending_writes`). Commands
that crash TiKV (conformance README, item 15) get an error.
"""

import functools
import itertools
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from google.protobuf.message import DecodeError, Message

from pytikv.codec import memcomparable
from pytikv.codec.envelope import EnvelopeError, read_varint
from pytikv.errors import StorageError, TikvError
from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import metapb_pb2 as metapb
from pytikv.proto import tikvpb_pb2 as tikvpb
from pytikv.server.metrics.counters import StoreMetrics
from pytikv.server.mvcc.errors import MvccError
from pytikv.server.mvcc.scanner import SNAPSHOT, ReadRules
from pytikv.server.regions import Claim, RegionError, overlaps
from pytikv.server.requests import check_cluster, decode, encode
from pytikv.server.services.errors import REFUSALS, Blocking, Durable, Queued, Result, refusal_body, region_error_of
from pytikv.server.services.pending_writes import NothingPending, PendingWrites
from pytikv.server.services.raw import RawCommands, count
from pytikv.server.services.response_metrics import (
    FOUND_DETAILS,
    NOT_FOUND_DETAILS,
    VALUE_HEADS,
    AnswerMetrics,
    ServiceClock,
)
from pytikv.server.services.txn import DETAILS, TxnCommands
from pytikv.server.storage.api_version import ApiVersion, check_raw_keys, check_txn_keys
from pytikv.server.storage.errors import StorageRefusal
from pytikv.server.storage.latches import KeysBusy
from pytikv.server.storage.request_cost import RequestCost
from pytikv.server.store import Store
from pytikv.wire.errors import RpcError

# --- hot requests -----------------------------------------------------------------------------------------------------
# Fast decoding and encoding, without protobuf objects, of the most frequent requests: RawGet, RawPut and KvGet.
#
# The decoders handle the layout that clients send: fields in order, the context first. For everything else (no context,
# unknown fields, malformed bytes) they return None, and the caller uses protobuf.

NOT_FOUND = b"\x20\x01"
"""The response for a missing key, in RawGetResponse and GetResponse."""

_CONTEXT = 0x0A
_KEY = 0x12
_VERSION = 0x18
_FIELD_3 = 0x1A
_FIELD_4 = 0x22


def _context_and_key(data: bytes) -> tuple[bytes, bytes, int]:
    """Return context and key, and the position after them. Raises IndexError or EnvelopeError for another layout."""
    if data[0] != _CONTEXT:
        raise IndexError
    size, pos = data[1], 2
    if size > 127:
        size, pos = read_varint(data, 1, len(data))
    end = pos + size
    if data[end] != _KEY:
        raise IndexError
    context = data[pos:end]
    size, pos = data[end + 1], end + 2
    if size > 127:
        size, pos = read_varint(data, end + 1, len(data))
    end = pos + size
    return context, data[pos:end], end


def split_get(data: bytes) -> tuple[bytes, bytes, bytes] | None:
    """Return context, key and column family of a RawGetRequest."""
    try:
        context, key, end = _context_and_key(data)
        if end == len(data):
            return context, key, b""
        if data[end] != _FIELD_3:
            return None
        size, pos = read_varint(data, end + 1, len(data))
        return (context, key, data[pos:]) if pos + size == len(data) else None
    except IndexError, EnvelopeError:
        return None


def split_kv_get(data: bytes) -> tuple[bytes, bytes, int] | None:
    """Return context, key and version of a GetRequest that does not ask for the commit_ts."""
    try:
        context, key, end = _context_and_key(data)
        if data[end] != _VERSION:
            return None
        version = _whole_varint(data[end + 1 :])
        return None if version is None else (context, key, version)
    except IndexError, EnvelopeError:
        return None


# The cache works because a snapshot reads all of its keys with one timestamp.
@functools.lru_cache(maxsize=1024)
def _whole_varint(data: bytes) -> int | None:
    """Decode a varint that fills `data`. Return None if it does not fill `data`. Raises EnvelopeError."""
    number, end = read_varint(data, 0, len(data))
    return number if end == len(data) else None


def split_put(data: bytes) -> tuple[bytes, bytes, bytes, bytes] | None:
    """Return context, key, value and column family of a RawPutRequest without TTL and `for_cas`."""
    try:
        context, key, end = _context_and_key(data)
        if end == len(data):
            return context, key, b"", b""
        value = b""
        if data[end] == _FIELD_3:
            size, pos = read_varint(data, end + 1, len(data))
            end = pos + size
            value = data[pos:end]
            if end == len(data):
                return context, key, value, b""
        if data[end] != _FIELD_4:
            return None
        size, pos = read_varint(data, end + 1, len(data))
        return (context, key, value, data[pos:]) if pos + size == len(data) else None
    except IndexError, EnvelopeError:
        return None


# --- kv service -------------------------------------------------------------------------------------------------------

Handler = Callable[[bytes], Result]
_TXN = b"\x00"  # prefix for cached contexts of transactions; no serialized context starts with it
_NOT_FOUND = NOT_FOUND + NOT_FOUND_DETAILS
_LONG_SCAN = 1024  # scans of more pairs run in another thread


class KvService:
    """The RPCs of one store: `handlers` by name.

    Call `clock.arrive` before a handler. Its response may be open, see `response_metrics`. It raises RpcError: INTERNAL
    (malformed request) or INVALID_ARGUMENT.

    `now`: the monotonic clock for measuring requests; by default the store's own.
    """

    def __init__(
        self,
        store: Store,
        *,
        sync: bool = True,
        now: Callable[[], float] | None = None,
        metrics: StoreMetrics | None = None,
        shows_pending: bool = True,
    ) -> None:
        """`shows_pending`: whether reads see writes that are not durable yet."""
        self.store = store
        self.clock = ServiceClock(now or store.txn.runner.now_s)
        self.metrics = metrics or StoreMetrics()
        self._sync = sync
        self._raw = RawCommands(store)
        self._regions = store.regions
        self._get, self._put = store.raw.get, store.raw.put
        self._is_v2 = store.api_version is ApiVersion.V2
        self._pending = (PendingWrites if shows_pending else NothingPending)(store.raw.engine, sync=sync)
        self._txn = TxnCommands(store, self._pending, self.clock, self.metrics)
        # Like TiKV, count from the time of the start, so that the numbers also grow over restarts.
        self._feedback_numbers = itertools.count(int(store.txn.runner.now_s() * 1000))
        self.safe_ts = self._txn.safe_ts
        txn_handlers = self._txn.handlers()
        store.txn.runner.latches.blocks = store.raw.latches.blocks = False
        self._txn_get = store.txn.get
        self._kv_get_slowly = txn_handlers["KvGet"]
        self.handlers = {**self._make_handlers(), **txn_handlers, "KvGet": self._kv_get}
        self.rpcs = self._make_slots()
        """The names of the RPCs by field number of BatchCommands."""
        self.answer_metrics = AnswerMetrics(self.clock, self.metrics, self.rpcs, DETAILS)

    def _make_handlers(self) -> dict[str, Handler]:
        raw, rpc = self._raw, kvrpcpb
        serve = self._serving
        return {
            "RawGet": self._raw_get,
            "RawPut": self._raw_put,
            "RawBatchGet": serve(rpc.RawBatchGetRequest, rpc.RawBatchGetResponse, raw.batch_get),
            "RawBatchPut": serve(rpc.RawBatchPutRequest, rpc.RawBatchPutResponse, raw.batch_put),
            "RawDelete": serve(rpc.RawDeleteRequest, rpc.RawDeleteResponse, raw.delete),
            "RawBatchDelete": serve(rpc.RawBatchDeleteRequest, rpc.RawBatchDeleteResponse, raw.batch_delete),
            "RawScan": serve(rpc.RawScanRequest, rpc.RawScanResponse, raw.scan),
            "RawBatchScan": serve(rpc.RawBatchScanRequest, rpc.RawBatchScanResponse, raw.batch_scan),
            "RawDeleteRange": serve(rpc.RawDeleteRangeRequest, rpc.RawDeleteRangeResponse, raw.delete_range),
            "RawGetKeyTTL": serve(rpc.RawGetKeyTTLRequest, rpc.RawGetKeyTTLResponse, raw.get_key_ttl),
            "RawCompareAndSwap": serve(rpc.RawCASRequest, rpc.RawCASResponse, raw.compare_and_swap),
            "RawChecksum": serve(rpc.RawChecksumRequest, rpc.RawChecksumResponse, raw.checksum),
            "RawCoprocessor": serve(rpc.RawCoprocessorRequest, rpc.RawCoprocessorResponse, raw.coprocessor),
            "SplitRegion": self._split_region,
            "GetStoreSafeTS": self._get_store_safe_ts,
            "GetHealthFeedback": self._get_health_feedback,
        }

    def _make_slots(self) -> Mapping[int, str]:
        """Return the names of RPCs by field number of BatchCommands, where for example KvGet is called `Get`."""
        by_name = {name.lower(): name for name in self.handlers}
        slots = {}
        for field in tikvpb.BatchCommandsRequest.Request.DESCRIPTOR.fields:
            name = by_name.get(field.name.lower()) or by_name.get(f"kv{field.name.lower()}")
            if name is not None:
                slots[field.number] = name
        return slots

    # --- methods for the sender of responses --------------------------------------------------------------------------

    def durable(self, ticket: int) -> None:
        """Forget pending writes up to `ticket`, which are durable now."""
        self._pending.durable(ticket)

    def health_feedback(self) -> kvrpcpb.HealthFeedback:
        """Return the store's next report of its health. The slow score is always 1, which means healthy."""
        return kvrpcpb.HealthFeedback(
            store_id=self.store.id, feedback_seq_no=next(self._feedback_numbers), slow_score=1
        )

    # --- the hot commands ---------------------------------------------------------------------------------------------

    def _raw_get(self, data: bytes) -> Result:
        parts = split_get(data)
        if parts is None:
            return self._raw_get_slowly(data)
        context, key, cf = parts
        claim = self._regions.remembered(context)
        if claim is None or (claim.limit_s and self._is_late(claim)):
            return self._raw_get_slowly(data, context)
        region = claim.region
        if self._is_v2 and key[:1] != b"r":
            return self._raw_get_slowly(data)
        if (region.start_key or region.end_key) and not region.contains(self._raw.region_key(key)):
            return self._raw_get_slowly(data)
        try:
            value = self._get(key, cf.decode() if cf else "")
        except StorageRefusal, StorageError, UnicodeDecodeError:
            return self._raw_get_slowly(data)
        if value is None:
            body = NOT_FOUND
        else:
            size = len(value)
            body = VALUE_HEADS[size] + value
            region.read_bytes += len(key) + size
            region.read_keys += 1
        return self._pending.gate(key, body) if self._pending.is_any else body

    def _raw_get_slowly(self, data: bytes, context: bytes | None = None) -> Result:
        request = decode(kvrpcpb.RawGetRequest, data)
        outcome = self._serve(request, kvrpcpb.RawGetResponse(), self._raw.get, self.clock.arrived)
        self._remember(context, request.context)
        return self._pending.gate(request.key, outcome) if isinstance(outcome, bytes) else outcome

    def _raw_put(self, data: bytes) -> Result:
        parts = split_put(data)
        if parts is None:
            return self._raw_put_slowly(data)
        context, key, value, cf = parts
        claim = self._regions.remembered(context)
        if claim is None or (claim.limit_s and self._is_late(claim)):
            return self._raw_put_slowly(data, context)
        region = claim.region
        if self._is_v2 and key[:1] != b"r":
            return self._raw_put_slowly(data)
        if (region.start_key or region.end_key) and not region.contains(self._raw.region_key(key)):
            return self._raw_put_slowly(data)
        if cf:
            return self._raw_put_slowly(data)
        try:
            ticket = self._put(key, value)
        except StorageRefusal:
            # Nothing was written, and the slow path returns the error.
            return self._raw_put_slowly(data)
        except (StorageError, RegionError) as error:
            return refusal_body(kvrpcpb.RawPutResponse(), error, region.id)
        count(region, len(key) + len(value))
        if not self._sync:
            return b""
        self._pending.note_one(key, ticket)
        return Durable(b"", ticket)

    def _raw_put_slowly(self, data: bytes, context: bytes | None = None) -> Result:
        request = decode(kvrpcpb.RawPutRequest, data)
        outcome = self._serve(request, kvrpcpb.RawPutResponse(), self._raw.put, self.clock.arrived)
        self._remember(context, request.context)
        return outcome

    def _kv_get(self, data: bytes) -> Result:
        parts = split_kv_get(data)
        if parts is None:
            return self._kv_get_slowly(data)
        context, key, version = parts
        claim = self._regions.remembered(_TXN + context)
        if claim is None:
            self._remember_for_txn(context)
            return self._kv_get_slowly(data)
        if claim.limit_s and self._is_late(claim):
            return self._kv_get_slowly(data)
        region = claim.region
        if self._is_v2 and (key[:1] != b"x" or claim.api_version != kvrpcpb.V2):
            return self._kv_get_slowly(data)
        if (region.start_key or region.end_key) and not region.contains(memcomparable.encode(key)):
            return self._kv_get_slowly(data)
        try:
            value = self._txn_get(key, version)
        except MvccError, TikvError:
            return self._kv_get_slowly(data)
        if value is None:
            body = _NOT_FOUND
        else:
            size = len(value)
            with_key = (len(key) // 8 + 1) * 9 + size
            body = VALUE_HEADS[size] + value + FOUND_DETAILS[with_key]
            region.read_bytes += with_key
            region.read_keys += 1
        return self._pending.gate(key, body) if self._pending.is_any else body

    def _is_late(self, claim: Claim) -> bool:
        """Return whether the client's time limit has passed. For requests with a cached context."""
        return self.clock.now() - self.clock.arrived >= claim.limit_s

    def _remember_for_txn(self, data: bytes) -> None:
        """Like `_remember`, for snapshot reads whose context has no special options."""
        try:
            context = kvrpcpb.Context.FromString(data)
            check_cluster(self.store.cluster_id, context)
            check_txn_keys(self.store.api_version, context.api_version, "get", ())
            if ReadRules.of(context) is SNAPSHOT and not context.stale_read:
                self._regions.remember(_TXN + data, self._regions.check(context))
        except DecodeError, RpcError, StorageRefusal, RegionError:
            pass

    def _remember(self, data: bytes | None, context: kvrpcpb.Context) -> None:
        """Allow the fast path for the next request with the same context, if the context is valid."""
        if data is None:
            return
        try:
            check_raw_keys(self.store.api_version, context.api_version, "", ())
            self._regions.remember(data, self._regions.check(context))
        except StorageRefusal, RegionError:
            pass

    # --- other commands -----------------------------------------------------------------------------------------------

    def _serving[M: Message](
        self, request_type: type[M], response_type: type[Message], run: Callable[[M, Any], int | None]
    ) -> Handler:
        def handle(data: bytes) -> Result:
            request = decode(request_type, data)
            arrived = self.clock.arrived
            if _is_long(request):
                return Blocking(lambda: self._serve(request, response_type(), run, arrived))
            return self._serve(request, response_type(), run, arrived)

        return handle

    def _serve(self, request: Any, response: Any, run: Callable[[Any, Any], int | None], arrived: float) -> Result:
        check_cluster(self.store.cluster_id, request.context)
        limit_ms = request.context.max_execution_duration_ms
        try:
            if limit_ms:
                RequestCost(self.clock.now, arrived, limit_ms).begin()
            ticket = run(request, response)
        except KeysBusy as busy:
            return Queued(busy.hold, lambda: self._serve(request, response, run, arrived))
        except REFUSALS as error:
            return refusal_body(response, error, request.context.region_id)
        body = encode(response)
        if not self._sync:
            return body
        if ticket:
            self._note_pending(request, ticket)
            return Durable(body, ticket)
        # A read must not return data that is not durable yet. For a single key, the caller checks this.
        return body if type(request) is kvrpcpb.RawGetRequest else self._pending.gate_all(body)

    def _note_pending(self, request: Any, ticket: int) -> None:
        if hasattr(request, "key"):
            self._pending.note_one(request.key, ticket)
        elif hasattr(request, "pairs"):
            self._pending.note([pair.key for pair in request.pairs], ticket)
        elif hasattr(request, "keys"):
            self._pending.note(list(request.keys), ticket)
        else:
            self._pending.note([None], ticket)

    def _split_region(self, data: bytes) -> Result:
        """Run SplitRegion, which uses only the region's id and epoch from the context."""
        request = decode(kvrpcpb.SplitRegionRequest, data)

        def run() -> bytes:
            try:
                region = self._regions.find(request.context.region_id)
                self._regions.check_epoch(region, request.context)
                return split_response(self.store.split(region, split_keys(request, self.store.api_version)))
            except (RegionError, StorageError) as error:
                refusal = region_error_of(error, request.context.region_id) or errorpb.Error(message=str(error))
                return encode(kvrpcpb.SplitRegionResponse(region_error=refusal))

        return Blocking(run)

    def _get_store_safe_ts(self, data: bytes) -> Result:
        """GetStoreSafeTS: the lowest safe timestamp of the regions that overlap a range."""
        within = decode(kvrpcpb.StoreSafeTSRequest, data).key_range
        regions = [region for region in self._regions.entries if overlaps(region.meta, within)]

        def run() -> bytes:
            return encode(kvrpcpb.StoreSafeTSResponse(safe_ts=min(map(self.safe_ts, regions), default=0)))

        return Blocking(run)

    def _get_health_feedback(self, data: bytes) -> Result:
        decode(kvrpcpb.GetHealthFeedbackRequest, data)
        return encode(kvrpcpb.GetHealthFeedbackResponse(health_feedback=self.health_feedback()))


def split_keys(request: kvrpcpb.SplitRegionRequest, api_version: ApiVersion) -> list[bytes]:
    """Return the region keys at which a request wants to split. Only raw keys of API v1 are not encoded."""
    keys = list(request.split_keys or ([request.split_key] if request.split_key else []))
    return keys if request.is_raw_kv and api_version is not ApiVersion.V2 else list(map(memcomparable.encode, keys))


def split_response(parts: Sequence[metapb.Region]) -> bytes:
    """Return the response to a SplitRegion request that succeeded."""
    response = kvrpcpb.SplitRegionResponse(regions=parts)
    if len(parts) == 2:
        response.left.CopyFrom(parts[0])
        response.right.CopyFrom(parts[1])
    return encode(response)


def _is_long(request: Any) -> bool:
    if isinstance(request, kvrpcpb.RawScanRequest):
        return request.limit > _LONG_SCAN
    if isinstance(request, kvrpcpb.RawBatchScanRequest):
        return request.each_limit * len(request.ranges) > _LONG_SCAN
    return isinstance(request, kvrpcpb.RawChecksumRequest)
