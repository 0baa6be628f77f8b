"""The transactional RPCs: the checks before `TxnStorage` runs a request, and the responses.

Like TiKV, this checks the API version and the mode of the keys, the region, the keys against the region, and for a
stale read whether its timestamp is safe in the region. A key outside is an error text. A batch read has an error for
each such key. A scan must lie in its region. A scan for locks must start there and stops at the region's end.
`services.errors` reports errors of the request itself.

Responses include execution details if TiKV's do, and are open until they leave (`response_metrics`). A request is not
executed if the client's time limit has passed before it starts (`storage.request_cost`).

Long requests (scans and batches of many keys, everything region-wide) run in another thread. A write whose keys others
are changing is queued. KvGC, the lock observer and KvImport are UNIMPLEMENTED, as in TiKV.

Sources: TiKV src/server/service/kv.rs, src/storage/mod.rs, src/storage/txn/store.rs (verify_range).
"""

import dataclasses
import functools
import operator
from collections.abc import Callable, Sequence
from typing import Any, Final

from google.protobuf.message import Message

from pytikv.codec import memcomparable
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.metrics.counters import StoreMetrics, command_of
from pytikv.server.regions import RegionEntry, RegionError
from pytikv.server.requests import check_cluster, decode, encode
from pytikv.server.services.errors import (
    REFUSALS,
    Blocking,
    Durable,
    Queued,
    Result,
    Waits,
    data_is_not_ready,
    refusal_body,
)
from pytikv.server.services.pending_writes import PendingWrites
from pytikv.server.services.raw import check_deleted_range, check_seek, count, count_read
from pytikv.server.services.response_metrics import (
    ServiceClock,
    details_field,
    opened,
    read_parts,
    write_header,
    write_parts,
)
from pytikv.server.storage.api_version import check_txn_keys, check_txn_range
from pytikv.server.storage.errors import InvalidReqRange, KeyOutOfRegion
from pytikv.server.storage.latches import KeysBusy
from pytikv.server.storage.request_cost import DeadlineExceeded, RequestCost
from pytikv.server.storage.txn_waits import Done, Waiting
from pytikv.server.store import Store
from pytikv.types import EVERYTHING, MAX_TIMESTAMP

_MANY_KEYS: Final = 1024
"""Requests for more keys run in another thread. Others take some milliseconds."""
_SAFE_TS_EVERY_S: Final = 0.05
_ALL_KEYS: Final = (None,)
_NOTHING_SAFE: Final = (0, float("-inf"))
_encode = memcomparable.encode
Handler = Callable[[bytes], Result]


@dataclasses.dataclass(frozen=True, slots=True)
class _Rpc:
    """How to handle one RPC."""

    keys: Callable[[Any], Sequence[bytes]] | None = None
    """Returns the keys of a request. None if the request has no keys."""
    checked_as: str = ""
    """The command's name in the check of the API version; empty: no check."""
    answers_each_key: bool = False
    """Whether a key outside of the region affects only its own result. Otherwise all keys must be in the region."""
    check_range: Callable[[Any, RegionEntry], None] | None = None
    """For requests with a range: raises an error if the range is not in the region."""
    has_region: bool = True
    is_blind_write: bool = False
    """Whether the command writes without reading first; see `regions`."""
    is_write: bool = False
    is_snapshot_read: bool = False
    is_long: Callable[[Any], bool] | None = None
    """For requests without keys: returns whether the request may take long. None: never."""


_keys: Final = operator.attrgetter("keys")


def _mutated(request: Any) -> Sequence[bytes]:
    # A slice is faster, because iterating over the field ends with an exception.
    return [mutation.key for mutation in request.mutations[:]]


def _one(field: str) -> Callable[[Any], Sequence[bytes]]:
    return lambda request: (getattr(request, field),)


def _always(request: Any) -> bool:
    return True


def _check_scan(request: kvrpcpb.ScanRequest, region: RegionEntry) -> None:
    """Check that a scan is in its region. Only the end where the scan stops may be unbounded."""
    lower, upper = _encode(request.start_key), memcomparable.encode_border(request.end_key)
    if request.reverse:
        lower, upper = upper, lower
    if (lower and lower < region.start_key) or (upper and region.end_key and upper > region.end_key):
        raise InvalidReqRange(lower, upper, region.start_key, region.end_key)
    check_seek(region, upper if request.reverse else lower)


def _check_scan_lock(request: kvrpcpb.ScanLockRequest, region: RegionEntry) -> None:
    if request.start_key:
        check_seek(region, _encode(request.start_key))


def _check_delete_range(request: kvrpcpb.DeleteRangeRequest, region: RegionEntry) -> None:
    check_deleted_range(region, _encode(request.start_key), _encode(request.end_key))


_RPCS: Final[dict[str, _Rpc]] = {
    "KvGet": _Rpc(_one("key"), "get", is_snapshot_read=True),
    "KvBatchGet": _Rpc(_keys, "batch_get", answers_each_key=True, is_snapshot_read=True),
    "KvBufferBatchGet": _Rpc(_keys, "buffer_batch_get", answers_each_key=True),
    "KvScan": _Rpc(
        checked_as="scan",
        check_range=_check_scan,
        is_snapshot_read=True,
        is_long=lambda request: request.limit > _MANY_KEYS or request.sample_step > 0,
    ),
    "KvScanLock": _Rpc(check_range=_check_scan_lock, is_long=_always),
    "KvPrewrite": _Rpc(_mutated, "prewrite", is_write=True),
    "KvFlush": _Rpc(_mutated, "flush", is_write=True),
    "KvPessimisticLock": _Rpc(_mutated, "acquire_pessimistic_lock", is_write=True),
    "KVPessimisticRollback": _Rpc(_keys, is_write=True),
    "KvCommit": _Rpc(_keys, is_write=True),
    "KvCleanup": _Rpc(_one("key"), is_write=True),
    "KvBatchRollback": _Rpc(_keys, is_write=True),
    "KvTxnHeartBeat": _Rpc(_one("primary_lock"), is_write=True),
    "KvCheckTxnStatus": _Rpc(_one("primary_key"), is_write=True),
    "KvCheckSecondaryLocks": _Rpc(_keys, is_write=True),
    "KvResolveLock": _Rpc(_keys, is_write=True),
    "KvDeleteRange": _Rpc(
        checked_as="delete_range",
        check_range=_check_delete_range,
        is_blind_write=True,
        is_write=True,
        is_long=_always,
    ),
    "UnsafeDestroyRange": _Rpc(has_region=False, is_write=True, is_long=_always),
    "MvccGetByKey": _Rpc(_one("key")),
    "MvccGetByStartTs": _Rpc(is_long=_always),
    "BroadcastTxnStatus": _Rpc(has_region=False),
    "GetLockWaitInfo": _Rpc(has_region=False),
}


def _message(rpc: str, kind: str) -> type[Message]:
    """Return the type of an RPC's "Request" or "Response": KvGet takes a GetRequest."""
    stem = rpc.removeprefix("Kv").removeprefix("KV")
    found: type[Message] = getattr(kvrpcpb, stem + kind)
    return found


_FIELDS: Final = {name: details_field(_message(name, "Response")) for name in _RPCS}
DETAILS: Final = {name: opened(b"", field, b"", is_get=name == "KvGet") for name, field in _FIELDS.items() if field}
"""The RPCs whose responses contain execution details, each with the end of a response whose details are empty."""


class _Plan:
    """Data that all requests of one RPC share."""

    def __init__(self, name: str, rpc: _Rpc, metrics: StoreMetrics) -> None:
        self.name = name
        self.rpc = rpc
        self.command = command_of(name)
        self.counts = metrics.counts_of(self.command) if rpc.is_write else None
        self.request = _message(name, "Request")
        self.response = _message(name, "Response")
        self.field = _FIELDS[name]
        self.write_header = write_header(self.field) if rpc.is_write and self.field else b""

    def open(self, body: bytes, cost: RequestCost) -> bytes:
        """Return a response with its open execution details."""
        if self.write_header:
            return body + self.write_header + write_parts(cost)
        return opened(body, self.field, read_parts(cost), is_get=self.name == "KvGet") if self.field else body


@dataclasses.dataclass(slots=True)
class _Call:
    """One request on its way through the store."""

    plan: _Plan
    request: Any
    keys: Sequence[bytes]
    size_bytes: int
    """The size of the encoded request."""
    cost: RequestCost


class TxnCommands:
    """The transactional RPCs of one store."""

    def __init__(self, store: Store, pending: PendingWrites, clock: ServiceClock, metrics: StoreMetrics) -> None:
        self._store = store
        self._clock = clock
        self._metrics = metrics
        self._txn = store.txn
        self._regions = store.regions
        self._api = store.api_version
        self._pending = pending
        self._safe_ts: dict[tuple[int, int], tuple[int, float]] = {}
        """By region id and version: the timestamp up to which stale reads are safe, and when it was determined."""

    def handlers(self) -> dict[str, Handler]:
        """Return the handlers by RPC."""
        return {name: self._handler(name, rpc) for name, rpc in _RPCS.items()}

    def _handler(self, name: str, rpc: _Rpc) -> Handler:
        plan, clock, store = _Plan(name, rpc, self._metrics), self._clock, self._store

        def handle(data: bytes) -> Result:
            request: Any = decode(plan.request, data)
            context = request.context
            check_cluster(store.cluster_id, context)
            cost = RequestCost(clock.now, clock.arrived, context.max_execution_duration_ms)
            if rpc.keys is None:
                keys: Sequence[bytes] = ()
                is_long = rpc.is_long is not None and rpc.is_long(request)
            else:
                keys = rpc.keys(request)
                # A command without keys applies to the whole region.
                is_long = not 0 < len(keys) <= _MANY_KEYS
            call = _Call(plan, request, keys, len(data), cost)
            if is_long or (not rpc.is_write and self._must_look(rpc, context, request)):
                serve = functools.partial(self._serve_off_loop, call)
                return Blocking(serve, in_turn=is_long and rpc.is_write)
            return self._serve(call)

        return handle

    def _serve_off_loop(self, call: _Call, queued_s: float | None = None) -> Result:
        if not call.plan.rpc.is_write:
            return self._serve(call)
        with self._pending.off_loop(call.keys or _ALL_KEYS):
            return self._serve(call, queued_s)

    def _serve(self, call: _Call, queued_s: float | None = None) -> Result:
        """Check and run one request. `queued_s`: since when the request has waited for latches."""
        plan, request, keys, cost = call.plan, call.request, call.keys, call.cost
        try:
            if queued_s is None:
                cost.begin()
            else:
                cost.latched(queued_s)
            region = self._check(plan.rpc, request, keys)
            done = self._txn.execute(plan.name, request, EVERYTHING if region is None else region.bounds, cost)
        except KeysBusy as busy:
            # The thread that releases the latches runs a short command, and only starts a long one.
            run = functools.partial(self._serve_off_loop, call, cost.now())
            return Queued(busy.hold, run if 0 < len(keys) <= _MANY_KEYS else lambda: Blocking(run))
        except REFUSALS as error:
            if isinstance(error, DeadlineExceeded):
                self._metrics.came_too_late(plan.command)
            return plan.open(refusal_body(plan.response(), error, request.context.region_id), cost)
        cost.end()
        if isinstance(done, Waiting):
            return Waits(done, functools.partial(self._finish_late, call, region, cost.now()))
        return self._finish(call, region, done)

    def _finish_late(self, call: _Call, region: RegionEntry | None, waits_since: float, done: Done) -> bytes | Durable:
        call.cost.lock_wait_s = call.cost.now() - waits_since
        self._metrics.waits.observe(call.cost.lock_wait_s)
        return self._finish(call, region, done)

    def _finish(self, call: _Call, region: RegionEntry | None, done: Done) -> bytes | Durable:
        plan, keys, cost = call.plan, call.keys, call.cost
        encoded = encode(done.response)
        body = plan.open(encoded, cost)
        if plan.rpc.is_snapshot_read and region is not None:
            if cost.scanned is not None:
                count_read(region, cost.scanned[2], cost.scanned[1])
            elif isinstance(done.response, kvrpcpb.ScanResponse):
                count_read(region, len(encoded), len(done.response.pairs))
        if plan.counts is not None:
            self._metrics.changed(plan.counts, cost, len(keys))
            if not done.ticket:
                self._metrics.refused(plan.command, done.response)
        if not done.ticket:
            return self._pending.gate(keys[0], body) if len(keys) == 1 else self._pending.gate_all(body)
        if region is not None:
            count(region, call.size_bytes, len(keys))
        if not self._pending.sync:
            return body
        self._pending.note(keys or _ALL_KEYS, done.ticket)
        return Durable(body, done.ticket)

    # --- checks -------------------------------------------------------------------------------------------------------

    def _check(self, rpc: _Rpc, request: Any, keys: Sequence[bytes]) -> RegionEntry | None:
        context = request.context
        if rpc.checked_as:
            if rpc.check_range is not None:
                check_txn_range(self._api, context.api_version, rpc.checked_as, request.start_key, request.end_key)
            else:
                check_txn_keys(self._api, context.api_version, rpc.checked_as, keys)
        if not rpc.has_region:
            return None
        if rpc.is_blind_write:
            self._regions.find(context.region_id)
        region = self._regions.check(context).region
        if (region.start_key or region.end_key) and not rpc.answers_each_key:
            for key in keys:
                encoded = _encode(key)
                if not region.contains(encoded):
                    raise KeyOutOfRegion(encoded, region.bounds, region.id)
        if rpc.check_range is not None:
            rpc.check_range(request, region)
        if rpc.is_snapshot_read and context.stale_read:
            self._check_stale_read(request.version, region)
        return region

    def _must_look(self, rpc: _Rpc, context: kvrpcpb.Context, request: Any) -> bool:
        """Return whether a stale read must first check the locks of its region, which takes time."""
        if not rpc.is_snapshot_read or not context.stale_read:
            return False
        known = self._safe_ts.get((context.region_id, context.region_epoch.version), _NOTHING_SAFE)
        return bool(request.version > known[0])

    def safe_ts(self, region: RegionEntry, at_most: int = MAX_TIMESTAMP) -> int:
        """Advance a region's safe timestamp as far as its locks and `at_most` allow, and return it."""
        place = region.id, region.version
        now_s = self._txn.runner.now_s()
        found = min(self._txn.ranges.safe_ts(region.bounds), at_most)
        safe_ts = max(found, self._safe_ts.get(place, _NOTHING_SAFE)[0])
        if len(self._safe_ts) > 2 * len(self._regions):
            # The map contains regions that no longer exist.
            self._safe_ts.clear()
        self._safe_ts[place] = safe_ts, now_s
        return safe_ts

    def _check_stale_read(self, version: int, region: RegionEntry) -> None:
        """Raise RegionError for a read above the region's safe timestamp, which is updated at intervals."""
        safe_ts, looked_s = self._safe_ts.get((region.id, region.version), _NOTHING_SAFE)
        if version > safe_ts and not 0 <= self._txn.runner.now_s() - looked_s < _SAFE_TS_EVERY_S:
            safe_ts = self.safe_ts(region)
        if version > safe_ts:
            raise RegionError(data_is_not_ready(region.id, region.peer.id, safe_ts, version))
