"""Turns: calls that conflict over a row or a range wait for each other before they begin again.

1. A commit holds the line of each key that it writes (`lines`). An anchor stands for a range that it has read and
   changes (`serializable.anchors`). If one of them is busy, the commit stops before it sends anything.
2. After a conflict, a call needs the keys that its last two attempts both wrote, and those that it only reads and has
   lost at twice. It waits until these, and the key of the conflict, are free in its client.
3. A call that loses in its turn has a rival elsewhere. Its next attempt locks its keys at the stores
   (`writes.retry_locks`), and so do the next holders of that line, until `LOCKING_TURNS` of them meet no rival.

Turns change only the order of attempts, so a lost turn costs a conflict and nothing else. `docs/decisions/0020` has the
reasons.
"""

from __future__ import annotations

import contextlib
import itertools
import math
import weakref
from collections.abc import Collection, Sequence
from typing import Final

from pytikv._support.interrupts import ignore_timeout
from pytikv.calls.current import end_of_call
from pytikv.client.txn import engine
from pytikv.client.txn.backend.interface import TxnBackend, recorded_work, shared_service
from pytikv.client.txn.operations.writes import TransactionWrites
from pytikv.client.txn.options import TxnOptions
from pytikv.client.txn.retries.lines import Lines, Ticket
from pytikv.client.txn.serializable.anchors import Anchors, anchor_for, anchor_of, are_alike, changed_ranges, has_any
from pytikv.client.txn.serializable.conflicts import shown_range
from pytikv.client.txn.serializable.stretches import Range, Stretch
from pytikv.errors import KeyLocked, LockTimeout, ReadConflict, WriteConflict, format_key
from pytikv.observe.key_owners import Owner, owner_of, shown_owner
from pytikv.observe.telemetry import as_step
from pytikv.rt.shared import SharedFuture
from pytikv.types import Timestamp

MAX_TURNS: Final = 64
"""A larger transaction takes turns only at its first keys and ranges."""
MAX_QUEUED: Final = 100_000
"""Further calls retry after pauses."""
MAX_MOVES: Final = 64
"""A call that has found another of its keys busy so often, or for `PATIENCE_S`, holds each key that it gets."""
_MOST_DOUBLINGS: Final = 16
PATIENCE_S: Final = 1.0
"""A holder loses its turn after this time and two of its attempts."""
LONGEST_LOCKING_S: Final = 1.0
"""A slower attempt takes no locks, because all writers of its keys would wait for it."""


class Turns:
    """What the calls of one client share."""

    def __init__(self, backend: TxnBackend) -> None:
        self.lines = Lines()
        self.queued = weakref.WeakSet[Place]()
        """The calls that wait for a turn or have got one. It is weak, because a program may abandon a call's task."""
        self.is_closed = False
        self._ranges: dict[bytes, tuple[Range, Sequence[bytes]]] = {}
        """Some anchors at which a call has had a turn, each with its range and the sorted keys that it wrote there."""

    def anchors_of(self, writes: TransactionWrites, stretches: Sequence[Stretch]) -> Anchors:
        """Return the anchors of an attempt. A range takes that of a similar one, if calls take turns there."""
        ranges = itertools.islice(changed_ranges(stretches, writes.buffer), MAX_TURNS)
        return {self._anchor_of(bounds, writes.buffer.sorted_keys()): bounds for bounds in ranges}

    def _anchor_of(self, bounds: Range, keys: Sequence[bytes]) -> bytes:
        for anchor, (other, other_keys) in list(self._ranges.items()):
            if anchor not in self.lines.by_key:
                self._ranges.pop(anchor, None)
            # If one range surrounds the other, the calls share a line only if each writes into the other's range.
            elif are_alike(bounds, other) or (has_any(bounds, other_keys) and has_any(other, keys)):
                return anchor
        return anchor_of(*bounds)

    def note_turn(self, anchor: bytes, bounds: Range, written: Collection[bytes]) -> None:
        """Let the ranges that are like this one share its line, as long as that exists."""
        if len(self._ranges) < MAX_TURNS or anchor in self._ranges:
            self._ranges[anchor] = bounds, sorted(key for key in written if has_any(bounds, [key]))

    def close(self) -> None:
        """Release the locks of all retries, because the client closes."""
        self.is_closed = True
        with self.lines.mutex:
            places = list(self.queued)
        for place in places:
            place.release_locks()


def _key_of(error: WriteConflict) -> bytes | None:
    if error.key is None and isinstance(error, ReadConflict) and error.key_range is not None:
        return error.key_range[0]
    return error.key


def _in_own_order(order: Sequence[bytes], busy: bytes) -> list[tuple[bytes, float]]:
    """Return what a pessimistic retry locks up to its busy key, and how long it waits for each.

    In any other order, it could give a deadlock to transactions that keep the program's order.
    """
    wait_s = 3 * PATIENCE_S
    if busy in order:
        return [(key, wait_s) for key in order[: order.index(busy) + 1]]
    return [*((key, wait_s) for key in order), (busy, 0 if order else wait_s)]


class Place(Ticket):
    """What one call does about turns. Belongs to one task or thread, which must call `end`."""

    has_turn = False
    has_queued = False
    """Whether others wait for the next attempt, or it has waited for them."""
    to_lock: Sequence[bytes] = ()
    """The keys that the next attempt locks at the stores, the busiest first."""
    locks: engine.RetryLocks | None = None
    _first: bytes | None = None
    """The key in whose line the next attempt waits first."""
    _lockable: Sequence[bytes] = ()
    """The keys among `needs` that the next attempt may lock."""
    _lock_order: Sequence[bytes] = ()
    """Those that the last attempt has waited for and locked itself, in its order."""
    _must_lock = False
    _has_waited = False
    _anchors: Anchors = {}  # noqa: RUF012 (it is replaced, never changed)
    _written: frozenset[bytes] = frozenset()
    """The keys and anchors of the last attempt that has failed."""
    _used: Collection[bytes] = ()
    _read_losses: Sequence[bytes] = ()
    """The keys that the call only reads, once for each of its latest losses there."""

    def __init__(self, backend: TxnBackend) -> None:
        self._backend = backend
        self.turns = backend.shared.get(Turns) or shared_service(backend, Turns, Turns)

    # --- before the commit --------------------------------------------------------------------------------------------

    def hold(self, writes: TransactionWrites, anchors: Anchors, *, insists: bool) -> bytes | None:
        """Hold the lines of a commit. Return a key that is busy; then none is held, unless the call `insists`."""
        # A pessimistic commit has its rows already.
        keys = writes.buffer.sorted_keys()[:MAX_TURNS] if writes.locks is None else []
        if anchors:
            keys = [*anchors, *keys]
        if self.has_turn:
            self._used = {*anchors, *writes.buffer.sorted_keys()}
        self.is_committing = True
        return self.turns.lines.take(self, keys, self._backend.rt.now(), insists=insists)

    def is_hopeless_at(self, key: bytes) -> bool:
        """Tell whether a commit of a busy key would certainly lose."""
        return self.turns.lines.is_committing_at(key)

    # --- after a conflict ---------------------------------------------------------------------------------------------

    def note_conflict(self, error: WriteConflict, writes: TransactionWrites, attempt_s: float, may_lock: bool) -> bool:
        """Choose the keys of the next attempt. Return whether it must pause first, because turns will not help it."""
        key, steady = self._note_keys(_key_of(error), writes)
        is_starving_reader = key in steady and key not in self._written
        # Readers do not conflict with each other, so they go together whenever the row may have come to rest.
        # They wait twice as long after every second loss, so that some get through although it never rests.
        self.may_go_free |= is_starving_reader
        doublings = min(len(self._read_losses) // 2, _MOST_DOUBLINGS)
        self.stays_for = 2**doublings - 1 if is_starving_reader else 0
        self.attempt_s = attempt_s
        # A call that needs locks keeps them while it learns of further rows that it reads.
        is_helped = key in steady or key in self._written or (bool(self.to_lock) and key in self._read_losses)
        self.needs = sorted({*steady, key}) if key is not None and is_helped else ()
        self._lockable = steady if may_lock and attempt_s < LONGEST_LOCKING_S else ()
        self._must_lock = self.has_turn or is_starving_reader
        self._lock_order = [] if writes.locks is None else [one for one in writes.locks.awaited() if one in steady]
        self._first = key if key in steady else min(steady, default=key)
        is_full = len(self.turns.queued) >= MAX_QUEUED and not self.has_turn
        if self._first is None or not self.needs or is_full:
            self.give_up_turn()
            return True
        if not self._must_lock:
            self._leave()
            return False
        # If locks are not possible or have not helped, the others go first.
        if self.to_lock or not self._lockable:
            self._leave()
            return True
        self.turns.lines.note_contest(self._first, has_met_commit=True)
        self._leave(keeps=self._first)
        return False

    def _note_keys(self, key: bytes | None, writes: TransactionWrites) -> tuple[bytes | None, list[bytes]]:
        """Return the key of a conflict or its anchor, and the keys that the next attempt will probably need too."""
        reads, stretches = ([], []) if writes.log is None else writes.log.used()
        self._anchors = self.turns.anchors_of(writes, stretches)
        written = {*writes.buffer.sorted_keys()[:MAX_TURNS], *self._anchors}
        if key is not None and key in writes.buffer:
            written.add(key)
        # A large transaction must not forget its earlier conflicts.
        written.update([one for one in sorted(self._written - written) if one in writes.buffer][:MAX_TURNS])
        # The next attempt may write other keys, as with a new id or a random shard.
        steady = written.intersection(self._written or written)
        self._written = frozenset(written)
        if key is not None and key not in self._anchors:
            key = anchor_for(key, self._anchors)

        read = dict(reads)
        if key is not None and key not in written and key in read:
            self._read_losses = [key, *self._read_losses][: 2 * MAX_TURNS]
        steady.update(one for one in self._read_losses if one in read and self._read_losses.count(one) > 1)
        return key, sorted(steady)

    def give_up_turn(self) -> None:
        """Leave the lines, and wait for no turn before the retry."""
        self._first = None
        self._leave()

    # --- between attempts ---------------------------------------------------------------------------------------------

    def __str__(self) -> str:
        key = self._first or b""
        name = shown_range(*self._anchors[key]) if key in self._anchors else f"key {format_key(key)}"
        return f"{name}{shown_owner(self._owner())}"

    def _owner(self) -> Owner | None:
        key = self._first or b""
        return owner_of(self._anchors[key][0] if key in self._anchors else key)

    async def wait(self, until: float, options: TxnOptions, *, is_last: bool) -> bool:
        """Wait for the turn of an attempt with these options. Return False if the time is over first."""
        self.has_queued = False
        if self._first is None:
            return True
        # A last attempt fails for good if it is let go in vain.
        self.may_go_free &= not is_last
        self._has_waited = True
        with self.turns.lines.mutex:
            self.turns.queued.add(self)
        return await recorded_work(self._backend, "txn_turn", self._recorded_wait(self._first, until, options))

    async def _recorded_wait(self, first: bytes, until: float, options: TxnOptions) -> bool:
        now = self._backend.rt.now
        await as_step(now, "turn", str(self), self._wait(first, until, options), "", self._owner())
        return self.has_turn or now() < until

    async def _wait(self, first: bytes, until: float, options: TxnOptions) -> None:
        await self._wait_in_lines(first, until)
        # A pessimistic transaction locks the key itself, when it begins.
        if not self.to_lock or options.pessimistic:
            return
        self.has_queued = True
        is_reader = not self._written.issuperset(self.to_lock)
        self.locks = engine.RetryLocks(self._backend, options, self.to_lock, until, is_reader=is_reader)
        if not self.turns.is_closed and await self.locks.queue(self.to_lock[0]):
            # One client's locks follow each other without a gap, and would shut out the writers that take none.
            self.turns.lines.note_contest(self.to_lock[0], has_met_commit=self.locks.has_met_commit)
        else:
            self.locks = None
            self.has_turn = self._backend.rt.now() < until

    async def _wait_in_lines(self, first: bytes, until: float) -> None:
        """Set `has_turn` and `to_lock`, unless the call is dismissed or its time is over."""
        lines = self.turns.lines
        has_all = await self._move_between_lines(first, until)
        if has_all is None:
            self.may_go_free = False
            self._leave()
            return
        has_all = has_all or await self._collect_keys(until)
        self.has_turn = True
        for anchor in self._anchors.keys() & self.needs:
            self.turns.note_turn(anchor, self._anchors[anchor], self._written.difference(self._anchors))
        contested = lines.contested(self._lockable)
        if self._must_lock or contested or not has_all:
            self.to_lock = sorted(self._lockable, key=lambda key: (key not in contested, key != first))

    async def _move_between_lines(self, key: bytes, until: float) -> bool | None:
        """Wait at one busy key after another. Return whether the call holds all. None: it gets no turn."""
        lines, now = self.turns.lines, self._backend.rt.now
        moves_until = math.inf
        for _ in range(MAX_MOVES):
            if not await self._wait_at(key, until):
                return None
            busy = lines.take(self, self.needs, now(), insists=False)
            if busy is None:
                return True
            lines.leave(self, now())
            key, moves_until = busy, min(moves_until, now() + min(PATIENCE_S, (until - now()) / 4))
            if now() >= moves_until:
                break
        return False

    async def _collect_keys(self, until: float) -> bool:
        """Wait for the keys in ascending order, and keep them. Return whether the call then holds all."""
        for key in self.needs:
            if not await self._wait_at(key, until):
                self.turns.lines.leave(self, self._backend.rt.now())
                break
        return self.turns.lines.take(self, self.needs, self._backend.rt.now(), insists=True) is None

    async def _wait_at(self, key: bytes, until: float) -> bool:
        """Wait in one line. Return whether the call holds its key."""
        lines, rt = self.turns.lines, self._backend.rt
        began = rt.now()
        lines.join(self, key, began)
        self.has_queued |= self.waits_at is not None
        while rt.now() < until:
            self.alarm = alarm = SharedFuture[None]()
            with lines.mutex:
                look_at = self._watch_holder(key, began, until)
                if self.waits_at is None or lines.holds(self, key):
                    break
            with ignore_timeout():
                await rt.wait(alarm, look_at)
        return lines.holds(self, key)

    def _watch_holder(self, key: bytes, began: float, until: float) -> float:
        """Take the turn from a holder that is stuck, if this call is next. Return when to look again."""
        lines, now = self.turns.lines, self._backend.rt.now()
        line = lines.by_key.get(key)
        if line is None or line.waiting[:1] != [self]:
            return until
        # A quick call waits for a much slower one only for some seconds, and never for all its time.
        attempt_s = min(line.holder.attempt_s, self.attempt_s + 2 * PATIENCE_S)
        patient_until = max(line.since, began) + min(PATIENCE_S + 2 * attempt_s, 0.9 * (until - began))
        if now >= patient_until:
            lines.leave(line.holder, now)
        return min(patient_until, until)

    async def lock(self, writes: TransactionWrites, now_ts: Timestamp) -> Timestamp:
        """Give a beginning attempt the locks in `to_lock`, as far as that is possible. Return its read timestamp."""
        backend = self._backend
        if writes.locks is None:
            if self.locks is not None:
                writes.held, now_ts = await self.locks.complete(now_ts)
            return now_ts
        # The call may have turned pessimistic since its wait.
        self.release_locks()
        # Its commit would leave a record on each locked key, which would fail the writers of a row that it only reads.
        busy = next((key for key in self.to_lock if key in self._written), None)
        if busy is None:
            return now_ts
        with contextlib.suppress(KeyLocked, LockTimeout):
            for key, wait_s in _in_own_order(self._lock_order, busy):
                await writes.locks.lock([key], engine.LockWish(wait_s), backend.call())
        read_ts = await backend.timestamp(end_of_call(backend.rt.now(), backend.config))
        writes.locks.advance_to(read_ts)
        return read_ts

    # --- the end of a turn --------------------------------------------------------------------------------------------

    def release_locks(self) -> None:
        """Release the locks at the stores in the background."""
        if (locks := self.locks) is not None:
            locks.release()

    def _leave(self, keeps: bytes | None = None, used: Collection[bytes] | None = None) -> None:
        self.release_locks()
        self.turns.lines.leave(self, self._backend.rt.now(), keeps=keeps, used=used)
        # Most calls have no conflict.
        if self._has_waited:
            with self.turns.lines.mutex:
                self.turns.queued.discard(self)
        self.has_turn = self.is_committing = False
        self.locks, self.to_lock, self._used = None, (), ()

    def end(self) -> None:
        """Pass the turn on, because no attempt follows. May be called again."""
        self._leave(used=self._used if self.has_turn else None)
