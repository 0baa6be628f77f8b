"""The types of `TxnBackend.shared`: the objects that all views of one connection share.

At run time it is a plain dict, because every commit looks into it. Each key says the type of its value. A key is a
class, whose value is an instance, or a `Slot`.
"""

from collections.abc import Callable
from typing import Final, Protocol, cast, overload


class Slot[T]:
    """A key for a value that has no class of its own."""

    __slots__ = ()


# Type checkers refuse a protocol class for `type[T]`, and accept it for a callable.
type Key[T] = Callable[..., T] | Slot[T]


class Shared(Protocol):
    """The methods of a dict, with the type of each value taken from its key."""

    def __contains__(self, key: object, /) -> bool: ...

    def __getitem__[T](self, key: Key[T], /) -> T: ...

    @overload
    def __setitem__[T](self, key: Slot[T], value: T, /) -> None: ...
    @overload
    def __setitem__(self, key: type, value: object, /) -> None: ...

    def get[T](self, key: Key[T], /) -> T | None:
        """Return the value, or None."""
        ...

    @overload
    def setdefault[T](self, key: Slot[T], value: T, /) -> T: ...
    @overload
    def setdefault[T](self, key: type[T], value: T, /) -> T: ...

    def pop[T](self, key: Key[T], default: None, /) -> T | None:
        """Remove the value and return it, or None."""
        ...


def new_shared() -> Shared:
    """Return the empty state of a new connection."""
    return cast("Shared", {})


class Reader(Protocol):
    """A snapshot, transaction or watch, whose versions the collection of an embedded store spares."""

    def _needed_ts(self) -> int | None:
        """Return the oldest timestamp at which it may still read, or None."""
        ...


SPARE: Final[Slot[Callable[[Reader], None]]] = Slot()
"""In an embedded store: spares the versions of a reader for as long as the reader is referenced."""
SET_LIFE_TIME: Final[Slot[Callable[[str | None, float], None]]] = Slot()
"""In an embedded store: stores a keyspace's life time for the store's own collection. Writes to disk."""
