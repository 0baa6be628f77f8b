"""The raw commands of API v1, with and without TTL."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from pytikv.server.engine.interface import CF_DEFAULT, CF_LOCK, CF_WRITE, CommandEngine
from pytikv.server.storage.api_version import ApiVersion
from pytikv.server.storage.errors import InvalidCf, TtlNotEnabled
from pytikv.server.storage.raw_codec import decode_v1ttl, encode_v1ttl, expire_second
from pytikv.server.storage.raw_commands import RawStorage, seconds_left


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
        """See `RawStorage.batch_get`."""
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
        """See `RawStorage.get`."""
        return self._decode(super().get(key, cf))

    def batch_get(self, keys: Sequence[bytes], cf: str = "") -> list[tuple[bytes, bytes]]:
        """See `RawStorage.batch_get`."""
        values = map(self._decode, self.engine.multi_get(self._cf(cf), keys))
        return [(key, value) for key, value in zip(keys, values, strict=True) if value is not None]

    def get_ttl(self, key: bytes, cf: str = "") -> int | None:
        """See `RawStorage.get_ttl`."""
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
