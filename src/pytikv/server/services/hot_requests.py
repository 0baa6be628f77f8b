"""Fast decoding and encoding, without protobuf objects, of the most frequent requests: RawGet, RawPut and KvGet.

The decoders handle the layout that clients send: fields in order, the context first. For everything else (no context,
unknown fields, malformed bytes) they return None, and the caller uses protobuf.
"""

from __future__ import annotations

import functools

from pytikv.codec.envelope import EnvelopeError, read_varint

NOT_FOUND = b"\x20\x01"
"""The response for a missing key, in RawGetResponse and GetResponse."""

_CONTEXT = 0x0A
_KEY = 0x12
_VERSION = 0x18
_FIELD_3 = 0x1A
_FIELD_4 = 0x22


def _context_and_key(data: bytes) -> tuple[bytes, bytes, int]:
    """Return context and key, and the position after them. Raises IndexError or EnvelopeError for another layout."""
    if data[0] != _CONTEXT:
        raise IndexError
    size, pos = data[1], 2
    if size > 127:
        size, pos = read_varint(data, 1, len(data))
    end = pos + size
    if data[end] != _KEY:
        raise IndexError
    context = data[pos:end]
    size, pos = data[end + 1], end + 2
    if size > 127:
        size, pos = read_varint(data, end + 1, len(data))
    end = pos + size
    return context, data[pos:end], end


def split_get(data: bytes) -> tuple[bytes, bytes, bytes] | None:
    """Return context, key and column family of a RawGetRequest."""
    try:
        context, key, end = _context_and_key(data)
        if end == len(data):
            return context, key, b""
        if data[end] != _FIELD_3:
            return None
        size, pos = read_varint(data, end + 1, len(data))
        return (context, key, data[pos:]) if pos + size == len(data) else None
    except (IndexError, EnvelopeError):
        return None


def split_kv_get(data: bytes) -> tuple[bytes, bytes, int] | None:
    """Return context, key and version of a GetRequest that does not ask for the commit_ts."""
    try:
        context, key, end = _context_and_key(data)
        if data[end] != _VERSION:
            return None
        version = _whole_varint(data[end + 1 :])
        return None if version is None else (context, key, version)
    except (IndexError, EnvelopeError):
        return None


# The cache works because a snapshot reads all of its keys with one timestamp.
@functools.lru_cache(maxsize=1024)
def _whole_varint(data: bytes) -> int | None:
    """Decode a varint that fills `data`. Return None if it does not fill `data`. Raises EnvelopeError."""
    number, end = read_varint(data, 0, len(data))
    return number if end == len(data) else None


def split_put(data: bytes) -> tuple[bytes, bytes, bytes, bytes] | None:
    """Return context, key, value and column family of a RawPutRequest without TTL and `for_cas`."""
    try:
        context, key, end = _context_and_key(data)
        if end == len(data):
            return context, key, b"", b""
        value = b""
        if data[end] == _FIELD_3:
            size, pos = read_varint(data, end + 1, len(data))
            end = pos + size
            value = data[pos:end]
            if end == len(data):
                return context, key, value, b""
        if data[end] != _FIELD_4:
            return None
        size, pos = read_varint(data, end + 1, len(data))
        return (context, key, value, data[pos:]) if pos + size == len(data) else None
    except (IndexError, EnvelopeError):
        return None
