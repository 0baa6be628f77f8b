"""Removes the locks that keep a region's resolved timestamp from advancing.

A lock holds the timestamp back until its transaction ends, and nobody else may ever meet the lock of a dead client. So
the watch resolves expired locks, as a writer would. Running transactions are left alone.

TiKV can also count a lock that is gone (a *lost* lock): if a secondary key is rolled back at the commit timestamp of an
older version, no record is written, and the change feed does not notice. There are three remedies:

1. If the watch saw the prewrite, it makes the store write the record.
2. Otherwise it subscribes again. A new subscription stands still at exactly the lock's start_ts, so the key has a
   version at that timestamp. The scan reaches back to list these keys, and they get the record.
3. Meanwhile, and if no key is found, the watch advances without the store's resolved timestamp. A search for locks
   raises the store's max_ts like a read. So if it finds none, all commits up to its timestamp have been made, and the
   scan of the next subscription has them.
"""

from __future__ import annotations

import logging
from functools import partial
from typing import Final

from pytikv.client.requests.by_region import run_bounded
from pytikv.client.watch.frontier import Frontier, Part
from pytikv.client.watch.stores import History, Holder
from pytikv.client.watch.streams import Subscription
from pytikv.client.watch.subscriptions import Subscriptions
from pytikv.errors import TikvError
from pytikv.rt.interface import Runtime

STALL_S: Final = 2.0
"""A region is searched for locks when its resolved timestamp has stood still for so long."""
_MAX_WAIT_FACTOR: Final = 5
_CONCURRENCY: Final = 4

logger: Final = logging.getLogger("pytikv")


class Stalls:
    """Looks after the parts of one watch whose resolved timestamps stand still."""

    def __init__(self, rt: Runtime, history: History, frontier: Frontier, subscriptions: Subscriptions) -> None:
        self._rt = rt
        self._history = history
        self._frontier = frontier
        self._subscriptions = subscriptions
        self._next_look: dict[Part, float] = {}

    async def look(self) -> None:
        """Look once at each part that is due."""
        now = self._rt.now()
        self._next_look = {part: at for part, at in self._next_look.items() if at > now}
        due = [part for part in self._frontier.parts if part not in self._next_look and self._is_stalled(part, now)]
        await run_bounded(self._rt, [partial(self._look_at, part) for part in due], _CONCURRENCY)

    def _is_stalled(self, part: Part, now: float) -> bool:
        subscription = self._subscriptions.of.get(part)
        if subscription is None:
            return part.is_crowded
        return part.is_verified and now - subscription.advanced_at > STALL_S

    async def _look_at(self, part: Part) -> None:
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
        logger.log(level, "a watch subscribes again, because region %d stands still without a lock", region_id)
        # The pause lets the store forget the region's locks, if it has no other watcher.
        self._subscriptions.end(subscription, STALL_S / 4)
        part.clear_ts = clear_ts
