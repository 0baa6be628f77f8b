"""Guard keys, which make the write of a child row conflict with the delete of its parent.

    mark     (table, 6[, shard], *key)          has a value if the row's guards are *spread*
    guard    (table, 6[, shard], *key, slot)    is only locked, and never has a value

A transaction that adds a child locks one guard of the parent, and one that deletes the parent locks the mark and all
guards. So the two conflict, while an update of the parent conflicts with neither, and children rarely with each other.

A row has `FEW` guards, which keeps deletes cheap. After two children have conflicted on a guard, the next child writes
the mark instead of locking a guard, and the row has `MANY` from then on. Only a delete of the row removes the mark.

Under a hot parent, fast transactions lock every guard several times during a slow one. The retry of the slow
transaction locks the mark instead, which the fast ones leave alone.

A pessimistic transaction keeps its guard locked while it is open. Any guard will do, so competing transactions move to
another slot: a pessimistic one at once, and an optimistic one in its retry.

`docs/decisions/0021-references.md` explains why this is correct.
"""

import dataclasses
import itertools
import sys
import weakref
from collections.abc import Callable, Container, Iterable, Sequence
from typing import Final

from pytikv.calls.blocks import surrounding_transactions
from pytikv.client.txn.backend.interface import TxnBackend
from pytikv.client.txn.for_tables.access import (
    backend_of,
    begun_s,
    call_of,
    conditions_of,
    has_given_start,
    has_written,
    set_replaceable_keys,
    shared_service,
)
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.codec.tuples import encode
from pytikv.errors import InvalidArgument, KeyLocked, WriteConflict
from pytikv.model.storage.location import GUARDS, TableLocation
from pytikv.types import MAX_TIMESTAMP

# These are part of the table format.
FEW: Final = 8
MANY: Final = 64
SPREAD: Final = b"\x01"
"""The value of a mark."""

_SLOTS: Final = [encode((slot,)) for slot in range(MANY)]
_REMEMBERED: Final = 1024
_SLOW_S: Final = 1.0
"""An attempt that takes this long is slow. A faster one gets its guard through the wait queue of retries."""


def mark_key(table: TableLocation, row_key: bytes) -> bytes:
    """Return the key of a row's mark."""
    return table.head + GUARDS + row_key[len(table.rows_head) :]


def guard_key(mark: bytes, slot: int, *, is_spread: bool) -> bytes:
    """Return the guard key at `slot` for the parent row with this `mark`."""
    return mark + _SLOTS[slot % (MANY if is_spread else FEW)]


def all_guards(marks: Iterable[bytes], spread: Container[bytes]) -> list[bytes]:
    """Return all guard keys of the rows with `marks`. `spread` has the marks that exist in the database."""
    return [mark + slot for mark in marks for slot in _SLOTS[: MANY if mark in spread else FEW]]


def refuse_unguarded(txn: AsyncTransaction, table: str) -> None:
    """Raise InvalidArgument if `txn` is pipelined or has a given start_ts, because guards cannot protect it."""
    if txn.is_pipelined:
        reason = "a pipelined transaction cannot lock keys: use a batch"
    elif has_given_start(txn):
        reason = "a transaction with a given start_ts would miss the changes since then: leave that option out"
    else:
        return
    raise InvalidArgument(f"this write to table {table!r} must enforce a reference, but {reason}")


@dataclasses.dataclass(slots=True)
class _Call:
    """The guard slot and the conflict history that all attempts of one call share.

    A write conflict keeps the slot, because the retry waits in the queue of that guard.
    """

    slot: int
    slow_losses: int = 0
    """How many slow attempts have conflicted with a later transaction on a guard, or with any on a mark."""
    former_slots: frozenset[int] = frozenset()
    """The slots that the call has used before, modulo 8. It may still hold their guards for other rows."""
    may_spread: bool = True
    last_lock: tuple[bytes, int] | None = None
    """The parent's mark and the lock holder's timestamp, for the last lock that made an attempt fail."""
    has_met_delete: bool = False

    @property
    def locks_marks(self) -> bool:
        """Whether the next attempt locks the parent's mark instead of a guard.

        Slow calls can conflict on the mark too, so their attempts alternate between the two.
        """
        return self.slow_losses > 0 and self.slow_losses % 2 == 0

    def move_to(self, slot: int) -> None:
        """Use another slot from now on."""
        self.former_slots |= {self.slot % FEW}
        self.slot = slot


def _slots_of(calls: Sequence[_Call]) -> set[int]:
    """Return the slots that an inner transaction must avoid, because the enclosing `calls` use them.

    The slots are given modulo 8, and at least one stays free.
    """
    present = {call.slot % FEW for call in calls}
    used = present.union(*(call.former_slots for call in calls))
    return used if len(used) < FEW else present


class _Connection:
    """Assigns different slots to the transactions of one connection, and remembers contended parent rows."""

    def __init__(self, backend: TxnBackend) -> None:
        self._numbers = itertools.count(backend.rt.rng.randrange(MANY))
        self._holders: list[Callable[[], AsyncTransaction | None]] = [lambda: None] * FEW
        self._calls: weakref.WeakKeyDictionary[object, _Call] = weakref.WeakKeyDictionary()
        self.contended: set[bytes] = set()
        """The marks of rows whose guards should be spread. Forgetting one only costs another conflict."""

    def calls_for(self, txn: AsyncTransaction, outer: Sequence[AsyncTransaction]) -> list[_Call]:
        """Return the state of each `outer` transaction's call and then that of `txn`, all with different slots.

        `txn` runs inside the blocks of the outer transactions. A conflict with one of them would repeat `txn`, and a
        wait for its lock would never end.
        """
        calls: list[_Call] = []
        # An outer transaction gets its slot now, because it may add its own child later.
        for one in (*reversed(outer[: FEW - 1]), txn):
            call = call_of(one)
            if call not in self._calls:
                self._calls[call] = _Call(self._next_slot(one, _slots_of(calls)))
            calls.append(self._calls[call])
        return calls

    def _next_slot(self, txn: AsyncTransaction, taken: Container[int]) -> int:
        """Reserve and return a slot for `txn` that is not `taken`, preferring one that no open transaction uses."""
        slots = (number % MANY for number in self._numbers if number % FEW not in taken)
        slot = next(slots)
        for _ in range(FEW):
            if not self.is_in_use(slot):
                break
            slot = next(slots)
        self.reserve(slot, txn)
        return slot

    def is_in_use(self, slot: int) -> bool:
        """Return True if an open transaction of this connection has reserved a slot equal to `slot` modulo 8."""
        holder = self._holders[slot % FEW]()
        return holder is not None and holder.is_open

    def reserve(self, slot: int, txn: AsyncTransaction) -> None:
        """Reserve `slot`, so that other transactions avoid it while `txn` is open."""
        self._holders[slot % FEW] = weakref.ref(txn)

    def note(self, mark: bytes) -> None:
        """Remember that writers have conflicted on a guard of the row with `mark`, so that the next one spreads it."""
        if len(self.contended) >= _REMEMBERED:
            self.contended.clear()
        self.contended.add(mark)


class Guards:
    """Chooses and tracks the parent guards that one transaction locks for the child rows that it writes.

    It registers as a commit condition that always holds, only to be told about conflicts.
    """

    def __init__(self, txn: AsyncTransaction) -> None:
        self._connection = shared_service(backend_of(txn), _Connection, _Connection)
        self._outer = [one for one in surrounding_transactions() if one is not txn]
        *self._outer_calls, self._call = self._connection.calls_for(txn, self._outer)
        self._now = backend_of(txn).rt.now
        self._begun_s = begun_s(txn)
        self.held: dict[bytes, bytes] = {}
        """The locked key for each parent's mark. Like the locks, the entries survive a rollback to a savepoint."""
        if not self._call.former_slots or self._untried_slots():
            set_replaceable_keys(txn, self.held.values())

    @staticmethod
    def of(txn: AsyncTransaction) -> Guards:
        """Return the `Guards` of `txn`, and create them at the first use."""
        found = conditions_of(txn).get(Guards)
        if not isinstance(found, Guards):
            found = conditions_of(txn)[Guards] = Guards(txn)
        return found

    def choose(self, mark: bytes, *, is_spread: bool) -> bytes:
        """Return the key to lock for the parent row with `mark`: one of its guards, or the mark itself."""
        if is_spread:
            self._connection.contended.discard(mark)
        if self._call.locks_marks or self.spreads(mark):
            return mark
        return self.guard(mark, is_spread=is_spread)

    def spreads(self, mark: bytes) -> bool:
        """Return True if this transaction should spread a contended row's guards by writing its `mark`."""
        is_wanted = mark in self._connection.contended and self._call.may_spread
        return is_wanted and not any(has_written(one, mark) for one in self._outer)

    def guard(self, mark: bytes, *, is_spread: bool) -> bytes:
        """Return the guard key at this transaction's slot for the row with `mark`."""
        return guard_key(mark, self._call.slot, is_spread=is_spread)

    def needs_spread(self, mark: bytes, guard: bytes) -> bool:
        """Return True if `guard` is one of the additional guards, which a delete locks only while `mark` exists."""
        return guard not in (mark, self.guard(mark, is_spread=False))

    def note_conflict(self, key: bytes | None, marks: Container[bytes]) -> None:
        """If the conflicting `key` is this transaction's guard for one of `marks`, record that row as contended."""
        slot = _SLOTS[self._call.slot % FEW]
        if key is not None and key.endswith(slot) and (mark := key.removesuffix(slot)) in marks:
            self._connection.note(mark)

    # --- moving away from a lock --------------------------------------------------------------------------------------

    def other_slots(self) -> list[int]:
        """Return the slots to try if the own guard is locked. Those that the connection does not use come first."""
        taken = _slots_of(self._outer_calls)
        following = [(self._call.slot + step) % MANY for step in range(1, FEW)]
        return sorted((slot for slot in following if slot % FEW not in taken), key=self._connection.is_in_use)

    def keep(self, slot: int, txn: AsyncTransaction) -> None:
        """Switch the call to `slot`, after `txn` has locked the guards at that slot."""
        self._call.move_to(slot)
        self._connection.reserve(slot, txn)

    def _untried_slots(self) -> list[int]:
        if self._call.has_met_delete:
            return []
        return [slot for slot in self.other_slots() if slot % FEW not in self._call.former_slots]

    def _avoid(self, error: KeyLocked) -> None:
        """If `error` was caused by a lock on a guard or a mark, make the next attempt lock another key."""
        call = self._call
        mark = next((mark for mark, key in self.held.items() if key == error.key), None)
        if mark is None:
            return
        if error.key == mark:
            call.may_spread, call.slow_losses = False, 0
        else:
            self.note_conflict(error.key, self.held)
            call.move_to(next(iter(self._untried_slots()), call.slot))
        # Only a delete locks several keys of one row. It takes them all, so further moves would be in vain.
        call.has_met_delete = call.last_lock == (mark, error.lock_ts)
        call.last_lock = mark, error.lock_ts

    # --- the condition ------------------------------------------------------------------------------------------------

    def begin_commit(self) -> bool:
        return True

    def holds_until(self) -> int:
        return MAX_TIMESTAMP

    async def renew(self, txn_id: int) -> None:
        """Do nothing, because this commit condition never expires."""

    def end_commit(self) -> None:
        """Note the conflict that ended the commit, if any. The transaction calls this while it raises that error."""
        error = sys.exception()
        if isinstance(error, KeyLocked):
            self._avoid(error)
        if not isinstance(error, WriteConflict):
            return
        self.note_conflict(error.key, self.held)
        # The mark helps only against faster transactions. Many slow ones would all conflict on it.
        counts = error.conflict_start_ts > error.start_ts or self._call.locks_marks
        is_slow = self._now() - self._begun_s >= _SLOW_S
        # An inner transaction must not conflict with its outer transaction on the mark.
        if counts and is_slow and error.key in self.held.values() and not self._outer:
            self._call.slow_losses += 1
