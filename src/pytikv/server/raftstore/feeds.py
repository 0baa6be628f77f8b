"""The feeds of a store in a cluster. Only the leader of a region has subscriptions.

The tap is where a replica applies its log, so a watcher sees only what a majority has stored. A change of members does
not disturb a subscription. A split, the end of the leadership and the removal of the replica end it (`Peer`).

A resolved timestamp needs a timestamp from PD and, *after* that, a confirmed leadership. A later leader asks PD before
it commits anything, so its commits are above. The confirmation wakes a group that hibernates.
"""

import contextlib
from collections import defaultdict
from collections.abc import Sequence
from typing import Final

from pytikv.errors import StorageError
from pytikv.rt.interface import Runtime
from pytikv.server.feed import errors
from pytikv.server.feed.hub import FeedHub, Tapped
from pytikv.server.feed.subscription import Subscription
from pytikv.server.pd_client import CALL_ERRORS
from pytikv.server.raftstore.context import StoreContext
from pytikv.server.raftstore.leaders import Leaders
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.store import RaftStore

_PATIENCE_S: Final = 3.0


class RaftSource:
    """A `FeedSource`. It runs on the store's event loop, and waits for PD and for majorities in tasks of its own."""

    def __init__(
        self, hub: FeedHub, context: StoreContext, raft: RaftStore, leaders: Leaders, unlogged: Tapped
    ) -> None:
        """`unlogged`: the place of writes that bypass the Raft log. UnsafeDestroyRange removes locks there."""
        self.hub = hub
        self.api_version, self.cluster_id = context.api_version, context.cluster_id
        self._context, self._raft, self._leaders, self._unlogged = context, raft, leaders, unlogged
        self._rt = context.rt
        self._resolving: set[Subscription] = set()

    def subscribe(self, subscription: Subscription) -> None:
        self._rt.spawn(self._subscribe(subscription), name="subscribe")

    async def _subscribe(self, subscription: Subscription) -> None:
        peer, queue = self._raft.peers.get(subscription.region_id), subscription.queue
        if peer is None or not peer.region.peers:
            queue.end()
            return
        try:
            # A leader that serves has applied everything that earlier leaders have confirmed.
            serving = await self._leaders.serving(peer, self._rt.now() + _PATIENCE_S)
            if serving is not None:
                subscription.begin(self._context.engine, peer.region, peer, self._unlogged)
            elif peer.is_closed:
                queue.end()
            else:
                self._raft.check_leader(peer)
                queue.end(errors.not_leader(peer.region_id, peer.leader()))
        except TimeoutError:
            queue.end(errors.server_is_busy("the region's leader is not confirmed by a majority"))
        except StorageError:
            queue.end()

    async def resolve(self, rt: Runtime, subscriptions: Sequence[Subscription]) -> None:
        # A region without a majority must not delay the others, nor collect tasks.
        due = [subscription for subscription in subscriptions if subscription not in self._resolving]
        if due:
            self._resolving.update(due)
            rt.spawn(self._resolve(due), name="resolve")

    async def _resolve(self, subscriptions: list[Subscription]) -> None:
        try:
            ts = await self._context.clock.fresh(self._rt.now() + _PATIENCE_S)
        except CALL_ERRORS:
            self._resolving.difference_update(subscriptions)
            return
        by_region: defaultdict[int, list[Subscription]] = defaultdict(list)
        for subscription in subscriptions:
            by_region[subscription.region_id].append(subscription)
        await self._rt.gather(
            *(self._resolve_region(self._raft.peers.get(id), some, ts) for id, some in by_region.items())
        )

    async def _resolve_region(self, peer: Peer | None, subscriptions: list[Subscription], ts: int) -> None:
        with contextlib.suppress(TimeoutError):
            serving = None if peer is None else await self._leaders.serving(peer, self._rt.now() + _PATIENCE_S)
            if serving is not None:
                closed_ts = serving.service.store.txn.concurrency.close_up_to(ts)
                for subscription in subscriptions:
                    subscription.queue.add(closed_ts)
        self._resolving.difference_update(subscriptions)

    async def flush(self, rt: Runtime) -> None:
        """See `FeedSource`. What is applied is durable on a majority."""
