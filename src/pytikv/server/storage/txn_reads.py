"""The reading commands of transactions: requests in, responses out.

Each first raises max_ts to the read's timestamp, then checks the memory locks, then reads the engine. Because of this
order, a snapshot never changes after it was read (`storage.concurrency`). A memory lock on any key fails the whole
request, a stored lock only its key.

Errors: KvGet and KvScanLock return one `error`. KvBatchGet and KvScan return an error pair for each locked key; an
error of the whole request is in `error` and, for old clients, also in `pairs[0].error`.

Single keys and the keys of a batch are read from the current state, which is safe (`mvcc.scanner`). Scans, and
batches that read "the latest" (2**64 - 1), use a snapshot of the engine.

The caller has checked regions, API versions and key modes. `within` clips ranges to a region, with encoded keys as
bounds; a batch key outside gets an error pair. Raises InvalidMaxTsUpdate for a timestamp far above PD's, and
StorageError for damaged data. All other errors are in the response. Thread-safe.

Sources: TiKV src/storage/mod.rs (get_entry, batch_get, scan, scan_lock, buffer_batch_get), src/server/service/kv.rs.
"""

import dataclasses
import math
from bisect import bisect_left
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import closing

from pytikv.codec import memcomparable
from pytikv.codec.columns import Columns
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.engine.interface import CommandEngine
from pytikv.server.mvcc.errors import KeyIsLocked, MvccError
from pytikv.server.mvcc.keys import TS_MAX, wire_key, wire_keys
from pytikv.server.mvcc.reader import MvccReader, find_key_by_start_ts, mvcc_info
from pytikv.server.mvcc.records import Lock, LockType
from pytikv.server.mvcc.scanner import (
    SNAPSHOT,
    PointGetter,
    ReadRules,
    Scanner,
    Version,
    check_ts_conflict,
    read_version,
)
from pytikv.server.storage.concurrency import ConcurrencyManager
from pytikv.server.storage.errors import FatalRequest, KeyOutOfRegion
from pytikv.server.storage.request_cost import RequestCost
from pytikv.types import EVERYTHING, KeyRange

_encode = memcomparable.encode

RangeToScan = tuple[bytes, bytes, int, bool]
"""The start and end as wire keys, the limit of pairs, and whether only the keys are needed."""


class TxnReads:
    """The read commands of one engine. Keys and bounds in requests are wire keys."""

    def __init__(self, engine: CommandEngine, concurrency: ConcurrencyManager) -> None:
        self._engine = engine
        self._concurrency = concurrency
        self._points = PointGetter(engine)
        self.max_scan_bytes = math.inf
        """Larger scans raise ScanTooLarge. Like TiKV, a server has no such limit."""

    # --- single keys --------------------------------------------------------------------------------------------------

    def get(self, key: bytes, version: int) -> bytes | None:
        """Return the value of a wire key at `version` under snapshot isolation. Raises KeyIsLocked."""
        concurrency = self._concurrency
        concurrency.update_max_ts(version)
        encoded = _encode(key)
        lock = concurrency.lock_of(encoded)
        if lock is not None:
            check_ts_conflict(lock, encoded, version, SNAPSHOT)
        return self._points.get(encoded, version)

    def get_all(self, keys: Sequence[bytes], version: int) -> list[bytes | None]:
        """Like `get` for each key, but quicker."""
        encoded = memcomparable.encode_all(b"", keys)
        self._begin(encoded, version, SNAPSHOT)
        return self._points.get_all(encoded, version)

    def kv_get(self, request: kvrpcpb.GetRequest, cost: RequestCost | None = None) -> kvrpcpb.GetResponse:
        """Execute KvGet. `cost` gets the number of versions, here and in the other methods."""
        response = kvrpcpb.GetResponse()
        try:
            rules = ReadRules.of(request.context)
            if rules is SNAPSHOT and not request.need_commit_ts:
                value = self.get(request.key, request.version)
            else:
                key = _encode(request.key)
                self._begin([key], request.version, rules)
                found = self._points.read(key, request.version, rules, need_commit_ts=request.need_commit_ts)
                value = None if found is None else found.value
                if found is not None and request.need_commit_ts:
                    response.commit_ts = found.commit_ts
        except MvccError as error:
            response.error.CopyFrom(error.key_error())
            return response
        if value is None:
            response.not_found = True
        else:
            response.value = value
        if cost is not None:
            size_bytes = 0 if value is None else len(_encode(request.key)) + len(value)
            cost.scanned = 1, int(value is not None), size_bytes
        return response

    def kv_batch_get(
        self, request: kvrpcpb.BatchGetRequest, cost: RequestCost | None = None, within: KeyRange = EVERYTHING
    ) -> kvrpcpb.BatchGetResponse:
        """Execute KvBatchGet: return existing pairs and errors in the order of the keys."""
        response = kvrpcpb.BatchGetResponse()
        rules = ReadRules.of(request.context)
        keys = [_encode(key) for key in request.keys]
        try:
            self._begin(keys, request.version, rules)
        except MvccError as error:
            _fail(response, error)
            return response
        read = self._batch_reader(request.version, rules, need_commit_ts=request.need_commit_ts)
        processed = size_bytes = 0
        is_bounded = within != EVERYTHING
        for wire, key in zip(request.keys, keys, strict=True):
            if is_bounded and not within.contains(key):
                response.pairs.add().error.abort = KeyOutOfRegion(key, within).debug
                continue
            try:
                found = read(key)
            except MvccError as error:
                response.pairs.add(error=error.key_error())
                continue
            if found is not None:
                response.pairs.add(key=wire, value=found.value, commit_ts=found.commit_ts)
                processed += 1
                size_bytes += len(key) + len(found.value)
        if cost is not None:
            cost.scanned = len(keys), processed, size_bytes
        return response

    def _batch_reader(
        self, version: int, rules: ReadRules, *, need_commit_ts: bool
    ) -> Callable[[bytes], Version | None]:
        """Return a function that reads the keys of a batch from the current state, or from a snapshot if necessary."""
        is_plain = rules is SNAPSHOT and not need_commit_ts and version != TS_MAX
        reader = None if is_plain else MvccReader(self._engine.snapshot())

        def read(key: bytes) -> Version | None:
            if reader is None:
                value = self._points.get(key, version)
                return None if value is None else Version(value, 0)
            found = read_version(reader, key, version, rules, need_commit_ts=need_commit_ts)
            return found if found is None or need_commit_ts else found._replace(commit_ts=0)

        return read

    def kv_buffer_batch_get(
        self, request: kvrpcpb.BufferBatchGetRequest, cost: RequestCost | None = None, within: KeyRange = EVERYTHING
    ) -> kvrpcpb.BufferBatchGetResponse:
        """Execute KvBufferBatchGet: return what the transaction `version` has flushed, in the order of the keys.

        A deletion is a pair with an empty value. Repeated keys are returned once.
        """
        response = kvrpcpb.BufferBatchGetResponse()
        keys = sorted({_encode(key) for key in request.keys})
        try:
            self._begin(keys, request.version, SNAPSHOT)
        except MvccError as error:
            response.error.CopyFrom(error.key_error())
            return response
        snapshot = self._engine.snapshot()
        reader = MvccReader(snapshot)
        size_bytes = 0
        for key in keys:
            if not within.contains(key):
                response.pairs.add().error.abort = KeyOutOfRegion(key, within).debug
                continue
            lock = reader.load_lock(key)
            if lock is None or lock.start_ts != request.version:
                continue
            if lock.lock_type is LockType.DELETE:
                value = b""
            elif lock.lock_type is LockType.PUT:
                value = reader.locked_value(key, lock) or b""
            else:
                raise FatalRequest("a KvBufferBatchGet finds a lock of its transaction that has no value")
            response.pairs.add(key=wire_key(key), value=value)
            size_bytes += len(key) + len(value)
        snapshot.close()
        if cost is not None:
            cost.scanned = len(request.keys), len(response.pairs), size_bytes
        return response

    def _begin(self, keys: Sequence[bytes], version: int, rules: ReadRules) -> None:
        """Raise max_ts and check the memory locks."""
        self._concurrency.update_max_ts(version)
        for key in keys if len(self._concurrency) else ():
            lock = self._concurrency.lock_of(key)
            if lock is not None:
                check_ts_conflict(lock, key, version, rules)

    # --- ranges -------------------------------------------------------------------------------------------------------

    def scan_columns(self, request: kvrpcpb.ScanRequest, max_bytes: int | None) -> Columns | None:
        """Like `kv_scan` without a context, for a client in this process. None: `kv_scan` must report a lock."""
        try:
            scanner = self._scanner(request, EVERYTHING, SNAPSHOT)
        except MvccError:
            return None
        if max_bytes is not None:
            scanner.max_bytes = min(max_bytes, scanner.max_bytes)
        found = scanner.columns(request.limit)
        scanner.snapshot.close()
        return None if found is None else Columns(wire_keys(found[0]), found[1])

    def scan_for_commit(self, ranges: Iterable[RangeToScan], version: int, start_ts: int) -> Generator[Columns | None]:
        """Scan ranges at `version`, ignoring the memory locks of the transaction `start_ts`.

        Yields None for a range that contains another lock. Close the generator to release its snapshot.
        """
        self._concurrency.update_max_ts(version)
        locked = self._concurrency.keys_locked_by_others(start_ts)
        with closing(self._engine.snapshot()) as snapshot:
            for start, end, limit, key_only in ranges:
                lower, upper = _clip(start, end, EVERYTHING)
                at = bisect_left(locked, lower)
                if at < len(locked) and (not upper or locked[at] < upper):
                    yield None
                    continue
                found = Scanner(snapshot, lower, upper, version, key_only=key_only).columns(limit)
                yield None if found is None else Columns(wire_keys(found[0]), found[1])

    def _scanner(self, request: kvrpcpb.ScanRequest, within: KeyRange, rules: ReadRules) -> Scanner:
        """Raise max_ts, check the memory locks, and return a scanner with a snapshot of its own. Raises MvccError."""
        version, key_only, reverse = request.version, request.key_only, request.reverse
        if reverse:
            lower, upper = _clip(request.end_key, request.start_key, within)
        else:
            lower, upper = _clip(request.start_key, request.end_key, within)
        self._concurrency.update_max_ts(version)
        for key, lock in self._concurrency.locks_in(lower, upper):
            check_ts_conflict(lock, key, version, rules)
        return Scanner(self._engine.snapshot(), lower, upper, version, rules, key_only, reverse, self.max_scan_bytes)

    def kv_scan(self, request: kvrpcpb.ScanRequest, within: KeyRange = EVERYTHING) -> kvrpcpb.ScanResponse:
        """Execute KvScan.

        For a reverse scan, `start_key` is the upper bound, and an empty `start_key` is below every key.
        """
        response = kvrpcpb.ScanResponse()
        if request.reverse and not request.start_key:
            return response
        try:
            scanner = self._scanner(request, within, ReadRules.of(request.context))
            entries = scanner.scan(request.limit, request.sample_step)
            scanner.snapshot.close()
        except MvccError as error:
            _fail(response, error)
            return response
        add = response.pairs.add
        for key, value, failure in entries:
            if failure is None:
                add(key=wire_key(key), value=value)
            else:
                add(error=failure.key_error())
        return response

    def kv_scan_lock(self, request: kvrpcpb.ScanLockRequest, within: KeyRange = EVERYTHING) -> kvrpcpb.ScanLockResponse:
        """Execute KvScanLock: return up to `limit` (0: all) locks of transactions that started by max_version."""
        response = kvrpcpb.ScanLockResponse()
        lower, upper = _clip(request.start_key, request.end_key, within)
        limit, max_version = request.limit, request.max_version
        self._concurrency.update_max_ts_exactly(max_version, request.context)
        for key, lock in self._concurrency.locks_in(lower, upper):
            if lock.start_ts <= max_version:
                response.error.CopyFrom(KeyIsLocked(lock.info(wire_key(key))).key_error())
                return response
        snapshot = self._engine.snapshot()
        found, _ = MvccReader(snapshot).scan_locks(lower, upper, lambda _, one: one.start_ts <= max_version, limit)
        snapshot.close()
        response.locks.extend(lock.info(wire_key(key)) for key, lock in _cut(found, limit))
        return response

    # --- for debugging ------------------------------------------------------------------------------------------------

    def mvcc_get_by_key(self, request: kvrpcpb.MvccGetByKeyRequest) -> kvrpcpb.MvccGetByKeyResponse:
        """Execute MvccGetByKey: return the lock, versions and values of one key."""
        with closing(self._engine.snapshot()) as snapshot:
            return kvrpcpb.MvccGetByKeyResponse(info=mvcc_info(snapshot, _encode(request.key)))

    def mvcc_get_by_start_ts(
        self, request: kvrpcpb.MvccGetByStartTsRequest, within: KeyRange = EVERYTHING
    ) -> kvrpcpb.MvccGetByStartTsResponse:
        """Execute MvccGetByStartTs: return the first key in the region that the transaction wrote. Reads the region."""
        with closing(self._engine.snapshot()) as snapshot:
            key = find_key_by_start_ts(snapshot, within.start_key, within.end_key, request.start_ts)
            if key is None:
                return kvrpcpb.MvccGetByStartTsResponse(info=kvrpcpb.MvccInfo())
            return kvrpcpb.MvccGetByStartTsResponse(key=wire_key(key), info=mvcc_info(snapshot, key))


def _fail(response: kvrpcpb.BatchGetResponse | kvrpcpb.ScanResponse, error: MvccError) -> None:
    response.error.CopyFrom(error.key_error())
    response.pairs.add(error=response.error)


def _clip(start: bytes, end: bytes, within: KeyRange) -> tuple[bytes, bytes]:
    """Encode a wire range and clip it to a region."""
    lower = max(_encode(start) if start else b"", within.start_key)
    upper = _encode(end) if end else b""
    if within.end_key:
        upper = min(upper, within.end_key) if upper else within.end_key
    return lower, upper


def _cut(found: Iterable[tuple[bytes, Lock]], limit: int) -> Iterable[tuple[bytes, Lock]]:
    """Cut a shared lock that exceeds `limit`, because each of its members counts."""
    left = limit
    for key, lock in found:
        if limit and len(lock.members) > left:
            lock = dataclasses.replace(lock, members=lock.members[:left])
        left -= len(lock.members) or 1
        yield key, lock
