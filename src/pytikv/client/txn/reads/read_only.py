"""A helpful error for applications that call a writing method on a snapshot.

The error is also an AttributeError, so that `hasattr` returns False. Type checkers see no such methods.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from pytikv.errors import InvalidArgument

_WRITES: Final = frozenset(
    {
        "assert_exists",
        "assert_not_exists",
        "batch_delete",
        "batch_get_for_update",
        "batch_put",
        "commit",
        "delete",
        "delete_prefix",
        "delete_range",
        "exists_for_update",
        "get_for_update",
        "insert",
        "lock_keys",
        "put",
        "rollback",
        "savepoint",
    }
)


class ReadOnlySnapshot(InvalidArgument, AttributeError):
    """A snapshot has no writing methods."""

    code = "InvalidArgument"


class ReadOnly:
    """Base class of snapshots."""

    __slots__ = ()

    # Type checkers must not see this method, or they would no longer report unknown attributes.
    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> Any:
            if name in _WRITES:
                raise ReadOnlySnapshot(f"a snapshot is read-only and has no {name}: use a transaction, db.begin()")
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")
