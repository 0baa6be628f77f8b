"""The background work of one watch: a task that subscribes, checks the safe point, and does the periodic chores.

In a blocking client the task runs in the housekeeper's thread, because the stores must be read between the calls of
`next` too. `stop` and `lag` may be called from any thread.

A store does not notice that garbage collection has removed a part of the history that it scans. So after each scan the
feed asks PD for the safe point, and delivers nothing of that subscription before.

`unsafe_destroy_range` sends no change. A watch looks for its notes only once, when it starts from an earlier position.
"""

import contextlib
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from operator import attrgetter
from typing import Final

from pytikv._support.interrupts import ignore_timeout
from pytikv.calls.current import effective, forget_ambient
from pytikv.client.arguments import refuse_unix_time
from pytikv.client.requests.by_region import run_bounded
from pytikv.client.watch import decisions
from pytikv.client.watch.changes import Lag, LagReason
from pytikv.client.watch.frontier import Frontier, WatchedSpan
from pytikv.client.watch.inbox import Inbox
from pytikv.client.watch.options import WatchPlan
from pytikv.client.watch.spill import Spill
from pytikv.client.watch.stores import History, Holder, Stores
from pytikv.client.watch.subscriptions import Subscription, Subscriptions
from pytikv.errors import ClientClosed, InvalidArgument, SnapshotTooOld, TikvError, format_key
from pytikv.observe.redaction import quote_error
from pytikv.observe.telemetry import forget_record
from pytikv.rt.interface import Runtime
from pytikv.rt.shared import SharedFuture
from pytikv.types import LOGICAL_BITS, Timestamp

TICK_S: Final = 0.5
_READER_SLACK_S: Final = 1.0
"""The reader causes the lag if its changes are this much older than twice the stores' delay."""
_STILL_S: Final = 3.0
"""A store that does not advance for so long without a lock is cut off from the watch, from its peers or from PD."""
_MAX_SCANS: Final = 32
"""A store runs six scans at a time. More subscriptions would only wait there and look silent."""
_CLOCK_EVERY_S: Final = 60.0
_CLOSE_S: Final = 2.0
_ATTEMPTS: Final = 10


class _Stopped(Exception):
    """Ends the feed's task."""


async def start_feed(rt: Runtime, plan: WatchPlan, stores: Stores, history: History, running: dict[Feed, None]) -> Feed:
    """Check a plan against the cluster and start its feed. The feed is in `running` until it has ended."""
    await stores.check(effective(rt.now(), plan.timeout_s))
    attempts = 0
    while True:
        now = await history.now()
        start_ts = now if plan.start_ts is None else plan.start_ts
        refuse_unix_time(start_ts, now.physical_ms / 1000)
        if start_ts > now:
            raise InvalidArgument(f"start_ts {start_ts} is in the future: PD's time is {int(now)}")
        try:
            await _secure_start(plan, history, start_ts)
            break
        except SnapshotTooOld:
            # A collection with a very short life time can pass even a new timestamp.
            attempts += 1
            if plan.start_ts is not None or attempts == _ATTEMPTS:
                raise
    return Feed(rt, plan, stores, history, start_ts, now, running)


async def _refuse_restore(plan: WatchPlan, history: History, start_ts: int, *, is_open: bool = False) -> None:
    keys = plan.start_key, plan.end_key
    restored = await history.last_restore(*keys)
    # The start of an open watch may have been collected by now, so only a new one reads there.
    if start_ts < restored or (restored and not is_open and await history.restore_ended_after(*keys, start_ts)):
        raise SnapshotTooOld(
            f"the watch needs the changes after {int(start_ts)}, but its range was restored or copied since then, "
            "and every restored pair would be reported as a change: read a new snapshot and watch from its timestamp"
        )


async def _secure_start(plan: WatchPlan, history: History, start_ts: int) -> None:
    if plan.start_ts is not None and not plan.is_log:
        await _refuse_restore(plan, history, start_ts)
    if plan.keep is not None:
        try:
            await history.set_barrier(plan.keep, max(start_ts, 1), plan.keep_ttl)
        except InvalidArgument:
            _check_history(start_ts, await history.safe_point())
            raise
    _check_history(start_ts, await history.safe_point())
    if plan.start_ts is not None and not plan.is_log:
        await _refuse_destroyed(plan, history, start_ts)


async def _refuse_destroyed(plan: WatchPlan, history: History, start_ts: int) -> None:
    # A reader from 0 has no key that could be stale. But an unordered watch delivers changes while its position is 0.
    if start_ts == 0 and plan.ordered:
        return
    if deleted := await history.range_delete_since(plan.start_key, plan.end_key, start_ts):
        raise SnapshotTooOld(
            f"{deleted} has removed keys of the watched range without a transaction, which a watch cannot report: read "
            "a new snapshot and watch from its timestamp"
        )


def _check_history(ts: int, safe_point: int) -> None:
    if ts < safe_point:
        raise SnapshotTooOld(
            f"the watch needs the changes after {int(ts)}, but garbage collection has reached {int(safe_point)}: read "
            "a new snapshot and watch from its timestamp. The option keep holds garbage collection back"
        )


def _seconds(ts: int) -> float:
    return (ts >> LOGICAL_BITS) / 1000


class Feed:
    """Fills `inbox` with the changes after `start_ts`, until `stop` is called or an error ends the feed."""

    def __init__(
        self,
        rt: Runtime,
        plan: WatchPlan,
        stores: Stores,
        history: History,
        start_ts: int,
        now: Timestamp,
        running: dict[Feed, None],
    ) -> None:
        self._rt = rt
        self._plan = plan
        self._stores = stores
        self._history = history
        self._running = running
        self.start_ts = start_ts
        self.inbox = Inbox(start_ts, self._on_read, ordered=plan.ordered, is_log=plan.is_log)
        self._restore_trouble = ""
        """Why the last look at the records of restores has failed."""
        self.keeper = None if plan.keep is None else Keeper(rt, history, plan.keep, plan.keep_ttl, max(start_ts, 1))
        limit, ordered = plan.buffer_bytes, plan.ordered
        spill = Spill(limit, ordered=ordered)
        self._frontier = Frontier(
            plan.start_key, plan.end_key, start_ts, limit=limit, ordered=ordered, spill=spill, is_log=plan.is_log
        )
        self._subscriptions = Subscriptions(
            rt, stores, self._frontier, self.inbox, timeout_s=plan.timeout_s, wake=self._wake, fail=self._fail
        )
        self._pd_ahead_s = _seconds(now) - rt.now()
        """How far PD's time is ahead of the runtime's."""
        self._clock_read_at = rt.now()
        self._woken: SharedFuture[None] = SharedFuture()
        self._failed: SharedFuture[None] = SharedFuture()
        self._stopping: SharedFuture[None] = SharedFuture()
        self._ended: SharedFuture[None] = SharedFuture()
        rt.spawn(self._run(), name="watch")
        running[self] = None

    def stop(self, error: Exception | None = None) -> None:
        """End the feed without waiting. The reader gets no more changes, but `error` if there is one."""
        self.inbox.end(error, discard=True)
        self._stopping.set_result(None)

    async def close(self, error: Exception | None = None) -> None:
        """Like `stop`, then wait for the tasks and store the last confirmed position."""
        is_first = self._running.pop(self, False) is None
        self.stop(error)
        with ignore_timeout():
            await self._rt.wait(self._ended, self._rt.now() + 2 * _CLOSE_S)
        if is_first and self.keeper is not None:
            # A barrier that cannot be moved now stays where it is, which loses nothing.
            with ignore_timeout(), contextlib.suppress(ClientClosed):
                await self._rt.with_deadline(self.keeper.store(), self._rt.now() + _CLOSE_S)

    def abandon(self) -> None:
        """Like `close`, without waiting."""
        self._running.pop(self, None)
        self.stop()

    def _fail(self, error: Exception) -> None:
        # The frontier may be inconsistent now, and the other streams are still being read.
        self.inbox.seal()
        self._failed.set_exception(error)

    def _wake(self) -> None:
        self._woken.set_result(None)

    def _on_read(self) -> None:
        # Waking costs a system call, and only parked parts and spilled versions wait for the reader.
        if len(self._subscriptions.of) < len(self._frontier.parts) or self._frontier.spill.last_ts:
            self._wake()

    async def _run(self) -> None:
        forget_ambient()
        forget_record()
        loops = [self._until_stopped(), self._follow_stores(), self._check_held()]
        if self.keeper is not None:
            loops.append(self._repeat(self.keeper.tend))
        try:
            try:
                await self._rt.gather(*loops)
            except Exception as error:
                self.inbox.end(error)
            finally:
                readers = self._subscriptions.close()
                self._frontier.spill.clear()
            deadline = self._rt.now() + _CLOSE_S
            with ignore_timeout():
                for reader in readers:
                    await self._rt.wait(reader, deadline)
        finally:
            self.inbox.end(ClientClosed("the client was closed"))
            self._subscriptions.detach()
            self._ended.set_result(None)

    async def _until_stopped(self) -> None:
        await self._rt.wait(self._stopping, None)
        raise _Stopped

    async def _follow_stores(self) -> None:
        """Fill the inbox until an error occurs. Raise it when the changes before it have reached the reader's queue."""
        stalls = Stalls(self._rt, self._history, self._frontier, self._subscriptions)
        chores = self._repeat(stalls.look), self._repeat(self._tend)
        try:
            await self._rt.gather(self._until_failed(), self._keep_subscribed(), *chores)
        except Exception:
            # `_check_held` still runs, and lets the held changes pass.
            with ignore_timeout():
                await self._rt.wait(self.inbox.seal(), self._rt.now() + self._plan.timeout_s)
            raise

    async def _check_held(self) -> None:
        """Let the changes pass that the inbox holds back, or raise SnapshotTooOld if a restore has written them.

        A restore writes its record before its data, so a look that begins after a change has arrived finds the record.
        """
        while True:
            await self._rt.wait(self.inbox.holding, None)
            count = len(self.inbox.held)
            try:
                await _refuse_restore(self._plan, self._history, self.start_ts, is_open=True)
            except TikvError as error:
                if isinstance(error, SnapshotTooOld) or not decisions.is_passing(error):
                    raise
                self._restore_trouble = f"the records of past restores cannot be read: {error}"
                await self._rt.sleep(TICK_S)
            else:
                self._restore_trouble = ""
                self.inbox.let_pass(count)

    async def _until_failed(self) -> None:
        await self._rt.wait(self._failed, None)

    async def _repeat(self, chore: Callable[[], Awaitable[None]]) -> None:
        while True:
            await self._rt.sleep(TICK_S)
            await chore()

    async def _tend(self) -> None:
        self._subscriptions.end_silent()
        if self._rt.now() - self._clock_read_at > _CLOCK_EVERY_S:
            self._clock_read_at = self._rt.now()
            with contextlib.suppress(TikvError):
                self._pd_ahead_s = _seconds(await self._history.now()) - self._rt.now()

    # --- subscribing --------------------------------------------------------------------------------------------------

    async def _keep_subscribed(self) -> None:
        while True:
            self._woken = SharedFuture()
            await self._verify_scans()
            if self._frontier.spill.last_ts:
                self._subscriptions.release()
            now, room = self._rt.now(), _MAX_SCANS - len(self._subscriptions.scanning)
            idle = self._frontier.idle(self.inbox.unread)
            due = [part for part in idle if part.due_at <= now][: max(room, 0)]
            for part in due:
                await self._subscribe(part)
            if not due:
                later = [part.due_at for part in idle if part.due_at > now]
                with ignore_timeout():
                    await self._rt.wait(self._woken, min([*later, now + 2 * TICK_S]))

    async def _subscribe(self, part: WatchedSpan) -> None:
        """Subscribe the region at the start of a part."""
        plan = self._plan
        try:
            place = await self._stores.locate(part.start_key, part.end_key, self._rt.now() + plan.timeout_s)
        except TikvError as error:
            if not decisions.is_passing(error):
                raise
            self._subscriptions.note_failure(part, quote_error(error), TICK_S)
            return
        # After a merge, the subscription of a neighbour may have replaced the part.
        if self._frontier.is_idle(part):
            end_key = min(place.end_key or plan.end_key, plan.end_key or place.end_key)
            self._subscriptions.subscribe(place, max(place.start_key, plan.start_key), end_key)

    async def _verify_scans(self) -> None:
        scanning = self._subscriptions.scanning
        finished = [subscription for subscription in scanning if subscription.matcher.is_initialized]
        if not finished:
            return
        try:
            safe_point = await self._history.safe_point()
        except TikvError as error:
            if not decisions.is_passing(error):
                raise
            for subscription in finished:
                subscription.part.trouble = f"the GC safe point cannot be read from PD: {error}"
            return
        finished = [subscription for subscription in finished if subscription in scanning]
        for subscription in finished:
            _check_history(subscription.matcher.checkpoint, safe_point)
        self._subscriptions.verify(finished)

    # --- lag ----------------------------------------------------------------------------------------------------------

    def lag(self, oldest_unread: int | None) -> Lag:
        """Return the lag. `oldest_unread`: the commit timestamp of the first change that the reader has not taken."""
        now_s = self._rt.now() + self._pd_ahead_s
        part = min(list(self._frontier.parts), key=attrgetter("resolved"))
        behind_s = max(0.0, now_s - _seconds(part.resolved))
        if self._restore_trouble:
            oldest = min(self.inbox.position, oldest_unread or self.inbox.position)
            return Lag(max(0.0, now_s - _seconds(oldest)), "unavailable", self._restore_trouble)
        if oldest_unread is not None:
            unread_s = now_s - _seconds(oldest_unread)
            if part.is_parked or unread_s > 2 * behind_s + _READER_SLACK_S:
                return Lag(max(unread_s, behind_s), "reader", "changes are waiting to be read")
            return Lag(max(unread_s, behind_s), *self._hold_up(part))
        return Lag(behind_s, *self._hold_up(part))

    def _hold_up(self, part: WatchedSpan) -> tuple[LagReason, str]:
        subscription = self._subscriptions.of.get(part)
        if part.is_crowded:
            return "lock", "the uncommitted writes of running transactions fill the buffer"
        if part.trouble and not part.is_verified:
            return "unavailable", part.trouble
        if subscription is not None and part.is_verified and (holder := subscription.blocker()) is not None:
            return "lock", f"the transaction {holder.start_ts} has locked {format_key(holder.key)}"
        if part.lost_ts:
            return "lock", f"a store's resolved timestamp is stuck at {part.lost_ts}, because of a lock that is gone"
        if subscription is None or not part.is_verified:
            return "scan", "" if subscription is None else f"region {subscription.place.region_id}"
        if self._rt.now() - subscription.advanced_at > _STILL_S:
            place = subscription.place
            return (
                "unavailable",
                f"store {place.store_id} does not advance the resolved timestamp of region {place.region_id}",
            )
        return "none", ""


# --- keeper -----------------------------------------------------------------------------------------------------------
# The GC barrier of a watch with `keep`.
#
# The barrier stands at the last position that the program has confirmed. It is renewed while the watch is open and
# stays for its time to live afterwards, so that the next run can continue.

MOVE_EVERY_S: Final = 1.0
"""PD writes each change of a barrier to its disk, so the barrier moves no more often."""
_RENEW_EVERY_S: Final = 60.0
_RENEWALS_PER_TTL: Final = 5

logger: Final = logging.getLogger("pytikv")


class Keeper:
    """Moves and renews one barrier, from any thread. A race can only leave the barrier too early for a while."""

    def __init__(self, rt: Runtime, history: History, name: str, ttl_s: int, position: int) -> None:
        self._rt = rt
        self._history = history
        self._name = name
        self._ttl_s = ttl_s
        self._renew_s = min(_RENEW_EVERY_S, ttl_s / _RENEWALS_PER_TTL)
        self._confirmed = self._stored = position
        self._move_at = float("-inf")
        self._is_failing = False
        self._renew_at = rt.now() + self._renew_s

    def confirm(self, position: int) -> bool:
        """Note a confirmed position. Return whether to call `store` now; otherwise `tend` moves the barrier soon."""
        self._confirmed = max(self._confirmed, position)
        # While PD is down, the reader must not wait for it after each change.
        return self._may_move() and not self._is_failing

    def _may_move(self) -> bool:
        return self._confirmed > self._stored and self._rt.now() >= self._move_at

    async def tend(self) -> None:
        """Move or renew the barrier if that is due."""
        if self._may_move() or self._rt.now() >= self._renew_at:
            await self.store()

    async def store(self) -> None:
        """Set the barrier to the confirmed position. Errors are logged: lost history is noticed when it is needed."""
        position, now = self._confirmed, self._rt.now()
        self._renew_at = now + self._renew_s
        if position > self._stored:
            self._move_at = now + MOVE_EVERY_S
        try:
            await self._history.set_barrier(self._name, position, self._ttl_s)
        except ClientClosed:
            raise
        except TikvError as error:
            self._is_failing = True
            logger.warning("the GC barrier %s could not be renewed: %s", self._name, error)
        else:
            self._stored, self._is_failing = position, False


# --- stalls -----------------------------------------------------------------------------------------------------------
# Removes the locks that keep a region's resolved timestamp from advancing.
#
# A lock holds the timestamp back until its transaction ends, and nobody else may ever meet the lock of a dead client.
# So the watch resolves expired locks, as a writer would. Running transactions are left alone.
#
# TiKV can also count a lock that is gone (a *lost* lock): if a secondary key is rolled back at the commit timestamp of
# an older version, no record is written, and the change feed does not notice. There are three remedies:
#
# 1. If the watch saw the prewrite, it makes the store write the record.
# 2. Otherwise it subscribes again. A new subscription stands still at exactly the lock's start_ts, so the key has a
#    version at that timestamp. The scan reaches back to list these keys, and they get the record.
# 3. Meanwhile, and if no key is found, the watch advances without the store's resolved timestamp. A search for locks
#    raises the store's max_ts like a read. So if it finds none, all commits up to its timestamp have been made, and the
#    scan of the next subscription has them.

STALL_S: Final = 2.0
"""A region is searched for locks when its resolved timestamp has stood still for so long."""
_MAX_WAIT_FACTOR: Final = 5
_CONCURRENCY: Final = 4


class Stalls:
    """Looks after the parts of one watch whose resolved timestamps stand still."""

    def __init__(self, rt: Runtime, history: History, frontier: Frontier, subscriptions: Subscriptions) -> None:
        self._rt = rt
        self._history = history
        self._frontier = frontier
        self._subscriptions = subscriptions
        self._next_look: dict[WatchedSpan, float] = {}

    async def look(self) -> None:
        """Look once at each part that is due."""
        now = self._rt.now()
        self._next_look = {part: at for part, at in self._next_look.items() if at > now}
        due = [part for part in self._frontier.parts if part not in self._next_look and self._is_stalled(part, now)]
        await run_bounded(self._rt, [partial(self._look_at, part) for part in due], _CONCURRENCY)

    def _is_stalled(self, part: WatchedSpan, now: float) -> bool:
        subscription = self._subscriptions.of.get(part)
        if subscription is None:
            return part.is_crowded
        return part.is_verified and now - subscription.advanced_at > STALL_S

    async def _look_at(self, part: WatchedSpan) -> None:
        self._next_look[part] = self._rt.now() + STALL_S
        subscription = self._subscriptions.of.get(part)
        try:
            if subscription is None:
                await self._history.resolve_expired(part.start_key, part.end_key, 0)
            else:
                await self._unblock(subscription)
        except TikvError as error:
            logger.info("a watch could not resolve the locks of a region: %s", error)

    async def _unblock(self, subscription: Subscription) -> None:
        part, place, matcher = subscription.part, subscription.place, subscription.matcher
        stuck_at = matcher.reported
        counted = place if place.counts_all_locks else part
        found = await self._history.resolve_expired(counted.start_key, counted.end_key, stuck_at)
        if matcher.reported != stuck_at or part.matcher is not matcher:
            return
        subscription.holder = found if isinstance(found, Holder) else None
        if isinstance(found, Holder):
            wait_s = min(max(found.expires_in_s, STALL_S / 2), STALL_S * _MAX_WAIT_FACTOR)
            self._next_look[part] = self._rt.now() + wait_s
        # A store that reports nothing at all is silent, not stuck.
        is_silent = subscription.heard_at <= subscription.advanced_at
        if isinstance(found, Holder) or found <= stuck_at or subscription.blocker() or is_silent:
            subscription.empty_looks = 0
        else:
            await self._pass_lost_lock(subscription, found)

    async def _pass_lost_lock(self, subscription: Subscription, clear_ts: int) -> None:
        """Apply the next remedy to a subscription whose region has no lock from before `clear_ts`."""
        part, matcher = subscription.part, subscription.matcher
        was_stuck, part.lost_ts = bool(part.lost_ts), matcher.reported
        subscription.empty_looks += 1
        locks = matcher.locked_keys(clear_ts)
        if matcher.lost_ts == part.lost_ts:
            locks += [(part.lost_ts, key) for key in matcher.suspects]
        is_first_look = subscription.empty_looks == 1
        if is_first_look:
            await self._history.record_rollbacks(locks)
        if matcher.lost_ts and (is_first_look or not locks):
            part.searched_ts = matcher.lost_ts
        if is_first_look and not was_stuck:
            # The records may be enough, or the lock may be in another region of the store's group.
            self._next_look[part] = self._rt.now() + STALL_S
        elif part.matcher is matcher:
            self._subscribe_again(subscription, clear_ts)

    def _subscribe_again(self, subscription: Subscription, clear_ts: int) -> None:
        part, matcher = subscription.part, subscription.matcher
        # One warning is enough until the store has caught up with the watch.
        level = logging.DEBUG if matcher.reported < matcher.clear_ts else logging.WARNING
        region_id = subscription.place.region_id
        logger.log(
            level,
            "a watch subscribes again, because the resolved timestamp of region %d is stuck although no lock holds "
            "it back",
            region_id,
        )
        # The pause lets the store forget the region's locks, if it has no other watcher.
        self._subscriptions.end(subscription, STALL_S / 4)
        part.clear_ts = clear_ts
