"""Take a page of encoded tuples apart, column by column. `tuples` describes the encoding.

One regular expression cuts the whole page, which takes a fraction of the time of a loop over its bytes.
"""

import functools
import operator
import re
from collections.abc import Sequence
from typing import Any, Final

from pytikv.codec.tuples import PART_SIZES, Desc, decode, part_ends
from pytikv.errors import InvalidArgument

Pieces = tuple[tuple[int, int], ...]
"""Half-open ranges of part numbers, such as `((0, 1), (2, 4))`. They ascend and do not overlap."""

_END: Final = b"\x7f"
"""Follows each tuple of a page. No part begins with this byte."""
_EXPONENT: Final = rb"(?:[\x14\xeb]|[\x13\x15\xea\xec].)"
_LONG_INTS: Final = range(9, 17)
"""Sizes of ints that begin with their length, up to those of UUIDs and IPv6 addresses."""
_VARIABLE_PARTS: Final = (
    rb"[\x01\x02][^\0]*(?:\0\xff[^\0]*)+\0",  # a text with zero bytes
    rb"[\xfc\xfd][^\xff]*(?:\xff\0[^\xff]*)*\xff\xfe",  # a descending text
    # A long int, positive and ascending or negative and descending. The other two have the length inverted.
    rb"[\x1d\xf3](?:%s)" % b"|".join(rb"\x%02x.{%d}" % (size, size) for size in _LONG_INTS),
    rb"[\x0b\xe1](?:%s)" % b"|".join(rb"\x%02x.{%d}" % (size ^ 0xFF, size) for size in _LONG_INTS),
    rb"\x42[\0\x02\x04]|\xbc[\xff\xfd\xfb]",  # a Decimal that is zero or infinite
    rb"(?:\x42\x03|\xbc\xfe)%s[^\0]*\0" % _EXPONENT,  # a Decimal with plain digits
    rb"(?:\x42\x01|\xbc\xfc)%s[^\xff]*\xff" % _EXPONENT,  # and with inverted ones
)
_body: Final = operator.itemgetter(slice(1, None))


def cut(tuples: Sequence[bytes], start: int, count: int, pieces: Pieces) -> list[Sequence[bytes]]:
    """Split encoded `tuples` into one column of bytes for each of `pieces`. Raises InvalidArgument.

    Each tuple begins at the byte offset `start`, and has `count` parts.
    """
    # For each tuple, `split` returns the gap before it, its pieces, and None as the rest of the page.
    found, step = _pattern(start, count, pieces).split(_END.join(tuples) + _END), len(pieces) + 2
    if len(found) == len(tuples) * step + 1 and found[-2] is None:
        return [found[at::step] for at in range(1, step - 1)]
    return list(zip(*(_cut_one(data[start:], count, pieces) for data in tuples), strict=True))


def _cut_one(data: bytes, count: int, pieces: Pieces) -> list[bytes]:
    bounds = [0, *part_ends(data)]
    if len(bounds) != count + 1:
        raise InvalidArgument(f"the tuple has {len(bounds) - 1} parts instead of {count}")
    return [data[bounds[first] : bounds[end]] for first, end in pieces]


@functools.lru_cache(256)
def _pattern(start: int, count: int, pieces: Pieces) -> re.Pattern[bytes]:
    """Return a pattern that matches one tuple, or else the rest of the page.

    It does not know nested tuples, ints of more than 16 bytes, and Decimals with exponents beyond 255.
    """
    parts = [_any_part()] * count
    for first, end in pieces:
        parts[first] = b"(" + parts[first]
        parts[end - 1] += b")"
    return re.compile(b".{%d}%s%s|(.+)" % (start, b"".join(parts), _END), re.DOTALL)


def _any_part() -> bytes:
    """Return a regular expression that matches one encoded part of a tuple. The common types come first."""
    codes: dict[int, bytes] = dict.fromkeys((2, 3, 4, 5, 9), b"")
    for code, size in PART_SIZES.items():
        codes[size] = codes.get(size, b"") + b"\\x%02x" % code
    fixed = [b"[%s]%s" % (listed, b"." * (size - 1)) for size, listed in codes.items()]
    return b"(?:%s)" % b"|".join([rb"[\x01\x02][^\0]*\0", *fixed, *_VARIABLE_PARTS])


def decode_column(parts: Sequence[bytes]) -> list[Any]:
    """Decode a column of single parts that `cut` returned, without `Desc`. Raises InvalidArgument."""
    least, most = min(parts)[0], max(parts)[0]
    # Ints from 0 to 2**64 - 1, and strs, are the usual values that differ from row to row.
    if least >= 0x14 and most <= 0x1C:
        return list(map(int.from_bytes, map(_body, parts)))
    if least == most == 0x02:
        try:
            return b"".join(parts)[1:-1].decode().split("\0\x02")
        except UnicodeDecodeError:
            pass  # an escaped zero byte is not UTF-8
    values = {part: value.value if type(value := decode(part)[0]) is Desc else value for part in set(parts)}
    return list(map(values.__getitem__, parts))
