"""Errors that say what to write for the methods that other libraries have.

They are plain AttributeErrors, so `hasattr` returns False. Type checkers see no such methods.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, NoReturn

_OF_KEYS: Final = frozenset(
    {"batch_delete", "batch_get", "batch_put", "delete", "get", "insert", "put", "scan", "scan_prefix", "set"}
)


class NeedsTransaction:
    """Base class of transaction clients, which have no methods for keys."""

    __slots__ = ()

    # Type checkers must not see this method, or they would no longer report unknown attributes.
    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            if name not in _OF_KEYS:
                # The ordinary look-up raises Python's own error again, or that of a property.
                return object.__getattribute__(self, name)
            method = "put" if name == "set" else name
            raise AttributeError(
                f"{type(self).__name__!r} object has no attribute {name!r}: call txn.{method}(...) in a transaction of "
                "db.run(function) or db.begin(). For keys without transactions, use a RawClient"
            )


class _CalledPut:
    def __get__(self, instance: object, owner: type) -> NoReturn:
        raise AttributeError(f"{owner.__name__!r} object has no attribute 'set': write put(key, value)")


class HasNoSet:
    """Base class of transactions, whose `put` is called `Set` in client-go and `set` in redis-py."""

    __slots__ = ()

    # A `__getattr__` would slow down every access to an attribute of a transaction.
    if not TYPE_CHECKING:
        set = _CalledPut()
