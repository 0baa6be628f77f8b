"""What one call does about turns: when it stops before a commit, where it queues, and when it does without them.

1. An attempt that fails with a conflict joins the queue of that row or range (`needs`), and begins again in its turn.
2. A newcomer whose commit would make the holder of a turn fail stops before it locks anything, and joins too.
3. A holder that ends without a change at its turn dismisses the waiters, because their conflict may be over too.
4. A holder that fails has a rival elsewhere. It keeps its turn, and takes the turn's lock (`store_locks`).
5. If it still fails at a row, the rival does not look at that lock: it takes no turns, or has never lost. The holder
   then locks the rows at which it has failed (`fences`), if it writes them.
6. If none of this helps, the call retries after pauses, and holds up nobody. Once it is starving (`losses`), it queues
   again and locks its rows, until it reaches the time limit for fences.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any, Final

from pytikv.client.txn.backend.interface import TxnBackend, recorded_work, shared_service
from pytikv.client.txn.operations.writes import TransactionWrites
from pytikv.client.txn.retries.turns.commits import Commit, Commits
from pytikv.client.txn.retries.turns.fences import Fences
from pytikv.client.txn.retries.turns.footprint import cause_of, footprint_of
from pytikv.client.txn.retries.turns.losses import Losses
from pytikv.client.txn.retries.turns.needs import MAX_TURNS, Needs, Turn, needs_after
from pytikv.client.txn.retries.turns.queues import Queues
from pytikv.client.txn.retries.turns.store_locks import Rivals
from pytikv.client.txn.retries.turns.tickets import Ticket
from pytikv.client.txn.retries.turns.waiting import Limits, Wait
from pytikv.client.txn.serializable.conflicts import must_wait
from pytikv.client.txn.serializable.stretches import Stretch
from pytikv.client.txn.state.lifecycle import Lifecycle
from pytikv.errors import ReadConflict, WriteConflict
from pytikv.observe.key_owners import owner_of, shown_owner
from pytikv.observe.telemetry import as_step

PATIENCE_S: Final = 1.0
"""A silent holder loses its turn after this time, or after `_PATIENCE_ATTEMPTS` times the waiter's own attempt."""
_PATIENCE_ATTEMPTS: Final = 4
_QUICK_RETRIES: Final = 3
"""So often a call retries at once if it has failed in its turn. After that, the turn evidently does not help."""
_MORE_EVIDENCE: Final = 8
"""A call that was dismissed in vain waits for so many times more unused turns the next time."""
_LAST_UNUSED_S: Final = 3.0
"""A call with one attempt left fails if it is dismissed in vain, so it also waits through this time of unused turns."""


class Turns:
    """What the calls of one client share."""

    def __init__(self, backend: TxnBackend) -> None:
        self.queues = Queues()
        self.commits = Commits(self.queues, backend.rt.now)
        self.rivals = Rivals()


class Place:
    """The turns of one call. Belongs to one task or thread, which must call `end`."""

    def __init__(self, backend: TxnBackend) -> None:
        self._backend = backend
        turns = shared_service(backend, Turns, Turns)
        self._queues, self._rivals = turns.queues, turns.rivals
        self._ticket: Ticket | None = None
        self._needs = Needs()
        self._footprint = Needs()
        """That of the attempt after which the call has queued."""
        self._rank = 0
        self._failures: list[Turn] = []
        """The turns at which attempts have failed or stopped, the latest first."""
        self._stopped_at: Turn | None = None
        self._unused: Sequence[Turn] = ()
        """The turns that the running attempt has alone, and at which it has not tried to commit a change."""
        self._unused_limit = 1
        self._lacks_lock = False
        self._was_too_slow = False
        """Whether quicker calls have taken the call's latest turn away."""
        self._quick_retries = _QUICK_RETRIES
        self._last_key: bytes | None = None
        """The key that the last conflict has named."""
        self._losses = Losses()
        self._fences = Fences(backend)
        self.has_queued = False
        """Whether the last wait was behind other calls."""

    # --- during an attempt --------------------------------------------------------------------------------------------

    def begin(self, life: Lifecycle, is_pessimistic: bool) -> None:
        """Note that an attempt begins."""
        # A call may turn pessimistic between attempts, and would then wait for its own fence.
        if is_pessimistic:
            self._fences.drop()
        if self._ticket is not None:
            self._unused = self._needs.alone
            self._ticket.footprint = Needs()
            life.on_operation = self._note_progress

    def _note_progress(self) -> None:
        if self._ticket is not None:
            self._ticket.active_at = self._backend.rt.now()

    def admit(self, writes: TransactionWrites, stretches: Sequence[Stretch], commit: Commit) -> Turn | None:
        """Return the turn that a commit should wait for, or None if it may go on."""
        footprint = footprint_of(writes, stretches)
        if self._ticket is not None:
            self._note_changes(footprint)
            return next(filter(self._needs.covers, footprint.alone), None) if self._lacks_lock else None
        # Turns have not helped this call.
        if not self._quick_retries:
            return None

        footprint = footprint.bounded()
        # A commit that changes none of its ranges puts no lock in the way of a check like its own.
        if all(turn.end is None for turn in footprint.alone):
            footprint = Needs(footprint.alone)
        busy = self._queues.busy_turn(footprint, commit.tickets)
        return busy or next(iter(self._rivals.among(footprint.alone, self._backend.rt.now())), None)

    def _note_changes(self, footprint: Needs) -> None:
        changes = Needs(footprint.alone)
        if self._ticket is not None:
            self._ticket.footprint = changes.bounded()
        self._unused = [turn for turn in self._unused if not changes.covers(turn)]

    def stop_at(self, turn: Turn, start_ts: int) -> WriteConflict:
        """Return the error that ends an attempt which must wait for a turn."""
        self._stopped_at = turn
        return must_wait(turn.start, turn.end, start_ts)

    def open_fences(self) -> Awaitable[None] | None:
        """Return an awaitable that releases all fences before the commit, or None if the call holds no fence."""
        return self._fences.open()

    # --- after a conflict ---------------------------------------------------------------------------------------------

    def note_conflict(self, error: WriteConflict, writes: TransactionWrites, attempt_s: float) -> bool:
        """Choose the turns for the next attempt. Return whether it must pause first, because they will not help."""
        stopped_at, self._stopped_at = self._stopped_at, None
        reads, stretches = ([], []) if writes.log is None else writes.log.used()
        footprint = footprint_of(writes, stretches)
        self._note_changes(footprint)
        was_fenced = self._fences.note_conflict(error.key)
        cause = stopped_at or cause_of(error, footprint, reads)
        if cause is None:
            self.give_up_turn()
            return True
        is_changed = cause in footprint.alone
        # The turn of some fields does not stop those who write the whole row.
        if cause.parts is not None and not is_changed and cause in self._failures:
            cause = Turn(cause.start)
        is_new = cause not in self._failures and not self._footprint.covers(cause)
        self._failures = list(dict.fromkeys([cause, *self._failures]))[:MAX_TURNS]

        if stopped_at is not None:
            if self._ticket is None:
                self._queue_again(footprint)
            return False
        held = self._held_turn(cause, footprint, is_new)
        row = self._lost_row(error, held or cause, footprint)
        is_overtaken = False
        if self._ticket is not None:
            self._was_too_slow = self._ticket.was_too_slow
            is_overtaken = held is not None and is_changed and self._note_failed_turn(self._ticket, held, attempt_s)
        if row is not None and self._may_fence(row, writes):
            self._losses.note(row, error, attempt_s)
            if was_fenced or is_overtaken or self._needs_last_resort(row):
                self._fences.plan(self._losses.rows_among(writes.buffer), attempt_s, self._losses.is_starving())
        if self._ticket is not None and (held is not None or self._fences.planned):
            return self._retry_in_turn(self._ticket)
        return self._queue_or_pause(error, cause, footprint)

    def _queue_or_pause(self, error: WriteConflict, cause: Turn, footprint: Needs) -> bool:
        """Join the queue for `cause`, unless turns do not help this call. Return whether it must pause instead."""
        is_changed = cause in footprint.alone
        # A call that writes other rows in each attempt, such as a random shard, would only block its turns.
        if (
            is_changed
            and not self._footprint.meets(footprint.bounded())
            and 0 < len(self._unused) == len(self._needs.alone)
        ):
            self._quick_retries = 0
        if not self._quick_retries and not self._fences.planned:
            self.give_up_turn()
            return True
        if self._ticket is not None:
            self._quick_retries -= 1
        elif is_changed and isinstance(error, ReadConflict):
            # A rival in this client would usually have stopped the commit. A conflict of rows is too cheap to tell.
            self._rivals.note([cause], self._backend.rt.now())
        self._queue_again(footprint)
        return False

    def _held_turn(self, cause: Turn, footprint: Needs, is_new: bool) -> Turn | None:
        """Return the call's turn that should have prevented a conflict, or None if it needs a further one."""
        if self._needs.covers(cause):
            return cause
        # A store names only one key of a conflict. A new one, like the next number, points to the row of its counter.
        if not is_new or cause.end is not None or cause not in footprint.alone:
            return None
        rows = [turn for turn in self._needs.alone if turn.end is None and turn in footprint.alone]
        # That counter is a row which other calls want.
        wanted = self._rivals.among(rows, self._backend.rt.now()) or list(filter(self._queues.has_several, rows))
        has_moved = self._last_key is not None and Turn(self._last_key) not in footprint.alone
        # Rivals that never lose do not show what they want, so a starving call suspects one row after the other.
        if not wanted and has_moved and self._losses.is_starving():
            changed = set(footprint.alone)
            steady = [turn for turn in self._footprint.alone if turn.end is None and turn in changed]
            wanted = sorted(steady, key=lambda turn: self._losses.count_at(turn.start))
        return wanted[0] if wanted else None

    def _lost_row(self, error: WriteConflict, turn: Turn, footprint: Needs) -> bytes | None:
        """Return the row whose fence would have prevented a conflict at a turn."""
        key, earlier_key = error.key, self._last_key
        self._last_key = key
        if turn.end is None:
            return turn.start
        # A query may have found a busy row. Other keys of a range, like the head of a queue, differ each time.
        return key if key is not None and key == earlier_key and Turn(key) in footprint.alone else None

    def _note_failed_turn(self, ticket: Ticket, held: Turn, attempt_s: float) -> bool:
        """Let the next attempt lock the turn in which this one has failed. Return whether it also needs fences."""
        # A lock that expires during the attempt only does harm.
        if ticket.was_too_slow or attempt_s >= self._fences.left_s:
            return False
        self._rivals.note([held], self._backend.rt.now())
        return ticket.locks is not None

    def _may_fence(self, row: bytes, writes: TransactionWrites) -> bool:
        # A pessimistic transaction needs no fence, because it can lock the rows itself.
        return row in writes.buffer and writes.locks is None and not self._was_too_slow

    def _needs_last_resort(self, row: bytes) -> bool:
        """Tell whether a call that turns have not helped should queue again, and lock this row."""
        return not self._quick_retries and self._losses.is_starving() and self._losses.count_at(row) > 1

    def _retry_in_turn(self, ticket: Ticket) -> bool:
        """Keep the turn after a failure in it, unless that is hopeless. Return whether the call must pause."""
        if ticket.was_too_slow:
            self._quick_retries = 0
        if self._quick_retries:
            self._quick_retries -= 1
        elif not self._fences.planned:
            self.give_up_turn()
            return True
        return False

    def _queue_again(self, footprint: Needs) -> None:
        # A holder that has failed at a further turn has waited its time already.
        self._rank = 0 if self._ticket is None else self._ticket.rank
        self.end()
        earlier = self._footprint
        self._footprint = bounded = footprint.bounded()
        contested = self._queues.contested(bounded).union(self._rivals.among(bounded.alone, self._backend.rt.now()))
        # If the key of the conflict moves, like the next number, the cause is among the rows that both attempts wrote.
        if not earlier.covers(self._failures[0]):
            contested |= set(earlier.alone).intersection(bounded.alone)
        self._needs = needs_after(self._failures, footprint, contested)

    # --- between attempts ---------------------------------------------------------------------------------------------

    def __str__(self) -> str:
        cause = self._failures[0]
        return f"{cause}{shown_owner(owner_of(cause.start))}"

    async def wait(self, limits: Limits, pause_s: Callable[[float], float]) -> bool:
        """Wait for the turns while their queues move. Return False if they have not come in time.

        If the queues are full, the call pauses instead, for `pause_s` of a random number.
        """
        backend, now = self._backend, self._backend.rt.now
        self.has_queued = False
        if not any(self._needs):
            return True
        if limits.is_last:
            self._spare_last_attempt()
        ticket = self._ticket or self._join(limits.attempt_s)
        if ticket is None:
            await backend.rt.sleep(pause_s(backend.rt.rng.random()))
            return True
        if limits.is_last:
            ticket.unused_limit_s = _LAST_UNUSED_S
        # Behind a call that is stuck, half of the time must remain for the own work.
        patience_s = min(max(PATIENCE_S, _PATIENCE_ATTEMPTS * limits.attempt_s), (limits.until - now()) / 2)
        waiting = self._wait(ticket, Wait(backend, ticket, limits, patience_s))
        return await recorded_work(backend, "txn_turn", self._as_step(waiting))

    def _spare_last_attempt(self) -> None:
        self._unused_limit = max(self._unused_limit, _MORE_EVIDENCE)
        # Only a fence stops a rival that has never lost. Without one, the call lets the other waiters go first.
        if self._ticket is not None and not self._fences.planned:
            self._rank = 0
            self.end()

    def _join(self, attempt_s: float) -> Ticket | None:
        self._ticket = ticket = Ticket(self._needs, attempt_s)
        ticket.rank, ticket.unused_limit = self._rank, self._unused_limit
        ticket.footprint = self._footprint
        if not self._queues.join(ticket, self._backend.rt.now()):
            self._ticket = None
        return self._ticket

    async def _as_step(self, waiting: Coroutine[Any, Any, bool]) -> bool:
        return await as_step(self._backend.rt.now, "turn", str(self), waiting, "", owner_of(self._failures[0].start))

    async def _wait(self, ticket: Ticket, wait: Wait) -> bool:
        await self._fences.release()
        if not await wait.in_client(self._queues):
            return False
        if not ticket.is_running:
            # The call was dismissed, and makes its next attempt as a newcomer.
            self._unused_limit *= _MORE_EVIDENCE
            self.give_up_turn()
            return True
        await wait.at_stores(self._rivals, may_interrupt=self._unused_limit == 1)
        self._lacks_lock = wait.is_interrupted
        if self._lacks_lock:
            self._unused_limit *= _MORE_EVIDENCE
        else:
            await self._fences.take(wait.until, wait.patience_s)
        self.has_queued = ticket.come is not None or ticket.locks is not None
        ticket.began = ticket.active_at = self._backend.rt.now()
        return True

    def give_up_turn(self) -> None:
        """Leave the queues, and wait for no turn before the retry."""
        self._needs, self._unused = Needs(), ()
        self.end()

    def end(self) -> None:
        """Leave the queues, and pass the locks on to the next call or release them. May be called again."""
        self._fences.drop()
        if self._ticket is None:
            return
        locks = self._queues.leave(self._ticket, self._backend.rt.now(), self._unused)
        self._ticket, self._unused = None, ()
        if locks is not None:
            locks.release_later()
