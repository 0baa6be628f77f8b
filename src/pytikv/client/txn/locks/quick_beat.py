"""Locks that expire 3 s after their client's last heartbeat, although their TTL is 20 s. No I/O.

Readers cannot pass the locks of a check or of an async commit, so they should not wait long for a client that has died.
But a store never lowers a TTL, and a pessimistic transaction needs a long one while the user's code runs. So such a
commit promises a heartbeat every `QUICK_PERIOD_S`, and says so in the high bits of its locks' `txn_size`. Each
heartbeat sets the TTL to `MANAGED_TTL_MS` from then, so the TTL shows when the last one came.

A store only keeps `txn_size`. A client that does not know the mark takes the transaction for a large one, and waits for
the whole TTL. Ending a transaction early is always safe, because its primary key decides.
"""

from __future__ import annotations

from typing import Final

BASE_TTL_MS: Final = 3000
MANAGED_TTL_MS: Final = 20_000
QUICK_PERIOD_S: Final = 1.0
_SIZE_BITS: Final = 48
_LARGEST_SIZE: Final = (1 << _SIZE_BITS) - 1
_MARK: Final = int.from_bytes(b"qb")


def with_mark(txn_size: int) -> int:
    """Return the `txn_size` for the locks of a commit with a quick heartbeat."""
    return _MARK << _SIZE_BITS | min(txn_size, _LARGEST_SIZE)


def has_mark(txn_size: int) -> bool:
    """Return whether a lock with this `txn_size` belongs to a commit with a quick heartbeat."""
    return txn_size >> _SIZE_BITS == _MARK


def without_mark(txn_size: int) -> int:
    """Return the number of keys in a lock's `txn_size`."""
    return txn_size & _LARGEST_SIZE if has_mark(txn_size) else txn_size


def shortened_ttl_ms(ttl_ms: int) -> int:
    """Return the TTL that counts for a marked lock."""
    return ttl_ms - MANAGED_TTL_MS + BASE_TTL_MS
