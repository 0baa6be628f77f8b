"""Executes a leader's requests: the store's commands, on an engine that proposes its writes.

A `Serving` lasts until the leader or the region's epoch changes. After its end it executes no commands, but still
reports the outcome of pending writes.

Async commits, 1PC and raw writes of API v2 get their timestamps from the store. These must be above all that earlier
leaders have used, so such writes wait until the `Serving` is *synced*: it has asked PD for a timestamp.

Reads need a *lease*: before `lease_until`, no other leader can be elected. `leaders` renews the lease. If the lease has
expired, a majority must confirm the leader again before the next read.
"""

import math
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager
from functools import partial

from pytikv.errors import Outcome, StorageError
from pytikv.proto import metapb_pb2 as metapb
from pytikv.rt.locks import mutex
from pytikv.rt.shared import SharedFuture
from pytikv.server.engine.interface import DELETE, PUT, Engine, Modify, WriteBatch
from pytikv.server.raftstore.context import StoreContext
from pytikv.server.regions import RegionTable
from pytikv.server.services.errors import ProposalLost
from pytikv.server.services.kv_service import KvService
from pytikv.server.services.on_loop import Tell
from pytikv.server.storage.concurrency import InvalidMaxTsUpdate
from pytikv.server.storage.latches import KeysBusy


class Serving:
    """The commands of one region during one leadership and epoch. It is also the `Gate` for their responses."""

    def __init__(
        self,
        context: StoreContext,
        region: metapb.Region,
        term: int,
        write: Callable[[int, Sequence[Modify]], None],
        neighbours: Callable[[bytes], Iterable[metapb.Region]] | None = None,
    ) -> None:
        """`neighbours`: see `RegionTable`."""
        self.region = region
        self.lease_until = self.renewed = 0.0
        self.is_synced = False
        self._context = context
        self.engine = RegionEngine(context.engine, write)
        self._waiting: deque[tuple[int, Tell]] = deque()
        self._lost_from = math.inf
        self._forgotten = 0
        regions = RegionTable(context.engine, context.store_id, [region], term=term, neighbours=neighbours)
        store = context.store(regions, through=self.engine)
        store.txn.concurrency.update_max_ts(context.clock.current())
        store.txn.runner.use_timers(context.call_later)
        self.service = KvService(store, now=context.rt.now, metrics=context.metrics, shows_pending=False)

    @property
    def is_over(self) -> bool:
        """Whether this `Serving` has ended."""
        return self.engine.is_stopped

    def stop(self) -> None:
        """End this `Serving` and refuse further commands."""
        self.engine.stop()

    def before_version(self, version: int, go_on: Callable[[], None]) -> None:
        """Call `go_on` when the log has all that may commit at or below `version`. Never if `version` is refused.

        Only async commits and 1PC choose a timestamp before they are in the log. They have memory locks and latches.
        """
        txn = self.service.store.txn
        try:
            txn.concurrency.update_max_ts(version)
        except InvalidMaxTsUpdate:
            return
        keys = [key for key, lock in txn.concurrency.locks_in(b"", b"") if lock.min_commit_ts <= version]
        if not keys:
            go_on()
            return
        try:
            hold = txn.runner.latches.take(keys)
        except KeysBusy as busy:
            hold = busy.hold
        written: SharedFuture[None] = SharedFuture()

        def tell() -> None:  # in any thread
            hold.release()
            written.set_result(None)

        hold.on_turn(tell)
        self._context.rt.spawn(self._go_on(written, go_on), name="before a follower's read")

    async def _go_on(self, written: SharedFuture[None], go_on: Callable[[], None]) -> None:
        # The wait needs no deadline, because it ends when the running commands do.
        await self._context.rt.wait(written, None)
        self.when_durable(self.engine.ticket, lambda error: go_on())

    # --- what becomes of writes ---------------------------------------------------------------------------------------

    def when_durable(self, ticket: int, tell: Tell) -> None:
        """Call `tell(None)` when the write with `ticket` is applied, or `tell(error)` if it is lost. Never at once."""
        if ticket <= self.engine.durable_ticket:
            self._context.rt.call_soon(lambda: tell(None))
        elif ticket <= self._forgotten:
            self._context.rt.call_soon(lambda: tell(_unknown_outcome()))
        elif ticket >= self._lost_from:
            self._context.rt.call_soon(lambda: tell(ProposalLost()))
        else:
            self._waiting.append((ticket, tell))

    def applied(self, ticket: int) -> None:
        """Finish the commands whose writes up to `ticket` are applied, then send their responses."""
        self.engine.applied(ticket)
        self._tell(ticket, None)

    def lost(self, ticket: int) -> None:
        """Mark the writes from `ticket` on as lost. Earlier ones may still be committed, so they go on waiting."""
        self._lost_from = min(self._lost_from, ticket)
        lost = [tell for number, tell in self._waiting if number >= ticket]
        self._waiting = deque(waiter for waiter in self._waiting if waiter[0] < ticket)
        for tell in lost:
            tell(ProposalLost())

    def forget(self, ticket: int) -> None:
        """Mark the outcome of writes up to `ticket` as unknown for ever."""
        self._forgotten = max(self._forgotten, ticket)
        self._tell(ticket, _unknown_outcome())

    def _tell(self, ticket: int, error: StorageError | None) -> None:
        while self._waiting and self._waiting[0][0] <= ticket:
            self._waiting.popleft()[1](error)


def _unknown_outcome() -> StorageError:
    return StorageError("the replica was removed, so it is unknown whether the write was committed")


# --- region engine ----------------------------------------------------------------------------------------------------
# The engine of a region's leader. It reads the store's data, and proposes writes to the Raft group.
#
# `write` returns a ticket. When the group has committed a write and the store has applied it, readers see the write,
# and the owner calls `applied`. What a command does after that (`when_visible`) happens in the order of the tickets.
# The latches of a command stay until then, so the next command on its keys sees the write.
#
# After `stop`, writes are refused. Commands whose writes are pending finish at once, because nobody decides anything
# with this engine any more.
#
# Thread-safe. `on_write` runs with the lock held, so that writes are proposed in the order of their tickets.


class RegionEngine:
    """A `CommandEngine` whose writes become visible when the Raft group has applied them."""

    def __init__(self, base: Engine, on_write: Callable[[int, Sequence[Modify]], None]) -> None:
        """`on_write(ticket, changes)` must propose the changes, later and in this order."""
        # Reads go straight to the store's engine, without a call in between.
        self.get, self.multi_get, self.first, self.cursor = base.get, base.multi_get, base.first, base.cursor
        self.getter, self.seeker, self.steady_seeker = base.getter, base.seeker, base.steady_seeker
        self.scan, self.scan_uncached, self.snapshot = base.scan, base.scan_uncached, base.snapshot
        self.error, self.drop_deleted, self.has_any_lock = base.error, base.drop_deleted, base.has_any_lock
        self._on_write = on_write
        self._lock = mutex()
        self._follow_ups: list[tuple[int, Callable[[], object]]] = []
        self.is_stopped = False
        self.ticket = 0
        self.durable_ticket = 0
        """The ticket of the last write that was applied."""

    def put(self, cf: str, key: bytes, value: bytes) -> int:
        """Set one key."""
        return self._write([(PUT, cf, key, value)])

    def delete(self, cf: str, key: bytes) -> int:
        """Remove one key."""
        return self._write([(DELETE, cf, key, b"")])

    def write(self, batch: WriteBatch) -> int:
        """Propose a batch."""
        return self._write(batch.modifies)

    def _write(self, modifies: Sequence[Modify]) -> int:
        with self._lock:
            if self.is_stopped:
                raise StorageError("the region's leadership has ended", outcome=Outcome.NOT_APPLIED)
            if modifies:
                self._on_write(self.ticket + 1, modifies)
                self.ticket += 1
            return self.ticket

    def exclusive(self) -> AbstractContextManager[object]:
        """Block all other writers of the region. Pending writes may still be applied."""
        return self._lock

    def when_visible(self, ticket: int, callback: Callable[..., object], *args: object) -> None:
        """Call `callback(*args)` when the write is applied, or after `stop`."""
        with self._lock:
            if ticket > self.durable_ticket and not self.is_stopped:
                self._follow_ups.append((ticket, partial(callback, *args)))
                return
        callback(*args)

    def applied(self, ticket: int) -> None:
        """Finish the commands whose writes have a ticket up to the given ticket. These writes are applied."""
        with self._lock:
            self.durable_ticket = ticket
            follow_ups, self._follow_ups = self._follow_ups, []
            self._follow_ups += [later for later in follow_ups if later[0] > ticket]
        for number, follow_up in follow_ups:
            if number <= ticket:
                follow_up()

    def stop(self) -> None:
        """Refuse all later writes."""
        with self._lock:
            self.is_stopped = True
            follow_ups, self._follow_ups = self._follow_ups, []
        for _, follow_up in follow_ups:
            follow_up()
