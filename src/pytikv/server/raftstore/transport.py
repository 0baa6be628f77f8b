"""Messages between stores, over one stream to each store and a separate stream for each snapshot.

Messages that cannot be sent are lost and reported to Raft, which repeats them. Each new connection gets the store's
address from PD, or uses the last one while PD is down. `Faults` can block or delay the traffic with other stores in
both directions, for tests.

Source: TiKV src/server/raft_client.rs; tikvpb.Tikv BatchRaft and Snapshot.
"""

import contextlib
import dataclasses
import logging
from collections.abc import Callable, Coroutine
from typing import Any, Final

from pytikv.codec.address import split_address
from pytikv.errors import StorageError
from pytikv.proto import eraftpb_pb2 as eraftpb
from pytikv.proto import raft_serverpb_pb2 as raft_serverpb
from pytikv.proto import tikvpb_pb2 as tikvpb
from pytikv.rt.interface import Runtime
from pytikv.rt.tls import TlsContext
from pytikv.server.pd_client import CALL_ERRORS
from pytikv.server.raftstore.snapshots import Arrival
from pytikv.server.raftstore.store import RaftStore
from pytikv.server.requests import replying
from pytikv.wire.channel import ClientChannel
from pytikv.wire.errors import RpcError, Status
from pytikv.wire.server import Route, ServerStream, StreamHandler, Streaming

_BATCH_RAFT: Final = b"/tikvpb.Tikv/BatchRaft"
_SNAPSHOT: Final = b"/tikvpb.Tikv/Snapshot"
_CONNECT_S: Final = 2.0
_RETRY_S: Final = 0.2
_SNAPSHOT_S: Final = 300.0
_MAX_QUEUED: Final = 4096
_log = logging.getLogger("pytikv.server")


@dataclasses.dataclass(slots=True)
class Faults:
    """The faults that this store simulates towards other stores."""

    cut: frozenset[int] | None = frozenset()
    """Stores with which no messages are exchanged. None: all stores."""
    delay_s: float = 0.0
    """Delay of every message, in seconds."""
    is_disk_full: bool = False
    """Whether client writes are refused as if the disk were full."""

    def cuts(self, store_id: int) -> bool:
        """Return whether messages to and from a store are blocked."""
        return self.cut is None or store_id in self.cut


class _Link:
    """The connection to one store."""

    def __init__(self, transport: Transport, store_id: int) -> None:
        self._transport = transport
        self._rt = transport.rt
        self._store_id = store_id
        self._queue: list[raft_serverpb.RaftMessage] = []
        self._channel: ClientChannel | None = None
        self._send: Callable[[bytes], None] | None = None
        self._is_flushing = self._is_connecting = False

    def push(self, message: raft_serverpb.RaftMessage) -> None:
        """Send a message with all others of this turn."""
        if len(self._queue) < _MAX_QUEUED:
            self._queue.append(message)
        if not self._is_flushing:
            self._is_flushing = True
            self._rt.call_soon(self._flush)

    def _flush(self) -> None:
        self._is_flushing = False
        if self._send is None:
            if not self._is_connecting and not self._transport.is_closed:
                self._is_connecting = True
                self._rt.spawn(self._open(), name="raft link")
            return
        queue, self._queue = self._queue, []
        try:
            self._send(tikvpb.BatchRaftMessage(msgs=queue).SerializeToString())
        except RpcError:
            self._lost()

    def _lost(self) -> None:
        self.close()
        self._transport.receiver.report_unreachable(self._store_id)

    async def _open(self) -> None:
        try:
            channel = await self._transport.dial(self._store_id)
            stream = channel.stream(_BATCH_RAFT, deadline=None)
        except CALL_ERRORS as error:
            _log.debug("store %d cannot be reached: %s", self._store_id, error)
            self._queue.clear()
            self._transport.receiver.report_unreachable(self._store_id)
            await self._rt.sleep(_RETRY_S)
            self._is_connecting = False
            return
        self._is_connecting = False
        self._channel, self._send = channel, stream.send
        if self._queue:
            self._flush()
        with contextlib.suppress(RpcError):
            # The other side never responds, so this wait ends with the connection.
            await stream.recv(None)
        if self._channel is channel:
            self._lost()

    def close(self) -> None:
        """Abort the connection."""
        channel, self._channel, self._send = self._channel, None, None
        if channel is not None:
            channel.abort("the link between stores is closed")


class Transport:
    """Sends the messages of `RaftStore`. `resolve(store_id)` returns a store's address from PD."""

    def __init__(
        self,
        rt: Runtime,
        resolve: Callable[[int], Coroutine[Any, Any, str]],
        tls: TlsContext | None = None,
    ) -> None:
        self.rt = rt
        self.faults = Faults()
        self.receiver: RaftStore
        self.is_closed = False
        self._resolve = resolve
        self._tls = tls
        self._links: dict[int, _Link] = {}
        self._addresses: dict[int, str] = {}

    async def _address(self, store_id: int) -> str:
        deadline = self.rt.now() + _CONNECT_S
        try:
            self._addresses[store_id] = await self.rt.with_deadline(self._resolve(store_id), deadline)
        except RpcError, OSError, TimeoutError:
            if store_id not in self._addresses:
                raise
        return self._addresses[store_id]

    async def dial(self, store_id: int) -> ClientChannel:
        """Connect to a store. Raises RpcError, TikvError, OSError or TimeoutError."""
        address = await self._address(store_id)
        channel = ClientChannel(self.rt, address=address)
        await channel.connect(*split_address(address), self.rt.now() + _CONNECT_S, self._tls)
        if self.is_closed:
            channel.abort("the store stops")
            raise TimeoutError
        return channel

    def send(self, store_id: int, message: raft_serverpb.RaftMessage) -> None:
        """Send a message. It may be lost."""
        if self.is_closed or self.faults.cuts(store_id):
            if message.message.msg_type == eraftpb.MsgSnapshot:
                self.receiver.snapshots.release(message.region_id, message.message.snapshot.metadata.index)
                self._report(message, has_failed=True)
        elif self.faults.delay_s:
            self.rt.call_at(self.rt.now() + self.faults.delay_s, lambda: self._send(store_id, message))
        else:
            self._send(store_id, message)

    def _send(self, store_id: int, message: raft_serverpb.RaftMessage) -> None:
        if message.message.msg_type == eraftpb.MsgSnapshot:
            self.rt.spawn(self._send_snapshot(store_id, message), name="raft snapshot")
            return
        link = self._links.get(store_id)
        if link is None:
            link = self._links[store_id] = _Link(self, store_id)
        link.push(message)

    def _report(self, message: raft_serverpb.RaftMessage, *, has_failed: bool) -> None:
        self.receiver.report_snapshot(message.region_id, message.to_peer.id, has_failed=has_failed)

    async def _send_snapshot(self, store_id: int, message: raft_serverpb.RaftMessage) -> None:
        has_failed = True
        channel: ClientChannel | None = None
        deadline = self.rt.now() + _SNAPSHOT_S
        index = message.message.snapshot.metadata.index
        try:
            with self.receiver.snapshots.opened(message.region_id, index) as parts:
                channel = await self.dial(store_id)
                stream = channel.stream(_SNAPSHOT, deadline=deadline)
                stream.send(raft_serverpb.SnapshotChunk(message=message).SerializeToString())
                for part in parts:
                    stream.send(raft_serverpb.SnapshotChunk(data=part).SerializeToString())
                    await stream.drain(deadline)
                    await self.rt.sleep(0)
            stream.end()
            has_failed = await stream.recv(deadline) is None
        except CALL_ERRORS as error:
            _log.info("a snapshot of region %d did not reach store %d: %s", message.region_id, store_id, error)
        finally:
            if channel is not None:
                channel.abort("the snapshot is sent")
            self._report(message, has_failed=has_failed)

    def close(self) -> None:
        """Abort all connections."""
        self.is_closed = True
        for link in self._links.values():
            link.close()


class _Snapshot(StreamHandler):
    """The receiving end of a snapshot. Stores its data, then passes on the message."""

    def __init__(self, receiver: RaftStore, faults: Faults, stream: ServerStream) -> None:
        self._receiver, self._faults, self._stream = receiver, faults, stream
        self._head: raft_serverpb.RaftMessage | None = None
        self._arrival: Arrival | None = None

    def on_message(self, message: bytes) -> None:
        chunk = raft_serverpb.SnapshotChunk.FromString(message)
        if chunk.HasField("message"):
            self.on_cancel()
            self._head = chunk.message
            self._arrival = self._receiver.begin_snapshot(chunk.message.region_id)
        elif self._arrival is not None:
            try:
                self._arrival.add(chunk.data)
            except StorageError as error:
                raise RpcError(Status.RESOURCE_EXHAUSTED, f"could not store the snapshot: {error}") from None

    def on_half_close(self) -> None:
        head, arrival = self._head, self._arrival
        if head is None or arrival is None or self._faults.cuts(head.from_peer.store_id):
            self.on_cancel()
            self._stream.finish(Status.UNAVAILABLE, "the snapshot was not taken")
            return
        self._arrival = None
        self._receiver.receive_snapshot(head, arrival)
        self._stream.send(raft_serverpb.Done().SerializeToString())
        self._stream.finish()

    def on_cancel(self) -> None:
        arrival, self._arrival = self._arrival, None
        if arrival is not None:
            arrival.drop()


def raft_routes(receiver: RaftStore, faults: Faults) -> dict[bytes, Route]:
    """Return the routes for messages from other stores."""

    def receive(batch: tikvpb.BatchRaftMessage) -> None:
        for message in batch.msgs:
            # A refusal makes the sender ask PD for the right address.
            if message.to_peer.store_id not in (0, receiver.store_id):
                raise RpcError(Status.FAILED_PRECONDITION, f"this is not store {message.to_peer.store_id}")
            if not faults.cuts(message.from_peer.store_id):
                receiver.receive(message)

    return {
        _BATCH_RAFT: replying(tikvpb.BatchRaftMessage, receive),
        _SNAPSHOT: Streaming(lambda stream: _Snapshot(receiver, faults, stream)),
    }
