"""Fast encoding of raw requests and decoding of their responses, without protobuf objects.

A request is the serialized `Context` as field 1, which callers cache (`context_field`), followed by the other fields,
which the functions here encode to the same bytes as protobuf. Field numbers: kvproto's RawGetRequest, RawPutRequest,
RawDeleteRequest, RawBatchPutRequest, KvPair, and the responses.

The pairs of a batch are encoded by loops that run in C. `codec.columns` decodes pairs.

Decoders handle the responses of a healthy store. For everything else (a region error, an error text, unknown fields,
another order of fields) they return UNUSUAL, and the caller parses the message with protobuf. They never raise.
"""

import enum
from collections.abc import Sequence
from functools import lru_cache
from itertools import chain
from typing import Final

from pytikv.codec.envelope import varint as varint


class Unusual(enum.Enum):
    """The type of `UNUSUAL`."""

    UNUSUAL = "unusual"


UNUSUAL: Final = Unusual.UNUSUAL
"""Returned by a decoder for a response that the caller must parse with protobuf."""

_NOT_FOUND = b"\x20\x01"  # field 4, true
_VALUE = 0x1A  # field 3, bytes


def read_length(data: bytes, pos: int) -> tuple[int, int]:
    """Read a varint; return it and the position after it. A truncated or overlong one gives 2^64."""
    number = shift = 0
    for at in range(pos, min(pos + 5, len(data))):
        byte = data[at]
        number |= (byte & 0x7F) << shift
        if byte < 0x80:
            return number, at + 1
        shift += 7
    return 1 << 64, pos


# Tag and length of a key (field 2) and of a value (field 3) of up to 511 bytes.
KEY_HEADS = [b""] + [b"\x12" + varint(size) for size in range(1, 512)]
_VALUE_HEAD = [b""] + [b"\x1a" + varint(size) for size in range(1, 512)]


def _head(table: list[bytes], tag: bytes, size: int) -> bytes:
    return table[size] if size < 512 else tag + varint(size)


def context_field(context: bytes) -> bytes:
    """Return a serialized `Context` as the first field of a request."""
    return b"\x0a" + varint(len(context)) + context


def encode_get(key: bytes, cf: bytes = b"") -> bytes:
    """Return a RawGetRequest without its context."""
    size = len(key)
    body = (KEY_HEADS[size] if size < 512 else _head(KEY_HEADS, b"\x12", size)) + key
    return body + b"\x1a" + varint(len(cf)) + cf if cf else body


def encode_put(key: bytes, value: bytes, ttl: int = 0, for_cas: bool = False, cf: bytes = b"") -> bytes:
    """Return a RawPutRequest without its context. `ttl` in seconds; 0 means no expiry."""
    body = _head(KEY_HEADS, b"\x12", len(key)) + key + _head(_VALUE_HEAD, b"\x1a", len(value)) + value
    if cf:
        body += b"\x22" + varint(len(cf)) + cf
    if ttl:
        body += b"\x28" + varint(ttl)
    return body + b"\x30\x01" if for_cas else body


def encode_delete(key: bytes, for_cas: bool = False, cf: bytes = b"") -> bytes:
    """Return a RawDeleteRequest without its context."""
    # It begins with the same fields as a RawGetRequest.
    body = encode_get(key, cf)
    return body + b"\x20\x01" if for_cas else body


@lru_cache(maxsize=1024)
def _pair_head(key_size: int, value_size: int) -> bytes:
    """Return the bytes before the key of a pair in a list of pairs (field 2)."""
    key_head, value_head = _head(KEY_HEADS, b"\x12", key_size), _value_head(value_size)
    return b"\x12" + varint(len(key_head) + key_size + len(value_head) + value_size) + key_head


@lru_cache(maxsize=1024)
def _value_head(size: int) -> bytes:
    return _head(_VALUE_HEAD, b"\x1a", size)


def encode_pairs(keys: Sequence[bytes], values: Sequence[bytes]) -> bytes:
    """Return the `pairs` field of a RawBatchPutRequest. `keys` and `values` must have the same length."""
    key_sizes, value_sizes = list(map(len, keys)), list(map(len, values))
    heads = map(_pair_head, key_sizes, value_sizes)
    return b"".join(chain.from_iterable(zip(heads, keys, map(_value_head, value_sizes), values, strict=True)))


def encode_found(value: bytes | None) -> bytes:
    """Return the RawGetResponse or GetResponse for a value, or for a key that does not exist."""
    if value is None:
        return _NOT_FOUND
    return _value_head(len(value)) + value


def decode_get(data: bytes) -> bytes | Unusual | None:
    """Decode a RawGetResponse: return the value, None if the key does not exist, or UNUSUAL."""
    if not data:
        # A response with neither `value` nor `not_found` means an empty value.
        return b""
    if data[0] != _VALUE:
        return None if data == _NOT_FOUND else UNUSUAL
    size = len(data)
    if size < 2:
        return UNUSUAL
    length = data[1]
    if length < 0x80:
        return data[2:] if size == length + 2 else UNUSUAL
    length, start = read_length(data, 1)
    return data[start:] if start + length == size else UNUSUAL
