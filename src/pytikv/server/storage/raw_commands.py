"""The raw commands on an engine, in the three API modes.

Commands take *wire keys* (API v2: with mode byte and keyspace, see codec.api) and plain Python values. They never wait
for the disk: writes return the engine's *ticket*, and a caller that must respond durably calls `engine.flush(ticket)`
first. So many responses can share one flush.

* Expired keys are invisible to all commands, including compare-and-swap. `clean` removes them from disk.
* `compare_and_swap` and writes with `for_cas` lock their keys (latches). As in TiKV, plain writes do not, and can race
  with a compare-and-swap.
* A batch is applied completely or not at all. Batch reads and scans see a single state.
* Limits: keys of `put`, `batch_put`, `delete`, `batch_delete` and `delete_range` up to 8 KiB (not checked for `for_cas`
  and compare-and-swap, as in TiKV); one write up to 8 MiB (TiKV's largest Raft entry).

Ranges are `[lower, upper)`, also for reverse scans. `within` clips a range to a region; its bounds are region keys.

Sources: TiKV src/storage/mod.rs (raw_*), src/storage/raw/raw_mvcc.rs. Thread-safe if the engine is.
"""

import functools
import math
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import Final, NamedTuple

from pytikv.codec.columns import Columns
from pytikv.server.engine.interface import CF_DEFAULT, CommandEngine, ScanTooLarge, WriteBatch
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.storage.errors import EmptyRequest, KeyTooLarge, RaftEntryTooLarge, TtlLenNotEqualsToPairs
from pytikv.server.storage.latches import Latches
from pytikv.server.storage.limits import (
    CHANGE_OVERHEAD_BYTES,
    ENTRY_OVERHEAD_BYTES,
    MAX_ENTRY_BYTES,
    MAX_KEY_BYTES,
    check_entry,
    check_keys,
)
from pytikv.types import EVERYTHING, Checksum, CompareAndSwap, KeyRange

_ROOM_BYTES: Final = MAX_ENTRY_BYTES - ENTRY_OVERHEAD_BYTES - CHANGE_OVERHEAD_BYTES
_CHECK_BYTES: Final = 1 << 16


class Cleaned(NamedTuple):
    """The result of `RawStorage.clean`."""

    next_start: bytes | None
    """Where to continue, or None at the end."""
    removed: int
    place: bytes
    """Where the versions of the first removed key start."""


class RawStorage:
    """Base class of the commands. Create an instance with `raw.open_raw`."""

    api_version: ApiVersion
    _cleaned: tuple[bytes, bytes] = (b"", b"")
    """The range of the default family with raw keys, which may be cleaned."""

    def __init__(self, engine: CommandEngine, now_s: Callable[[], float], causal_ts: Callable[[], int]) -> None:
        self.engine = engine
        self._now_s = now_s
        self._causal_ts = causal_ts
        self.latches = Latches()
        self._last_key = b""  # a sample of the written keys, for cleaning

    # --- reading ------------------------------------------------------------------------------------------------------

    def get(self, key: bytes, cf: str = "") -> bytes | None:
        """Return the value of `key`, or None. Raises InvalidCf, CfDeprecated, StorageError."""
        raise NotImplementedError

    def batch_get(self, keys: Sequence[bytes], cf: str = "") -> list[tuple[bytes, bytes]]:
        """Return the existing pairs in the order of `keys`. A repeated key is returned twice."""
        raise NotImplementedError

    def get_ttl(self, key: bytes, cf: str = "") -> int | None:
        """Return the seconds until `key` expires, 0 if it never does, or None if the key does not exist.

        As in TiKV, a deleted key of API v2 returns 0 until it is cleaned up. Raises TtlNotEnabled in API v1.
        """
        raise NotImplementedError

    def scan_columns(
        self,
        lower: bytes,
        upper: bytes,
        limit: int,
        *,
        key_only: bool = False,
        reverse: bool = False,
        cf: str = "",
        within: KeyRange = EVERYTHING,
        max_bytes: float = math.inf,
    ) -> Columns:
        """Return up to `limit` pairs in `[lower, upper)`, downwards with `reverse`. `key_only`: without values.

        Raises ScanTooLarge instead of reading on after values of `max_bytes`.
        """
        keys: list[bytes] = []
        values: list[bytes] = []
        size = 0
        if limit > 0:
            pairs = self._visible(self._cf(cf), self._clip(lower, upper, within), reverse, key_only)
            for key, value in islice(pairs, limit):
                keys.append(key)
                values.append(value)
                size += len(value)
                if size > max_bytes and len(keys) < limit:
                    raise ScanTooLarge
        keys = self._wire_keys(keys)
        return Columns(keys, values, size + sum(map(len, keys)))

    def checksum(
        self,
        ranges: Iterable[tuple[bytes, bytes]],
        *,
        within: KeyRange = EVERYTHING,
        check_time: Callable[[], None] = lambda: None,
    ) -> Checksum:
        """Return the xor of the CRC-64 of all pairs, and the number of pairs and bytes.

        `check_time` is called every few milliseconds. That function may raise an exception to stop the work.
        """
        total_crc = total_kvs = total_bytes = next_check = 0
        for lower, upper in ranges:
            for stored_key, value in self._visible(CF_DEFAULT, self._clip(lower, upper, within), False, False):
                key = self._wire_key(stored_key)
                total_crc ^= crc64(key + value)
                total_kvs += 1
                total_bytes += len(key) + len(value)
                if total_bytes >= next_check:
                    check_time()
                    next_check = total_bytes + _CHECK_BYTES
        return Checksum(total_crc, total_kvs, total_bytes)

    # --- writing ------------------------------------------------------------------------------------------------------

    def put(self, key: bytes, value: bytes, ttl_s: int = 0, *, cf: str = "", for_cas: bool = False) -> int:
        """Set `key`, with `ttl_s` for that many seconds. Return the ticket.

        Raises InvalidCf, CfDeprecated, KeyTooLarge, RaftEntryTooLarge, TtlNotEnabled, StorageError.
        """
        family = self._cf(cf)
        if len(key) > MAX_KEY_BYTES and not for_cas:
            raise KeyTooLarge(len(key), MAX_KEY_BYTES)
        if len(value) + len(key) > _ROOM_BYTES:
            raise RaftEntryTooLarge(len(value) + len(key), MAX_ENTRY_BYTES)
        stored = self._encode(value, ttl_s)
        self._last_key = key
        if for_cas:
            return self._alone((key,), lambda: self.engine.put(family, self._data_key(key), stored))
        return self.engine.put(family, self._data_key(key), stored)

    def batch_put(
        self, pairs: Sequence[tuple[bytes, bytes]], ttls_s: Sequence[int] = (), *, cf: str = "", for_cas: bool = False
    ) -> int:
        """Set all pairs atomically.

        `ttls_s` has no TTL, one TTL for all pairs, or a TTL for each pair. Return the ticket.
        Raises like `put`, and EmptyRequest, TtlLenNotEqualsToPairs.
        """
        family = self._cf(cf)
        if not pairs:
            raise EmptyRequest
        ttls_s = self._spread_ttls(ttls_s, len(pairs))
        for key, _ in pairs:
            if len(key) > MAX_KEY_BYTES and not for_cas:
                raise KeyTooLarge(len(key), MAX_KEY_BYTES)
        self._last_key = pairs[0][0]

        def write() -> int:
            batch = WriteBatch()
            batch.put_all(family, self._entries(pairs, ttls_s))
            return self._write(batch)

        return self._alone([key for key, _ in pairs], write) if for_cas else write()

    def delete(self, key: bytes, *, cf: str = "", for_cas: bool = False) -> int:
        """Remove `key` if it exists. Return the ticket. Raises like `put`."""
        family = self._cf(cf)
        if len(key) > MAX_KEY_BYTES and not for_cas:
            raise KeyTooLarge(len(key), MAX_KEY_BYTES)
        if for_cas:
            return self._alone((key,), lambda: self._delete_one(family, key))
        return self._delete_one(family, key)

    def batch_delete(self, keys: Sequence[bytes], *, cf: str = "", for_cas: bool = False) -> int:
        """Remove all `keys` atomically. Return the ticket. Raises like `put`, and EmptyRequest."""
        family = self._cf(cf)
        if not keys:
            raise EmptyRequest
        if not for_cas:
            check_keys(keys)

        def write() -> int:
            batch = WriteBatch()
            for key in keys:
                self._add_delete(batch, family, key)
            return self._write(batch)

        return self._alone(keys, write) if for_cas else write()

    def delete_range(self, lower: bytes, upper: bytes, *, cf: str = "", within: KeyRange = EVERYTHING) -> int:
        """Remove all keys in `[lower, upper)`, physically in every mode. Return the ticket. Raises like `put`."""
        family = self._cf(cf)
        check_keys((lower, upper))
        batch = WriteBatch()
        batch.delete_range(family, *self._clip(lower, upper, within))
        return self.engine.write(batch)

    def compare_and_swap(
        self, key: bytes, expected: bytes | None, value: bytes, ttl_s: int = 0, *, cf: str = ""
    ) -> tuple[CompareAndSwap, int]:
        """Set `key` to `value` if its current value is `expected` (None: it does not exist).

        Return the result and the ticket (0 if nothing was written). Without `ttl_s`, the new value never expires.
        Raises like `put`; the key's length is not checked.
        """
        family = self._cf(cf)
        stored = self._encode(value, ttl_s)
        size_bytes = len(key) + len(stored)
        if size_bytes > _ROOM_BYTES:
            raise RaftEntryTooLarge(size_bytes, MAX_ENTRY_BYTES)
        previous: bytes | None = None

        def swap() -> int:
            nonlocal previous
            previous = self.get(key, cf)
            if previous != expected:
                return 0
            return self.engine.put(family, self._data_key(key), stored)

        ticket = self._alone((key,), swap)
        return CompareAndSwap(previous == expected, previous), ticket

    def clean(self, start: bytes, limit: int, safe_point: int) -> Cleaned:
        """Remove entries that nobody can see from up to `limit` entries of the default family, starting at `start`.

        These are expired entries, and in API v2 also versions replaced at or below `safe_point`, and deletions at or
        below `safe_point`. A background task calls this repeatedly.
        """
        batch = WriteBatch()
        low, high = self._cleaned
        # An expired entry must not be renewed before it is removed.
        with self.engine.exclusive():
            entries = self.engine.scan_uncached(CF_DEFAULT, max(start, low), high)
            garbage, last = self._garbage(list(islice(entries, limit)), safe_point)
            following = next(entries, None)
            for data_key in garbage if following else (*garbage, *last):
                batch.delete(CF_DEFAULT, data_key)
            if batch:
                self.engine.write(batch)
        place = self._first_version(batch.modifies[0][2]) if batch else b""
        return Cleaned(following[0] if following else None, len(batch), place)

    # --- shared by all modes ------------------------------------------------------------------------------------------

    def _write(self, batch: WriteBatch) -> int:
        check_entry(batch)
        return self.engine.write(batch)

    def _alone(self, keys: Sequence[bytes], write: Callable[[], int]) -> int:
        """Call `write` under the latches of `keys`, which stay until its change is visible. Return its ticket."""
        hold = self.latches.take(keys)
        try:
            ticket = write()
            self.engine.when_visible(ticket, hold.release)
        except BaseException:
            hold.release()
            raise
        return ticket

    def _clip(self, lower: bytes, upper: bytes, within: KeyRange) -> tuple[bytes, bytes]:
        """Return the range of data keys for a range of wire keys, clipped to the region."""
        start, end = self._border(lower), self._border(upper)
        if within.end_key and (not end or end > within.end_key):
            end = within.end_key
        return max(start, within.start_key), end

    # --- different in each mode ---------------------------------------------------------------------------------------

    def _cf(self, cf: str) -> str:
        """Return the engine's column family for this name. Raises InvalidCf or CfDeprecated."""
        raise NotImplementedError

    def _encode(self, value: bytes, ttl_s: int) -> bytes:
        raise NotImplementedError

    def _spread_ttls(self, ttls_s: Sequence[int], count: int) -> Sequence[int]:
        if len(ttls_s) == count:
            return ttls_s
        if len(ttls_s) > 1:
            raise TtlLenNotEqualsToPairs
        return list(ttls_s or (0,)) * count

    def _data_key(self, key: bytes) -> bytes:
        """Return the stored key for a write to `key`."""
        return key

    def _entries(self, pairs: Sequence[tuple[bytes, bytes]], ttls_s: Sequence[int]) -> list[tuple[bytes, bytes]]:
        """Return the stored keys and values for a batch of writes."""
        encode = self._encode
        return [(key, encode(value, ttl_s)) for (key, value), ttl_s in zip(pairs, ttls_s, strict=True)]

    def place_of_last_write(self) -> bytes:
        """Return where the versions of the last written key start."""
        return self._border(self._last_key)

    def _first_version(self, stored_key: bytes) -> bytes:
        """Return where the versions of the key of `stored_key` start."""
        return stored_key

    def _border(self, key: bytes) -> bytes:
        """Convert a border of wire keys to a border of stored keys. Empty stays empty."""
        return key

    def _delete_one(self, family: str, key: bytes) -> int:
        return self.engine.delete(family, key)

    def _add_delete(self, batch: WriteBatch, family: str, key: bytes) -> None:
        batch.delete(family, key)

    def _visible(
        self, family: str, bounds: tuple[bytes, bytes], reverse: bool, key_only: bool
    ) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the visible keys, as they are stored but without a version, and their values."""
        raise NotImplementedError

    def _wire_key(self, key: bytes) -> bytes:
        """Return the wire key for a key from `_visible`."""
        return key

    def _wire_keys(self, keys: list[bytes]) -> list[bytes]:
        """Like `_wire_key` for each key."""
        return keys

    def _garbage(
        self, entries: Sequence[tuple[bytes, bytes]], safe_point: int
    ) -> tuple[Sequence[bytes], Sequence[bytes]]:
        """Return the stored keys to remove, and those to remove only if these are the last entries."""
        return (), ()


def seconds_left(expire_s: int, now_s: float) -> int | None:
    """Return the result of `get_ttl` for an entry that expires at `expire_s` (0: never)."""
    if not expire_s:
        return 0
    left = expire_s - int(now_s)
    return left if left > 0 else None


# --- crc64 ------------------------------------------------------------------------------------------------------------
# CRC-64/XZ, used by TiKV's raw checksum: the polynomial of ECMA-182, reflected, with all bits inverted at both ends.
#
# `fastcrc` computes it at 2 GB/s. Without this package (extra `server`), a table of 65536 entries is used, at about 60
# ns per byte. Check value of the standard: the CRC of b"123456789" is 0x995DC9BBDF1939FA.

_POLYNOMIAL: Final = 0xC96C5795D7870F42
_ALL: Final = 0xFFFFFFFFFFFFFFFF


@functools.cache
def _byte_table() -> list[int]:
    table = []
    for byte in range(256):
        crc = byte
        for _ in range(8):
            crc = crc >> 1 ^ (_POLYNOMIAL if crc & 1 else 0)
        table.append(crc)
    return table


@functools.cache
def _pair_table() -> list[int]:
    table = _byte_table()
    return [(first := table[pair & 0xFF]) >> 8 ^ table[(first ^ pair >> 8) & 0xFF] for pair in range(65536)]


def crc64_by_table(data: bytes) -> int:
    """Return the CRC-64/XZ of `data`.

    >>> hex(crc64_by_table(b"123456789"))
    '0x995dc9bbdf1939fa'
    """
    table = _pair_table()
    crc = _ALL
    even = len(data) & ~1
    for pair in struct.unpack(f"<{even // 2}H", data[:even]):
        crc = crc >> 16 ^ table[(crc ^ pair) & 0xFFFF]
    if even < len(data):
        crc = crc >> 8 ^ _byte_table()[(crc ^ data[-1]) & 0xFF]
    return crc ^ _ALL


def _fastest() -> Callable[[bytes], int]:
    try:
        from fastcrc import crc64 as variants
    except ImportError:
        return crc64_by_table
    return variants.xz


crc64: Final = _fastest()
"""Return the CRC-64/XZ of some bytes, with the fastest available implementation."""
