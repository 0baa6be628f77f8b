"""Structured keys: tuples as bytes that sort like the tuples.

    users = Subspace(("app", "user"))
    txn.put(users.pack((1001,)), b"Ada")
    for key, value in txn.scan(*users.range()):
        (user_id,) = users.unpack(key)

The bytes are those of FoundationDB's tuple layer for the types that both have. Tables use the same encoding, and their
keys begin with the table's name. So begin your own keys with a name that no table has, and that has no `~`.
"""

from typing import Any, Final

from pytikv.codec.tuples import Desc, decode, encode
from pytikv.errors import InvalidArgument, WrongType, format_key
from pytikv.types import KeyRange

__all__ = ["Desc", "Subspace", "pack", "unpack"]

_BELOW_PARTS: Final = b"\x00"
_ABOVE_PARTS: Final = b"\xff"
"""No part begins with this byte. After the zero that ends a string, it makes that zero a character of the string."""


def pack(parts: tuple[Any, ...]) -> bytes:
    """Return the key for a tuple. Keys sort like their tuples, part by part.

    A part can be None, a bool, int, float, str, bytes, UUID, date, datetime with a time zone, time without one,
    timedelta, Decimal or Enum, a tuple of these, or `Desc` of any of them. Parts of different types are never equal, so
    `1` and `1.0` give two keys. Raises WrongType for other types, and InvalidArgument for values without an order, such
    as NaN.

    >>> pack(("app", "avatar", 9)) < pack(("app", "avatar", 10))
    True
    """
    if not isinstance(parts, tuple):
        raise WrongType(f"the parts of a key must be a tuple, not {type(parts).__name__}: write one part as (part,)")
    return encode(parts)


def unpack(key: bytes) -> tuple[Any, ...]:
    """Return the tuple of a key. Raises InvalidArgument if the bytes are not a packed tuple.

    A descending part is returned as `Desc`, an Enum as its value, and a datetime in UTC.

    >>> unpack(pack(("app", "score", Desc(9))))
    ('app', 'score', Desc(9))
    """
    _check_key(key)
    return decode(key)


class Subspace:
    """The keys whose tuples begin with the same parts. A subspace is an immutable value, and stores nothing.

    `key in subspace` tests whether a key begins with these parts. `subspace[part]` is the subspace with one more part.

    >>> users = Subspace(("app", "user"))
    >>> users.unpack(users["eu"].pack((1001,)))
    ('eu', 1001)
    """

    __slots__ = ("_prefix",)
    # Python would otherwise iterate for ever, by calling `__getitem__` with 0, 1, 2 and so on.
    __iter__ = None

    def __init__(self, parts: tuple[Any, ...] = ()) -> None:
        self._prefix = pack(parts)

    def __repr__(self) -> str:
        return f"Subspace({decode(self._prefix)!r})"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Subspace) and self._prefix == other._prefix

    def __hash__(self) -> int:
        return hash(self._prefix)

    def __getitem__(self, part: Any) -> Subspace:
        inner = Subspace()
        inner._prefix = self._prefix + encode((part,))
        return inner

    def __contains__(self, key: bytes) -> bool:
        _check_key(key)
        return self._prefix <= key < self._prefix + _ABOVE_PARTS

    def pack(self, parts: tuple[Any, ...] = ()) -> bytes:
        """Return the key for the parts of the subspace, followed by `parts`. Raises like the function `pack`."""
        return self._prefix + pack(parts)

    def unpack(self, key: bytes) -> tuple[Any, ...]:
        """Return the parts of a key that follow those of the subspace.

        Raises InvalidArgument if the key is not in the subspace, or is not a packed tuple.
        """
        if key not in self:
            raise InvalidArgument(
                f"key {format_key(key)} is not in the subspace whose keys begin with {format_key(self._prefix)}"
            )
        return decode(key, len(self._prefix))

    def range(self, parts: tuple[Any, ...] = ()) -> KeyRange:
        """Return the start and the end of the keys that extend `pack(parts)` by one or more parts.

        The key `pack(parts)` itself is not in the range.
        """
        prefix = self.pack(parts)
        return KeyRange(prefix + _BELOW_PARTS, prefix + _ABOVE_PARTS)


def _check_key(key: object) -> None:
    if not isinstance(key, bytes):
        raise WrongType(f"a key must be bytes, not {type(key).__name__}")
