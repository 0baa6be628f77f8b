"""Every frame of a BatchCommands stream is valid, by the judgement of `h2` and protobuf."""

from types import SimpleNamespace

import h2.config
import h2.connection
import h2.events
import h2.settings
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from pytikv.client.connections.rpcs import KV_GET, KV_PESSIMISTIC_LOCK, RAW_GET
from pytikv.codec import envelope
from pytikv.proto import kvrpcpb_pb2 as kvrpcpb
from pytikv.proto import tikvpb_pb2 as tikvpb
from pytikv.rt.tasks import LoopFuture
from pytikv.wire.batch_commands import BATCH_COMMANDS_PATH, BatchStream
from pytikv.wire.config import ChannelConfig
from pytikv.wire.http2.connection import Connection, ConnectionHandler
from pytikv.wire.request_headers import RequestHeaders

REQUESTS = {
    KV_GET.slot: lambda data: kvrpcpb.GetRequest(key=data),
    RAW_GET.slot: lambda data: kvrpcpb.RawGetRequest(key=data),
    KV_PESSIMISTIC_LOCK.slot: lambda data: kvrpcpb.PessimisticLockRequest(primary_lock=data),  # its tag has two bytes
}


class Link:
    """Our client's stream, connected to a server that is made of `h2` and protobuf."""

    def __init__(self, first_id: int, window: int) -> None:
        self.server = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False))
        self.server.initiate_connection()
        self.server.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: window})
        self.payload = b""
        self.written: list[bytes] = []
        self.engine = Connection(client=True, handler=ConnectionHandler())
        self.engine.start()
        owner = SimpleNamespace(engine=self.engine)
        config = ChannelConfig(max_message_bytes=1 << 20, batch_max_requests=4, batch_max_bytes=20_000)
        self.batch = BatchStream(owner, self._write, config)
        self.batch.stream = self.engine.open_stream(self.batch, RequestHeaders("a").encode(BATCH_COMMANDS_PATH))
        self.batch._next, self.batch._high = first_id, envelope.varint(first_id >> 7)
        self.exchange()

    def _write(self, data: bytes) -> bool:
        self.written.append(data)
        return True

    def exchange(self) -> None:
        while data := b"".join(self.written) + self.engine.data_to_send():
            self.written.clear()
            for event in self.server.receive_data(data):
                assert not isinstance(event, h2.events.StreamReset | h2.events.ConnectionTerminated)
                if isinstance(event, h2.events.DataReceived):
                    self.payload += event.data
                    self.server.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
            self.engine.receive_data(self.server.data_to_send(), 0.0)

    def send(self, way: str, slot: int, request: bytes) -> None:
        if way == "post":
            self.batch.post(slot, request, 1.0, lambda _: None)
        elif way == "queue" or self.batch.send_now(slot, request) is None:
            ident = self.batch.submit(slot, request, LoopFuture(), 1.0)
            assert ident in self.batch.pending

    def received(self) -> dict[int, tuple[int, bytes]]:
        """Return the slot and the request of each id."""
        found, rest = {}, self.payload
        while rest:
            end = 5 + int.from_bytes(rest[1:5])
            assert rest[0] == 0
            assert end <= len(rest)
            message = tikvpb.BatchCommandsRequest.FromString(rest[5:end])
            for number, request in zip(message.request_ids, message.requests, strict=True):
                [(field, command)] = request.ListFields()
                assert number not in found
                found[number] = field.number, command.SerializeToString()
            rest = rest[end:]
        return found


# An id or a length needs one more byte at each power of 128. A DATA frame holds 16,384 bytes.
first_ids = st.builds(int.__sub__, st.sampled_from([256, 1 << 14, 1 << 21, 1 << 28, 1 << 35]), st.integers(1, 6))
lengths = st.integers(0, 3) | st.integers(115, 130) | st.integers(16_355, 16_390) | st.just(70_000)
commands = st.lists(st.tuples(st.sampled_from(sorted(REQUESTS)), lengths), min_size=1, max_size=3)
# Steps choose among few commands, because the stream caches the frame head of a command that it has sent.
steps = st.lists(
    st.tuples(st.sampled_from(["now", "now", "queue", "post"]), st.integers(0, 2), st.sampled_from([0, 1, 2, 2])),
    min_size=8,
    max_size=20,
)


@pytest.mark.long
@settings(max_examples=40)
@given(first_ids, st.sampled_from([20_000, 1 << 20]), commands, steps)
@example(16_383, 1 << 20, [(RAW_GET.slot, 1)], [("now", 0, 2), ("queue", 0, 2), ("now", 0, 2)])
@example(16_383, 1 << 20, [(RAW_GET.slot, 1)], [("now", 0, 2), ("post", 0, 0), ("now", 0, 2)])
def test_all_ways_of_sending_make_valid_frames(first_id, window, commands, steps) -> None:
    link = Link(first_id, window)
    sent = {}
    for number, (way, which, progress) in enumerate(steps, first_id):
        slot, length = commands[which % len(commands)]
        sent[number] = slot, REQUESTS[slot](bytes([number % 251]) * length).SerializeToString()
        link.send(way, *sent[number])
        if progress >= 1:
            link.batch.flush()
        if progress >= 2:
            link.exchange()
    link.batch.flush()
    link.exchange()
    assert link.received() == sent
