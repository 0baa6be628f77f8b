"""Finds deadlocks between transactions that wait in different regions or at different stores.

The leader of the first region has the wait-for graph of the whole cluster. Stores send their waits to that leader on a
stream, and get a response only if a wait would close a cycle. That wait then ends with the deadlock.

A new leader begins with an empty graph, and messages can be lost. So each wait is sent again every `_REPEAT_S`.

Source: TiKV src/server/lock_manager/deadlock.rs.
"""

import contextlib
import logging
from collections import deque
from collections.abc import Awaitable, Callable
from typing import Final

from pytikv.proto import deadlock_pb2 as deadlockpb
from pytikv.rt.interface import Runtime
from pytikv.server.mvcc.errors import DeadlockError
from pytikv.server.pd_client import CALL_ERRORS
from pytikv.server.raftstore.store import RaftStore
from pytikv.server.raftstore.transport import Transport
from pytikv.server.requests import replying
from pytikv.server.services.lock_waits import LockWaits
from pytikv.server.storage.deadlock import Detector
from pytikv.server.storage.lock_waiting import MAX_WAIT_S, Deadlocked, WaiterState
from pytikv.server.storage.txn_waits import Done, Waiting
from pytikv.wire.calls import ClientStream
from pytikv.wire.channel import ClientChannel
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.server import Route

_DETECT: Final = b"/deadlock.Deadlock/Detect"
_REPEAT_S: Final = 0.25
_RETRY_S: Final = 0.05
_MAX_QUEUED: Final = 10_000
_log = logging.getLogger("pytikv.server")

_Key = tuple[int, int, int]
"""The waiting transaction, the holder of the lock, and the hash of the key."""


class Deadlocks:
    """The deadlock detection of one store. Belongs to its loop."""

    def __init__(self, rt: Runtime, raft: RaftStore, dialer: Transport, find: Callable[[], Awaitable[int]]) -> None:
        """`find()` returns the id of the store that leads the first region. Raises RpcError, TikvError or OSError."""
        self._rt, self._raft, self._dialer, self._find = rt, raft, dialer, find
        self._detector: Detector | None = None
        self._waits: dict[_Key, Waiting] = {}
        self._queue: deque[deadlockpb.DeadlockRequest] = deque(maxlen=_MAX_QUEUED)
        self._channel: ClientChannel | None = None
        self._stream: ClientStream | None = None
        self._is_connecting = self._is_repeating = False

    # --- waits of this store ------------------------------------------------------------------------------------------

    def begin(self, waiting: Waiting) -> None:
        """Report a wait, and end it if it closes a cycle."""
        waiter = waiting.waiter
        # A transaction's first lock has no holders here, because nobody can wait for that transaction yet.
        for holder in waiter.holders:
            self._waits[waiter.start_ts, holder, waiter.key_hash] = waiting
            self._tell(deadlockpb.Detect, waiter.edge_to(holder))
        if self._waits and not self._is_repeating:
            self._is_repeating = True
            self._rt.spawn(self._repeat(), name="deadlocks")

    def end(self, waiting: Waiting) -> None:
        """Report that a wait has ended."""
        for key in [key for key, one in self._waits.items() if one is waiting]:
            del self._waits[key]
            entry = deadlockpb.WaitForEntry(txn=key[0], wait_for_txn=key[1], key_hash=key[2])
            self._tell(deadlockpb.CleanUpWaitFor, entry)

    async def _repeat(self) -> None:
        while self._waits:
            await self._rt.sleep(_REPEAT_S)
            for waiting in dict.fromkeys(self._waits.values()):
                # The lock may have another holder now.
                self.end(waiting)
                self.begin(waiting)
        self._is_repeating = False

    def _tell(self, kind: deadlockpb.DeadlockRequestType, entry: deadlockpb.WaitForEntry) -> None:
        request = deadlockpb.DeadlockRequest(tp=kind, entry=entry)
        if self.is_detector():
            response = self.detect(request)
            if response is not None:
                self._found(response)
            return
        self._queue.append(request)
        if self._stream is not None:
            self._flush(self._stream)
        elif not self._is_connecting:
            self._is_connecting = True
            self._rt.spawn(self._connect(), name="deadlock detector")

    def _flush(self, stream: ClientStream) -> None:
        # `_connect` notices the end of the stream.
        with contextlib.suppress(RpcError):
            while self._queue:
                stream.send(self._queue[0].SerializeToString())
                self._queue.popleft()

    async def _connect(self) -> None:
        """Keep a stream to the detecting store, and reconnect as long as a transaction waits."""
        while self._waits and not self._raft.is_stopping:
            try:
                store_id = await self._find()
                if store_id == self._raft.store_id:
                    # This store is about to lead the region, or has just stopped leading it.
                    await self._rt.sleep(_RETRY_S)
                    self._queue.clear()
                    continue
                self._channel = await self._dialer.dial(store_id)
                self._stream = self._channel.stream(_DETECT, deadline=None)
                self._flush(self._stream)
                while (data := await self._stream.recv(None)) is not None:
                    self._found(deadlockpb.DeadlockResponse.FromString(data))
            except CALL_ERRORS as error:
                _log.debug("no connection to the deadlock detector: %s", error)
                await self._rt.sleep(_RETRY_S)
            finally:
                self.close()
        self._queue.clear()
        self._is_connecting = False

    def close(self) -> None:
        """Close the connection to the detecting store."""
        channel, self._channel, self._stream = self._channel, None, None
        if channel is not None:
            channel.abort("the deadlock detector has changed")

    def _found(self, response: deadlockpb.DeadlockResponse) -> None:
        entry = response.entry
        waiting = self._waits.get((entry.txn, entry.wait_for_txn, entry.key_hash))
        if waiting is not None:
            chain = tuple(response.wait_chain)
            _end_with(waiting, DeadlockError(entry.wait_for_txn, entry.key, response.deadlock_key_hash, chain))

    # --- the graph, at the leader of the first region -----------------------------------------------------------------

    def is_detector(self) -> bool:
        """Return whether this store leads the first region."""
        is_leader = any(
            peer.is_leader and peer.region.peers and not peer.region.start_key for peer in self._raft.peers.values()
        )
        if not is_leader:
            self._detector = None
        return is_leader

    def detect(self, request: deadlockpb.DeadlockRequest) -> deadlockpb.DeadlockResponse | None:
        """Add or remove a wait. Return the cycle that the wait would close, or None."""
        if self._detector is None:
            self._detector = Detector(MAX_WAIT_S)
        entry = request.entry
        if request.tp != deadlockpb.Detect:
            self._detector.remove(entry.txn, entry.wait_for_txn, entry.key_hash)
            return None
        found = self._detector.detect(entry, self._rt.now())
        if found is None:
            return None
        return deadlockpb.DeadlockResponse(
            entry=entry, deadlock_key_hash=found.deadlock_key_hash, wait_chain=found.wait_chain
        )


def _end_with(waiting: Waiting, deadlock: DeadlockError) -> None:
    """End a wait with a deadlock, unless it has just ended in another way."""
    waiter, runner = waiting.waiter, waiting.runner
    if waiter.state is WaiterState.WAITING and runner.queues.expire(waiter, runner.now_s()) is not None:
        waiting.carry_out(Deadlocked(waiter, deadlock))


class ClusterWaits(LockWaits):
    """Lock waits that take part in the deadlock detection of the cluster."""

    def __init__(self, rt: Runtime, deadlocks: Deadlocks) -> None:
        super().__init__(rt)
        self._deadlocks = deadlocks

    async def finish(self, waiting: Waiting) -> Done:
        self._deadlocks.begin(waiting)
        try:
            return await super().finish(waiting)
        finally:
            self._deadlocks.end(waiting)


def deadlock_routes(deadlocks: Deadlocks) -> dict[bytes, Route]:
    """Return the route by which other stores report their waits."""

    def detect(request: deadlockpb.DeadlockRequest) -> deadlockpb.DeadlockResponse | None:
        if not deadlocks.is_detector():
            raise RpcError(Status.FAILED_PRECONDITION, "this store does not lead the first region")
        return deadlocks.detect(request)

    return {_DETECT: replying(deadlockpb.DeadlockRequest, detect)}
