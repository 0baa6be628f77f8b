"""The raw commands of API v2, where every write is a new version of its key."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from pytikv.codec import memcomparable
from pytikv.server.engine.interface import CF_DEFAULT, WriteBatch
from pytikv.server.mvcc.keys import data_key, encode_ts, wire_key, wire_keys
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.storage.errors import CfDeprecated
from pytikv.server.storage.raw_codec import TOMBSTONE, decode_v2, encode_v2, expire_second
from pytikv.server.storage.raw_commands import RawStorage, seconds_left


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
        """See `RawStorage.get`."""
        if cf:
            raise CfDeprecated(cf)
        stored = self._newest(key)
        # In the common case, the value has no expiry and is not deleted.
        if stored is not None and stored[-1:] == b"\x00":
            return stored[:-1]
        return self._decode(stored)

    def batch_get(self, keys: Sequence[bytes], cf: str = "") -> list[tuple[bytes, bytes]]:
        """See `RawStorage.batch_get`."""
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
        """See `RawStorage.get_ttl`."""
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
