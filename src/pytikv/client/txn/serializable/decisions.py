"""Decides which reads a commit must repeat, in which portions, and whether their check waits for a lock. No I/O.

*Guarded keys* need no check. The prewrite of an optimistic transaction fails if a key was written since the start, and
its lock then keeps the key as it is. A pessimistic lock guards a key only from its own timestamp on, so the earlier
read must be known to agree with the locked value.

*Locks of others.* A check runs while its transaction holds locks that readers cannot pass, so two checks can meet each
other's locks. The younger transaction gives up at once and the older one waits, so the oldest always goes on. Any other
holder may be in its prewrite, waiting for a lock of the checking transaction. So no check waits longer than a commit
should take. Giving up costs little: the holder is writing something that the transaction has read.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from pytikv.client.txn.plan import batches
from pytikv.client.txn.serializable.conflicts import key_changed
from pytikv.client.txn.serializable.stretches import PAIR_BYTES, Seen, Stretch, size_of_seen
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb

WAVE_BYTES: Final = 2 << 20
"""The reads that are repeated at the same time are closed at this size."""
_PATIENCE_PREWRITES: Final = 8
_LEAST_PATIENCE_S: Final = 0.1
_MOST_PATIENCE_S: Final = 1.0
"""A third of the shortest TTL of locks."""


class Guard(enum.Enum):
    """What a transaction's own lock says about a key that it has read."""

    NONE = "the key must be read again"
    HOLDS = "the key is as it was read, and stays so"
    BROKEN = "the key has changed"


class Wave(NamedTuple):
    """Reads that are repeated at the same time."""

    keys: Sequence[tuple[bytes, Seen]]
    stretches: Sequence[Stretch]


def unguarded(
    keys: Iterable[tuple[bytes, Seen]], guard_of: Callable[[bytes, Seen], Guard], start_ts: int
) -> list[tuple[bytes, Seen]]:
    """Return the keys that must be read again. Raises ReadConflict for one that is known to have changed."""
    left = []
    for key, seen in keys:
        guard = guard_of(key, seen)
        if guard is Guard.BROKEN:
            raise key_changed(key, start_ts)
        if guard is Guard.NONE:
            left.append((key, seen))
    return left


def waves(keys: Sequence[tuple[bytes, Seen]], stretches: Sequence[Stretch]) -> list[Wave]:
    """Divide reads so that the responses to one wave fit into memory. A small transaction has a single wave."""
    reads: list[tuple[bytes, Seen] | Stretch] = [*keys, *stretches]
    if not reads:
        return []
    return [
        Wave([one for one in some if not isinstance(one, Stretch)], [one for one in some if isinstance(one, Stretch)])
        for some in batches(reads, _size_of, WAVE_BYTES)
    ]


def _size_of(read: tuple[bytes, Seen] | Stretch) -> int:
    if isinstance(read, Stretch):
        return read.size
    return len(read[0]) + size_of_seen(read[1]) + PAIR_BYTES


def patience_s(prewrite_s: float) -> float:
    """Return how long a check may wait for locks. The time of its own prewrite shows how fast the cluster is."""
    return min(max(_PATIENCE_PREWRITES * prewrite_s, _LEAST_PATIENCE_S), _MOST_PATIENCE_S)


def lock_to_yield_to(
    locks: Sequence[kvrpcpb.LockInfo], own_id: int, *, is_patience_over: bool
) -> kvrpcpb.LockInfo | None:
    """Return the lock of a running transaction at which a check gives up, or None if it waits for all of them."""
    for lock in locks:
        # Only a transaction with a check, or an old client, leaves min_commit_ts out.
        is_older_check = not lock.min_commit_ts and lock.lock_version <= own_id
        if is_older_check or is_patience_over:
            return lock
    return None
