"""One call in the queues for turns: when it stops before a commit, what it waits for, and when it leaves.

1. An attempt that fails with a conflict joins the queues of what it has used (`needs`), and begins again in its turn.
2. A newcomer whose commit would make the holder of a turn fail stops before it locks anything, and joins too.
3. A holder that fails anyway has a rival elsewhere. It keeps its turn, and takes the turn's lock (`store_locks`).
4. If it still fails at a row, the rival does not look at that lock: it takes no turns, or has never lost. The holder
   then *fences* the row: it locks the row itself in the same way, until just before its commit.
"""

from __future__ import annotations

import operator
from collections.abc import Coroutine, Sequence
from typing import Any, Final

from pytikv._interrupts import ignore_timeout
from pytikv.client.txn.backend.interface import TxnBackend, recorded_work, shared_service
from pytikv.client.txn.operations.writes import TransactionWrites
from pytikv.client.txn.retries.turns.commits import Commit, Commits
from pytikv.client.txn.retries.turns.needs import (
    MAX_RANGES,
    Needs,
    Turn,
    cause_of,
    needs_after,
    needs_of_ranges,
)
from pytikv.client.txn.retries.turns.queues import Queues, Ticket
from pytikv.client.txn.retries.turns.store_locks import Rivals, StoreLocks
from pytikv.client.txn.serializable.conflicts import must_wait, owner_of, shown_owner
from pytikv.client.txn.serializable.stretches import Stretch
from pytikv.errors import ReadConflict, WriteConflict
from pytikv.observe.telemetry import as_step

PATIENCE_S: Final = 1.0
"""A holder loses its turn after this time, or after `_PATIENCE_ATTEMPTS` times the length of the waiter's attempt."""
_PATIENCE_ATTEMPTS: Final = 4
_QUICK_RETRIES: Final = 3
"""So often a call retries at once if it has failed in its turn. After that, the turn evidently does not help."""


class Turns:
    """What the calls of one client share."""

    def __init__(self, backend: TxnBackend) -> None:
        self.queues = Queues()
        self.commits = Commits(self.queues, backend.rt.now)
        self.rivals = Rivals()


class Place:
    """The turns of one call. Belongs to one task or thread, which must `leave` in the end."""

    def __init__(self, backend: TxnBackend) -> None:
        self._backend = backend
        turns = shared_service(backend, Turns, Turns)
        self._queues, self._rivals = turns.queues, turns.rivals
        self._ticket: Ticket | None = None
        self._needs = Needs()
        self._failed_rows: dict[Turn, None] = {}
        self._stopped_at: Turn | None = None
        self._fenced_row: Turn | None = None
        self.fence: StoreLocks | None = None
        """The lock on that row. The commit must wait for its release."""
        self._quick_retries = _QUICK_RETRIES
        self.cause: Turn | None = None
        """The turn at which the last attempt has failed or stopped."""
        self.has_queued = False
        """Whether the last wait was behind other calls."""

    # --- before a commit ----------------------------------------------------------------------------------------------

    def admit(self, writes: TransactionWrites, stretches: Sequence[Stretch], commit: Commit | None) -> Turn | None:
        """Return the turn that a commit should wait for, or None if it may go on."""
        if self._ticket is not None:
            return None
        now, written = self._backend.rt.now(), writes.buffer.sorted_keys()
        ranges = _ranges_of(writes, stretches)
        rows = _rows_to_stop_at(writes, written)
        busy = self._queues.busy_row(rows)
        if busy is None and self._rivals.until:
            busy = next(iter(self._rivals.among([*ranges.alone, *map(Turn, rows)], now)), None)
        if busy is None and ranges.alone:
            needs = Needs(ranges.alone[:MAX_RANGES], ranges.shared[:MAX_RANGES])
            busy = self._queues.busy_range(needs, None if commit is None else commit.ticket)
        return busy

    def stop_at(self, turn: Turn, start_ts: int) -> WriteConflict:
        """Return the error that ends an attempt which must wait for a turn."""
        self._stopped_at = turn
        return must_wait(turn.start, turn.end, start_ts)

    # --- after a conflict ---------------------------------------------------------------------------------------------

    def note_conflict(self, error: WriteConflict, writes: TransactionWrites) -> bool:
        """Choose the turns for the next attempt. Return whether it must pause first, because they will not help."""
        stopped_at, self._stopped_at = self._stopped_at, None
        written = writes.buffer.sorted_keys()
        ranges = _ranges_of(writes, () if writes.log is None else writes.log.used()[1])
        cause = stopped_at or _cause_of(error, ranges)
        if cause is None:
            self.give_up_turn()
            return True
        self.cause = cause
        if cause.end is None:
            self._failed_rows[cause] = None
        rows = [*_first_lock(writes), *self._failed_rows, *self._busy_rows(written)]
        needs = needs_after(cause, ranges, written, rows)

        # A rival in this client would usually have stopped the commit. A conflict of rows is too cheap to tell.
        has_turn = self._ticket is not None
        is_unexplained = stopped_at is None and isinstance(error, ReadConflict) and not has_turn
        has_failed_in_turn = has_turn and self._needs.covers(cause)
        if has_failed_in_turn or is_unexplained:
            self._rivals.note(self._turn_of_rivals(cause, needs, writes), self._backend.rt.now())
        had_locks = self._ticket is not None and self._ticket.locks is not None
        # A pessimistic transaction needs no fence, because it can lock the row itself.
        if has_failed_in_turn and had_locks and cause.end is None and cause in needs.alone and writes.locks is None:
            self._fenced_row = cause

        # A holder keeps its place, unless others queue at a further turn that it needs.
        may_keep = has_failed_in_turn or (has_turn and not self._queues.is_wanted(cause))
        if may_keep and self._quick_retries:
            self._quick_retries -= 1
            return False
        self.leave()
        # The turns of a reader that cannot win would only hold up the writers.
        is_hopeless = cause in needs.shared and not self._quick_retries
        self._needs = Needs() if is_hopeless else needs
        return is_hopeless or has_failed_in_turn

    def _busy_rows(self, written: Sequence[bytes]) -> list[Turn]:
        return self._queues.queued_rows(written) + self._rivals.among(map(Turn, written), self._backend.rt.now())

    def _turn_of_rivals(self, cause: Turn, needs: Needs, writes: TransactionWrites) -> list[Turn]:
        """Return the turn that the rivals at `cause` need alone too, if there is one."""
        if cause in needs.alone:
            return [cause]
        return [] if writes.locks is None and cause.end is None else list(needs.alone[:1])

    # --- between attempts ---------------------------------------------------------------------------------------------

    def __str__(self) -> str:
        return "" if self.cause is None else f"{self.cause}{shown_owner(owner_of(self.cause.start))}"

    async def wait(self, until: float, attempt_s: float) -> bool:
        """Wait for the turns while their queues move. Return False if they have not come at `until`."""
        backend, now = self._backend, self._backend.rt.now
        self.has_queued = False
        if self.cause is None or not any(self._needs):
            return True
        if self._ticket is None:
            self._ticket = Ticket(self._needs)
            if not self._queues.join(self._ticket, now()):
                self._ticket = None
                # Without a turn, only chance keeps this call from meeting its rival again.
                await backend.rt.sleep(min(backend.rt.rng.random() * PATIENCE_S, (until - now()) / 2))
                return True
        # Behind a call that is stuck, half of the time must remain for the own work.
        patience_s = min(max(PATIENCE_S, _PATIENCE_ATTEMPTS * attempt_s), (until - now()) / 2)
        waiting = self._wait(self._ticket, until, patience_s)
        return await recorded_work(backend, "txn_turn", self._as_step(waiting, self.cause))

    async def _as_step(self, waiting: Coroutine[Any, Any, bool], cause: Turn) -> bool:
        return await as_step(self._backend.rt.now, "turn", str(self), waiting, "", owner_of(cause.start))

    async def _wait(self, ticket: Ticket, until: float, patience_s: float) -> bool:
        rt = self._backend.rt
        if ticket.near is not None:
            with ignore_timeout():
                await rt.wait(ticket.near, until)
        while ticket.come is not None and not ticket.come.done():
            if rt.now() >= until:
                return False
            with ignore_timeout():
                await rt.wait(ticket.come, min(rt.now() + patience_s / 2, until))
            self._queues.pass_stalled(ticket, rt.now(), patience_s)
        await self._lock(ticket, until, patience_s)
        if self._fenced_row is not None:
            await self._take_fence(self._fenced_row, until, patience_s)
        self.has_queued = ticket.come is not None or ticket.locks is not None
        ticket.since = rt.now()
        return True

    async def _lock(self, ticket: Ticket, until: float, patience_s: float) -> None:
        """Take or inherit the locks of those turns that other clients want too."""
        now, alone = self._backend.rt.now, ticket.needs.alone
        earlier = ticket.locks
        wanted = self._rivals.among(alone, now())
        if earlier is not None and earlier.serves(alone, now()):
            earlier.uses_left -= 1
            return
        if earlier is not None:
            wanted = wanted or [turn for turn in earlier.turns if turn in alone]
            await earlier.release()
            ticket.locks = None
        if not wanted:
            return

        def on_progress() -> None:
            ticket.since = now()
            self._rivals.note(wanted, now())

        ticket.locks = locks = StoreLocks(self._backend, wanted)
        await locks.take(until, patience_s, on_progress)
        locks.uses_left -= 1
        if locks.has_met_rival:
            on_progress()
            return
        self._rivals.forget(wanted)
        if earlier is not None:
            # Nobody else has asked for the locks during a whole cohort.
            locks.turns, locks.uses_left = [], 0

    async def _take_fence(self, row: Turn, until: float, patience_s: float) -> None:
        await self.open_fence()
        self.fence = StoreLocks(self._backend, [row], operator.attrgetter("start"))
        await self.fence.take(until, patience_s, lambda: None)

    async def open_fence(self) -> None:
        """Release the lock on the fenced row now."""
        if self.fence is not None:
            await self.fence.release()
            self.fence = None

    def drop_fence(self) -> None:
        """Release the lock on the fenced row in the background."""
        if self.fence is not None:
            self.fence.release_later()
            self.fence = None

    def give_up_turn(self) -> None:
        """Leave the queues after a failure that has nothing to do with turns, and wait for none before the retry."""
        self._needs = Needs()
        self.leave()

    def leave(self) -> None:
        """Leave the queues, and pass the locks on to the next call or release them. May be called again."""
        self.drop_fence()
        if self._ticket is None:
            return
        locks = self._queues.leave(self._ticket, self._backend.rt.now())
        self._ticket = None
        if locks is not None:
            locks.release_later()


def _ranges_of(writes: TransactionWrites, stretches: Sequence[Stretch]) -> Needs:
    if not stretches:
        return Needs()
    buffer = writes.buffer
    written = [key for key in buffer.sorted_keys() if buffer.written(key) is not None]
    return needs_of_ranges(stretches, written, lambda key: buffer.get(key).found)


def _rows_to_stop_at(writes: TransactionWrites, written: Sequence[bytes]) -> Sequence[bytes]:
    """Return the keys of a commit, without those for which a pessimistic transaction has already waited at a store."""
    if writes.locks is None:
        return written
    # A plain read before the lock may be outdated, so the lock has not settled the order.
    return [] if writes.log is None else list(filter(writes.log.has_key, written))


def _first_lock(writes: TransactionWrites) -> list[Turn]:
    """Return the turn of a pessimistic transaction's first lock. Those who share it run one after another anyway."""
    if writes.locks is None or writes.locks.primary is None:
        return []
    return [Turn(writes.backend.codec.decode_key(writes.locks.primary))]


def _cause_of(error: WriteConflict, ranges: Needs) -> Turn | None:
    if not isinstance(error, ReadConflict):
        return None if error.key is None else cause_of(error.key, False, ranges)
    key = error.key if error.key_range is None else error.key_range[0]
    # A check that gives way to another commit names only the key, also if it has read a range.
    is_range = error.key_range is not None or bool(error.conflict_start_ts)
    return None if key is None else cause_of(key, is_range, ranges)
