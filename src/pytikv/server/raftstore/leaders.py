"""Decides whether this replica can serve its region now, and creates its `Serving`.

`serving` returns when all of these are true: this replica is the leader, it has applied everything that earlier leaders
have confirmed, and a majority has just confirmed its leadership. The last condition is the *lease*: followers do not
vote for the duration of an election timeout after they have heard from a leader, so there can be no other leader for
that long after the request was sent (`Timing.lease_s`). While a region is in use, its lease is renewed in time.
"""

import contextlib
import heapq
from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import Final

from pytikv.errors import Outcome, StorageError
from pytikv.proto import metapb_pb2 as metapb
from pytikv.rt.interface import Future, Runtime
from pytikv.rt.shared import SharedFuture
from pytikv.server.engine.interface import Modify
from pytikv.server.mvcc.keys import TS_MAX
from pytikv.server.pd_client import CALL_ERRORS
from pytikv.server.raftstore.context import StoreContext
from pytikv.server.raftstore.peer import Peer
from pytikv.server.raftstore.serving import Serving
from pytikv.server.raftstore.store import RaftStore
from pytikv.server.regions import MAX_NEIGHBOURS

_ANSWER_S: Final = 1.0
"""How long a request may wait for the leader or for PD."""
_FORGET_S: Final = 10 * _ANSWER_S
_LOOK_S: Final = 0.02
_REPEAT_S: Final = _ANSWER_S / 4
"""When members are asked again. A message is lost if a connection breaks."""
_STALE_S: Final = 0.1
"""How long a stale read may wait for the leader, before its client asks another replica."""


def _refuse(ticket: int, modifies: Sequence[Modify]) -> None:
    raise StorageError("a follower cannot write", outcome=Outcome.NOT_APPLIED)


class Leaders:
    """One per store; runs on the store's event loop."""

    def __init__(self, context: StoreContext, raft: RaftStore) -> None:
        self._context = context
        self._rt: Runtime = context.rt
        self._raft = raft
        self._lease_s = raft.timing.lease_s
        # The start is random, so that responses from before a restart match no question.
        self._asked = self._rt.rng.getrandbits(63)
        self._questions: OrderedDict[int, tuple[float, Callable[[int], None]]] = OrderedDict()
        self._flights: dict[int, SharedFuture[None]] = {}
        raft.on_read = self._on_read

    def _neighbours(self, key: bytes) -> list[metapb.Region]:
        """Return the store's nearest regions that begin below `key`."""
        regions = [peer.region for peer in self._raft.peers.values() if peer.region.peers]
        before = (region for region in regions if region.start_key < key)
        return heapq.nlargest(MAX_NEIGHBOURS, before, key=lambda region: region.start_key)

    # --- asking the group ---------------------------------------------------------------------------------------------

    def ask(self, peer: Peer, tell: Callable[[float, int], None], version: int = 0) -> None:
        """Ask the group for its commit index, and call `tell(time of the request, index)`, unless the request is lost.

        With `version`, the index includes every transaction that may commit at or below this timestamp.
        """
        self._asked += 1
        now = self._rt.now()
        self._questions[self._asked] = now, lambda index: tell(now, index)
        peer.node.read_index(self._asked.to_bytes(8, "big") + version.to_bytes(8, "big"))
        self._raft.wake(peer)
        while now - next(iter(self._questions.values()))[0] > _FORGET_S:
            self._questions.popitem(last=False)

    def _on_read(self, peer: Peer, context: bytes, index: int) -> None:
        question = self._questions.pop(int.from_bytes(context[:8], "big"), None)
        if question is not None:
            question[1](index)

    def renew(self, peer: Peer, serving: Serving) -> None:
        """Renew the lease if it ends soon. Call this whenever the region is used."""
        now, half_s = self._rt.now(), self._lease_s / 2
        if serving is peer.serving and serving.lease_until - now < half_s and now - serving.renewed > half_s / 2:
            serving.renewed = now
            self._confirm(peer, serving, lambda: None)

    def _confirm(self, peer: Peer, serving: Serving, done: Callable[[], None]) -> None:
        def tell(asked: float, index: int) -> None:
            serving.lease_until = max(serving.lease_until, asked + self._lease_s)
            done()

        self.ask(peer, tell)

    # --- reading at a follower ----------------------------------------------------------------------------------------

    async def reading(self, peer: Peer, version: int, deadline: float) -> Serving:
        """Return a `Serving` for reads at this follower, once the follower has all data up to `version`.

        Raises TimeoutError.
        """
        index = await self._index(peer, version, min(deadline, self._rt.now() + _ANSWER_S))
        while peer.log.applied < index:
            if self._rt.now() >= deadline:
                raise TimeoutError
            await self._rt.sleep(_LOOK_S / 4)
        return self._reading(peer)

    async def _index(self, peer: Peer, version: int, deadline: float) -> int:
        told: Future[int] = self._rt.create_future()
        while True:
            self.ask(peer, lambda _, index: None if told.done() else told.set_result(index), version)
            try:
                return await self._rt.wait(told, min(deadline, self._rt.now() + _REPEAT_S))
            except TimeoutError:
                if self._rt.now() >= deadline:
                    raise

    async def stale_reading(self, peer: Peer, version: int) -> Serving:
        """Like `reading`, but ask the leader only if `version` is above the replica's safe timestamp.

        Raises TimeoutError if the leader does not respond soon.
        """
        if version > peer.safe_ts:
            # The current time also covers the reads of the next second.
            safe_ts = max(version, self._context.clock.current())
            await self.reading(peer, safe_ts, self._rt.now() + _STALE_S)
            if safe_ts != TS_MAX:
                peer.safe_ts = max(peer.safe_ts, safe_ts)
        return self._reading(peer)

    async def advance_safe_ts(self, peer: Peer) -> int:
        """Return the timestamp up to which a replica serves stale reads by itself, or 0 if it serves none.

        The timestamp advances only while a leader responds.
        """
        with contextlib.suppress(TimeoutError):
            await self.stale_reading(peer, self._context.clock.current())
        try:
            service = (peer.serving or self._reading(peer)).service
        except TimeoutError:
            return 0
        confirmed_ts = peer.safe_ts
        (region,) = service.store.regions.entries
        return min(confirmed_ts, await self._rt.run_blocking(service.safe_ts, region, confirmed_ts))

    def _reading(self, peer: Peer) -> Serving:
        if peer.is_closed:
            raise TimeoutError("the replica was removed meanwhile, or its disk has failed")
        if peer.log.snapshot_source:
            raise TimeoutError("a snapshot is being installed")
        if peer.reading is None or peer.reading.region is not peer.region:
            peer.reading = Serving(self._context, peer.region, peer.node.raft.term, _refuse, self._neighbours)
        return peer.reading

    # --- beginning to serve -------------------------------------------------------------------------------------------

    async def serving(self, peer: Peer, deadline: float) -> Serving | None:
        """Wait for the leader's lease, and return the region's `Serving`. Raises TimeoutError.

        Return None if this replica is not the leader, or if its Raft term changes during the wait.

        The `Serving` may execute the caller's request, because the leader had the lease at some time during this call.
        The lease may be over again: on a slow network, the confirmation takes longer than a lease lasts.
        """
        began = self._rt.now()
        term = peer.node.raft.term
        # If this replica was elected again, the client may have repeated its write at another leader meanwhile.
        while peer.is_leader and not peer.is_closed and peer.node.raft.term == term:
            serving = peer.serving
            if serving is not None and serving.lease_until > began:
                return serving
            flight = self._flights.get(peer.region_id)
            if flight is None:
                flight = self._flights[peer.region_id] = SharedFuture()
                self._rt.spawn(self._prepare(peer, flight), name="lease")
            await self._rt.wait(flight, deadline)
        return None

    async def sync_max_ts(self, serving: Serving) -> bool:
        """Raise max_ts above all reads and writes of earlier leaders. Return False if PD does not respond."""
        try:
            max_ts = await self._context.clock.fresh(self._rt.now() + _ANSWER_S)
        except CALL_ERRORS:
            return False
        serving.service.store.txn.concurrency.update_max_ts(max_ts)
        serving.is_synced = True
        return True

    async def _prepare(self, peer: Peer, flight: SharedFuture[None]) -> None:
        """Create the `Serving` or renew its lease."""
        try:
            if peer.serving is None:
                await self._begin(peer)
            else:
                told: Future[None] = self._rt.create_future()
                self._confirm(peer, peer.serving, lambda: None if told.done() else told.set_result(None))
                await self._rt.wait(told, self._rt.now() + _REPEAT_S)
        except TimeoutError:
            # The waiting callers retry until their deadlines.
            await self._rt.sleep(_LOOK_S)
        finally:
            del self._flights[peer.region_id]
            flight.set_result(None)

    async def _begin(self, peer: Peer) -> None:
        if peer.can_serve():
            peer.serving = Serving(self._context, peer.region, peer.node.raft.term, peer.write, self._neighbours)
        else:
            self._raft.wake(peer)
            await self._rt.sleep(_LOOK_S)
