"""The entries that a transaction appends to logs, and the keys under which its commit leaves them. No I/O.

Readers number the entries (`pytikv.model.patterns.log`). Until then they wait in the log's *queue*:

    queue + (stamp, writer, index)     -> the entry
    queue + (b"late", stamp, writer)   -> a *pointer*: the stamp in the keys of the writer's entries

The *writer* is an id of the transaction, so no two transactions share a key. The *stamp* is the newest timestamp that
the transaction knows when its commit begins. It is below the transaction's commit timestamp, and not below that of any
transaction that this one has seen or overwritten. So the order of stamps agrees with the order of dependent commits.

A reader must not step over all keys that were ever removed from the queue. So it looks only `WINDOW_MS` into the past,
and a transaction that may commit later than that after its stamp also writes a pointer. Readers look at all pointers.

In the write buffer an entry has the stamp 0, so that savepoints, limits and flushes treat it like any other write.
"""

from collections.abc import Iterable
from typing import Final

from pytikv.client.txn.state.buffer import UNWRITTEN, Item
from pytikv.codec.tuples import encode, encode_int
from pytikv.types import MAX_TIMESTAMP, Timestamp

WINDOW_MS: Final = 3000
"""A part of the stored format: all releases that share a log must use the same value."""
LATE: Final = b"late"
_NO_STAMP: Final = encode_int(0)
_STALE_MS: Final = 1000
"""A commit with an older stamp writes pointers at once. The rest of the window is async commit's default limit."""
_WINDOWED_BYTES: Final = 256 << 10
"""A commit with more bytes of entries writes pointers, so that readers meet one of its locks instead of thousands."""


def window_end(stamp: int) -> int:
    """Return the timestamp below which a transaction with `stamp` commits, unless it writes pointers."""
    return stamp + Timestamp.compose(WINDOW_MS)


class Appends:
    """The appends of one transaction. As a `Condition`, it keeps async commit and 1PC within the window."""

    __slots__ = ("_count", "_key_stamp", "_places", "_queues", "_size", "_stamp", "_until", "_writer", "primary")

    def __init__(self, writer: int) -> None:
        self._writer = int(writer)
        self._count = 0
        self._size = 0
        self._queues: set[bytes] = set()
        self._places: dict[bytes, tuple[bytes, bytes]] = {}
        """The bytes before and after the stamp for each key in the write buffer, up to `_WINDOWED_BYTES`."""
        self._stamp = 0
        self._key_stamp = 0
        self._until: int = MAX_TIMESTAMP
        self.primary: bytes | None = None
        """A key that `stamped` has put into a queue, or None if no entry is left."""

    def new_key(self, queue: bytes, value: bytes) -> bytes:
        """Return the key in the write buffer for the next entry of `queue`."""
        tail = encode_int(self._writer) + encode_int(self._count)
        key = queue + _NO_STAMP + tail
        self._queues.add(queue)
        self._size += len(key) + len(value)
        if self._size <= _WINDOWED_BYTES:
            self._places[key] = queue, tail
        self._count += 1
        return key

    def stamped(self, items: Iterable[Item], stamp: int, now_ts: int) -> list[Item]:
        """Return the `items` of the write buffer as a commit with `stamp` writes them. `now_ts` is an estimate."""
        found = list(items)
        if self._size > _WINDOWED_BYTES:
            return self._with_pointers(found, stamp)

        # An entry that a savepoint has undone leaves its key unwritten.
        places = self._places
        entries = [
            (at, *places[key]) for at, (key, _, flags) in enumerate(found) if key in places and flags != UNWRITTEN
        ]
        self._queues = {queue for _, queue, _ in entries}
        # A key with other flags, such as those of a lock, must stay as it is.
        if now_ts - stamp > Timestamp.compose(_STALE_MS) or any(found[at][2] for at, _, _ in entries):
            return self._with_pointers(found, stamp)

        self._stamp = self._key_stamp = int(stamp)
        self._until = window_end(stamp)
        encoded = encode_int(self._stamp)
        for at, queue, tail in entries:
            self.primary = queue + encoded + tail
            found[at] = self.primary, found[at][1], 0
        return sorted(found)

    def _with_pointers(self, items: list[Item], stamp: int) -> list[Item]:
        pointers = self.pointers_for(stamp)
        self.primary = pointers[0][0] if pointers else None
        return sorted(items + pointers)

    def pointers_for(self, stamp: int) -> list[Item]:
        """Return the pointers for a commit with `stamp` that leaves the keys of the write buffer as they are."""
        self._stamp, self._key_stamp = int(stamp), 0
        return self.leave_window()

    def leave_window(self) -> list[Item]:
        """Return the pointers that allow any commit timestamp. The commit must write them."""
        self._until = MAX_TIMESTAMP
        name, value = encode((LATE, self._stamp, self._writer)), encode((self._key_stamp,))
        return sorted((queue + name, value, 0) for queue in self._queues)

    def begin_commit(self) -> bool:
        """Return False, so that the commit takes the general path. Only that path puts the stamp into the keys."""
        return False

    def holds_until(self) -> int:
        return self._until

    async def renew(self, txn_id: int) -> None:
        """Do nothing. A window cannot be extended, so the committer calls `leave_window` instead."""

    def end_commit(self) -> None:
        """See `Condition`."""
