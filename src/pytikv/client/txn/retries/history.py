"""What a call has learned from its conflicts. Pure.

Suppose that an order writes `counter` and `invoice/7`, and that its retry writes `counter` and `invoice/8`. Both
attempts conflict on their invoice. Only `counter` is *recurring*, so that is the key to wait for and to lock.
"""

from collections.abc import Container, Sequence
from types import MappingProxyType
from typing import Final, NamedTuple

from pytikv.client.txn.serializable.range_lock_keys import RangesByLockKey, lock_key_for

MAX_KEYS: Final = 64
"""A larger transaction waits for and locks only its first keys and ranges, and the keys of its conflicts."""
_NO_RANGES: Final[RangesByLockKey] = MappingProxyType({})


class Conflict(NamedTuple):
    """The facts about one attempt that has ended with a conflict."""

    key: bytes | None
    """The key that the error names, if it names one."""
    first_written: Sequence[bytes] = ()
    """The first `MAX_KEYS` keys that the attempt wrote."""
    written: Container[bytes] = ()
    read: Container[bytes] = ()
    ranges: RangesByLockKey = _NO_RANGES
    """The ranges that the attempt both read and changed."""
    lock_order: Sequence[bytes] = ()
    """The keys that a pessimistic attempt locked itself, in the application's order."""
    attempt_s: float = 0.0
    pause_s: float = 0.0
    """The pause before the attempt."""


class History(NamedTuple):
    """A summary of all conflicts of a call."""

    key: bytes | None = None
    """The key of the last conflict. If it lies in one of `ranges`, this is the range lock key instead."""
    written: frozenset[bytes] = frozenset()
    """The keys that the last attempt wrote, and its range lock keys."""
    ranges: RangesByLockKey = _NO_RANGES
    recurring: Sequence[bytes] = ()
    """The keys that the next attempt will probably need, in ascending order.

    These are the keys that the last two attempts both wrote, and those with two entries in `read_conflicts`.
    """
    read_conflicts: Sequence[bytes] = ()
    """The keys of the latest conflicts on rows that the call only reads, with one entry for each conflict."""
    lock_order: Sequence[bytes] = ()
    """The recurring keys that the last attempt locked itself, in the application's order."""
    attempt_s: float = 0.0
    """The duration of the last attempt."""
    failed_s: float = 0.0
    """The total duration of the failed attempts."""
    paused_s: float = 0.0
    """The total duration of the pauses before them. The time in wait queues is not included."""

    @property
    def is_blocked_reader(self) -> bool:
        """Whether the call has conflicted repeatedly on a row that it only reads."""
        return self.key in self.recurring and self.key not in self.written

    def after(self, conflict: Conflict) -> History:
        """Return the history that includes one more conflict."""
        written = self._written_by(conflict)
        key = conflict.key
        if key is not None and key not in conflict.ranges:
            key = lock_key_for(key, conflict.ranges)

        read_conflicts = self.read_conflicts
        if key is not None and key not in written and key in conflict.read:
            read_conflicts = [key, *read_conflicts][: 2 * MAX_KEYS]

        # The next attempt may write other keys, as with a new id or a random shard.
        recurring = written.intersection(self.written or written)
        recurring.update(one for one in read_conflicts if one in conflict.read and read_conflicts.count(one) > 1)
        return History(
            key=key,
            written=frozenset(written),
            ranges=conflict.ranges,
            recurring=sorted(recurring),
            read_conflicts=read_conflicts,
            lock_order=[one for one in conflict.lock_order if one in recurring],
            attempt_s=conflict.attempt_s,
            failed_s=self.failed_s + conflict.attempt_s,
            paused_s=self.paused_s + conflict.pause_s,
        )

    def _written_by(self, conflict: Conflict) -> set[bytes]:
        written = {*conflict.first_written, *conflict.ranges}
        if conflict.key is not None and conflict.key in conflict.written:
            written.add(conflict.key)
        # A large transaction must not forget the keys of its earlier conflicts, which may lie beyond its first keys.
        earlier = [key for key in sorted(self.written - written) if key in conflict.written]
        return written.union(earlier[:MAX_KEYS])
