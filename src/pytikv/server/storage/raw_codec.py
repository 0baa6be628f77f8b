"""The stored form of raw pairs in each API mode, byte for byte as in TiKV.

| mode | key | value |
|---|---|---|
| V1 | unchanged | unchanged |
| V1TTL | unchanged | value, then the Unix second at which it expires as u64 big-endian (0: never) |
| V2 | memcomparable key, complement of the causal timestamp as u64 big-endian | value, [expiry as u64], flags |

V2's flags: bit 0, there is an expiry; bit 1, the key is deleted. Newer versions of a V2 key sort first. Readers ignore
expired entries, which are removed later. A V2 key has the form of a transaction's, see `mvcc.keys`.

Source: TiKV components/api_version/src/api_v1ttl.rs, api_v2.rs.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from pytikv.errors import StorageError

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
