"""Helpful errors for method names that other libraries have, such as `set`. Each error names the method to use.

They are plain AttributeErrors, and neither `hasattr`, `dir` nor a type checker finds such a method.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, NoReturn

_OF_KEYS: Final = frozenset(
    {"batch_delete", "batch_get", "batch_put", "batch_scan", "delete_prefix", "insert", "scan", "scan_prefix"}
)
_HIDDEN: Final = ("set", "put_if_absent")


class NeedsTransaction:
    """Base class of transaction clients, whose only methods for keys are `get`, `put` and `delete`."""

    __slots__ = ()

    # Type checkers must not see this method, or they would no longer report unknown attributes.
    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            if name == "set":
                raise AttributeError(f"{type(self).__name__!r} object has no attribute 'set': write put(key, value)")
            if name not in _OF_KEYS:
                # The ordinary look-up raises Python's own error again, or that of a property.
                return object.__getattribute__(self, name)
            raise AttributeError(
                f"{type(self).__name__!r} object has no attribute {name!r}: call txn.{name}(...) in a transaction of "
                "db.run(function) or db.begin(). For keys without transactions, use a RawClient"
            )


class _Missing:
    """An attribute that only raises an error with advice. Unlike `__getattr__`, it slows no other attribute."""

    def __init__(self, advice: str) -> None:
        self._advice = advice

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, instance: object, owner: type) -> NoReturn:
        raise AttributeError(f"{owner.__name__!r} object has no attribute {self._name!r}: {self._advice}")


class _HidesMissing(type):
    """Leaves the missing methods out of `dir` of a class, which `mock` takes for the list of its methods."""

    def __dir__(cls) -> list[str]:
        return [name for name in super().__dir__() if name not in _HIDDEN]


class _HasMissing(metaclass=_HidesMissing):
    __slots__ = ()

    def __dir__(self) -> list[str]:
        return [name for name in super().__dir__() if name not in _HIDDEN]


class HasNoSet(_HasMissing):
    """Base class of transactions, whose `put` is called `Set` in client-go and `set` in redis-py."""

    __slots__ = ()

    if not TYPE_CHECKING:
        set = _Missing("write put(key, value)")


class HasNoPutIfAbsent(_HasMissing):
    """Base class of raw clients. In TiKV's Java client, `putIfAbsent` returns the existing value."""

    __slots__ = ()

    if not TYPE_CHECKING:
        put_if_absent = _Missing(
            "call add(key, value), which returns True if it has written. To get the existing value, use "
            "compare_and_swap(key, None, value).previous"
        )
