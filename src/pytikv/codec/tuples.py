"""Encode tuples as bytes that sort like the tuples. Tables and `pytikv.keys` use this form.

A tuple is the concatenation of its parts. Each part is a type code and a body. No encoded part is a prefix of another
one, so tuples compare part by part, and a tuple sorts before its own extensions:

| code | type | body |
|---|---|---|
| 00 | None | empty; `00 ff` inside a nested tuple, because `00` alone ends the tuple |
| 01 | bytes | the bytes with `00` escaped as `00 ff`, then `00` |
| 02 | str | UTF-8, escaped in the same way |
| 05 | tuple | the parts, then `00` |
| 0a | int below -(2**2040 - 1) | number of bytes in 4 bytes, inverted; ones' complement of the magnitude |
| 0b | int of 9 to 255 bytes, negative | number of bytes in 1 byte, inverted; ones' complement of the magnitude |
| 0c-13 | int of 8 to 1 bytes, negative | ones' complement of the magnitude, big-endian |
| 14 | 0 | empty |
| 15-1c | int of 1 to 8 bytes | big-endian |
| 1d | int of 9 to 255 bytes | number of bytes in 1 byte; big-endian |
| 1e | larger int | number of bytes in 4 bytes; big-endian |
| 21 | float | IEEE 754 big-endian; sign bit flipped for positive ones, all bits for negative ones |
| 26, 27 | False, True | empty |
| 30 | UUID | its 16 bytes |
| 40 | datetime | microseconds since 1970 in UTC, 8 bytes, sign bit flipped |
| 41 | date | days since 1970, 4 bytes, sign bit flipped |
| 42 | Decimal | see `_encode_decimal` |
| 43 | time without a zone | microseconds since midnight, 5 bytes |
| 44 | timedelta | microseconds, 9 bytes, sign bit flipped |

Codes below 40 are those of FoundationDB's tuple layer, so its libraries for other languages can read such keys.

A part in *descending* order (`Desc`) begins with fe minus its code, which is always 80 or more, and all bytes of its
body are inverted. Bytes, str and tuples, which normally end with `00`, end with `00 01` before the inversion.
Otherwise, if a None followed, the end would be read as an escaped zero. For the same reason no part begins with ff. The
extensions of a tuple are the range from its bytes to its bytes plus ff.

Equal values have equal bytes: -0.0 is 0.0, `Decimal("1.0")` is `Decimal("1")`, and a datetime is encoded as its instant
(and decoded in UTC). An Enum is encoded as its value. NaN and datetimes without a time zone have no order and raise
InvalidArgument. Types are kept apart: 1, 1.0 and True are three different keys.

Source: FoundationDB design/tuple.md, for the codes below 40.
"""

import decimal
import enum
import operator
import struct
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any, Final

from pytikv.codec.fixed_parts import FIXED_PARTS
from pytikv.errors import InvalidArgument, WrongType

_INVERT: Final = bytes(range(255, -1, -1))
_BYTES, _STR, _NESTED, _ZERO, _FLOAT, _DECIMAL = 1, 2, 5, 0x14, 0x21, 0x42
_SMALL: Final = (b"\x14", *(b"\x15" + bytes((n,)) for n in range(1, 256)))
_POSITIVE: Final = tuple(bytes((_ZERO + size,)) for size in range(9))
_LONGEST: Final = 255
_MAX_DEPTH: Final = 32
_MANY_ROWS: Final = 6
"""From so many tuples on, encoding them column by column is quicker."""
_DESCENDING: Final = 0xFE
_DESCENDING_CODES: Final = tuple(bytes((_DESCENDING - code,)) for code in range(_DESCENDING + 1))
_ENCODED_SIZES: Final = [1 + (bits + 7) // 8 for bits in range(65)]
"""The bytes that a positive int takes with its type code, by its bit length."""
_DESCENDING_ZEROS: Final = [
    int.from_bytes(_DESCENDING_CODES[_ZERO + size - 1] + b"\xff" * (size - 1)) for size in _ENCODED_SIZES
]
"""By bit length: the descending type code and an inverted zero. Subtracting an int from it inverts that int."""
_DAMAGE: Final = (IndexError, struct.error, ArithmeticError, ValueError)
"""Raised while bytes that are no tuple are decoded."""
_LONE_SURROGATES: Final = "a key cannot contain a str with lone surrogates"
_float: Final = struct.Struct(">d")
_int64: Final = struct.Struct(">Q")


class Desc:
    """A part of a key that sorts in descending order: `pack((Desc(5), "x"))`.

    In table declarations and queries, `Desc` wraps a field name instead of a value, as in `order_by(Desc("age"))`.
    """

    __slots__ = ("value",)

    def __init__(self, value: Any) -> None:
        self.value = value

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Desc) and self.value == other.value

    def __hash__(self) -> int:
        return hash((Desc, self.value))

    def __repr__(self) -> str:
        return f"Desc({self.value!r})"


# --- encoding ---------------------------------------------------------------------------------------------------------


def encode(parts: Iterable[Any]) -> bytes:
    """Encode a tuple. Raises WrongType or InvalidArgument for values that cannot be in a key.

    >>> encode((1, "a")).hex()
    '1501026100'
    >>> encode((1, "a")) < encode((1, "b")) < encode((2,)) < encode((Desc(2),)) < encode((Desc(1),))
    True
    """
    out = b""
    for part in parts:
        kind = type(part)
        if kind is int:  # int and str are the most common, so avoid the lookup
            out += _SMALL[part] if 0 <= part < 256 else encode_int(part)
        elif kind is str and "\0" not in part:
            try:
                out += f"\x02{part}\0".encode()
            except UnicodeEncodeError:
                raise InvalidArgument(_LONE_SURROGATES) from None
        elif kind in _ENCODERS:
            out += _ENCODERS[kind](part)
        else:
            out += _encode_part(part, 0)
    return out


def encode_ordered(parts: Iterable[Any], descending: Iterable[bool]) -> bytes:
    """Like `encode`, as if each part whose flag in `descending` is true were wrapped in `Desc`."""
    out = b""
    for part, is_descending in zip(parts, descending):  # noqa: B905 (there may be more flags, and a keyword is slow)
        encoder = _ENCODERS.get(type(part))
        if encoder is None:
            out += _encode_part(Desc(part) if is_descending else part, 0)
        else:
            out += _inverted(encoder(part)) if is_descending else encoder(part)
    return out


def _inverted(ascending: bytes) -> bytes:
    """Return the descending form of an encoded part."""
    return _DESCENDING_CODES[ascending[0]] + ascending[1:].translate(_INVERT)


def _encode_each_descending(parts: Sequence[Any]) -> list[bytes]:
    kinds = set(map(type, parts))
    if kinds == {int} and min(parts) >= 0 and max(parts).bit_length() <= 64:
        bits = list(map(int.bit_length, parts))
        inverted = map(operator.sub, map(_DESCENDING_ZEROS.__getitem__, bits), parts)
        return list(map(int.to_bytes, inverted, map(_ENCODED_SIZES.__getitem__, bits)))
    if kinds <= _ENCODERS.keys():
        return list(map(_inverted, encode_each(parts)))
    return [_encode_part(Desc(part), 0) for part in parts]


def encode_each(parts: Sequence[Any]) -> list[bytes]:
    """Return `encode((part,))` for each of some parts. This is quicker if all have the same class."""
    kinds = set(map(type, parts))
    if kinds == {str} and "".join(parts).isprintable():
        return [f"\x02{part}\0".encode() for part in parts]
    if kinds == {int} and min(parts) == max(parts):
        # In a page of an index, the leading columns often have a single value.
        return [encode_int(parts[0])] * len(parts)
    if len(kinds) == 1 and kinds <= _ENCODERS.keys():
        return list(map(_ENCODERS[kinds.pop()], parts))
    return list(map(encode, zip(parts, strict=True)))


def encode_all(rows: Collection[Sequence[Any]], descending: Sequence[bool] = ()) -> list[bytes]:
    """Return `encode` of each of some tuples of one length, or `encode_ordered` if `descending` is given."""
    if len(rows) < _MANY_ROWS:
        return [encode_ordered(row, descending) for row in rows] if descending else list(map(encode, rows))
    columns = [
        _encode_each_descending(column) if descending and descending[at] else encode_each(column)
        for at, column in enumerate(zip(*rows, strict=True))
    ]
    return list(map(b"".join, zip(*columns, strict=True)))


def _encode_part(part: Any, depth: int, end: bytes = b"\0") -> bytes:
    """Encode a part. `end` terminates a text or a nested tuple."""
    kind = type(part)
    if kind is str or kind is bytes:
        return _encode_text(part, end)
    encoder = _ENCODERS.get(kind)
    if encoder is not None:
        return encoder(part)
    if isinstance(part, Desc):
        if isinstance(part.value, Desc):
            raise InvalidArgument("Desc cannot contain another Desc")
        return _inverted(_encode_part(part.value, depth, b"\0\x01"))
    if isinstance(part, enum.Enum):
        return _encode_part(part.value, depth, end)
    if isinstance(part, tuple):
        return _encode_nested(part, depth + 1, end)
    if isinstance(part, (str, bytes)):
        return _encode_text(part, end)
    for kind, encoder in _ENCODERS.items():  # subclasses, such as IntEnum members or a pandas Timestamp
        if isinstance(part, kind):
            return encoder(part)
    raise WrongType(
        f"a key cannot contain a value of type {type(part).__name__}, only None, bool, int, float, str, bytes, UUID, "
        "date, datetime with a time zone, time, timedelta, Decimal, Enum, and tuples of these"
    )


def _encode_nested(part: tuple[Any, ...], depth: int, end: bytes) -> bytes:
    if depth > _MAX_DEPTH:
        raise InvalidArgument(f"tuples in a key can be nested at most {_MAX_DEPTH} deep")
    inner = b"".join(b"\0\xff" if one is None else _encode_part(one, depth, end) for one in part)
    return b"\x05" + inner + end


def _encode_text(part: str | bytes, end: bytes) -> bytes:
    if isinstance(part, bytes):
        return b"\x01" + part.replace(b"\0", b"\0\xff") + end
    try:
        return b"\x02" + part.encode().replace(b"\0", b"\0\xff") + end
    except UnicodeEncodeError:
        raise InvalidArgument(_LONE_SURROGATES) from None


def encode_int(part: int) -> bytes:
    """Return the same as `encode((part,))` for an int."""
    if 0 <= part < 256:
        return _SMALL[part]
    size = (part.bit_length() + 7) // 8
    if part > 0:
        body = part.to_bytes(size)
        if size <= 8:
            return _POSITIVE[size] + body
        if size <= _LONGEST:
            return b"\x1d" + bytes((size,)) + body
        return b"\x1e" + size.to_bytes(4, "big") + body
    # A negative number sorts lower the larger it is, so its bytes and its size are inverted.
    body = (part + (1 << 8 * size) - 1).to_bytes(size, "big")
    if size <= 8:
        return bytes((_ZERO - size,)) + body
    if size <= _LONGEST:
        return b"\x0b" + bytes((size ^ 0xFF,)) + body
    return b"\x0a" + (size ^ 0xFFFFFFFF).to_bytes(4, "big") + body


def _encode_float(part: float) -> bytes:
    if part != part:
        raise InvalidArgument("a key cannot contain NaN, which has no order")
    # Adding zero turns -0.0 into 0.0.
    bits = int.from_bytes(_float.pack(part + 0.0), "big")
    if bits >> 63:
        # The bits of a negative number grow as the number falls.
        return b"\x21" + _int64.pack(bits ^ 0xFFFFFFFFFFFFFFFF)
    return b"\x21" + _int64.pack(bits ^ (1 << 63))


def _encode_decimal(part: decimal.Decimal) -> bytes:
    """Encode the sign, exponent and digits of a number.

    The sign is 00 for minus infinity, 01 negative, 02 zero, 03 positive, 04 infinity. For 0.d1d2d3... * 10**e follow
    `e`, encoded as an int part, and each digit plus one as a byte, without trailing zeros, and `00`. For a negative
    number these bytes are inverted.
    """
    if part.is_nan():
        raise InvalidArgument("a key cannot contain NaN, which has no order")
    if part.is_infinite():
        if part < 0:
            return b"\x42\x00"
        return b"\x42\x04"
    if not part:
        return b"\x42\x02"
    sign, digits, exponent = part.as_tuple()
    assert isinstance(exponent, int)
    kept = bytes(digits).lstrip(b"\0")
    exponent += len(kept)
    body = encode_int(exponent) + bytes(digit + 1 for digit in kept.rstrip(b"\0")) + b"\0"
    if sign:
        return b"\x42\x01" + body.translate(_INVERT)
    return b"\x42\x03" + body


_ENCODERS: Final[dict[type, Callable[[Any], bytes]]] = {
    type(None): lambda _: b"\0",
    bool: lambda part: b"\x27" if part else b"\x26",
    int: encode_int,
    float: _encode_float,
    decimal.Decimal: _encode_decimal,
    **{cls: part.write for cls, part in FIXED_PARTS.items()},
}


# --- decoding ---------------------------------------------------------------------------------------------------------


def decode(data: bytes, at: int = 0) -> tuple[Any, ...]:
    """Decode the tuple that begins at `at`. Parts in descending order are returned as `Desc`. Raises InvalidArgument.

    >>> decode(encode((1, "a", None, (b"x", Desc(2.5)))))
    (1, 'a', None, (b'x', Desc(2.5)))
    """
    parts = []
    try:
        while at < len(data):
            # Positive ints, such as ids, are the most common parts.
            if (end := at + _INT_SIZES.get(data[at], 0)) > at and end <= len(data):
                part, at = int.from_bytes(data[at + 1 : end]), end
            else:
                part, at = _decode_part(data, at, 0)
            parts.append(part)
    except _DAMAGE as error:
        raise _not_a_tuple(at, error) from error
    return tuple(parts)


def decode_first(data: bytes, count: int) -> tuple[list[Any], bytes]:
    """Decode the first parts of a tuple. Return them and the bytes that follow. Raises InvalidArgument."""
    parts, at = [], 0
    try:
        for _ in range(count):
            part, at = _decode_part(data, at, 0)
            parts.append(part)
    except _DAMAGE as error:
        raise _not_a_tuple(at, error) from error
    return parts, data[at:]


def part_ends(data: bytes) -> list[int]:
    """Return where each part of an encoded tuple ends. Raises InvalidArgument."""
    ends, at = [], 0
    try:
        while at < len(data):
            ends.append(at := _decode_part(data, at, 0)[1])
    except _DAMAGE as error:
        raise _not_a_tuple(at, error) from error
    return ends


class _UnknownCode(ValueError):
    """A part begins with a type code that the format does not have."""


def _not_a_tuple(at: int, error: Exception) -> InvalidArgument:
    problem = "has an unknown type code" if isinstance(error, _UnknownCode) else "is incomplete or damaged"
    return InvalidArgument(f"the bytes are not an encoded tuple: the part at byte {at} {problem}")


def _decode_part(data: bytes, at: int, depth: int, end: bytes = b"\0") -> tuple[Any, int]:
    """Decode the part at `at`. Return it and its end."""
    code = data[at]
    at += 1
    if 0x80 <= code <= _DESCENDING:
        # Inverted, the rest is an ascending part, except for the end of texts and tuples.
        ascending = bytes((_DESCENDING - code,)) + data[at:].translate(_INVERT)
        value, size = _decode_part(ascending, 0, depth, b"\0\x01")
        return Desc(value), at - 1 + size
    if 0x0A <= code <= 0x1E:
        return _decode_int(code, data, at)
    if code in (_BYTES, _STR):
        body, at = _take_text(data, at, end)
        if code == _BYTES:
            return body, at
        return body.decode(), at
    if code == _NESTED:
        return _decode_nested(data, at, depth + 1, end)
    if code == _DECIMAL:
        return _decode_decimal(data, at)
    if code in _CONSTANTS:
        return _CONSTANTS[code], at
    if code not in _FIXED:
        raise _UnknownCode(f"unknown type code {code:02x}")
    size, decoder = _FIXED[code]
    return decoder(_take(data, at, size)), at + size


def _take(data: bytes, at: int, size: int) -> bytes:
    if at + size > len(data):
        raise IndexError
    return data[at : at + size]


def _take_text(data: bytes, at: int, end: bytes) -> tuple[bytes, int]:
    stop = data.index(b"\0", at)
    while data[stop + 1 : stop + 2] == b"\xff":
        stop = data.index(b"\0", stop + 2)
    return data[at:stop].replace(b"\0\xff", b"\0"), _past(data, stop, end)


def _past(data: bytes, at: int, end: bytes) -> int:
    if not data.startswith(end, at):
        raise ValueError("a string or tuple is not terminated")
    return at + len(end)


def _decode_nested(data: bytes, at: int, depth: int, end: bytes) -> tuple[Any, int]:
    if depth > _MAX_DEPTH:
        raise ValueError("tuples are nested too deep")
    parts: list[Any] = []
    while True:
        if data[at] == 0:
            if data[at + 1 : at + 2] != b"\xff":
                return tuple(parts), _past(data, at, end)
            parts.append(None)
            at += 2
            continue
        part, at = _decode_part(data, at, depth, end)
        parts.append(part)


def _decode_int(code: int, data: bytes, at: int) -> tuple[int, int]:
    if code in (0x0A, 0x1E):
        size, at = int.from_bytes(_take(data, at, 4), "big"), at + 4
        if code < _ZERO:
            size ^= 0xFFFFFFFF
    elif code in (0x0B, 0x1D):
        size, at = data[at], at + 1
        if code < _ZERO:
            size ^= 0xFF
    else:
        size = abs(code - _ZERO)
    number = int.from_bytes(_take(data, at, size), "big")
    if code < _ZERO:
        number -= (1 << 8 * size) - 1
    return number, at + size


def _decode_float(body: bytes) -> float:
    bits = int.from_bytes(body, "big")
    # In a key, the first bit is set for positive numbers.
    if bits >> 63:
        bits ^= 1 << 63
    else:
        bits ^= 0xFFFFFFFFFFFFFFFF
    return float(_float.unpack(_int64.pack(bits))[0])


def _decode_decimal(data: bytes, at: int) -> tuple[decimal.Decimal, int]:
    sign = data[at]
    at += 1
    if sign in _DECIMAL_CONSTANTS:
        return _DECIMAL_CONSTANTS[sign], at
    if sign not in (1, 3):
        raise ValueError("a Decimal has an unknown sign")
    body = data[at:]
    if sign == 1:
        body = body.translate(_INVERT)
    exponent, start = _decode_int(body[0], body, 1)
    end = body.index(b"\0", start)
    digits = tuple(byte - 1 for byte in body[start:end])
    return decimal.Decimal((int(sign == 1), digits, exponent - len(digits))), at + end + 1


_CONSTANTS: Final = {0x00: None, 0x26: False, 0x27: True}
_DECIMAL_CONSTANTS: Final = {
    0: decimal.Decimal("-Infinity"),
    2: decimal.Decimal(0),
    4: decimal.Decimal("Infinity"),
}
_FIXED: Final[dict[int, tuple[int, Callable[[bytes], Any]]]] = {
    _FLOAT: (8, _decode_float),
    **{part.code: (part.size, part.read) for part in FIXED_PARTS.values()},
}
_BODY_SIZES: Final = (
    dict.fromkeys(_CONSTANTS, 0)
    | {code: abs(code - _ZERO) for code in range(_ZERO - 8, _ZERO + 9)}
    | {code: size for code, (size, _) in _FIXED.items()}
)
_INT_SIZES: Final = {_ZERO + size: 1 + size for size in range(9)}
PART_SIZES: Final = {first: 1 + size for code, size in _BODY_SIZES.items() for first in (code, _DESCENDING - code)}
"""The length of each part of a fixed size by its first byte, in either order."""


def prefix_range(prefix: bytes) -> tuple[bytes, bytes]:
    """Return the range of all tuples that begin with the parts encoded in `prefix`, including that tuple itself."""
    return prefix, prefix + b"\xff"
