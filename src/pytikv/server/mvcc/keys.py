"""Keys in the column families: an encoded key (``lock``), or one followed by a timestamp (``write``, ``default``).

An *encoded key* is the memcomparable form of the wire key. A timestamp is stored as the eight big-endian bytes of its
complement, so that newer versions sort first: seeking `data_key(key, ts)` finds the newest version at or below `ts`. No
encoded key is a prefix of another, so all bytes before the last eight are the key. TiKV also puts the byte ``z`` before
each key on disk, which no protocol shows; that byte is omitted here.

Source: TiKV components/txn_types/src/types.rs (Key).
"""

import struct
from typing import Final

from pytikv.codec import memcomparable
from pytikv.errors import StorageError, format_key

TS_MAX: Final = (1 << 64) - 1
TS_BYTES: Final = 8
_pack = struct.Struct(">Q").pack


def encode_ts(ts: int) -> bytes:
    """Return the eight bytes of a timestamp; newer timestamps sort first."""
    return _pack(TS_MAX - ts)


def data_key(key: bytes, ts: int) -> bytes:
    """Return the key of one version: with its commit_ts in ``write``, with its start_ts in ``default``."""
    return key + _pack(TS_MAX - ts)


def split_data_key(stored: bytes) -> tuple[bytes, int]:
    """Split a version's key into the encoded key and the timestamp. Raises StorageError if it is too short."""
    if len(stored) < TS_BYTES:
        raise StorageError(f"damaged key {format_key(stored)}: too short to hold a timestamp")
    return stored[:-TS_BYTES], TS_MAX - int.from_bytes(stored[-TS_BYTES:], "big")


def wire_keys(keys: list[bytes]) -> list[bytes]:
    """Like `wire_key` for each key, but quicker."""
    return memcomparable.decode_all(keys) or [wire_key(key) for key in keys]


def wire_key(key: bytes) -> bytes:
    """Decode an encoded key. Raises StorageError if it is malformed."""
    try:
        decoded, rest = memcomparable.decode(key)
    except ValueError as error:
        raise StorageError(f"damaged key {format_key(key)}: {error}") from error
    if rest:
        raise StorageError(f"damaged key {format_key(key)}: {len(rest)} extra bytes at its end")
    return decoded
