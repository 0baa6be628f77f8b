"""The raw RPCs, as functions of request and response messages.

Like TiKV, each checks the API version and key mode, then the region, then whether the keys are in the region. Keys
outside are `key_not_in_region` for writes and an error text for reads and compare-and-swap. A batch has an error for
each such key. Scans must start in the region and silently stop at its end.

A function that writes returns its ticket, or 0. It raises RegionError, StorageRefusal or StorageError, which
`KvService` converts to responses. For reverse scans, the request's `start_key` is the excluded upper bound, so the
bounds are swapped here.

Sources: TiKV src/server/service/kv.rs, src/storage/mod.rs, src/storage/raw/store.rs.
"""

import itertools
from collections.abc import Iterable, Sequence
from typing import Any, Final

from pytikv.codec import memcomparable
from pytikv.proto import errorpb_pb2 as errorpb
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.server.engine.interface import CF_LOCK, CF_WRITE
from pytikv.server.mvcc.keys import TS_BYTES
from pytikv.server.mvcc.records import WriteType
from pytikv.server.regions import RegionEntry, RegionError, check_key_in_region
from pytikv.server.storage.api_version import ApiVersion, check_raw_keys, check_raw_ranges
from pytikv.server.storage.errors import FatalRequest, InvalidKeyRanges, KeyOutOfRegion, StorageRefusal
from pytikv.server.store import Store


class RawCommands:
    """The raw RPCs of one store."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._raw = store.raw
        self._regions = store.regions
        self._api = store.api_version
        self._is_v2 = store.api_version is ApiVersion.V2

    # --- checks -------------------------------------------------------------------------------------------------------

    def region_key(self, key: bytes) -> bytes:
        """Return the form of a raw key that is compared with region borders."""
        return memcomparable.encode(key) if self._is_v2 else key

    def _border(self, key: bytes) -> bytes:
        return memcomparable.encode_border(key) if self._is_v2 else key

    def _claim(self, context: kvrpcpb.Context, command: str, keys: Iterable[bytes]) -> RegionEntry:
        check_raw_keys(self._api, context.api_version, command, keys)
        return self._regions.check(context).region

    def _claim_write(
        self, request: Any, command: str, keys: Sequence[bytes], values: Iterable[bytes] = ()
    ) -> RegionEntry:
        """Check a put or a deletion. Without `for_cas`, it reads nothing first; see `regions`."""
        check_raw_keys(self._api, request.context.api_version, command, keys)
        if not request.for_cas:
            self._regions.find(request.context.region_id)
        region = self._regions.check(request.context).region
        for key in keys:
            check_key_in_region(region, self.region_key(key))
        self._check_change(request.cf, keys, values)
        return region

    def _claim_ranges(
        self, context: kvrpcpb.Context, command: str, ranges: Sequence[tuple[bytes, bytes]]
    ) -> RegionEntry:
        check_raw_ranges(self._api, context.api_version, command, ranges)
        return self._regions.check(context).region

    def _check_read(self, region: RegionEntry, key: bytes) -> None:
        encoded = self.region_key(key)
        if not region.contains(encoded):
            raise KeyOutOfRegion(encoded, region.bounds, region.id)

    def _check_change(self, cf: str, keys: Sequence[bytes], values: Iterable[bytes] = ()) -> None:
        # API v2 has no column families, and the command itself reports that.
        if cf and not self._is_v2:
            check_raw_change(cf, keys, values)

    # --- reads --------------------------------------------------------------------------------------------------------

    def get(self, request: kvrpcpb.RawGetRequest, response: kvrpcpb.RawGetResponse) -> None:
        """RawGet."""
        region = self._claim(request.context, "raw_get", (request.key,))
        self._check_read(region, request.key)
        value = self._raw.get(request.key, request.cf)
        if value is None:
            response.not_found = True
        else:
            response.value = value
            count_read(region, len(request.key) + len(value))

    def batch_get(self, request: kvrpcpb.RawBatchGetRequest, response: kvrpcpb.RawBatchGetResponse) -> None:
        """RawBatchGet."""
        region = self._claim(request.context, "raw_batch_get", request.keys)
        outside = {key for key in request.keys if not region.contains(self.region_key(key))}
        if not outside:
            _fill(region, response.pairs, self._raw.batch_get(request.keys, request.cf))
            return
        found = dict(self._raw.batch_get([key for key in request.keys if key not in outside], request.cf))
        for key in request.keys:
            if key in outside:
                response.pairs.add().error.abort = KeyOutOfRegion(self.region_key(key), region.bounds, region.id).debug
            elif key in found:
                response.pairs.add(key=key, value=found[key])

    def get_key_ttl(self, request: kvrpcpb.RawGetKeyTTLRequest, response: kvrpcpb.RawGetKeyTTLResponse) -> None:
        """RawGetKeyTTL."""
        region = self._claim(request.context, "raw_get_key_ttl", (request.key,))
        if not self._api.has_ttl:
            raise FatalRequest("a RawGetKeyTTL request, but TTL is not enabled")
        self._check_read(region, request.key)
        ttl_s = self._raw.get_ttl(request.key, request.cf)
        if ttl_s is None:
            response.not_found = True
        else:
            response.ttl = ttl_s

    def scan(self, request: kvrpcpb.RawScanRequest, response: kvrpcpb.RawScanResponse) -> None:
        """RawScan."""
        bounds = _bounds(request.start_key, request.end_key, request.reverse)
        region = self._claim_ranges(request.context, "raw_scan", (bounds,))
        self._scan_range(region, request, bounds, request.limit, response)

    def batch_scan(self, request: kvrpcpb.RawBatchScanRequest, response: kvrpcpb.RawBatchScanResponse) -> None:
        """RawBatchScan. A range without an end stops where the next one starts."""
        starts = [r.start_key for r in request.ranges]
        ends = [r.end_key for r in request.ranges]
        bounds = [_bounds(start, end, request.reverse) for start, end in zip(starts, ends, strict=True)]
        region = self._claim_ranges(request.context, "raw_batch_scan", bounds)
        ends = [end or following for end, following in itertools.zip_longest(ends, starts[1:], fillvalue=b"")]
        bounds = [_bounds(start, end, request.reverse) for start, end in zip(starts, ends, strict=True)]
        if any(upper and lower >= upper for lower, upper in bounds):
            raise InvalidKeyRanges
        for one in bounds:
            self._scan_range(region, request, one, request.each_limit, response)
        if not bounds:
            self._raw.scan_columns(b"", b"", 0, cf=request.cf)

    def _scan_range(
        self, region: RegionEntry, request: Any, bounds: tuple[bytes, bytes], limit: int, response: Any
    ) -> None:
        """Add the pairs of one range to the response of a RawScan or RawBatchScan."""
        lower, upper = bounds
        if not request.reverse:
            check_seek(region, self._border(lower))
        elif upper:
            check_seek(region, self._border(upper))
        found = self._raw.scan_columns(
            lower, upper, limit, key_only=request.key_only, reverse=request.reverse, cf=request.cf, within=region.bounds
        )
        _fill(region, response.kvs, found.pairs(0))

    def checksum(self, request: kvrpcpb.RawChecksumRequest, response: kvrpcpb.RawChecksumResponse) -> None:
        """RawChecksum."""
        bounds = [(r.start_key, r.end_key) for r in request.ranges]
        region = self._claim_ranges(request.context, "raw_checksum", bounds)
        for lower, _ in bounds:
            check_seek(region, self._border(lower))
        result = self._raw.checksum(bounds, within=region.bounds)
        response.checksum, response.total_kvs, response.total_bytes = result

    # --- writes -------------------------------------------------------------------------------------------------------

    def put(self, request: kvrpcpb.RawPutRequest, response: kvrpcpb.RawPutResponse) -> int:
        """RawPut."""
        region = self._claim_write(request, "raw_put", (request.key,), (request.value,))
        ticket = self._raw.put(request.key, request.value, request.ttl, cf=request.cf, for_cas=request.for_cas)
        count(region, len(request.key) + len(request.value))
        return ticket

    def batch_put(self, request: kvrpcpb.RawBatchPutRequest, response: kvrpcpb.RawBatchPutResponse) -> int:
        """RawBatchPut. Like TiKV, ignores the single `ttl`."""
        pairs = [(pair.key, pair.value) for pair in request.pairs]
        keys = [key for key, _ in pairs]
        region = self._claim_write(request, "raw_batch_put", keys, (value for _, value in pairs))
        ticket = self._raw.batch_put(pairs, request.ttls, cf=request.cf, for_cas=request.for_cas)
        count(region, sum(len(key) + len(value) for key, value in pairs), len(pairs))
        return ticket

    def delete(self, request: kvrpcpb.RawDeleteRequest, response: kvrpcpb.RawDeleteResponse) -> int:
        """RawDelete."""
        region = self._claim_write(request, "raw_delete", (request.key,))
        ticket = self._raw.delete(request.key, cf=request.cf, for_cas=request.for_cas)
        count(region, len(request.key))
        return ticket

    def batch_delete(self, request: kvrpcpb.RawBatchDeleteRequest, response: kvrpcpb.RawBatchDeleteResponse) -> int:
        """RawBatchDelete."""
        region = self._claim_write(request, "raw_batch_delete", request.keys)
        ticket = self._raw.batch_delete(request.keys, cf=request.cf, for_cas=request.for_cas)
        count(region, sum(map(len, request.keys)), len(request.keys))
        return ticket

    def delete_range(self, request: kvrpcpb.RawDeleteRangeRequest, response: kvrpcpb.RawDeleteRangeResponse) -> int:
        """RawDeleteRange, within one region."""
        lower, upper = request.start_key, request.end_key
        check_raw_ranges(self._api, request.context.api_version, "raw_delete_range", ((lower, upper),))
        self._regions.find(request.context.region_id)
        region = self._regions.check(request.context).region
        # This checks the column family, which must be checked before the bounds.
        self._raw.scan_columns(b"", b"", 0, cf=request.cf)
        check_deleted_range(region, self._border(lower), self._border(upper))
        check_raw_deletion(request.cf)
        return self._raw.delete_range(lower, upper, cf=request.cf, within=region.bounds)

    def compare_and_swap(self, request: kvrpcpb.RawCASRequest, response: kvrpcpb.RawCASResponse) -> int:
        """RawCompareAndSwap."""
        region = self._claim(request.context, "raw_compare_and_swap", (request.key,))
        self._check_read(region, request.key)
        self._check_change(request.cf, (request.key,), (request.value,))
        expected = None if request.previous_not_exist else request.previous_value
        # TiKV 8.5 does not know the field `delete`, and swaps all the same.
        result, ticket = self._raw.compare_and_swap(request.key, expected, request.value, request.ttl, cf=request.cf)
        response.succeed = result.swapped
        if result.previous is None:
            response.previous_not_exist = True
        else:
            response.previous_value = result.previous
        if result.swapped:
            count(region, len(request.key) + len(request.value))
        return ticket

    def coprocessor(self, request: kvrpcpb.RawCoprocessorRequest, response: kvrpcpb.RawCoprocessorResponse) -> None:
        """RawCoprocessor: always an error, because there are no plugins."""
        raise StorageRefusal("Coprocessor plugin is disabled!", 'Other("Coprocessor plugin is disabled!")')


def check_seek(region: RegionEntry, border: bytes) -> None:
    """Raise KeyOutOfRegion unless a scan may start at `border`: within the region, including its end."""
    if border < region.start_key or (region.end_key and border > region.end_key):
        raise KeyOutOfRegion(border, region.bounds, region.id)


def check_deleted_range(region: RegionEntry, start: bytes, end: bytes) -> None:
    """Raise RegionError unless a range between two borders is within the region and not empty."""
    if end and start >= end:
        raise RegionError(errorpb.Error(message="invalid delete range command: start_key is not below end_key"))
    check_key_in_region(region, start)
    if end and region.end_key and end != region.end_key:
        check_key_in_region(region, end)


def count(region: RegionEntry, size_bytes: int, keys: int = 1) -> None:
    """Count data written to a region, for the split checker and for PD."""
    region.written_bytes += size_bytes
    region.written_keys += keys


def count_read(region: RegionEntry, size_bytes: int, keys: int = 1) -> None:
    """Count data read from a region, for PD."""
    region.read_bytes += size_bytes
    region.read_keys += keys


def _bounds(start_key: bytes, end_key: bytes, reverse: bool) -> tuple[bytes, bytes]:
    return (end_key, start_key) if reverse else (start_key, end_key)


def _fill(region: RegionEntry, field: Any, pairs: Iterable[tuple[bytes, bytes]]) -> None:
    """Add pairs that were read from a region to a response."""
    add, before, size_bytes = field.add, len(field), 0
    for key, value in pairs:
        add(key=key, value=value)
        size_bytes += len(key) + len(value)
    count_read(region, size_bytes, len(field) - before)


# --- raw families -----------------------------------------------------------------------------------------------------
# Reject raw writes that would look like transactional data in the column families ``lock`` and ``write``.
#
# TiKV accepts them, but its observers then read them as parts of transactions: some crash the process, others damage
# transactional data. So the server rejects
#
# * all changes in ``lock``, and range deletions in ``write``;
# * in ``write``: keys in the form of a record's key, values that start like a record, and keys in one batch that differ
#   only in the eight bytes of the timestamp.
#
# Like TiKV, it accepts other raw data in ``write``. Reads are always allowed.
#
# Source: TiKV components/resolved_ts/src/cmd.rs (group_row_changes, encode_rows), endpoint.rs.

_RECORDS: Final = frozenset(WriteType)
"""The first bytes of write records."""


def check_raw_change(cf: str, keys: Sequence[bytes], values: Iterable[bytes] = ()) -> None:
    """Raise FatalRequest if these keys and values must not be written to the column family `cf`."""
    if cf == CF_LOCK:
        raise FatalRequest("a raw change in the column family lock")
    if cf != CF_WRITE:
        return
    if any(map(_is_record_key, keys)) or any(value[0] in _RECORDS for value in values if value):
        raise FatalRequest("a raw change in the column family write that looks like a record of a transaction")
    stems = [key[:-TS_BYTES] for key in keys if len(key) >= TS_BYTES]
    if len(set(stems)) != len(stems):
        raise FatalRequest("raw keys in the column family write that differ only in their last 8 bytes")


def check_raw_deletion(cf: str) -> None:
    """Raise FatalRequest if ranges in the column family `cf` must not be deleted."""
    if cf in (CF_LOCK, CF_WRITE):
        raise FatalRequest(f"the raw deletion of a range in the column family {cf}")


def _is_record_key(key: bytes) -> bool:
    try:
        return len(memcomparable.decode(key)[1]) == TS_BYTES
    except ValueError:
        return False
