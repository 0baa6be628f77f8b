"""Guard keys, by which the write of a child and the delete of its parent meet.

    mark     (table, 6[, shard], *key)          has a value if the row's guards are *spread*
    guard    (table, 6[, shard], *key, slot)    is only locked, and never has a value

A transaction that adds a child locks one guard of the parent, and one that deletes the parent locks the mark and all
guards. So the two conflict, while an update of the parent conflicts with neither, and children rarely with each other.

A row has `FEW` guards, which keeps deletes cheap. After children have met at one of them, the next child writes the
mark instead of taking a guard, and the row has `MANY` from then on. Only a delete of the row removes the mark.

Under a busy row, quick children take every guard several times during a slow transaction. The retry of that one locks
the mark instead, which they leave alone.

`docs/decisions/0021-references.md` has the argument.
"""

from __future__ import annotations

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
    shared_service,
)
from pytikv.client.txn.transaction import AsyncTransaction
from pytikv.errors import InvalidArgument, WriteConflict
from pytikv.model.storage.place import GUARDS, Place
from pytikv.model.storage.tuples import encode
from pytikv.types import MAX_TIMESTAMP

# These are part of the table format.
FEW: Final = 8
MANY: Final = 64
SPREAD: Final = b"\x01"
"""The value of a mark."""

_SLOTS: Final = [encode((slot,)) for slot in range(MANY)]
_REMEMBERED: Final = 1024
_SLOW_S: Final = 1.0
"""A quicker attempt gets its guard by its turn and a fence (`retries.turns`)."""


def mark_key(table: Place, row_key: bytes) -> bytes:
    """Return the key of a row's mark."""
    return table.head + GUARDS + row_key[len(table.rows_head) :]


def all_guards(marks: Iterable[bytes], spread: Container[bytes]) -> list[bytes]:
    """Return the guards of the rows with these marks."""
    return [mark + slot for mark in marks for slot in _SLOTS[: MANY if mark in spread else FEW]]


def refuse_unguarded(txn: AsyncTransaction, table: str) -> None:
    """Raise InvalidArgument if guards cannot protect a transaction."""
    if txn.is_pipelined:
        reason = "a pipelined transaction cannot lock keys: use a batch"
    elif has_given_start(txn):
        reason = "a transaction with a given start_ts would miss the changes since then: leave that option out"
    else:
        return
    raise InvalidArgument(f"this write to table {table!r} must keep a reference valid, and {reason}")


@dataclasses.dataclass(slots=True)
class _Call:
    """What the attempts of one call share. A retry keeps its slot, because it has waited for its turn at that guard."""

    slot: int
    slow_losses: int = 0
    """How many slow attempts have been overtaken at a guard, or have had a conflict at a mark."""

    @property
    def locks_marks(self) -> bool:
        """Whether the next attempt locks the mark. Slow calls can conflict there too, so mark and guard alternate."""
        return self.slow_losses > 0 and self.slow_losses % 2 == 0


class _Connection:
    """Gives the transactions of one connection different slots, and remembers where they met others."""

    def __init__(self, backend: TxnBackend) -> None:
        self._numbers = itertools.count(backend.rt.rng.randrange(MANY))
        self._holders: list[Callable[[], AsyncTransaction | None]] = [lambda: None] * FEW
        self._calls: weakref.WeakKeyDictionary[object, _Call] = weakref.WeakKeyDictionary()
        self.contended: set[bytes] = set()
        """The marks to write. Losing one only costs another conflict."""

    def call_for(self, txn: AsyncTransaction, outer: Sequence[AsyncTransaction]) -> _Call:
        """Return the call of a transaction. Its slot differs from those of the `outer` ones, in whose blocks it runs.

        A conflict with one of those would repeat this transaction, and a wait for its lock would never end.
        """
        taken: set[int] = set()
        # An outer transaction gets its slot now, because it may add its own child later.
        for one in (*reversed(outer[: FEW - 1]), txn):
            call = call_of(one)
            if call not in self._calls:
                self._calls[call] = _Call(self._next_slot(one, taken))
            taken.add(self._calls[call].slot % FEW)
        return self._calls[call_of(txn)]

    def _next_slot(self, txn: AsyncTransaction, taken: Container[int]) -> int:
        """Skip the slots that an open transaction has among the few, unless all are in use."""
        slots = (number % MANY for number in self._numbers if number % FEW not in taken)
        slot = next(slots)
        for _ in range(FEW):
            holder = self._holders[slot % FEW]()
            if holder is None or not holder.is_open:
                break
            slot = next(slots)
        self._holders[slot % FEW] = weakref.ref(txn)
        return slot

    def note(self, mark: bytes) -> None:
        """Remember that children have met under a row."""
        if len(self.contended) >= _REMEMBERED:
            self.contended.clear()
        self.contended.add(mark)


class Guards:
    """The guards that one transaction takes for its children.

    It is a condition of the commit that always holds, in order to learn of conflicts.
    """

    def __init__(self, txn: AsyncTransaction) -> None:
        self._connection = shared_service(backend_of(txn), _Connection, _Connection)
        self._outer = [one for one in surrounding_transactions() if one is not txn]
        self._call = self._connection.call_for(txn, self._outer)
        self._now = backend_of(txn).rt.now
        self._begun_s = begun_s(txn)
        self.held: dict[bytes, bytes] = {}
        """The locked keys, by the marks of the rows that were found. Like locks, they outlast a savepoint."""

    @staticmethod
    def of(txn: AsyncTransaction) -> Guards:
        """Return the guards of a transaction."""
        found = conditions_of(txn).get(Guards)
        if not isinstance(found, Guards):
            found = conditions_of(txn)[Guards] = Guards(txn)
        return found

    def choose(self, mark: bytes, *, is_spread: bool) -> bytes:
        """Return the key to lock for a row: one of its guards, or the mark itself."""
        if is_spread:
            self._connection.contended.discard(mark)
        if self._call.locks_marks or self.spreads(mark):
            return mark
        return self.guard(mark, is_spread=is_spread)

    def spreads(self, mark: bytes) -> bool:
        """Tell whether the transaction should write a mark, after it has locked it."""
        return mark in self._connection.contended and not any(has_written(one, mark) for one in self._outer)

    def guard(self, mark: bytes, *, is_spread: bool) -> bytes:
        """Return the transaction's guard of a row."""
        return mark + _SLOTS[self._call.slot % (MANY if is_spread else FEW)]

    def needs_spread(self, mark: bytes, guard: bytes) -> bool:
        """Tell whether a delete locks a chosen key only if the row has its mark."""
        return guard not in (mark, self.guard(mark, is_spread=False))

    def note_conflict(self, key: bytes | None, marks: Container[bytes]) -> None:
        """Remember to spread the guards of a row, if `key` is this transaction's guard for one of the `marks`."""
        slot = _SLOTS[self._call.slot % FEW]
        if key is not None and key.endswith(slot) and (mark := key.removesuffix(slot)) in marks:
            self._connection.note(mark)

    # --- the condition ------------------------------------------------------------------------------------------------

    def begin_commit(self) -> bool:
        """See `Condition`."""
        return True

    def holds_until(self) -> int:
        """See `Condition`."""
        return MAX_TIMESTAMP

    async def renew(self) -> None:
        """See `Condition`."""

    def end_commit(self) -> None:
        """Note the conflict that ended the commit, if any. The transaction calls this while it raises that error."""
        error = sys.exception()
        if not isinstance(error, WriteConflict):
            return
        self.note_conflict(error.key, self.held)
        # The mark helps only against quicker children. A crowd of slow ones would meet there.
        counts = error.conflict_start_ts > error.start_ts or self._call.locks_marks
        is_slow = self._now() - self._begun_s >= _SLOW_S
        # An inner transaction must not meet its outer one at the mark.
        if counts and is_slow and error.key in self.held.values() and not self._outer:
            self._call.slow_losses += 1
