"""Fast encoding of KvGet requests and decoding of their responses, without protobuf objects.

Works like `codec.hot_raw`. A store appends execution details (`exec_details_v2`) to a response; up to `_DETAILS_MAX`
bytes of them are skipped. Any other unexpected field gives UNUSUAL.
Field numbers: kvproto's GetRequest, GetResponse.
"""

from functools import lru_cache
from typing import Final

from pytikv.codec.envelope import varint
from pytikv.codec.hot_raw import KEY_HEADS, UNUSUAL, Unusual, read_length

_VALUE: Final = 0x1A  # field 3, bytes
_NOT_FOUND: Final = b"\x20\x01"  # field 4, true
_DETAILS: Final = 0x32  # field 6, a message
_NEED_COMMIT_TS: Final = b"\x20\x01"  # field 4, true
_DETAILS_MAX: Final = 4096
_LOW_BITS: Final = 28
"""Four bytes of a varint. The bits of a timestamp above these change only once a second."""
_LOW_PART: Final = 1 << _LOW_BITS
_high_part: Final = lru_cache(maxsize=16)(varint)


@lru_cache(maxsize=256)
def _version(version: int) -> bytes:
    # Field 3. Cached, because all reads of a transaction use one version.
    if version < _LOW_PART:
        return b"\x18" + varint(version) if version else b""
    low = version & (_LOW_PART - 1)
    head = (0x18, low & 127 | 128, low >> 7 & 127 | 128, low >> 14 & 127 | 128, low >> 21 | 128)
    return bytes(head) + _high_part(version >> _LOW_BITS)


def encode_get(key: bytes, version: int, need_commit_ts: bool = False) -> bytes:
    """Return a GetRequest without its context."""
    size = len(key)
    head = KEY_HEADS[size] if size < 512 else b"\x12" + varint(size)
    body = head + key + _version(version)
    return body + _NEED_COMMIT_TS if need_commit_ts else body


def decode_get(data: bytes) -> bytes | Unusual | None:
    """Decode a GetResponse: return the value, None if the key does not exist, or UNUSUAL."""
    size = len(data)
    # A short value is the usual case, and often nothing follows it.
    if size > 1 and data[0] == _VALUE and data[1] < 0x80:
        stop = data[1] + 2
        rest = size - stop
        if not rest or (2 < rest < 130 and data[stop] == _DETAILS and data[stop + 1] == rest - 2):
            return data[2:stop]
        if _is_details(data, stop):
            return data[2:stop]
        return UNUSUAL
    return _decode_get(data)


def _decode_get(data: bytes) -> bytes | Unusual | None:
    value: bytes | None = b""  # a response with neither `value` nor `not_found` means an empty value
    stop = 0
    if data.startswith(_NOT_FOUND):
        value, stop = None, 2
    elif data and data[0] == _VALUE:
        length, start = read_length(data, 1)
        stop = start + length
        value = data[start:stop]
    if stop == len(data) or _is_details(data, stop):
        return value
    return UNUSUAL


def _is_details(data: bytes, pos: int) -> bool:
    """Return whether the rest of the response, from `pos` on, is exactly the execution details."""
    if len(data) - pos > _DETAILS_MAX or pos >= len(data) or data[pos] != _DETAILS:
        return False
    length, start = read_length(data, pos + 1)
    return start + length == len(data)
