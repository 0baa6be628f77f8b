"""Conversion of user keys to the keys in requests and at region borders, for each API version.

Three forms of one key:

* *user*: the key that the caller passes.
* *wire*: the key in a request. API v1: the user key. API v2: a mode byte (`r` raw, `x` transactional), the
  keyspace id in three bytes, then the user key.
* *region*: the key that PD and metapb.Region compare with region borders. Raw v1 and v1ttl: the wire key.
  All others: its memcomparable form. The empty border means infinity in every mode and is never encoded.

API v1ttl needs no codec: requests carry version V1 and the store decides (client-go does the same).

Source: client-go internal/apicodec/codec_v1.go and codec_v2.go.
"""

import dataclasses
from typing import Final

from pytikv.codec import memcomparable

MAX_KEY_SIZE: Final = 8192  # TiKV's default storage.max-key-size
ABOVE_ALL: Final = b"\xff" * (MAX_KEY_SIZE + 1)
"""Greater than every key that TiKV accepts. API v1 has no other end for an unbounded range."""

DEFAULT_KEYSPACE_ID: Final = 0
MAX_KEYSPACE_ID: Final = 0xFFFFFF
NULL_KEYSPACE_ID: Final = 0xFFFFFFFF  # kvrpcpb.Context.keyspace_id of a request without a keyspace
_V1: Final = 0  # kvrpcpb.APIVersion
_V2: Final = 2


@dataclasses.dataclass(frozen=True, slots=True)
class KeyCodec:
    """The key encoding of one API version and mode. Create an instance with `raw_v1`, `txn_v1` or `v2`."""

    api_version: int
    keyspace_id: int
    prefix: bytes
    end: bytes
    is_memcomparable: bool

    def for_transactions(self) -> KeyCodec:
        """Return the codec for the transactional keys of the same API version and keyspace."""
        return v2(self.keyspace_id, is_raw=False) if self.prefix else txn_v1()

    def encode_key(self, key: bytes) -> bytes:
        """Return the wire form of a user key."""
        return self.prefix + key if self.prefix else key

    def decode_key(self, key: bytes) -> bytes:
        """Return the user form of a wire key. Raises ValueError for a key of another mode or keyspace."""
        if not self.prefix:
            return key
        if not key.startswith(self.prefix):
            raise ValueError(f"the key is not in keyspace {self.keyspace_id}")
        return key[len(self.prefix) :]

    def encode_range(self, start_key: bytes, end_key: bytes) -> tuple[bytes, bytes]:
        """Return the wire form of a user range. In v2, an unbounded side becomes the border of the keyspace."""
        if not self.prefix:
            return start_key, end_key
        return self.prefix + start_key, self.prefix + end_key if end_key else self.end

    def region_key(self, wire_key: bytes) -> bytes:
        """Return the form of a wire key that is compared with region borders."""
        return memcomparable.encode(wire_key) if self.is_memcomparable else wire_key

    def region_border(self, wire_key: bytes) -> bytes:
        """Like `region_key`, for one side of a range: empty stays empty."""
        return self.region_key(wire_key) if wire_key else b""

    def wire_border(self, border: bytes) -> bytes:
        """Return the wire form of a region border; empty stays empty. Raises ValueError for a malformed border."""
        return memcomparable.decode_border(border) if self.is_memcomparable else border


def prefix_end(prefix: bytes) -> bytes:
    """Return the end of the range of keys that begin with `prefix`, or `b""` if the range has no limit.

    >>> prefix_end(b"a\\xff")
    b'b'
    """
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes((stem[-1] + 1,)) if stem else b""


def key_before(key: bytes) -> bytes:
    """Return the greatest key below a non-empty `key`, or a bound that is above it and below `key`.

    Unless `key` ends with a zero byte, the result is such a bound, and is longer than any key that TiKV accepts.

    >>> key_before(b"b\\x00"), key_before(b"b") == b"a" + ABOVE_ALL
    (b'b', True)
    """
    stem, last = key[:-1], key[-1]
    return stem + bytes((last - 1,)) + ABOVE_ALL if last else stem


def raw_v1() -> KeyCodec:
    """Return the codec for raw keys of API v1 and v1ttl: plain everywhere."""
    return KeyCodec(_V1, NULL_KEYSPACE_ID, b"", b"", False)


def txn_v1() -> KeyCodec:
    """Return the codec for transactional keys of API v1: plain in requests, memcomparable at region borders."""
    return KeyCodec(_V1, NULL_KEYSPACE_ID, b"", b"", True)


def v2(keyspace_id: int, *, is_raw: bool) -> KeyCodec:
    """Return the codec for API v2 in the keyspace `keyspace_id` (0 to 0xFFFFFF).

    >>> v2(1, is_raw=True).encode_key(b"k")
    b'r\\x00\\x00\\x01k'
    """
    if not 0 <= keyspace_id <= MAX_KEYSPACE_ID:
        raise ValueError(f"the keyspace id must be between 0 and {MAX_KEYSPACE_ID}, not {keyspace_id}")
    number = ((b"r" if is_raw else b"x")[0] << 24) | keyspace_id
    return KeyCodec(_V2, keyspace_id, number.to_bytes(4, "big"), (number + 1).to_bytes(4, "big"), True)


def keyspace_ranges(keyspace_id: int) -> list[tuple[bytes, bytes]]:
    """Return the region borders of a keyspace's raw keys, and those of its transactional keys."""
    codecs = [v2(keyspace_id, is_raw=is_raw) for is_raw in (True, False)]
    return [(codec.region_key(codec.prefix), codec.region_key(codec.end)) for codec in codecs]
