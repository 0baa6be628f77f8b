"""Decides which reads a commit must repeat, in which batches, and whether the check waits for a lock. No I/O.

*Guarded keys* need no check. The prewrite of an optimistic transaction fails if a key was written since the start, and
its lock then keeps the key unchanged. A pessimistic lock guards a key only from its own timestamp on, so the earlier
read must be known to agree with the locked value.

*Locks of other transactions.* A check runs while its transaction holds locks that readers cannot pass, so two checks
can meet each other's locks. The younger transaction gives up at once and the older one waits, so the oldest always
makes progress. The owner of any other lock may be in its prewrite, waiting for a lock of the checking transaction. So a
check waits for one owner no longer than a commit should take. Giving up costs little, because that owner is writing a
key that the transaction has read.
"""

import enum
from collections.abc import Callable, Container, Iterable, Sequence
from typing import Final, NamedTuple

from pytikv.client.txn.backend.sizes import batches
from pytikv.client.txn.serializable.conflicts import key_changed
from pytikv.client.txn.serializable.read_ranges import PAIR_BYTES, ReadRange, Seen, size_of_seen
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb

READ_BATCH_BYTES: Final = 2 << 20
"""A read batch is closed when its expected responses reach this size."""
_QUICK_RANGES: Final = 32
_QUICK_KEYS: Final = 1024
_PATIENCE_PREWRITES: Final = 8
_LEAST_PATIENCE_S: Final = 0.1
_MOST_PATIENCE_S: Final = 1.0
"""A third of the shortest TTL of locks."""


class Guard(enum.Enum):
    """What a transaction's own lock says about a key that it has read."""

    NONE = "the key must be read again"
    HOLDS = "the key is as it was read, and stays so"
    BROKEN = "the key has changed"


_NO_GUARD: Final = Guard.NONE  # looking up a member of an enum is slow


class ReadBatch(NamedTuple):
    """Reads that the check repeats concurrently."""

    keys: Sequence[tuple[bytes, Seen]]
    read_ranges: Sequence[ReadRange]


def unguarded(
    keys: Iterable[tuple[bytes, Seen]], held: Container[bytes], guard_of: Callable[[bytes, Seen], Guard], start_ts: int
) -> list[tuple[bytes, Seen]]:
    """Return the reads in `keys` that must be repeated. Raises ReadConflict for a key that is known to have changed.

    `held` has the keys that the transaction may have locked. Only those are passed to `guard_of`.
    """
    left = []
    for read in keys:
        guard = guard_of(*read) if read[0] in held else _NO_GUARD
        if guard is _NO_GUARD:
            left.append(read)
        elif guard is Guard.BROKEN:
            raise key_changed(read[0], start_ts)
    return left


def read_batches(keys: Sequence[tuple[bytes, Seen]], read_ranges: Sequence[ReadRange]) -> list[ReadBatch]:
    """Divide reads into batches whose responses fit into memory. A small transaction has a single batch."""
    if not keys and not read_ranges:
        return []
    key_bytes = sum([len(key) + (len(seen) if type(seen) is bytes else size_of_seen(seen)) for key, seen in keys])
    if key_bytes + PAIR_BYTES * len(keys) + sum([read_range.size for read_range in read_ranges]) < READ_BATCH_BYTES:
        return [ReadBatch(keys, read_ranges)]
    reads: list[tuple[bytes, Seen] | ReadRange] = [*keys, *read_ranges]
    return [
        ReadBatch(
            [one for one in some if not isinstance(one, ReadRange)], [one for one in some if isinstance(one, ReadRange)]
        )
        for some in batches(reads, _size_of, READ_BATCH_BYTES)
    ]


def may_take_long(reads: Sequence[ReadBatch]) -> bool:
    """Return True if the check may outlast the default lock TTL. Each range costs a request, even if it is empty."""
    return len(reads) > 1 or any(len(keys) > _QUICK_KEYS or len(ranges) > _QUICK_RANGES for keys, ranges in reads)


def _size_of(read: tuple[bytes, Seen] | ReadRange) -> int:
    if isinstance(read, ReadRange):
        return read.size
    return len(read[0]) + size_of_seen(read[1]) + PAIR_BYTES


def patience_s(prewrite_s: float) -> float:
    """Return how long a check may wait for a lock. `prewrite_s`, its prewrite's duration, shows the cluster's speed."""
    return min(max(_PATIENCE_PREWRITES * prewrite_s, _LEAST_PATIENCE_S), _MOST_PATIENCE_S)


def lock_to_yield_to(
    locks: Sequence[kvrpcpb.LockInfo], own_id: int, *, is_patience_over: bool
) -> kvrpcpb.LockInfo | None:
    """Return the lock that makes the check give up, or None if the check may wait for all `locks`."""
    for lock in locks:
        # Only a transaction that checks its reads, or an old client, omits min_commit_ts.
        is_older_check = not lock.min_commit_ts and lock.lock_version <= own_id
        if is_older_check or is_patience_over:
            return lock
    return None
