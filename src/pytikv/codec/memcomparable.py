"""The order-preserving encoding of byte strings that TiKV uses for transactional keys and region borders.

The input is cut into groups of 8 bytes; each is padded with zeros and followed by one marker byte, 0xFF minus the
number of padding bytes. An input whose length is a multiple of 8 ends with a group of eight zeros and 0xF7. Comparing
encodings byte by byte compares the inputs, and no encoding is a prefix of another.

The *empty border* of a region means infinity, not the empty key: `encode_border` and `decode_border` leave an empty
border unchanged.

Source: tikv components/codec/src/byte.rs (MemComparableByteCodec), client-go util/codec/bytes.go.
"""

import struct
from collections.abc import Iterable

_GROUP = 8
_TS_BYTES = 8
_PADDING = [b"\x00" * n + bytes([0xFF - n]) for n in range(_GROUP + 1)]
_SHORT = 64
# For each size below `_SHORT`: a function that cuts the input into groups, and what follows the last one.
_FORMS = [
    (struct.Struct("8s" * (size // _GROUP) + f"{size % _GROUP}s").unpack, _PADDING[_GROUP - size % _GROUP])
    for size in range(_SHORT)
]


def encode(data: bytes) -> bytes:
    """Encode `data`: n bytes in, (n // 8 + 1) * 9 out. Every byte string has an encoding.

    >>> encode(b"abc").hex()
    '6162630000000000fa'
    """
    size = len(data)
    if size < _SHORT:
        cut, end = _FORMS[size]
        return b"\xff".join(cut(data)) + end
    # Copy the first bytes of all full groups at once, then the second ones, and so on. The last group may be empty.
    full = size - size % _GROUP
    groups = bytearray(b"\xff") * (full + full // _GROUP)
    for at in range(_GROUP):
        groups[at :: _GROUP + 1] = data[at:full:_GROUP]
    return b"".join((groups, data[full:], _PADDING[_GROUP - size % _GROUP]))


def encode_all(prefix: bytes, keys: Iterable[bytes]) -> list[bytes]:
    """Return `encode(prefix + key)` for each of `keys`, but faster."""
    encodings, join = [], b"\xff".join
    for key in keys:
        data = prefix + key
        if (size := len(data)) < _SHORT:
            cut, end = _FORMS[size]
            encodings.append(join(cut(data)) + end)
        else:
            encodings.append(encode(data))
    return encodings


def decode(data: bytes) -> tuple[bytes, bytes]:
    """Decode one encoding at the start of `data`; return the bytes and what follows it.

    Raises ValueError when `data` does not begin with an encoding.
    """
    markers = data[_GROUP :: _GROUP + 1]
    from_last = markers.lstrip(b"\xff")
    if not from_last:
        raise ValueError("the memcomparable key is truncated")
    # This is the position of the last group's marker.
    end = (len(markers) - len(from_last)) * (_GROUP + 1) + _GROUP
    padding = 0xFF - from_last[0]
    if padding > _GROUP or data[end - padding : end].strip(b"\x00"):
        raise ValueError("the memcomparable key has wrong padding")
    plain = bytearray(data[: end - padding])
    del plain[_GROUP :: _GROUP + 1]
    return bytes(plain), data[end + 1 :]


def decode_all(encodings: list[bytes]) -> list[bytes] | None:
    """Decode many encodings at once. Return None if one of them is not exactly an encoding."""
    data = bytearray().join(encodings)
    shapes = [(len(one), one[-1]) for one in encodings if one]
    markers = data[_GROUP :: _GROUP + 1]
    if len(shapes) != len(encodings) or len(markers) - markers.count(0xFF) != len(encodings):
        return None
    formats: dict[tuple[int, int], str] = {}
    for size, marker in set(shapes):
        groups, padding = size // (_GROUP + 1), 0xFF - marker
        if size % (_GROUP + 1) or not 0 < padding <= _GROUP:
            return None
        # The padding is unpacked only to be checked.
        formats[size, marker] = f"{groups * _GROUP - padding}s{padding}s"
    del data[_GROUP :: _GROUP + 1]
    parts = struct.Struct("".join(map(formats.__getitem__, shapes))).unpack(data)
    return None if b"".join(parts[1::2]).strip(b"\x00") else list(parts[::2])


def round_up(border: bytes) -> bytes:
    """Return the smallest byte string whose encoding is not below `border`, which may be any bytes.

    >>> round_up(encode(b"abc")), round_up(b"cache/00042")
    (b'abc', b'cache/00')
    """
    key, rest = b"", border
    while rest[_GROUP : _GROUP + 1] == b"\xff":
        key, rest = key + rest[:_GROUP], rest[_GROUP + 1 :]
    key += rest[:_GROUP].rstrip(b"\x00")
    # Trailing zeros only raise the marker of the last group, so at most eight are needed.
    while encode(key) < border:
        key += b"\x00"
    return key


def encode_border(key: bytes) -> bytes:
    """Encode a region border; the empty border (infinity) stays empty."""
    return encode(key) if key else b""


def decode_border(key: bytes) -> bytes:
    """Decode a region border; the empty border (infinity) stays empty. Raises ValueError on other bytes."""
    if not key:
        return b""
    decoded, rest = decode(key)
    if rest:
        raise ValueError("a region border has bytes after its encoding")
    return decoded


def is_version(stored: bytes) -> bool:
    """Return True if a stored key has the form of an MVCC key: encoded, and followed by a timestamp."""
    try:
        return len(decode(stored)[1]) == _TS_BYTES
    except ValueError:
        return False
