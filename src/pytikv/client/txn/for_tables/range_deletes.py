"""Deletes a range with ordinary transactions. Unlike `delete_range`, this keeps old versions, and watches see it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from pytikv.client.txn.blocking.client import Transaction

_MOST_PAIRS: Final = 1024
_MOST_BYTES: Final = 1 << 20
"""A watch holds the old values of a whole transaction in memory, so they must stay far below `step_size.STEP_BYTES`."""


def delete_first(txn: Transaction, start: bytes, end: bytes) -> list[bytes]:
    """Delete the first keys of `[start, end)`, up to the size limits of one transaction. Return them in order."""
    keys: list[bytes] = []
    size = 0
    for key, value in txn.scan(start, end, limit=_MOST_PAIRS):
        keys.append(key)
        size += len(key) + len(value)
        if size >= _MOST_BYTES:
            break
    for key in keys:
        txn.delete(key)
    return keys
