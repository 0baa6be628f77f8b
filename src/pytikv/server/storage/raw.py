"""The raw commands of each API mode, and the stored form of their pairs. `raw_commands` has what they share."""

from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from pytikv.codec import memcomparable
from pytikv.errors import StorageError
from pytikv.server.engine.interface import CF_DEFAULT, CF_LOCK, CF_WRITE, CommandEngine, WriteBatch
from pytikv.server.mvcc.keys import data_key, encode_ts, wire_key, wire_keys
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.storage.errors import CfDeprecated, InvalidCf, TtlNotEnabled
from pytikv.server.storage.raw_commands import RawStorage, seconds_left

# --- raw v1 -----------------------------------------------------------------------------------------------------------
# The raw commands of API v1, with and without TTL.


class _NamedFamilies(RawStorage):
    """Shared by V1 and V1TTL: three column families."""

    _FAMILIES: Final = {"": CF_DEFAULT, CF_DEFAULT: CF_DEFAULT, CF_LOCK: CF_LOCK, CF_WRITE: CF_WRITE}

    def __init__(self, engine: CommandEngine, now_s: Callable[[], float], causal_ts: Callable[[], int]) -> None:
        super().__init__(engine, now_s, causal_ts)
        self._getters = {name: engine.getter(family) for name, family in self._FAMILIES.items()}

    def _cf(self, cf: str) -> str:
        try:
            return self._FAMILIES[cf]
        except KeyError:
            raise InvalidCf(cf) from None

    def get(self, key: bytes, cf: str = "") -> bytes | None:
        """Return the stored value. Short, because an embedded get consists of little else (decision 0006)."""
        try:
            return self._getters[cf](key)
        except Exception as error:
            self._cf(cf)
            raise self.engine.error(error) from error


class RawStorageV1(_NamedFamilies):
    """API v1: keys and values are stored unchanged."""

    api_version = ApiVersion.V1

    def batch_get(self, keys: Sequence[bytes], cf: str = "") -> list[tuple[bytes, bytes]]:
        values = self.engine.multi_get(self._cf(cf), keys)
        return [(key, value) for key, value in zip(keys, values, strict=True) if value is not None]

    def get_ttl(self, key: bytes, cf: str = "") -> int | None:
        """Raise TtlNotEnabled. (This request crashes a real TiKV without TTL.)"""
        raise TtlNotEnabled

    def _encode(self, value: bytes, ttl_s: int) -> bytes:
        if ttl_s:
            raise TtlNotEnabled
        return value

    def _spread_ttls(self, ttls_s: Sequence[int], count: int) -> Sequence[int]:
        if any(ttls_s):
            raise TtlNotEnabled
        # Like TiKV, this does not check the number of TTLs.
        return (0,) * count

    def _visible(
        self, family: str, bounds: tuple[bytes, bytes], reverse: bool, key_only: bool
    ) -> Iterator[tuple[bytes, bytes]]:
        pairs = self.engine.scan(family, *bounds, reverse=reverse)
        return ((key, b"") for key, _ in pairs) if key_only else pairs


class RawStorageV1Ttl(_NamedFamilies):
    """API v1 with TTL: each value ends with the Unix second at which it expires."""

    api_version = ApiVersion.V1TTL

    def _decode(self, stored: bytes | None) -> bytes | None:
        if stored is None:
            return None
        value, expire_s, _ = decode_v1ttl(stored)
        return None if expire_s and expire_s <= self._now_s() else value

    def get(self, key: bytes, cf: str = "") -> bytes | None:
        return self._decode(super().get(key, cf))

    def batch_get(self, keys: Sequence[bytes], cf: str = "") -> list[tuple[bytes, bytes]]:
        values = map(self._decode, self.engine.multi_get(self._cf(cf), keys))
        return [(key, value) for key, value in zip(keys, values, strict=True) if value is not None]

    def get_ttl(self, key: bytes, cf: str = "") -> int | None:
        stored = super().get(key, cf)
        return None if stored is None else seconds_left(decode_v1ttl(stored).expire_s, self._now_s())

    def _encode(self, value: bytes, ttl_s: int) -> bytes:
        return encode_v1ttl(value, expire_second(ttl_s, int(self._now_s())))

    def _visible(
        self, family: str, bounds: tuple[bytes, bytes], reverse: bool, key_only: bool
    ) -> Iterator[tuple[bytes, bytes]]:
        now_s = self._now_s()
        for key, stored in self.engine.scan(family, *bounds, reverse=reverse):
            value, expire_s, _ = decode_v1ttl(stored)
            if not expire_s or expire_s > now_s:
                yield key, b"" if key_only else value

    def _garbage(
        self, entries: Sequence[tuple[bytes, bytes]], safe_point: int
    ) -> tuple[Sequence[bytes], Sequence[bytes]]:
        now_s = self._now_s()
        return [key for key, stored in entries if 0 < decode_v1ttl(stored).expire_s <= now_s], ()


# --- raw v2 -----------------------------------------------------------------------------------------------------------


class RawStorageV2(RawStorage):
    """API v2: every write, also a deletion, adds a version with a causal timestamp."""

    api_version = ApiVersion.V2
    # The default family also contains values of transactions, which must stay.
    _cleaned = (b"r", b"s")

    def _cf(self, cf: str) -> str:
        if cf:
            raise CfDeprecated(cf)
        return CF_DEFAULT

    def _newest(self, key: bytes) -> bytes | None:
        """Return the stored value of the newest version, which is the first entry with the key's encoding."""
        encoded = memcomparable.encode(key)
        found = self.engine.first(CF_DEFAULT, encoded)
        if found is None or not found[0].startswith(encoded):
            return None
        return found[1]

    def _decode(self, stored: bytes | None) -> bytes | None:
        if stored is None:
            return None
        value, expire_s, is_deleted = decode_v2(stored)
        return None if is_deleted or (expire_s and expire_s <= self._now_s()) else value

    def get(self, key: bytes, cf: str = "") -> bytes | None:
        if cf:
            raise CfDeprecated(cf)
        stored = self._newest(key)
        # In the common case, the value has no expiry and is not deleted.
        if stored is not None and stored[-1:] == b"\x00":
            return stored[:-1]
        return self._decode(stored)

    def batch_get(self, keys: Sequence[bytes], cf: str = "") -> list[tuple[bytes, bytes]]:
        self._cf(cf)
        cursor = self.engine.cursor(CF_DEFAULT)
        pairs = []
        for key in keys:
            encoded = memcomparable.encode(key)
            if cursor.seek(encoded) and cursor.key().startswith(encoded):
                value = self._decode(cursor.value())
                if value is not None:
                    pairs.append((key, value))
        return pairs

    def get_ttl(self, key: bytes, cf: str = "") -> int | None:
        self._cf(cf)
        stored = self._newest(key)
        return None if stored is None else seconds_left(decode_v2(stored).expire_s, self._now_s())

    def _encode(self, value: bytes, ttl_s: int) -> bytes:
        return encode_v2(value, expire_second(ttl_s, int(self._now_s())) if ttl_s else 0)

    def _data_key(self, key: bytes) -> bytes:
        return data_key(memcomparable.encode(key), self._causal_ts())

    def _entries(self, pairs: Sequence[tuple[bytes, bytes]], ttls_s: Sequence[int]) -> list[tuple[bytes, bytes]]:
        """See `RawStorage`. All pairs get one timestamp, so that the last pair of a key counts."""
        encode, encode_key = self._encode, memcomparable.encode
        version = encode_ts(self._causal_ts())
        if any(ttls_s):
            return [
                (encode_key(key) + version, encode(value, ttl_s))
                for (key, value), ttl_s in zip(pairs, ttls_s, strict=True)
            ]
        return [(encode_key(key) + version, value + b"\x00") for key, value in pairs]

    def _first_version(self, stored_key: bytes) -> bytes:
        return stored_key[:-8]

    def _border(self, key: bytes) -> bytes:
        return memcomparable.encode_border(key)

    def _delete_one(self, family: str, key: bytes) -> int:
        return self.engine.put(family, self._data_key(key), TOMBSTONE)

    def _add_delete(self, batch: WriteBatch, family: str, key: bytes) -> None:
        batch.put(family, self._data_key(key), TOMBSTONE)

    def _visible(
        self, family: str, bounds: tuple[bytes, bytes], reverse: bool, key_only: bool
    ) -> Iterator[tuple[bytes, bytes]]:
        pairs = self.engine.scan(family, *bounds, reverse=reverse)
        seen = None
        # Upwards, the newest version of a key comes first.
        for stored_key, stored in _newest_from_below(pairs) if reverse else pairs:
            encoded = stored_key[:-8]
            if encoded != seen:
                seen = encoded
                value = stored[:-1] if stored[-1:] == b"\x00" else self._decode(stored)
                if value is not None:
                    yield encoded, b"" if key_only else value

    def _wire_key(self, key: bytes) -> bytes:
        return wire_key(key)

    def _wire_keys(self, keys: list[bytes]) -> list[bytes]:
        return wire_keys(keys)

    def _garbage(
        self, entries: Sequence[tuple[bytes, bytes]], safe_point: int
    ) -> tuple[Sequence[bytes], Sequence[bytes]]:
        """See `RawStorage`.

        If a key's newest version is a deletion or has expired, it may only be removed together with all older versions,
        which would otherwise become visible again. So the newest version stays if the key may continue after these
        entries.
        """
        garbage: list[bytes] = []
        replaced = b""  # the key whose remaining versions are invisible
        newest: tuple[bytes, ...] = ()  # the stored key of its newest version, if that can be removed too
        safe_suffix = encode_ts(safe_point)
        for stored_key, stored in entries:
            encoded = stored_key[:-8]
            if encoded == replaced:
                garbage.append(stored_key)
                continue
            if newest:
                garbage += newest
                newest = ()
            if stored_key[-8:] >= safe_suffix:
                replaced = encoded
                if stored[-1:] != b"\x00" and self._decode(stored) is None:
                    newest = (stored_key,)
        return garbage, newest


def _newest_from_below(pairs: Iterator[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    """Yield the newest version of each key, which comes last in descending order."""
    last = None
    for pair in pairs:
        if last is not None and last[0][:-8] != pair[0][:-8]:
            yield last
        last = pair
    if last is not None:
        yield last


# --- raw --------------------------------------------------------------------------------------------------------------

_KINDS: Final[dict[ApiVersion, type[RawStorage]]] = {
    ApiVersion.V1: RawStorageV1,
    ApiVersion.V1TTL: RawStorageV1Ttl,
    ApiVersion.V2: RawStorageV2,
}


def open_raw(
    engine: CommandEngine, api_version: ApiVersion, *, now_s: Callable[[], float], causal_ts: Callable[[], int]
) -> RawStorage:
    """Return the raw commands for a store of this mode.

    `now_s()` returns the Unix time in seconds, for TTLs. `causal_ts()` (API v2 only) must return a larger number at
    every call, even after a restart, as PD's timestamps do.
    """
    return _KINDS[api_version](engine, now_s, causal_ts)


# --- raw codec --------------------------------------------------------------------------------------------------------
# The stored form of raw pairs in each API mode, byte for byte as in TiKV.
#
# | mode | key | value |
# |---|---|---|
# | V1 | unchanged | unchanged |
# | V1TTL | unchanged | value, then the Unix second at which it expires as u64 big-endian (0: never) |
# | V2 | memcomparable key, complement of the causal timestamp as u64 big-endian | value, [expiry as u64], flags |
#
# V2's flags: bit 0, there is an expiry; bit 1, the key is deleted. Newer versions of a V2 key sort first. Readers
# ignore expired entries, which are removed later. A V2 key has the form of a transaction's, see `mvcc.keys`.
#
# Source: TiKV components/api_version/src/api_v1ttl.rs, api_v2.rs.

_MAX: Final = 0xFFFFFFFFFFFFFFFF
_HAS_EXPIRY: Final = 1
_IS_DELETED: Final = 2
TOMBSTONE: Final = bytes([_IS_DELETED])
"""The value of a deleted key in API v2."""


class RawValue(NamedTuple):
    """A decoded value. `expire_s` is a Unix second, or 0 if it never expires."""

    value: bytes
    expire_s: int
    is_deleted: bool


def expire_second(ttl_s: int, now_s: int) -> int:
    """Return the Unix second at which an entry written at `now_s` with `ttl_s` expires. 0 means never in both."""
    return min(now_s + ttl_s, _MAX) if ttl_s else 0


def encode_v1ttl(value: bytes, expire_s: int) -> bytes:
    """Encode a value for V1TTL."""
    return value + expire_s.to_bytes(8, "big")


def decode_v1ttl(stored: bytes) -> RawValue:
    """Decode a stored value of V1TTL. Raises StorageError."""
    if len(stored) < 8:
        raise StorageError("damaged raw value: too short for its TTL")
    return RawValue(stored[:-8], int.from_bytes(stored[-8:], "big"), False)


def encode_v2(value: bytes, expire_s: int) -> bytes:
    """Encode a value for V2."""
    if expire_s:
        return value + expire_s.to_bytes(8, "big") + b"\x01"
    return value + b"\x00"


def decode_v2(stored: bytes) -> RawValue:
    """Decode a stored value of V2. Raises StorageError."""
    if not stored:
        raise StorageError("damaged raw value: no flags")
    flags = stored[-1]
    if not flags & _HAS_EXPIRY:
        return RawValue(stored[:-1], 0, bool(flags & _IS_DELETED))
    if len(stored) < 9:
        raise StorageError("damaged raw value: too short for its TTL")
    return RawValue(stored[:-9], int.from_bytes(stored[-9:-1], "big"), bool(flags & _IS_DELETED))
