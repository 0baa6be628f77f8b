"""Deletes a range with ordinary transactions. Unlike `delete_range`, this keeps old versions, and watches see it."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from pytikv.client.txn.blocking.client import Transaction

_MOST_PAIRS: Final = 1024
_MOST_BYTES: Final = 1 << 20
"""A watch holds the old values of a whole transaction in memory, so they must stay far below `step_size.STEP_BYTES`."""


def delete_first(txn: Transaction, start: bytes, end: bytes) -> list[bytes]:
    """Delete the first keys of `[start, end)`, up to the size limits of one transaction. Return them in order."""
    keys: list[bytes] = []
    # The size of one pair shows how many to ask for. A whole page of large values would be read again by each call.
    size, wanted = 0, 1
    while wanted and size < _MOST_BYTES:
        found = _sizes(txn.scan(start, end, limit=wanted), _MOST_BYTES - size)
        keys += found
        if len(found) < wanted or (start := keys[-1] + b"\0") == end:
            break
        added = sum(found.values())
        size += added
        wanted = min(_MOST_PAIRS - len(keys), (_MOST_BYTES - size) * len(found) // max(added, 1) + 1)
    for key in keys:
        txn.delete(key)
    return keys


def _sizes(pairs: Iterable[tuple[bytes, bytes]], most_bytes: int) -> dict[bytes, int]:
    """Return the size of each pair by its key, up to the pair that reaches `most_bytes`."""
    sizes: dict[bytes, int] = {}
    for key, value in pairs:
        sizes[key] = size = len(key) + len(value)
        most_bytes -= size
        if most_bytes <= 0:
            break
    return sizes
